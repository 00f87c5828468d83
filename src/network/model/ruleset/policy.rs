//! The operator's choices for the firewall, and their syntax.

use std::{collections::BTreeSet, net::IpAddr, str::FromStr};

use ipnet::IpNet;
use proa_fleet_model::service::{network::Protocol, route_policy::Cidr};
use serde::{Deserialize, Serialize};

use crate::{CONFIRMATION_PORT, VXLAN_PORT, WIREGUARD_PORT};

/// The store's clients and peers, the machine API, and the usual port of fleetd's API.
const CLUSTER_TCP_PORTS: [u16; 4] = [2379, 2380, 2387, 49153];
/// LAN discovery, and the service network.
pub(super) const CLUSTER_UDP_PORTS: [u16; 4] = [2382, WIREGUARD_PORT, VXLAN_PORT, CONFIRMATION_PORT];
/// `IFNAMSIZ` without the terminating zero.
const MAX_NAME_BYTES: usize = 15;

/// The `firewall.*` settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The traffic that the machine routes.
    pub forward: Forward,
    /// The networks that may use the cluster's ports. If there are none, all may.
    pub cluster_networks: Networks,
    /// The ports that count as the cluster's, besides the default ones.
    pub cluster_ports: BTreeSet<(Protocol, u16)>,
    /// The hosts that may use the ports between machines, if `cluster_networks` is empty.
    #[serde(default)]
    pub peers: Peers,
}

impl Policy {
    /// Whether only some networks may use the cluster's ports.
    pub fn restricts_ports(&self) -> bool {
        !self.cluster_networks.0.is_empty()
    }

    /// The cluster's ports of one protocol.
    pub(super) fn ports(&self, protocol: Protocol) -> BTreeSet<u16> {
        let defaults = match protocol {
            Protocol::Tcp => CLUSTER_TCP_PORTS,
            Protocol::Udp => CLUSTER_UDP_PORTS,
        };
        let more = self.cluster_ports.iter().filter(|(it, _)| *it == protocol).map(|(_, port)| *port);
        more.chain(defaults).collect()
    }
}

/// The value of `firewall.cluster-networks`: comma-separated networks and addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Networks(pub Vec<IpNet>);

impl TryFrom<String> for Networks {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        parse_networks(&text).map(Self)
    }
}

impl From<Networks> for String {
    fn from(networks: Networks) -> Self {
        networks.0.iter().map(IpNet::to_string).collect::<Vec<_>>().join(",")
    }
}

/// The value of `firewall.peer-networks`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Peers {
    /// Any host, because an earlier release has installed the machine and the operator has not chosen.
    #[default]
    Inherited,
    /// Any host.
    All,
    /// The cluster's machines and networks, and also these.
    Cluster(Networks),
}

impl FromStr for Peers {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "all" => Ok(Self::All),
            "cluster" => Ok(Self::Cluster(Networks::default())),
            _ => parse_networks(text)
                .map(|it| Self::Cluster(Networks(it)))
                .map_err(|error| format!("expected cluster, all or comma-separated networks: {error}")),
        }
    }
}

/// The value of `firewall.forward`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Forward {
    /// Only the containers' traffic.
    #[default]
    Containers,
    /// Also everything that arrives on these interfaces.
    Interfaces(BTreeSet<String>),
    /// Everything.
    All,
}

impl FromStr for Forward {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // As an interface's name, such a word would silently match nothing.
        const WORDS: [&str; 11] =
            ["0", "1", "all", "any", "containers", "false", "no", "none", "off", "on", "true"];
        let is_name = |name: &str| is_interface_name(name) && name != "yes" && !WORDS.contains(&name);
        match text {
            "" | "containers" => Ok(Self::Containers),
            "all" => Ok(Self::All),
            _ if text.split(',').all(is_name) => {
                Ok(Self::Interfaces(text.split(',').map(str::to_owned).collect()))
            }
            _ => Err("expected containers, all, or comma-separated interface names such as eth1,wg0".into()),
        }
    }
}

/// Whether a name is valid for an interface, and can be quoted in a rule.
pub(super) fn is_interface_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.+@".contains(&byte);
    (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_allowed)
}

fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(move |_| !text.is_empty())
}

/// Parses comma-separated networks and addresses.
///
/// # Errors
/// The expected form.
pub fn parse_networks(text: &str) -> Result<Vec<IpNet>, String> {
    items(text).map(|item| Cidr::try_from(item.to_owned()).map(|it| it.0)).collect()
}

/// Parses comma-separated ports, each with an optional `/tcp` or `/udp`.
///
/// # Errors
/// The expected form.
pub fn parse_ports(text: &str) -> Result<BTreeSet<(Protocol, u16)>, String> {
    let parse = |item: &str| {
        let (protocol, number) = match item.strip_suffix("/udp") {
            Some(number) => (Protocol::Udp, number),
            None => (Protocol::Tcp, item.strip_suffix("/tcp").unwrap_or(item)),
        };
        Some((protocol, number.parse().ok().filter(|port| *port != 0)?))
    };
    let ports: Option<_> = items(text).map(parse).collect();
    ports.ok_or_else(|| "expected comma-separated ports, such as 22,161/udp".into())
}

/// The TCP port of a daemon's `HOST:PORT` or URL, unless only this machine can reach it.
pub fn listening_port(address: &str) -> Option<u16> {
    let (scheme, rest) = address.split_once("://").unwrap_or(("http", address));
    let (host, port) = rest.trim_end_matches('/').rsplit_once(':').filter(|_| scheme.starts_with("http"))?;
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    let is_loopback = host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback());
    port.parse().ok().filter(|port| *port != 0 && !is_loopback)
}
