mod firewall;
mod mesh;
mod readiness;
mod serving;

use std::{collections::BTreeSet, net::Ipv4Addr, time::Duration};

use proa_fleet_model::service::network::Protocol;
use serde_json::{Value, json};

use crate::{
    dns::{MAX_UDP_BYTES, Query},
    drain::{Connection, Drain},
    liveness::{Liveness, PROBE_INTERVAL},
    publish::{self, Desired, Expiry, Transaction},
    range::{Range, Subnet},
    records::{Cluster, Endpoint, Health, Machine, Service},
    rotation::{Flow, Rotation},
    ruleset,
    state::{State, Tunnel},
    zone::{Resolution, Zone},
};

const LOCAL: Subnet = Subnet(Ipv4Addr::new(10, 212, 16, 0));
const REMOTE: Subnet = Subnet(Ipv4Addr::new(10, 212, 17, 0));

fn machine(id: &str) -> Machine {
    let (address, range) = ([192, 0, 2, 1].into(), "10.212.0.0/14".parse().unwrap());
    Machine {
        id: id.into(),
        address,
        range,
        public_key: None,
        allows_cleartext: true,
        tags: Vec::new(),
        floating_ip: None,
        ports_in_use: BTreeSet::new(),
        supports_sparse: true,
    }
}

fn service(stack: &str, network: Value) -> Service {
    serde_json::from_value(json!({ "stack": stack, "network": network })).unwrap()
}

/// `web` at 10.212.0.9 with port 80, and the replicas 10.212.16.2 (local) and 10.212.17.2.
fn two_replicas(local: Health, remote: Health) -> State {
    let ports = json!([{ "published": 80, "target": 8080, "protocol": "udp" }]);
    let endpoint = |address: &str, health| Endpoint {
        address: address.parse().unwrap(),
        health,
        readiness: None,
        slot: None,
        hostname: None,
        service: "web".parse().unwrap(),
        definition: service("shop", json!({ "networks": { "front": { "names": ["Web"] } }, "ports": ports })),
    };
    let mut state = State::new(machine("a"), LOCAL, Cluster::default());
    state.endpoints.insert("web@1.service".into(), endpoint("10.212.16.2", local));
    state
        .cluster
        .endpoints
        .insert("b".into(), [("web@2.service".into(), endpoint("10.212.17.2", remote))].into());
    state.cluster.subnets = [(LOCAL, machine("a")), (REMOTE, machine("b"))].into();
    state.cluster.addresses.insert("web".parse().unwrap(), 9);
    state.peers.insert(REMOTE, Tunnel::choose(&machine("a"), &machine("b")));
    state
}

#[test]
fn unreliable_machines_are_the_last_resort_and_replaced_replicas_are_none() {
    #[rustfmt::skip]
    let cases = [
        (Health::Healthy,   false, "[]",  "16.2 17.2"),
        (Health::Healthy,   true,  "[]",  "16.2"),
        (Health::Unhealthy, true,  "[]",  "17.2"),
        (Health::Healthy,   false, "[2]", "16.2"),
        (Health::Unhealthy, false, "[2]", "16.2"),
        (Health::Healthy,   true,  "[1]", "17.2"),
    ];
    for (local, is_unreliable, replaced, want) in cases {
        let mut state = two_replicas(local, Health::Healthy);
        state.unreliable.extend(is_unreliable.then_some(REMOTE));
        state.cluster.replaced.insert("web".parse().unwrap(), serde_json::from_str(replaced).unwrap());
        let backends = Rotation::choose(&state).services.into_values().flatten();
        let backends = Vec::from_iter(backends.map(|it| it.to_string().replace("10.212.", "")));
        assert_eq!(backends.join(" "), want, "{local:?}, {is_unreliable}, {replaced}");
    }
}

fn commit(transaction: &Transaction, cluster: &mut Cluster) {
    assert!(transaction.writes.len() <= 128);
    for (key, value) in &transaction.writes {
        cluster.update(key, value.as_ref().map(String::as_bytes)).unwrap();
    }
}

fn converge(desired: &Desired, cluster: &mut Cluster) {
    (0..30).for_each(|_| commit(&publish::plan(desired, cluster), cluster));
    assert_eq!(publish::plan(desired, cluster), Transaction::default());
}

