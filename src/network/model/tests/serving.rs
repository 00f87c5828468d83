//! A machine's fitness, and the clients of machines that are lost.

use super::*;
use crate::{
    addresses,
    fitness::{Lag, missing_services},
    floating::Role,
};

#[test]
fn a_service_is_missing_if_its_healthy_replicas_are_out_of_reach() {
    use Health::{Draining, Healthy, Unhealthy};
    #[rustfmt::skip]
    let cases = [
        ("reachable",         Draining,  Healthy,   true,  0),
        ("local replica",     Healthy,   Healthy,   false, 0),
        ("only remote",       Unhealthy, Healthy,   false, 1),
        ("down for everyone", Unhealthy, Unhealthy, false, 0),
    ];
    for (name, local, remote, is_reachable, want) in cases {
        let mut state = two_replicas(local, remote);
        state.unreachable.extend((!is_reachable).then_some(REMOTE));
        assert_eq!(missing_services(&state), want, "{name}");
    }
    let mut state = two_replicas(Draining, Healthy);
    state.peers.insert(REMOTE, Tunnel::Blocked(String::new()));
    assert_eq!(missing_services(&state), 1);
}

#[test]
fn a_machine_is_stale_while_it_lacks_a_revision_that_another_has() {
    let stale_rounds = |has_store, revisions: fn(i64) -> (Option<i64>, i64)| {
        let mut lag = Lag::default();
        let all = (0..1000).map(revisions);
        all.filter(|(awaited, applied)| lag.advance(*awaited, *applied, has_store)).count()
    };
    assert_eq!(stale_rounds(false, |_| (None, 5)), 0, "no machine has the store");
    assert_eq!(stale_rounds(true, |round| (Some(round + 5), round)), 0, "always a little behind");
    assert_eq!(stale_rounds(false, |round| ((round == 0).then_some(6), 5 + round / 508)), 500);
    assert_eq!(stale_rounds(true, |round| ((round == 0).then_some(900), 5)), 142, "restored store");
}

#[test]
fn connections_to_a_lost_machine_are_reset_once_another_replica_can_take_over() {
    #[rustfmt::skip]
    let cases = [
        ("short failure",   Health::Healthy,  5,  "10.212.17.2:1", false),
        ("lost",            Health::Healthy,  21, "10.212.17.2:1", true),
        ("only replica",    Health::Draining, 21, "10.212.17.2:1", false),
        ("removed replica", Health::Healthy,  0,  "10.212.17.7:1", true),
    ];
    for (name, local, silent_s, backend, want) in cases {
        let (mut state, mut liveness) = (two_replicas(local, Health::Healthy), Liveness::default());
        (0..silent_s * 1000 / PROBE_INTERVAL.as_millis()).for_each(|_| drop(liveness.advance(&state)));
        (state.unreachable, state.lost) = (liveness.unreachable(), liveness.lost());
        let [source, destination, backend] =
            ["10.212.16.9:9", "10.212.0.9:1", backend].map(|it| it.parse().unwrap());
        let flow =
            Flow { protocol: Protocol::Tcp, source, destination, backend, has_reply: true, is_open: true };
        let rotation = Rotation::choose(&state);
        assert_eq!(rotation.is_stale(&flow, &[]), want, "{name}");
        assert!(!want || rotation.is_evicted(&flow), "{name}");
    }
}

#[test]
fn clients_without_a_server_name_get_the_certificate_of_this_machines_address() {
    #[rustfmt::skip]
    let cases = [
        (Role::Holder,  "192.0.2.1 192.0.2.50",          Some("192.0.2.50")),
        (Role::Standby, "10.0.0.1 192.0.2.1 192.0.2.50", Some("192.0.2.1")),
        (Role::Standby, "10.0.0.1 192.0.2.50",           Some("192.0.2.50")),
        (Role::Standby, "10.0.0.1 a.example",            Some("10.0.0.1")),
        (Role::Holder,  "a.example",                     None),
    ];
    for (role, hosts, want) in cases {
        let mut state = two_replicas(Health::Healthy, Health::Healthy);
        (state.machine.floating_ip, state.floating.role) = (Some([192, 0, 2, 50].into()), role);
        let hosts: Vec<String> = hosts.split(' ').map(str::to_owned).collect();
        let preferred = addresses::by_preference(&state, std::iter::empty());
        assert_eq!(addresses::default_host(hosts.iter(), &preferred).map(String::as_str), want);
    }
}
