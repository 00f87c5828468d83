//! The rules that every machine has, with or without the service network: forwarding, private addresses, the
//! cluster's ports, and the containers' access to the store.
//!
//! These tables have no named sets, so their chains and rules are their whole content.

use std::{collections::BTreeSet, fmt::Display, net::IpAddr};

use ipnet::IpNet;
use proa_fleet_model::service::network::Protocol;

use super::{
    policy::{CLUSTER_UDP_PORTS, Forward, Peers, Policy, is_interface_name},
    user_data::{self, Restriction},
};
use crate::{INTERFACE_PREFIX, VETH_PREFIX as VETH, nftables::Table};

/// The names of the tables in the `inet` family.
pub const TABLES: [&str; 2] = ["proa", user_data::TABLE];
const DEFAULT_BRIDGE: &str = "docker0";
/// The start of the names that podman chooses for its bridges.
const PODMAN_PREFIX: &str = "podman";

/// A network interface.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Link {
    /// Its name.
    pub name: String,
    /// Its type as in `ip link add`, such as `bridge`; empty for hardware.
    pub kind: String,
    /// The bridge or bond that it is a port of.
    pub master: Option<String>,
    /// Its addresses, with their prefix lengths.
    pub addresses: Vec<IpNet>,
}

/// Everything that the rules are computed from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Host {
    /// The settings.
    pub policy: Policy,
    /// The interfaces.
    pub links: Vec<Link>,
    /// The bridges that podman's networks name, except those of internal networks.
    pub podman_bridges: BTreeSet<String>,
    /// The servers of the user data.
    pub restrictions: Vec<Restriction>,
    /// The machine's address in the cluster.
    pub address: Option<IpAddr>,
    /// The addresses of the known machines and members.
    pub peers: BTreeSet<IpAddr>,
}

impl Host {
    /// Whether the ports between machines are open on a public address, although the operator has not chosen that.
    pub fn has_public_peer_ports(&self) -> bool {
        let is_public = |address: IpAddr| match address {
            IpAddr::V4(it) => !is_private(address) && !it.is_loopback() && !it.is_link_local(),
            // Source: RFC 4291, global unicast addresses.
            IpAddr::V6(it) => it.segments()[0] >> 13 == 1,
        };
        let mut addresses = self.links.iter().flat_map(|link| &link.addresses);
        self.policy.peers == Peers::Inherited
            && !self.policy.restricts_ports()
            && addresses.any(|it| is_public(it.addr()))
    }
}

/// The tables of [`TABLES`].
pub fn plan(host: &Host) -> [Table; 2] {
    let mut table = Table::new("inet", TABLES[0]);
    let bridges = named_bridges(host);
    store_access(&mut table, &names(&bridges));
    if host.policy.forward != Forward::All {
        forwarding(&mut table, host, &bridges);
        private_addresses(&mut table, host, &bridges);
    }
    if host.policy.restricts_ports() {
        cluster_ports(&mut table, &host.policy, &bridges);
    } else if let Peers::Cluster(networks) = &host.policy.peers {
        peer_ports(&mut table, host, &networks.0, &bridges);
    }
    [table, user_data::plan(&host.restrictions)]
}

fn list(items: impl IntoIterator<Item: Display>) -> String {
    format!("{{ {} }}", items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", "))
}

fn names(interfaces: impl IntoIterator<Item: Display>) -> String {
    list(interfaces.into_iter().map(|name| format!("\"{name}\"")))
}

fn has_own_prefix(name: &str) -> bool {
    name.starts_with(PODMAN_PREFIX) || name.starts_with(INTERFACE_PREFIX)
}

/// The container bridges that no prefix identifies. One with another kind of port leads to other hosts.
fn named_bridges(host: &Host) -> BTreeSet<&str> {
    let has_only_containers = |bridge: &str| {
        let mut ports = host.links.iter().filter(|link| link.master.as_deref() == Some(bridge)).peekable();
        ports.peek().is_some() && ports.all(|port| port.name.starts_with("veth"))
    };
    let named = host.podman_bridges.iter().map(String::as_str);
    named
        .filter(|name| is_interface_name(name) && !has_own_prefix(name) && has_only_containers(name))
        .chain([DEFAULT_BRIDGE])
        .collect()
}