#[test]
fn ranges_are_validated_and_overlaps_found() {
    for bad in
        ["", "10.0.0.0/8", "10.212.0.0/20", "10.213.0.0/14", "127.0.0.0/14", "224.0.0.0/14", "fd00::/14"]
    {
        assert!(bad.parse::<Range>().is_err(), "{bad}");
    }
    #[rustfmt::skip]
    let cases = [
        ("default route",     "eth0 00000000 0100000A 3 0 0 0 00000000",       false),
        ("10/8 by a gateway", "eth0 0000000A 0100000A 3 0 0 0 000000FF",       false),
        ("10/8 on the link",  "eth0 0000000A 00000000 1 0 0 0 000000FF",       true),
        ("10.213.5/24",       "tun0 0005D50A 0100000A 3 0 0 0 00FFFFFF",       true),
        ("netd's own",        "proa-vxlan 0005D50A 00000000 1 0 0 0 00FFFFFF", false),
    ];
    for (name, route, want) in cases {
        assert_eq!(machine("a").range.overlap(route).is_some(), want, "{name}");
    }
}

#[test]
fn cleartext_needs_the_consent_of_both_machines() {
    for bits in 0..16 {
        let side = |bits: u8| Machine {
            public_key: (bits & 1 != 0).then(String::new),
            allows_cleartext: bits & 2 != 0,
            ..machine("a")
        };
        let tunnel = Tunnel::choose(&side(bits), &side(bits >> 2));
        assert_eq!(matches!(tunnel, Tunnel::WireGuard(..)), bits & 5 == 5, "{bits:04b}");
        assert_eq!(matches!(tunnel, Tunnel::Cleartext(_)), bits & 5 != 5 && bits & 10 == 10, "{bits:04b}");
    }
}

#[test]
fn traffic_goes_to_the_best_available_replicas() {
    use Health::{Draining, Healthy, Unhealthy};
    #[rustfmt::skip]
    let cases: [(_, _, _, _, &[u8]); 6] = [
        ("all healthy",    Healthy,   Healthy,   true,  &[16, 17]),
        ("one unhealthy",  Unhealthy, Healthy,   true,  &[17]),
        ("none healthy",   Unhealthy, Unhealthy, true,  &[16, 17]),
        ("dead machine",   Unhealthy, Healthy,   false, &[16]),
        ("only dead left", Draining,  Healthy,   false, &[17]),
        ("all draining",   Draining,  Draining,  true,  &[]),
    ];
    for (name, local, remote, is_reachable, want) in cases {
        let mut state = two_replicas(local, remote);
        state.unreachable.extend((!is_reachable).then_some(REMOTE));
        let Rotation { services, ports, .. } = Rotation::choose(&state);
        let by_address: Vec<_> = services.values().flatten().map(|backend| backend.octets()[2]).collect();
        let by_port: Vec<_> = ports.values().flatten().map(|backend| backend.ip().octets()[2]).collect();
        assert_eq!((&by_address[..], &by_port[..]), (want, want), "{name}");
    }
}

#[test]
fn only_flows_that_cannot_succeed_are_deleted() {
    use Protocol::{Tcp, Udp};
    let mut state = two_replicas(Health::Healthy, Health::Healthy);
    state.unreachable.insert(REMOTE);
    #[rustfmt::skip]
    let cases = [
        ("opening to a dead machine", Tcp, "10.212.0.9:1", "10.212.17.2:1",    false, true),
        ("established to it",         Tcp, "10.212.0.9:1", "10.212.17.2:1",    true,  false),
        ("UDP to it",                 Udp, "192.0.2.1:80", "10.212.17.2:8080", true,  true),
        ("UDP in rotation",           Udp, "192.0.2.1:80", "10.212.16.2:8080", true,  false),
        ("removed replica",           Tcp, "10.212.0.9:1", "10.212.16.7:1",    true,  true),
        ("older than the port",       Udp, "192.0.2.1:80", "192.0.2.1:80",     false, true),
        ("another host's port",       Udp, "192.0.2.7:80", "192.0.2.7:80",     false, false),
        ("a port of docker0",         Tcp, "192.0.2.1:81", "172.17.0.2:80",    true,  false),
        ("a port of flannel",         Tcp, "192.0.2.1:81", "10.212.16.194:80", true,  false),
    ];
    for (name, protocol, destination, backend, has_reply, want) in cases {
        let (destination, backend) = (destination.parse().unwrap(), backend.parse().unwrap());
        let flow = Flow {
            is_open: true,
            source: "192.0.2.9:9".parse().unwrap(),
            protocol,
            destination,
            backend,
            has_reply,
        };
        assert_eq!(Rotation::choose(&state).is_stale(&flow, &[state.machine.address]), want, "{name}");
    }
}

