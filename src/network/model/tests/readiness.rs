//! Readiness checks and stateful replicas.

use super::*;
use crate::{protocol::AttachOptions, readiness};

/// Like [`two_replicas`], as the slots 1 and 2 of a stateful service with these results of its readiness check.
fn database(local: bool, remote: bool) -> State {
    let mut state = two_replicas(Health::Healthy, Health::Healthy);
    let all = state.endpoints.values_mut().chain(state.cluster.endpoints.get_mut("b").unwrap().values_mut());
    for (endpoint, (slot, is_ready)) in all.zip([(1, local), (2, remote)]) {
        (endpoint.slot, endpoint.readiness) = (Some(slot), Some(is_ready));
        endpoint.definition.network.replica_names = ["web".into(), "shop-web".into()].into();
    }
    state
}

fn remote(state: &mut State) -> &mut Endpoint {
    state.cluster.endpoints.get_mut("b").unwrap().get_mut("web@2.service").unwrap()
}

/// The third octets of the backends.
fn backends(state: &State) -> Vec<u8> {
    let Rotation { services, ports, .. } = Rotation::choose(state);
    let by_address: Vec<_> = services.values().flatten().map(|backend| backend.octets()[2]).collect();
    assert_eq!(Vec::from_iter(ports.values().flatten().map(|backend| backend.ip().octets()[2])), by_address);
    by_address
}

#[test]
fn only_ready_replicas_get_traffic() {
    use Health::{Draining, Healthy, Unhealthy};
    #[rustfmt::skip]
    let cases: [(_, _, _, _, _, &[u8]); 7] = [
        ("both ready",          true,  true,  Healthy,   true,  &[16, 17]),
        ("one ready",           false, true,  Healthy,   true,  &[17]),
        ("none ready",          false, false, Healthy,   true,  &[]),
        ("ready and unhealthy", false, true,  Unhealthy, true,  &[17]),
        ("healthy is better",   true,  true,  Unhealthy, true,  &[16]),
        ("ready and draining",  false, true,  Draining,  true,  &[]),
        ("ready and lost",      false, true,  Healthy,   false, &[]),
    ];
    for (name, is_local_ready, is_remote_ready, health, is_reachable, want) in cases {
        let mut state = database(is_local_ready, is_remote_ready);
        remote(&mut state).health = health;
        state.unreachable.extend((!is_reachable).then_some(REMOTE));
        assert_eq!(backends(&state), want, "{name}");
    }
}

#[test]
fn connections_leave_a_former_primary_and_a_lost_machine() {
    #[rustfmt::skip]
    let cases = [
        ("primary",              Some(2), true,  true,  "10.212.0.9:1",  false),
        ("former primary",       Some(2), false, true,  "10.212.0.9:1",  true),
        ("its published port",   Some(2), false, true,  "192.0.2.1:80",  true),
        ("replication",          Some(2), false, true,  "10.212.17.2:1", false),
        ("lost primary",         Some(2), true,  false, "10.212.0.9:1",  true),
        ("busy stateless",       None,    false, true,  "10.212.0.9:1",  false),
        ("lost stateless",       None,    true,  false, "10.212.0.9:1",  true),
    ];
    for (name, slot, is_ready, is_reachable, destination, want) in cases {
        let mut state = database(true, is_ready);
        remote(&mut state).slot = slot;
        state.unreachable.extend((!is_reachable).then_some(REMOTE));
        let [source, destination, backend] =
            ["10.212.16.9:9", destination, "10.212.17.2:1"].map(|it| it.parse().unwrap());
        let flow =
            Flow { protocol: Protocol::Tcp, source, destination, backend, has_reply: true, is_open: true };
        let rotation = Rotation::choose(&state);
        assert_eq!([rotation.is_stale(&flow, &[]), rotation.is_evicted(&flow)], [want; 2], "{name}");
    }
}

#[test]
fn earlier_releases_read_an_unready_replica_as_draining() {
    for (readiness, want) in [(None, "healthy"), (Some(true), "healthy"), (Some(false), "draining")] {
        let endpoint = Endpoint { readiness, slot: None, ..remote(&mut database(true, true)).clone() };
        let stored = serde_json::to_value(&endpoint).unwrap();
        assert_eq!(stored["health"], want);
        assert_eq!(stored.as_object().unwrap().len(), 4 + usize::from(readiness.is_some()));
        assert_eq!(serde_json::from_value::<Endpoint>(stored).unwrap(), endpoint);
    }
}

