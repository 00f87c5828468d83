//! All of Proa's nftables rules. This module has the service network's table, for load balancing, published ports
//! and isolation. [`host`] has the tables that every machine needs.
//!
//! A connection is authorized by the machine on which it enters the service network, so traffic from the
//! tunnel is trusted. Rules contain only numbers and hashes, never a user's text.
//!
//! VXLAN runs inside WireGuard, which alone would drop outside clients' source addresses. The sender's MAC
//! address sets a conntrack mark that routes replies back through the same machine. Each entry machine has a
//! conntrack zone on the replica's machine, so NAT resolves a client's equal source ports.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    net::{IpAddr, Ipv4Addr},
};

use data_encoding::HEXLOWER;
use proa_fleet_model::service::network::{Access, Protocol};
use sha1::{Digest, Sha1};

use crate::{
    CONFIRMATION_PORT, DNS_PORT, DOCKER_DNS, FLANNEL_INTERFACE as FLANNEL, INTERFACE_PREFIX,
    VETH_PREFIX as VETH, VXLAN_INTERFACE as VXLAN, VXLAN_PORT, WIREGUARD_INTERFACE as WIREGUARD,
    floating::Role,
    nftables::Table,
    proxy::PROXY_ID,
    range::{MARK_BIT, Subnet},
    rotation::Rotation,
    state::{State, Tunnel},
};

/// Completes a match of an address in the last /26 of a subnet.
const IN_FLANNEL: &str = "& 0.0.0.192 == 0.0.0.192";
/// Completes a match of an address that the service network uses. The rest of the range may belong to other hosts.
const IS_ALLOCATED: &str = "& 255.255.255.0 @allocated";
/// Completes a match of any other address.
const IS_OUTSIDE: &str = "& 255.255.255.0 != @allocated";

/// The store's client ports.
const STORE_PORTS: &str = "{ 2379, 4001 }";
/// The store's peers, the machine API, and the usual port of fleetd's API.
const CLUSTER_PORTS: &str = "{ 2380, 2387, 49153 }";

macro_rules! rules {
    ($($rule:literal),* $(,)?) => { vec![$(format!($rule)),*] };
}

pub mod host;
pub mod host_access;
pub mod policy;
pub mod user_data;

/// The name of the service network's table in the `ip` family.
pub const TABLE: &str = "proa-services";

/// The service network's table on one machine.
pub fn plan(state: &State, rotation: &Rotation) -> Table {
    let mut table = Table::new("ip", TABLE);
    let blocks = state.machine.range.service_blocks().chain(state.allocated_subnets());
    table.set("allocated", "ipv4_addr", blocks.map(|block| block.0));
    backends(&mut table, rotation);
    destination_nat(&mut table, state);
    source_nat(&mut table, state);
    return_path(&mut table, state);
    handover(&mut table, state);
    networks(&mut table, state);
    protected_destinations(&mut table, state);
    forward_filter(&mut table, state);
    input_filter(&mut table, state);
    output_filter(&mut table, state);
    untracked_tunnel(&mut table);
    table
}

/// Matches a replica's query to [`DOCKER_DNS`], the only loopback address that it may send to.
fn docker_dns_query() -> String {
    format!("iifname \"{VETH}*\" ip daddr {DOCKER_DNS} meta l4proto {{ tcp, udp }} th dport 53")
}

/// Each rule takes its share of the connections that the earlier rules have left.
fn round_robin(condition: &str, backends: &BTreeSet<impl Display>) -> Vec<String> {
    let rules = backends.iter().enumerate().map(|(index, backend)| match backends.len() - index {
        1 => format!("{condition}dnat to {backend}"),
        remaining => format!("{condition}numgen inc mod {remaining} 0 dnat to {backend}"),
    });
    rules.collect()
}

fn backends(table: &mut Table, rotation: &Rotation) {
    for (address, backends) in &rotation.services {
        table.chain(&format!("service-{address}"), round_robin("", backends));
    }
    let services = rotation.services.keys().map(|address| format!("{address} : goto service-{address}"));
    table.set("services", "ipv4_addr : verdict", services);

    let mut routes = Vec::new();
    for (listener, backends) in &rotation.routes.backends {
        let (address, port) = (listener.ip(), listener.port());
        table.chain(&format!("route-{address}-{port}"), round_robin("meta l4proto tcp ", backends));
        routes.push(format!("{address} . {port} : goto route-{address}-{port}"));
    }
    table.set("routes", "ipv4_addr . inet_service : verdict", routes);

    let (mut ports, mut bound_ports) = (Vec::new(), Vec::new());
    for (listener, backends) in &rotation.ports {
        let protocol = match listener.protocol {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
        };
        let port = listener.port;
        let chain = format!("port-{}-{protocol}-{port}", listener.address.unwrap_or(Ipv4Addr::UNSPECIFIED));
        table.chain(&chain, round_robin(&format!("meta l4proto {protocol} "), backends));
        match listener.address {
            Some(address) => bound_ports.push(format!("{address} . {protocol} . {port} : goto {chain}")),
            None => ports.push(format!("{protocol} . {port} : goto {chain}")),
        }
    }
    table.set("ports", "inet_proto . inet_service : verdict", ports);
    table.set("bound-ports", "ipv4_addr . inet_proto . inet_service : verdict", bound_ports);
}

