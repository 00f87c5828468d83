//! The address plan.
//!
//! The range consists of /24 blocks. The first 16 hold the DNS address and the service addresses. Each
//! further block is one machine's subnet: .1 is its gateway, .2 to .190 are replicas, .191 is its WireGuard
//! address, and the last /26 is the bridge of `flanneld.service`.
//!
//! A machine without a configured range takes the one in the other machines' records.

use std::{collections::BTreeMap, fmt, net::Ipv4Addr, ops, str::FromStr};

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};

use crate::{INTERFACE_PREFIX, records::Machine};

const SERVICE_BLOCKS: u32 = 16;
/// The last octets of replicas' addresses.
pub const REPLICA_HOSTS: ops::Range<u32> = 2..191;
/// The bit that identifies a [`Subnet::mark`].
pub const MARK_BIT: u32 = 1 << 30;
/// The range of a new cluster. It avoids the defaults of common VPNs, clouds and container tools.
pub const DEFAULT: Range = Range(Ipv4Net::new_assert(Ipv4Addr::new(10, 56, 0, 0), 14));
/// FortiGate's default pool for VPN clients. It is inside `10.212.0.0/14`, which clusters of version 0.1 keep.
const VPN_POOL: Subnet = Subnet(Ipv4Addr::new(10, 212, 134, 0));

/// The addresses of the service network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Range(Ipv4Net);

/// One machine's /24, identified by its network address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Subnet(pub Ipv4Addr);

fn add(base: Ipv4Addr, offset: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(base.to_bits() | offset)
}

/// All `numbers`, starting at one that depends on `name`. A name therefore tends to get its previous
/// address, and a released address is unlikely to be reused soon by another name.
fn candidates(name: &str, numbers: ops::Range<u32>) -> impl Iterator<Item = u32> + use<> {
    let digest = Sha1::digest(name);
    let hash = u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]);
    let first = numbers.start + hash % (numbers.end - numbers.start);
    (first..numbers.end).chain(numbers.start..first)
}

impl Range {
    /// The range that most other machines use, or else the one that the machine `id` has used.
    pub fn in_use(id: &str, machines: &[Machine]) -> Option<Self> {
        let mut votes = BTreeMap::<Self, usize>::new();
        for machine in machines {
            *votes.entry(machine.range).or_default() += usize::from(machine.id != id);
        }
        votes.into_iter().max_by_key(|(_, count)| *count).map(|(range, _)| range)
    }

    /// The whole range.
    pub fn network(self) -> Ipv4Net {
        self.0
    }

    /// The block of the service addresses.
    pub fn services(self) -> Ipv4Net {
        Ipv4Net::new_assert(self.0.network(), 20)
    }

    /// The /24 blocks of [`Self::services`].
    pub fn service_blocks(self) -> impl Iterator<Item = Subnet> {
        (0..SERVICE_BLOCKS).map(move |block| Subnet(add(self.0.network(), block << 8)))
    }

    /// The address to which replicas send DNS queries.
    pub fn dns(self) -> Ipv4Addr {
        add(self.0.network(), 1)
    }

    /// The service address at an offset, if the offset is valid.
    pub fn service_address(self, offset: u32) -> Option<Ipv4Addr> {
        (2..SERVICE_BLOCKS << 8).contains(&offset).then(|| add(self.0.network(), offset))
    }

    /// The offsets that a service may get, in order of preference.
    pub fn service_offsets(service: &str) -> impl Iterator<Item = u32> + use<> {
        candidates(service, 2..SERVICE_BLOCKS << 8).filter(|offset| !matches!(offset & 255, 0 | 255))
    }

    /// The subnets that a machine may get, in order of preference.
    pub fn subnets(self, machine: &str) -> impl Iterator<Item = Subnet> + use<> {
        let blocks = candidates(machine, SERVICE_BLOCKS..1 << (24 - self.0.prefix_len()));
        let subnets = blocks.map(move |block| Subnet(add(self.0.network(), block << 8)));
        let pool =
            (self.0.contains(&VPN_POOL.0) && !self.services().contains(&VPN_POOL.0)).then_some(VPN_POOL);
        subnets.filter(|subnet| *subnet != VPN_POOL).chain(pool)
    }