#[test]
fn announcements_take_precedence_until_the_store_is_current() {
    let (mut state, mut receiver) = (database(false, false), readiness::Receiver::default());
    let mut sender = State::new(machine("b"), REMOTE, Cluster::default());
    assert_eq!(readiness::encode(&sender), None);
    sender.endpoints = database(false, true).cluster.endpoints["b"].clone();
    let message = readiness::encode(&sender).unwrap();
    assert!(
        receiver.receive(&mut state, REMOTE, &message) && !receiver.receive(&mut state, REMOTE, &message)
    );
    assert_eq!(backends(&state), [17]);

    state.unreachable.insert(REMOTE);
    assert!(receiver.advance(&mut state, true) && !receiver.receive(&mut state, REMOTE, &message));
    state.unreachable.clear();
    assert!(backends(&state).is_empty(), "a machine that returns must announce its replicas again");

    receiver.receive(&mut state, REMOTE, &message);
    assert!(!(0..100).any(|_| receiver.advance(&mut state, false)));
    assert_eq!(backends(&state), [17]);
    assert!(receiver.advance(&mut state, true) && backends(&state).is_empty());
}

#[test]
fn a_replicas_name_resolves_in_any_state_and_is_never_forwarded() {
    let mut state = database(false, false);
    state.set_health("web@1.service", Health::Draining).unwrap();
    state.unreachable.insert(REMOTE);
    let resolve = |state: &State, name| Zone::plan(state).resolve([10, 212, 16, 2].into(), name);
    let at = |address: &str| Resolution::Addresses(address.parse().into_iter().collect());
    #[rustfmt::skip]
    let cases = [
        ("web-1",               at("10.212.16.2")),
        ("shop-web-2",          at("10.212.17.2")),
        ("web-2.shop.internal", at("10.212.17.2")),
        ("web-3",               at("")),
        ("web-3.example.com",   Resolution::Forward(Vec::new())),
        ("db-1",                Resolution::Forward(Vec::new())),
    ];
    for (name, want) in cases {
        assert_eq!(resolve(&state, name), want, "{name}");
    }
    let replacement = Endpoint { address: [10, 212, 16, 3].into(), ..remote(&mut state).clone() };
    state.endpoints.insert("web@10.service".into(), replacement);
    assert_eq!(resolve(&state, "web-2"), at("10.212.16.3"));
}

#[test]
fn records_from_before_a_reboot_give_names_but_no_traffic() {
    for readiness in [None, Some(true)] {
        let mut state = database(false, true);
        remote(&mut state).readiness = readiness;
        state.cluster.endpoints = state.cluster.stateful_endpoints();
        assert!(backends(&state).is_empty());
        let found = Zone::plan(&state).resolve([10, 212, 16, 2].into(), "web-2");
        assert_eq!(found, Resolution::Addresses([[10, 212, 17, 2].into()].into()));
    }
    assert!(two_replicas(Health::Healthy, Health::Healthy).cluster.stateful_endpoints().is_empty());
}

#[test]
fn a_slot_keeps_its_address_on_its_machine() {
    let mut state = State::new(machine("a"), LOCAL, Cluster::default());
    let attach = |state: &mut State, unit| {
        let options = AttachOptions { slot: Some(1), ..AttachOptions::default() };
        state.attach(unit, "db".parse().unwrap(), service("s", json!({ "networks": { "n": {} } })), options)
    };
    let first = attach(&mut state, "db@1");
    assert_ne!(attach(&mut state.clone(), "db@4"), first, "the predecessor still runs");
    state.cluster.endpoints.insert("a".into(), std::mem::take(&mut state.endpoints));
    assert_eq!(attach(&mut state.clone(), "db@4"), first, "the store still has the predecessor");
    state.cluster.endpoints.clear();
    assert_eq!(attach(&mut state, "db@4"), first);
}

#[test]
fn a_large_cluster_exchanges_readiness_only_where_the_records_may_be_wrong() {
    let (mut state, mut receiver) = (database(false, true), readiness::Receiver::default());
    let uncertain = |state: &State, is_store_current| readiness::uncertain(state, is_store_current).count();
    assert_eq!([uncertain(&state, true), uncertain(&state, false)], [0, 1]);

    state.unreachable.insert(REMOTE);
    receiver.advance(&mut state, true);
    assert_eq!(uncertain(&state, true), 0);
    state.unreachable.clear();
    assert!(backends(&state).is_empty(), "its record may name a former primary");
    assert_eq!(uncertain(&state, true), 1);
    let message = readiness::ReplicaId::of(remote(&mut state));
    state.announcements.insert(REMOTE, [message].into());
    assert_eq!((backends(&state), uncertain(&state, true)), (vec![17], 0));

    assert!(!readiness::is_unrecorded(&state));
    state.set_readiness("web@1.service", true).unwrap();
    assert!(readiness::is_unrecorded(&state));
    state.cluster.endpoints.insert("a".into(), state.endpoints.clone());
    assert!(!readiness::is_unrecorded(&state));
}