fn destination_nat(table: &mut Table, state: &State) {
    let dns = state.machine.range.dns();
    let published =
        rules!["ip daddr . meta l4proto . th dport vmap @bound-ports", "meta l4proto . th dport vmap @ports"];
    table.chain("published", published);
    let store = rules![
        "fib daddr type local tcp dport 2379 dnat to 127.0.0.1:2379",
        "fib daddr type local tcp dport 4001 dnat to 127.0.0.1:2379",
    ];
    table.chain("store", store);
    let prerouting = rules![
        "iifname \"{VETH}*\" ip daddr {{ {dns}, {DOCKER_DNS} }} udp dport 53 dnat to 127.0.0.1:{DNS_PORT}",
        "iifname \"{VETH}*\" ip daddr {{ {dns}, {DOCKER_DNS} }} tcp dport 53 dnat to 127.0.0.1:{DNS_PORT}",
        "iifname \"{VETH}*\" ip daddr vmap @services",
        "iifname \"{VETH}*\" ip saddr @access-store jump store",
        "iifname {FLANNEL} jump store",
        // podman's own DNS server, at the address of its bridge.
        "iifname \"podman*\" th dport 53 fib daddr . iif type local accept",
        "fib daddr type local goto published",
    ];
    table.base_chain("nat-prerouting", "nat hook prerouting priority -105", prerouting);
    let output = rules![
        "meta skuid {PROXY_ID} ip daddr . tcp dport vmap @routes",
        "ip daddr vmap @services",
        "fib daddr type local goto published"
    ];
    table.base_chain("nat-output", "nat hook output priority -105", output);
}

fn source_nat(table: &mut Table, state: &State) {
    let (subnet, gateway) = (state.subnet.network(), state.subnet.gateway());
    let machines = state.cluster.subnets.values().map(|machine| machine.address).filter(IpAddr::is_ipv4);
    table.set("machines", "ipv4_addr", machines);
    let hairpin = state.endpoints.values().map(|endpoint| format!("{0} . {0}", endpoint.address));
    table.set("hairpin", "ipv4_addr . ipv4_addr", hairpin);
    let rules = rules![
        "oifname {VXLAN} ip daddr @previous-holder accept",
        "ip saddr {subnet} ip daddr {IS_OUTSIDE} masquerade",
        // The receiver would drop these sources, because they may be its own addresses.
        "ip saddr . ip daddr @hairpin snat to {gateway}",
        "oifname \"{VETH}*\" ip saddr 127.0.0.0/8 snat to {gateway}",
        "oifname {VXLAN} fib saddr type local snat to {gateway}",
        "oifname {VXLAN} ip saddr @machines snat to {gateway}",
        // Preempts podman's masquerading of the flannel bridge.
        "oifname {VXLAN} ip saddr {subnet} snat to ip saddr",
    ];
    table.base_chain("nat-postrouting", "nat hook postrouting priority 95", rules);
}

/// An outside client keeps its address, so replies are routed by mark to the machine that did the DNAT.
///
/// A client may use one source port for connections to several machines, which then look alike here. A conntrack
/// zone for each of those machines keeps them apart. It applies only to the original direction, so the replies
/// would still collide, and for that reason NAT gives the later connection another source port.
fn return_path(table: &mut Table, state: &State) {
    let subnet = state.subnet.network();
    let mac = |subnet: Subnet| subnet.mac().map(|byte| format!("{byte:02x}")).join(":");
    let marks = state.connected().map(|subnet| format!("{} : {:#x}", mac(subnet), subnet.mark()));
    table.set("return-marks", "ether_addr : mark", marks);
    let zones = state.connected().map(|subnet| format!("{} : {}", mac(subnet), subnet.zone()));
    table.set("zones", "typeof ether saddr : ct zone", zones);
    let from_outside = format!("iifname {VXLAN} ip saddr {IS_OUTSIDE} ip daddr {subnet}");
    // After `handover-receive`, whose packets belong to connections without a zone.
    let zones = rules!["{from_outside} ct original zone set ether saddr map @zones"];
    table.base_chain("client-zones", "filter hook prerouting priority -280", zones);
    let rules = rules![
        "{from_outside} ct direction original ct mark set ether saddr map @return-marks",
        "iifname \"{VETH}*\" ct mark & {MARK_BIT:#x} != 0 meta mark set ct mark",
    ];
    table.base_chain("return-path", "filter hook prerouting priority -150", rules);
}