    /// A network of the machine that overlaps the range, with its interface. `routes` is the text of
    /// `/proc/net/route`. A wider route through a gateway, such as the default route, does not count.
    pub fn overlap(self, routes: &str) -> Option<(Ipv4Net, &str)> {
        let overlaps = |(network, _, is_connected): &(Ipv4Net, &str, bool)| {
            self.0.contains(network) || *is_connected && network.contains(&self.0)
        };
        parse_routes(routes).find(overlaps).map(|(network, interface, _)| (network, interface))
    }
}

/// The machine's own routes in `/proc/net/route`: destination, interface, and whether it is directly connected.
fn parse_routes(routes: &str) -> impl Iterator<Item = (Ipv4Net, &str, bool)> {
    routes.lines().filter(|line| !line.starts_with(INTERFACE_PREFIX)).filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let address = |index: usize| {
            Some(Ipv4Addr::from(u32::from_str_radix(fields.get(index)?, 16).ok()?.to_ne_bytes()))
        };
        let network = Ipv4Net::with_netmask(address(1)?, address(7)?).ok()?;
        Some((network, fields[0], address(2)?.is_unspecified() && network.prefix_len() >= 8))
    })
}

/// The interface on whose network `address` is a valid host address, given the text of `/proc/net/route`.
pub fn interface_of(address: Ipv4Addr, routes: &str) -> Option<&str> {
    let matches = |(network, _, is_connected): &(Ipv4Net, &str, bool)| {
        *is_connected && network.network() < address && address < network.broadcast()
    };
    parse_routes(routes)
        .filter(matches)
        .min_by_key(|(network, ..)| network.hostmask())
        .map(|(_, interface, _)| interface)
}

impl Subnet {
    /// The subnet that contains `address`.
    pub fn of(address: Ipv4Addr) -> Self {
        Self(Ipv4Addr::from_bits(address.to_bits() & !255))
    }

    /// The whole subnet.
    pub fn network(self) -> Ipv4Net {
        Ipv4Net::new_assert(self.0, 24)
    }

    /// The machine's address towards replicas and inside VXLAN.
    pub fn gateway(self) -> Ipv4Addr {
        add(self.0, 1)
    }

    /// The machine's address inside WireGuard.
    pub fn wireguard(self) -> Ipv4Addr {
        add(self.0, REPLICA_HOSTS.end)
    }

    /// The address and prefix length of the bridge of `flanneld.service`.
    pub fn flannel(self) -> Ipv4Net {
        Ipv4Net::new_assert(add(self.0, 193), 26)
    }

    /// The addresses that a unit may get, in order of preference.
    pub fn replica_addresses(self, unit: &str) -> impl Iterator<Item = Ipv4Addr> + use<> {
        candidates(unit, REPLICA_HOSTS).map(move |host| add(self.0, host))
    }

    /// The MAC address of the machine's VXLAN interface.
    pub fn mac(self) -> [u8; 6] {
        let [a, b, c, d] = self.gateway().octets();
        [2, 0x70, a, b, c, d]
    }

    /// The packet mark, and the routing table, of replies that return through this machine. The low 16 bits
    /// are zero because podman uses them.
    pub fn mark(self) -> u32 {
        MARK_BIT | ((self.0.to_bits() >> 8) & 0xfff) << 16
    }

    /// The conntrack zone of the outside connections that arrive through this machine. It is never the default, 0.
    pub fn zone(self) -> u32 {
        0x1000 | (self.0.to_bits() >> 8) & 0xfff
    }
}

impl FromStr for Range {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_valid = |network: &Ipv4Net| {
            let is_unicast = matches!(network.addr().octets()[0], 1..=126 | 128..=223);
            is_unicast && (12..=19).contains(&network.prefix_len()) && *network == network.trunc()
        };
        let expected = "expected an IPv4 network with a prefix length from 12 to 19, such as 10.56.0.0/14";
        text.parse().ok().filter(is_valid).map(Self).ok_or_else(|| expected.to_owned())
    }
}

impl TryFrom<String> for Range {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Range> for String {
    fn from(range: Range) -> Self {
        range.to_string()
    }
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