#[test]
fn replicas_get_distinct_stable_addresses_up_to_the_limit() {
    let mut state = State::new(machine("a"), LOCAL, Cluster::default());
    let mut attach = |number| {
        state.attach(
            &format!("u@{number}"),
            "u".parse().unwrap(),
            service("s", json!({ "networks": { "n": {} } })),
            Default::default(),
        )
    };
    let addresses: Vec<_> = (0..189).map(|number| attach(number).unwrap()).collect();
    assert_eq!(BTreeSet::from_iter(&addresses).len(), 189);
    assert_eq!(attach(188), Ok(addresses[188]));
    assert_eq!(attach(189), Err("this machine has reached its limit of 189 replicas".into()));
}

#[test]
fn a_thousand_services_get_distinct_addresses_for_their_lifetime() {
    let mut cluster = two_replicas(Health::Healthy, Health::Healthy).cluster;
    let definition = service("s", json!({ "networks": { "n": {} } }));
    cluster.services.extend((0..1000).map(|n| (format!("s{n}").parse().unwrap(), definition.clone())));
    let desired = Desired { machine: machine("c"), subnet: None, endpoints: Default::default() };
    converge(&desired, &mut cluster);
    assert_eq!(BTreeSet::from_iter(cluster.addresses.values()).len(), 1001);
    assert_eq!(cluster.subnets.len(), 3);
    cluster.services.clear();
    converge(&desired, &mut cluster);
    assert_eq!(Vec::from_iter(cluster.addresses.values()), [&9], "web still has a replica");
}

#[test]
fn a_rebooted_machine_joins_only_after_its_old_endpoints_are_gone() {
    let mut cluster = two_replicas(Health::Healthy, Health::Healthy).cluster;
    let desired = Desired { machine: machine("b"), subnet: None, endpoints: Default::default() };
    assert_eq!(desired.assigned_subnet(&cluster), None);
    converge(&desired, &mut cluster);
    assert_eq!(desired.assigned_subnet(&cluster), Some(REMOTE));
}

#[test]
fn a_silent_machine_leaves_rotation_in_3_s_and_later_loses_its_records() {
    let state = two_replicas(Health::Healthy, Health::Healthy);
    let (mut cluster, mut liveness) = (state.cluster.clone(), Liveness::default());
    let mut wait = |seconds: u128| {
        (0..seconds * 1000 / PROBE_INTERVAL.as_millis()).for_each(|_| drop(liveness.advance(&state)));
        (liveness.unreachable().len(), liveness.expired().pop().map(|(_, expiry)| expiry))
    };
    assert_eq!([wait(2), wait(1)], [(0, None), (1, None)]);
    for (seconds, expiry, subnets) in
        [(60, Expiry::Endpoints, 2), (60, Expiry::Endpoints, 2), (86_400, Expiry::Subnet, 1)]
    {
        assert_eq!(wait(seconds), (1, Some(expiry)));
        let transaction = publish::plan_expiry(REMOTE, expiry, &cluster);
        assert_eq!(transaction.unregistered, ["machines/b"]);
        commit(&transaction, &mut cluster);
        assert_eq!((cluster.endpoints.len(), cluster.subnets.len()), (0, subnets));
    }
}

#[test]
fn names_resolve_by_the_clients_networks_and_stack() {
    let mut state = two_replicas(Health::Unhealthy, Health::Draining);
    for (offset, network, name) in [(10, "front", "web"), (11, "back", "db"), (12, "front", "proxy")] {
        let definition = service("blog", json!({ "networks": { network: { "names": [name] } } }));
        state.cluster.services.insert(format!("blog-{name}").parse().unwrap(), definition);
        state.cluster.addresses.insert(format!("blog-{name}").parse().unwrap(), offset);
    }
    let at = |address: &str| Resolution::Addresses(address.parse().into_iter().collect());
    #[rustfmt::skip]
    let cases = [
        ("web",                      Resolution::Own([10, 212, 16, 2].into(), [[10, 212, 0, 9].into()].into())),
        ("web.blog.internal",        at("10.212.0.10")),
        ("proxy",                    at("10.212.0.12")),
        ("tasks.web",                at("10.212.16.2")),
        ("tasks.proxy",              at("")),
        ("db",                       Resolution::Forward(Vec::new())),
        ("2.17.212.10.in-addr.arpa", Resolution::Unknown),
    ];
    let zone = Zone::plan(&state);
    for (name, want) in cases {
        assert_eq!(zone.resolve([10, 212, 16, 2].into(), name), want, "{name}");
    }
    assert_eq!(zone.resolve(Ipv4Addr::LOCALHOST, "web"), Resolution::Refused);
}