/// Accepts what comes from containers and from the service network, which has its own filter.
fn from_containers(bridges: &BTreeSet<&str>) -> Vec<String> {
    let bridges = names(bridges);
    rules![
        "iifname \"{INTERFACE_PREFIX}*\" accept",
        "iifname \"{PODMAN_PREFIX}*\" accept",
        "iifname {bridges} accept"
    ]
}

fn from_routed_interfaces(policy: &Policy) -> Option<String> {
    let Forward::Interfaces(interfaces) = &policy.forward else { return None };
    Some(format!("iifname {} accept", names(interfaces)))
}

/// Containers reach the store at the machine's addresses, although it listens on loopback. 4001 is its old port.
fn store_access(table: &mut Table, bridges: &str) {
    // With route_localnet, a container could reach any service on loopback, or claim a loopback address.
    let docker_dns = super::docker_dns_query();
    let loopback = rules![
        "iif != lo ip saddr 127.0.0.0/8 drop",
        "{docker_dns} accept",
        "iif != lo ip daddr 127.0.0.0/8 drop"
    ];
    table.base_chain("protect-loopback", "filter hook prerouting priority -300", loopback);
    // The port is dns_bind_port of containers.conf. podman adds no such rule for an internal network.
    let dns = rules![
        "iifname \"{PODMAN_PREFIX}*\" meta l4proto {{ tcp, udp }} th dport 53 fib daddr . iif type local redirect to :20053"
    ];
    table.base_chain("container-dns", "nat hook prerouting priority -101", dns);
    let store = "fib daddr type local tcp dport { 2379, 4001 } dnat ip to 127.0.0.1:2379";
    let alias = "fib daddr type local tcp dport 4001 redirect to :2379";
    let others = rules!["iifname \"{PODMAN_PREFIX}*\" {store}", "iifname {bridges} {store}", "{alias}"];
    table.base_chain("from-others", "nat hook prerouting priority -100", others);
    table.base_chain("from-here", "nat hook output priority -100", rules!["{alias}"]);
}

/// Containers need `ip_forward`, which applies to all interfaces.
fn forwarding(table: &mut Table, host: &Host, bridges: &BTreeSet<&str>) {
    let named = names(bridges);
    let mut rules = rules![
        "ct state established,related accept",
        // Published ports.
        "ct status dnat accept",
        "iifname \"{VETH}*\" oifname {named} reject",
        "oifname \"{INTERFACE_PREFIX}*\" accept",
    ];
    rules.extend(from_containers(bridges));
    rules.extend(from_routed_interfaces(&host.policy));
    // br_netfilter also sends the frames between two ports of a bridge through this hook.
    let others = host.links.iter().filter(|link| link.kind == "bridge").map(|link| link.name.as_str());
    let others: BTreeSet<_> = others
        .filter(|name| is_interface_name(name) && !has_own_prefix(name) && !bridges.contains(name))
        .collect();
    rules.extend(others.iter().map(|name| format!("iifname \"{name}\" oifname \"{name}\" accept")));
    rules.extend(rules!["drop"]);
    table.base_chain("forward", "filter hook forward priority 0", rules);
}

/// RFC 1918, RFC 6598 and RFC 4193.
fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_private() || matches!(address.octets(), [100, 64..128, ..]),
        IpAddr::V6(address) => address.is_unique_local(),
    }
}

fn family(network: &IpNet) -> &'static str {
    if network.addr().is_ipv4() { "ip" } else { "ip6" }
}

/// Linux accepts a packet for any of its addresses on any interface, so a neighbour on the public link could reach
/// a port that is bound to the private address. The rules name networks, because the floating IP is on loopback.
fn private_addresses(table: &mut Table, host: &Host, bridges: &BTreeSet<&str>) {
    // An address on loopback or on a dummy interface is meant for all links. Replicas' links repeat the tunnel's.
    let is_attached = |link: &&Link| {
        link.name != "lo"
            && link.kind != "dummy"
            && !link.name.starts_with(VETH)
            && is_interface_name(&link.name)
    };
    let links = host.links.iter().filter(is_attached);
    let attached: BTreeSet<(IpNet, &str)> =
        links.flat_map(|link| link.addresses.iter().map(|it| (it.trunc(), link.name.as_str()))).collect();
    let networks: BTreeSet<IpNet> =
        attached.iter().map(|(it, _)| *it).filter(|it| is_private(it.addr())).collect();
    let mut rules = rules![
        "ct state established,related accept",
        "iif lo accept",
        // A VPN that ends on this machine has authenticated its clients.
        "meta iifkind \"wireguard\" accept",
        "meta iifkind \"tun\" accept",
    ];
    rules.extend(from_containers(bridges));
    rules.extend(from_routed_interfaces(&host.policy));
    for network in networks {
        // Of two interfaces on one LAN, either responds to ARP requests for both addresses.
        let overlapping = attached.iter().filter(|(it, _)| it.contains(&network) || network.contains(it));
        let allowed = names(overlapping.map(|(_, name)| name).collect::<BTreeSet<_>>());
        rules.push(format!(
            "{} daddr {network} iifname != {allowed} fib daddr type local drop",
            family(&network)
        ));
    }
    table.base_chain("private-addresses", "filter hook prerouting priority -160", rules);
}

