//! The firewall's settings and plans, the choice of the range, and port conflicts. `tests/machine` sends the packets.

use super::*;
use crate::{
    ports::{self, Ports, Sockets},
    rotation::Listener,
    ruleset::{
        host::{self, Host, Link},
        policy::{Forward, listening_port, parse_networks, parse_ports},
    },
};

fn link(name: &str, kind: &str, master: &str, addresses: &str) -> Link {
    Link {
        name: name.into(),
        kind: kind.into(),
        master: Some(master.to_owned()).filter(|it| !it.is_empty()),
        addresses: addresses.split_whitespace().map(|it| it.parse().unwrap()).collect(),
    }
}

/// The rules of one chain that contain a text.
fn rules(host: &Host, chain: &str, text: &str) -> Vec<String> {
    let (script, prefix) = (host::plan(host)[0].render(), format!("add rule inet proa {chain} "));
    let rules = script.lines().filter_map(|line| line.strip_prefix(&prefix));
    rules.filter(|rule| rule.contains(text)).map(str::to_owned).collect()
}

#[test]
fn invalid_settings_are_refused() {
    for bad in ["true", "none", "eth0,", "all,eth0", "eth*", "a\" accept", "sixteen-letters-"] {
        assert!(bad.parse::<Forward>().is_err(), "{bad}");
    }
    for bad in ["10.0.0.0/33", "10.0.0.1/24", "lan", ",", "10.0.0.0/8,"] {
        assert!(parse_networks(bad).is_err(), "{bad}");
    }
    for bad in ["0", "65536", "22/sctp", "ssh", "22,"] {
        assert!(parse_ports(bad).is_err(), "{bad}");
    }
    assert_eq!(
        parse_networks("10.0.0.7,fd00::/8").unwrap(),
        ["10.0.0.7/32", "fd00::/8"].map(|it| it.parse().unwrap())
    );
    assert_eq!(parse_ports("22,161/udp"), Ok([(Protocol::Tcp, 22), (Protocol::Udp, 161)].into()));
}

#[test]
fn only_ports_that_others_can_reach_are_restricted() {
    #[rustfmt::skip]
    let cases = [
        ("https://10.0.0.1:7001/", Some(7001)), ("[::]:81", Some(81)),           ("0.0.0.0:0", None),
        ("127.0.0.1:8001", None),               ("http://localhost:2381", None), ("unix://socket:2379", None),
    ];
    for (address, want) in cases {
        assert_eq!(listening_port(address), want, "{address}");
    }
}

#[test]
fn a_private_address_accepts_only_the_interfaces_on_its_network() {
    let links = vec![
        link("lo", "", "", "127.0.0.1/8 10.9.9.9/32"),
        link("anycast", "dummy", "", "10.8.8.8/32"),
        link("eth0", "", "", "192.0.2.1/24 2001:db8::1/64 fe80::1/64"),
        link("eth1", "", "", "10.0.0.1/24 fd00::1/64"),
        link("eth2", "", "", "10.0.0.2/24"),
        link("wg0", "wireguard", "", "100.64.0.1/32"),
    ];
    let mut host = Host { links, ..Host::default() };
    let want = [
        r#"ip daddr 10.0.0.0/24 iifname != { "eth1", "eth2" } fib daddr type local drop"#,
        r#"ip daddr 100.64.0.1/32 iifname != { "wg0" } fib daddr type local drop"#,
        r#"ip6 daddr fd00::/64 iifname != { "eth1" } fib daddr type local drop"#,
    ];
    assert_eq!(rules(&host, "private-addresses", "drop"), want);
    host.policy.forward = Forward::All;
    assert_eq!([rules(&host, "private-addresses", ""), rules(&host, "forward", "")], [[""; 0]; 2]);
}

#[test]
fn the_ports_between_machines_admit_the_subnet_and_the_known_machines() {
    let links = vec![link("eth0", "", "", "192.0.2.1/24"), link("eth1", "", "", "198.51.100.1/24")];
    let peers = ["192.0.2.2", "203.0.113.3", "2001:db8::3"].map(|it| it.parse().unwrap()).into();
    let mut host = Host { links, peers, address: "192.0.2.1".parse().ok(), ..Host::default() };
    assert!(host.has_public_peer_ports() && rules(&host, "input", "").is_empty());
    host.policy.peers = "all".parse().unwrap();
    assert!(!host.has_public_peer_ports() && rules(&host, "input", "").is_empty());
    host.policy.peers = "203.0.113.9".parse().unwrap();
    let want = [
        "ip saddr 192.0.2.0/24",
        "ip saddr 203.0.113.9/32",
        "ip saddr { 203.0.113.3 }",
        "ip6 saddr { 2001:db8::3 }",
    ];
    assert_eq!(
        rules(&host, "peer-ports", "fib"),
        want.map(|it| format!("{it} fib saddr . iif oif exists accept"))
    );
    assert_eq!(rules(&host, "input", "goto peer-ports").len(), 2);
}