#[test]
fn a_replica_finds_itself_under_its_services_name_and_its_peers_under_their_host_names() {
    let (mut state, own) = (two_replicas(Health::Healthy, Health::Unhealthy), [10, 212, 16, 2].into());
    let resolve = |state: &State, name| Zone::plan(state).resolve(own, name);
    let service_address = BTreeSet::from([[10, 212, 0, 9].into()]);
    for (fields, has_siblings) in [
        (json!({"replicas": 1, "global": false}), false),
        (json!({"replicas": 2, "global": false}), true),
        (json!({"replicas": 1, "global": true}), true),
        (json!({"replicas": 1}), true),
    ] {
        let mut record = fields.clone();
        (record["stack"], record["target"]) = ("shop".into(), 1.into());
        state.cluster.update("services/web", Some(record.to_string().as_bytes())).unwrap();
        let others = if has_siblings { service_address.clone() } else { BTreeSet::new() };
        assert_eq!(resolve(&state, "web"), Resolution::Own(own, others), "{fields}");
    }
    state.set_readiness("web@1.service", true).unwrap();
    assert_eq!(resolve(&state, "web"), Resolution::Addresses(service_address));

    state.cluster.endpoints.get_mut("b").unwrap().get_mut("web@2.service").unwrap().hostname =
        Some("Node-2".into());
    assert_eq!(resolve(&state, "node-2"), Resolution::Addresses([[10, 212, 17, 2].into()].into()));
    state.unreachable.insert(REMOTE);
    assert_eq!(resolve(&state, "node-2"), Resolution::Forward(Vec::new()));
}

#[test]
fn malformed_queries_are_dropped_and_long_answers_truncated() {
    let message = *b"\x12\x34\x01\0\0\x01\0\0\0\0\0\0\x02Db\x01x\0\0\x01\0\x01";
    let addresses = (0..100).map(Ipv4Addr::from_bits).collect();
    for index in 0..message.len() {
        assert_eq!(Query::parse(&message[..index]), None);
        for byte in 0..=255 {
            let mut changed = message;
            changed[index] = byte;
            let answer = Query::parse(&changed).map(|query| query.answer(None, &addresses, MAX_UDP_BYTES));
            assert!(answer.is_none_or(|answer| answer.len() <= MAX_UDP_BYTES));
        }
    }
    let query = Query::parse(&message).unwrap();
    assert_eq!(query.name, "db.x");
    assert_eq!(query.answer(None, &addresses, MAX_UDP_BYTES)[..8], [0x12, 0x34, 0x87, 0x80, 0, 1, 0, 30]);
}

#[test]
fn rules_contain_no_user_text_and_a_change_touches_only_its_chains() {
    let table = |state: &State| ruleset::plan(state, &Rotation::choose(state));
    let mut state = two_replicas(Health::Healthy, Health::Healthy);
    let definition =
        service("evil", json!({ "networks": { "evil\"\nflush ruleset": { "names": ["evil"] } } }));
    state.attach("evil", "evil".parse().unwrap(), definition, Default::default()).unwrap();
    let before = table(&state);
    assert!(!before.render().contains("evil"));
    state.set_health("web@1.service", Health::Draining).unwrap();
    state.set_health("web@1.service", Health::Healthy).unwrap();
    let change = table(&state).render_change(&before);
    assert_eq!(change.lines().count(), 6, "{change}");
    assert!(change.ends_with("service-10.212.0.9 dnat to 10.212.17.2\n"), "{change}");
}

#[test]
fn a_drain_waits_for_requests_but_not_for_pools() {
    let connection = |received_bytes, sent_bytes, queued_bytes, received_s, sent_s| {
        let [since_received, since_sent] = [received_s, sent_s].map(Duration::from_secs);
        Connection { id: 1, received_bytes, sent_bytes, queued_bytes, since_received, since_sent }
    };
    #[rustfmt::skip]
    let cases = [
        ("just connected",     connection(0, 0, 0, 0, 0),   true),
        ("never used",         connection(0, 0, 0, 9, 9),   false),
        ("slow first request", connection(5, 0, 0, 9, 9),   true),
        ("slow later request", connection(8, 5, 0, 4, 9),   true),
        ("upload",             connection(8, 5, 0, 0, 9),   true),
        ("streaming response", connection(5, 9, 0, 9, 0),   true),
        ("slow reader",        connection(5, 9, 7, 9, 8),   true),
        ("idle pool",          connection(5, 5, 0, 3, 3),   false),
        ("busy pool",          connection(9, 9, 0, 0, 0),   false),
        ("one-way message",    connection(5, 5, 0, 40, 50), false),
    ];
    for (name, later, want) in cases {
        let mut drain = Drain::default();
        assert!(drain.is_busy(&[connection(5, 5, 0, 0, 0)], Duration::ZERO));
        assert_eq!(drain.is_busy(&[later], Duration::from_secs(4)), want, "{name}");
    }
}