/// Connections to the floating IP outlive a handover: the new holder relays the packets that belong to none of
/// its own connections to the previous holder, which responds to the client directly. In the tunnel, the
/// network address of that machine's subnet stands for the floating IP.
fn handover(table: &mut Table, state: &State) {
    let Some(address) = state.machine.floating_ip else { return };
    let (own, is_leaving) = (state.subnet.0, state.floating.role == Role::Leaving);
    let mut receive = rules!["iifname {VXLAN} ip daddr {own} drop"];
    if is_leaving {
        receive = rules!["iifname {VXLAN} ip daddr {own} ip daddr set {address}"];
    }
    table.base_chain("handover-receive", "filter hook prerouting priority -290", receive);
    let relay = state.floating.previous.filter(|_| !is_leaving).map(|previous| {
        format!("ip daddr {address} tcp flags & syn == 0 ct state new,invalid ip daddr set {}", previous.0)
    });
    table.base_chain("handover-relay", "filter hook prerouting priority -140", relay.into_iter().collect());
}

/// One set for each network with a local member, and one chain for each local replica.
fn networks(table: &mut Table, state: &State) {
    let local = state.endpoints.values().flat_map(|endpoint| endpoint.definition.network.networks.keys());
    let mut members: BTreeMap<_, Vec<Ipv4Addr>> = local.map(|name| (name, Vec::new())).collect();
    let replicas = state.all_endpoints().map(|(_, endpoint)| (Some(endpoint.address), &endpoint.definition));
    let services = state.definitions().map(|(name, definition)| (state.service_address(name), definition));
    for (address, definition) in replicas.chain(services) {
        for name in definition.network.networks.keys() {
            members.entry(name).and_modify(|members| members.extend(address));
        }
    }
    let set = |name: &String| format!("network-{}", HEXLOWER.encode(&Sha1::digest(name)));
    for (name, members) in members {
        table.set(&set(name), "ipv4_addr", members);
    }
    let (mut chains, mut external) = (Vec::new(), Vec::new());
    for endpoint in state.endpoints.values() {
        let (address, networks) = (endpoint.address, &endpoint.definition.network.networks);
        let rules = networks.keys().map(|name| format!("ct original ip daddr @{} accept", set(name)));
        table.chain(&format!("replica-{address}"), rules.collect());
        chains.push(format!("{address} : jump replica-{address}"));
        external.extend(networks.values().any(|network| !network.internal).then_some(address));
    }
    table.set("replicas", "ipv4_addr : verdict", chains);
    table.set("external", "ipv4_addr", external);
}

/// The chain `to-machine` is for a replica's connections to a machine's own ports.
fn protected_destinations(table: &mut Table, state: &State) {
    let sets = [
        ("access-store", Access::Store),
        ("access-cluster", Access::Cluster),
        ("access-link-local", Access::LinkLocal),
    ];
    for (name, destination) in sets {
        let allowed = state.endpoints.values().filter(|it| it.definition.network.allows(destination));
        table.set(name, "ipv4_addr", allowed.map(|it| it.address).collect::<BTreeSet<_>>());
    }
    let rules = rules![
        "tcp dport {STORE_PORTS} ip saddr != @access-store goto refuse",
        "tcp dport {CLUSTER_PORTS} ip saddr != @access-cluster goto refuse",
    ];
    table.chain("to-machine", rules);
}