#[test]
fn a_bridge_with_another_kind_of_port_is_not_trusted_like_containers() {
    let links = vec![
        link("apps", "bridge", "", ""),
        link("veth0", "veth", "apps", ""),
        link("lan", "bridge", "", ""),
        link("veth1", "veth", "lan", ""),
        link("eth0", "", "lan", ""),
        link("evil\" drop", "bridge", "", "10.0.0.1/24"),
    ];
    let podman_bridges = ["apps", "lan", "absent"].map(String::from).into();
    let host = Host { links, podman_bridges, ..Host::default() };
    assert_eq!(rules(&host, "forward", "iifname {"), [r#"iifname { "apps", "docker0" } accept"#]);
    assert_eq!(rules(&host, "forward", "lan"), [r#"iifname "lan" oifname "lan" accept"#]);
    assert!(!host::plan(&host)[0].render().contains("evil"));
}

#[test]
fn a_machine_takes_the_range_of_most_others() {
    let with =
        |id, octet: u8| Machine { range: format!("10.{octet}.0.0/14").parse().unwrap(), ..machine(id) };
    let chosen = |machines: &[Machine]| Some(Range::in_use("a", machines)?.network().addr().octets()[1]);
    assert_eq!(chosen(&[]), None);
    assert_eq!(chosen(&[with("a", 8)]), Some(8));
    assert_eq!(chosen(&[with("a", 8), with("b", 4)]), Some(4));
    assert_eq!(chosen(&[with("b", 4), with("c", 8), with("d", 4)]), Some(4));
}

#[test]
fn the_vpn_pool_is_the_last_subnet_to_be_assigned() {
    let subnets: Vec<_> = machine("a").range.subnets("a").collect();
    assert_eq!((subnets.len(), subnets[1007].0), (1008, Ipv4Addr::new(10, 212, 134, 0)));
}

#[test]
fn a_learned_wireguard_endpoint_stays_while_it_works() {
    let tunnel = |host| Tunnel::WireGuard([192, 0, 2, host].into(), "key".into());
    #[rustfmt::skip]
    let cases = [
        ("unchanged",       Some(tunnel(1)), true,  false),
        ("after a restart", None,            true,  false),
        ("unreachable",     Some(tunnel(1)), false, true),
        ("new address",     Some(tunnel(2)), true,  true),
    ];
    for (name, applied, is_reachable, want) in cases {
        assert_eq!(tunnel(1).resets_endpoint(applied.as_ref(), is_reachable), want, "{name}");
    }
}

fn udp(address: &str, port: u16) -> Listener {
    Listener { address: address.parse().ok(), protocol: Protocol::Udp, port }
}

#[test]
fn a_port_conflicts_with_the_sockets_whose_traffic_it_would_take() {
    #[rustfmt::skip]
    let cases = [
        ("all addresses",           udp("", 80),          udp("", 80),          true),
        ("a socket on loopback",    udp("", 80),          udp("127.0.0.1", 80), true),
        ("a port on loopback",      udp("127.0.0.1", 80), udp("", 80),          true),
        ("different addresses",     udp("192.0.2.1", 80), udp("127.0.0.1", 80), false),
        ("another machine's",       udp("192.0.2.7", 80), udp("", 80),          false),
        ("another port",            udp("", 80),          udp("", 81),          false),
        ("another protocol",        udp("", 80),          Listener { protocol: Protocol::Tcp, ..udp("", 80) }, false),
    ];
    for (name, port, socket, want) in cases {
        let sockets = Sockets { listeners: vec![socket], addresses: vec![[192, 0, 2, 1].into()] };
        assert_eq!(sockets.conflicts_with(&port), want, "{name}");
    }
}

#[test]
fn a_port_belongs_to_whichever_had_it_first() {
    let mut state = two_replicas(Health::Healthy, Health::Healthy);
    let (free, busy) = (Sockets::default(), Sockets { listeners: vec![udp("", 80)], addresses: Vec::new() });
    let mut is_forwarded = |sockets| {
        state.ports = state.ports.update(ports::published(&state), sockets);
        !Rotation::choose(&state).ports.is_empty()
    };
    assert_eq!([&busy, &busy, &free, &busy].map(&mut is_forwarded), [false, false, true, true]);
}

#[test]
fn a_conflict_on_any_machine_fails_only_a_deployment() {
    let mut state = two_replicas(Health::Healthy, Health::Healthy);
    let check = |state: &mut State, stable: Option<u32>| {
        let record = json!({ "stack": "shop", "target": 2, "stable": stable }).to_string();
        state.cluster.update("services/web", Some(record.as_bytes())).unwrap();
        let Endpoint { service, definition, .. } = &state.endpoints["web@1.service"];
        ports::check(state, service, definition)
    };
    assert_eq!(check(&mut state, None), Ok(()));
    state.cluster.subnets.get_mut(&REMOTE).unwrap().ports_in_use.insert(udp("", 80));
    let error = check(&mut state, Some(1)).unwrap_err();
    assert!(error.contains("port 80/udp: address already in use on machine b"), "{error}");
    assert_eq!(check(&mut state, Some(2)), Ok(()));
    state.unreachable.insert(REMOTE);
    assert_eq!(check(&mut state, None), Ok(()));
    state.ports = Ports { in_use: [udp("", 80)].into(), ..Ports::default() };
    assert!(check(&mut state, None).unwrap_err().contains("on machine a"));
}