/// Restricts the ports that only machines use. A private source counts even outside the machine's subnet, because
/// providers give each machine a /32, or each zone a subnet.
fn peer_ports(table: &mut Table, host: &Host, listed: &[IpNet], bridges: &BTreeSet<&str>) {
    const PRIVATE: &str = "10.0.0.0/8, 100.64.0.0/10, 172.16.0.0/12, 192.168.0.0/16";
    let mut rules = rules![
        "iif lo accept",
        "ct direction reply accept",
        "ip saddr {{ {PRIVATE} }} ip daddr {{ {PRIVATE}, 224.0.0.0/4 }} accept",
        "ip6 saddr fc00::/7 ip6 daddr fc00::/7 accept",
    ];
    rules.extend(from_containers(bridges));
    let is_own =
        |link: &&Link| link.name != "lo" && link.addresses.iter().any(|it| Some(it.addr()) == host.address);
    let subnets = host.links.iter().filter(is_own).flat_map(|link| &link.addresses).map(IpNet::trunc);
    let networks: BTreeSet<IpNet> = subnets.chain(listed.iter().copied()).collect();
    let admit =
        |family: &str, source: String| format!("{family} saddr {source} fib saddr . iif oif exists accept");
    rules.extend(networks.iter().map(|it| admit(family(it), it.to_string())));
    // Without the machines that a network covers, the rules do not change with each new one.
    let others =
        host.peers.iter().filter(|it| !it.is_loopback() && !networks.iter().any(|net| net.contains(*it)));
    let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) = others.partition(|it| it.is_ipv4());
    let families = [("ip", v4), ("ip6", v6)].into_iter().filter(|(_, addresses)| !addresses.is_empty());
    rules.extend(families.map(|(family, addresses)| admit(family, list(addresses))));
    rules.extend(rules!["drop"]);
    table.chain("peer-ports", rules);
    let udp = list(CLUSTER_UDP_PORTS);
    let input = rules!["tcp dport 2380 goto peer-ports", "udp dport {udp} goto peer-ports"];
    table.base_chain("input", "filter hook input priority 0", input);
}

/// Established connections get no exception, so a change that locks the operator out is never confirmed.
fn cluster_ports(table: &mut Table, policy: &Policy, bridges: &BTreeSet<&str>) {
    // An outgoing connection may have one of these ports as its source port.
    let mut rules = rules!["iif lo accept", "ct direction reply accept"];
    rules.extend(from_containers(bridges));
    for network in &policy.cluster_networks.0 {
        // The reverse path check keeps a host on another link from forging an allowed address.
        rules.push(format!("{} saddr {network} fib saddr . iif oif exists accept", family(network)));
    }
    rules.extend(rules!["drop"]);
    table.chain("cluster-ports", rules);
    let [tcp, udp] = [Protocol::Tcp, Protocol::Udp].map(|protocol| list(policy.ports(protocol)));
    let input = rules!["tcp dport {tcp} goto cluster-ports", "udp dport {udp} goto cluster-ports"];
    table.base_chain("input", "filter hook input priority 0", input);
    // A published port never reaches the input hook.
    let published = policy.cluster_ports.iter().map(|(protocol, port)| {
        let protocol = if *protocol == Protocol::Tcp { "tcp" } else { "udp" };
        format!("{protocol} dport {port} fib daddr type local goto cluster-ports")
    });
    table.base_chain("published-ports", "filter hook prerouting priority -155", published.collect());
}