fn forward_filter(table: &mut Table, state: &State) {
    let (services, gateway) = (state.machine.range.services(), state.subnet.gateway());
    table.set("previous-holder", "ipv4_addr", state.floating.previous.map(|subnet| subnet.0));
    table.chain("refuse", rules!["meta l4proto tcp reject with tcp reset", "reject"]);
    let authorize = rules![
        // The outer packet would inherit the mark and be routed into the tunnel again.
        "meta mark & {MARK_BIT:#x} != 0 meta mark set 0",
        "ct state established,related accept",
        "ip daddr @previous-holder iifname \"{VETH}*\" ip saddr != @external drop",
        // Relayed packets of existing connections only.
        "oifname {VXLAN} ip daddr @previous-holder tcp flags & syn == 0 accept",
        "ct state invalid drop",
        // A service without backends.
        "ip daddr {services} goto refuse",
        "iifname {VXLAN} oifname \"{VETH}*\" accept",
        "iifname {VXLAN} oifname {FLANNEL} accept",
        // A routed unit's port that podman publishes.
        "iifname {VXLAN} ct status dnat ct original ip daddr {gateway} accept",
        "iifname {VXLAN} goto refuse",
        "iifname \"{VETH}*\" ip saddr vmap @replicas",
        "iifname \"{VETH}*\" ip saddr != @external goto refuse",
        // Published ports.
        "ct status dnat ct original ip daddr != {services} accept",
        "iifname \"{VETH}*\" ip daddr @machines jump to-machine",
        // A machine without a DHCP lease has such an address itself.
        "iifname \"{VETH}*\" ip daddr 169.254.0.0/16 ip daddr != @machines ip saddr != @access-link-local goto refuse",
        "iifname {FLANNEL} ip daddr {IN_FLANNEL} accept",
        "iifname docker0 oifname {FLANNEL} accept",
        "ip daddr {IS_ALLOCATED} goto refuse",
        "iifname \"{VETH}*\" oifname docker0 goto refuse",
        "iifname \"{VETH}*\" oifname \"podman*\" goto refuse",
    ];
    table.chain("authorize", authorize);
    let mut forward = Vec::new();
    if state.peers.values().any(|tunnel| matches!(tunnel, Tunnel::Cleartext(_))) {
        // Masquerading would make a container's packet look like this machine's tunnel. A peer behind NAT has
        // addresses that are not known here, so the destination does not matter.
        forward =
            rules!["udp dport {VXLAN_PORT} oifname != \"{INTERFACE_PREFIX}*\" ct direction original drop"];
    }
    forward.extend(rules![
        "iifname \"{INTERFACE_PREFIX}*\" goto authorize",
        "oifname \"{INTERFACE_PREFIX}*\" goto authorize",
    ]);
    table.base_chain("filter-forward", "filter hook forward priority -5", forward);
}

fn input_filter(table: &mut Table, state: &State) {
    let cleartext = state.peers.values().filter_map(|tunnel| match tunnel {
        Tunnel::Cleartext(address) => Some(address),
        Tunnel::WireGuard(..) | Tunnel::Blocked(_) => None,
    });
    table.set("cleartext", "ipv4_addr", cleartext);
    let docker_dns = docker_dns_query();
    let spoofing = rules![
        "iifname lo accept",
        // The interfaces have route_localnet set.
        "ip saddr 127.0.0.0/8 drop",
        "iifname \"{VETH}*\" fib saddr . iif oif missing drop",
        "{docker_dns} accept",
        "ip daddr 127.0.0.0/8 drop",
        "iifname {FLANNEL} fib saddr . iif oif missing drop",
        "iifname != \"{INTERFACE_PREFIX}*\" ip saddr {IS_ALLOCATED} drop",
    ];
    table.base_chain("anti-spoofing", "filter hook prerouting priority -300", spoofing);
    let mut tunnel = rules!["iifname {WIREGUARD} accept"];
    if let IpAddr::V4(own) = state.machine.address {
        let destination = if state.is_behind_nat {
            "fib daddr . iif type local".to_owned()
        } else {
            format!("ip daddr {own}")
        };
        tunnel.extend(rules!["ip saddr @cleartext {destination} fib saddr . iif oif exists accept"]);
    }
    tunnel.extend(rules!["drop"]);
    table.chain("from-tunnel", tunnel);
    let input = rules![
        "udp dport {VXLAN_PORT} goto from-tunnel",
        "udp dport {CONFIRMATION_PORT} iifname != {VXLAN} drop",
        "iifname != \"{VETH}*\" accept",
        "ct state established,related accept",
        "ip daddr 127.0.0.1 th dport {DNS_PORT} accept",
        "ip saddr != @external goto refuse",
        "jump to-machine",
    ];
    table.base_chain("filter-input", "filter hook input priority -5", input);
}

/// Refuses the machine's own connections to a service without a ready replica. Any other has been translated.
fn output_filter(table: &mut Table, state: &State) {
    let checked = state.all_endpoints().filter(|(_, endpoint)| endpoint.readiness.is_some());
    let addresses: BTreeSet<_> = checked.filter_map(|(_, it)| state.service_address(&it.service)).collect();
    table.set("readiness", "ipv4_addr", addresses);
    table.base_chain(
        "filter-output",
        "filter hook output priority -5",
        rules!["ip daddr @readiness goto refuse"],
    );
}

/// VXLAN derives its source port from the inner flow, so each connection would take two more conntrack entries.
fn untracked_tunnel(table: &mut Table) {
    let incoming = rules![
        "udp dport {VXLAN_PORT} iifname {WIREGUARD} notrack",
        "udp dport {VXLAN_PORT} ip saddr @cleartext fib daddr type local notrack",
    ];
    table.base_chain("untracked-input", "filter hook prerouting priority -295", incoming);
    let outgoing = rules![
        "udp dport {VXLAN_PORT} oifname {WIREGUARD} notrack",
        "udp dport {VXLAN_PORT} ip daddr @cleartext notrack",
    ];
    table.base_chain("untracked-output", "filter hook output priority -300", outgoing);
}
