//! Interfaces, addresses, routes and neighbours. Source: rtnetlink(7).

use std::{fs::File, io, net::Ipv4Addr, os::fd::AsRawFd};

use ipnet::Ipv4Net;
use libc::{IFLA_IFNAME, IFLA_INFO_DATA, IFLA_INFO_KIND, IFLA_LINKINFO, IFLA_MTU};

use super::{Netlink, Payload, field, malformed, value};
use crate::tolerate;

const CREATE: i32 = libc::NLM_F_CREATE | libc::NLM_F_EXCL;
const REPLACE: i32 = libc::NLM_F_CREATE | libc::NLM_F_REPLACE;
const INET: u8 = libc::AF_INET as u8;
const LOOPBACK: u32 = 1;
const VETH_INFO_PEER: u16 = 1;
const IFLA_VXLAN_ID: u16 = 1;
const IFLA_VXLAN_LEARNING: u16 = 7;
const IFLA_VXLAN_PORT: u16 = 15;
const RTNH_F_ONLINK: u32 = 4;
const FRA_PRIORITY: u16 = 6;
const FRA_FWMARK: u16 = 10;
const FRA_TABLE: u16 = 15;
const FR_ACT_TO_TBL: u8 = 1;
/// After the table of local addresses, before the main table.
const RULE_PRIORITY: u32 = 100;

/// A network interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// The interface's index.
    pub index: u32,
    /// Its MTU in bytes.
    pub mtu: u32,
    /// Its MAC address, if it has one.
    pub mac: Option<[u8; 6]>,
}

/// An object that the kernel needs for forwarding. The `u32` in first place is an interface index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Entry {
    /// A /32 address of the interface.
    Address(u32, Ipv4Addr),
    /// A route that makes an address local although no interface has it.
    LocalRoute(Ipv4Addr),
    /// An address of the loopback interface, with a label that keeps daemons from advertising it as their own.
    FloatingAddress(Ipv4Addr),
    /// A permanent ARP entry.
    Neighbour(u32, Ipv4Addr, [u8; 6]),
    /// The outer destination for a MAC address in a VXLAN interface's forwarding database.
    Remote(u32, Ipv4Addr, [u8; 6]),
    /// A route in the main table, with an optional on-link gateway.
    Route(u32, Ipv4Net, Option<Ipv4Addr>),
    /// A route by which one loopback address leaves through a gateway.
    LoopbackExit {
        /// The outgoing interface.
        index: u32,
        /// The loopback address.
        destination: Ipv4Addr,
        /// The preferred source address.
        source: Ipv4Addr,
        /// The next hop.
        gateway: Ipv4Addr,
    },
    /// The default gateway of a routing table.
    TableGateway(u32, u32, Ipv4Addr),
    /// A rule that routes packets with this mark by the table of the same number.
    MarkRule(u32),
}

/// A routing socket.
pub struct Routing(Netlink);

/// `struct ifinfomsg` that sets `flags`, and the interface's name.
fn link(name: &str, flags: i32) -> Payload {
    Payload::new(&[&[0; 8], &flags.to_ne_bytes(), &flags.to_ne_bytes()]).text(IFLA_IFNAME, name)
}

fn mac(link: &[u8]) -> Option<[u8; 6]> {
    value(link, 16, &[libc::IFLA_ADDRESS])
}

fn address(index: u32, address: Ipv4Addr) -> Payload {
    Payload::new(&[&[INET, 32, 0, 0], &index.to_ne_bytes()]).bytes(libc::IFA_LOCAL, &address.octets())
}

fn neighbour(family: u8, flags: u8, index: u32, address: Ipv4Addr, mac: [u8; 6]) -> Payload {
    Payload::new(&[&[family, 0, 0, 0], &index.to_ne_bytes(), &libc::NUD_PERMANENT.to_ne_bytes(), &[flags, 0]])
        .bytes(libc::NDA_DST, &address.octets())
        .bytes(libc::NDA_LLADDR, &mac)
}

fn route(index: u32, table: u32, destination: Ipv4Net, gateway: Option<Ipv4Addr>) -> Payload {
    let (scope, flags) =
        gateway.map_or((libc::RT_SCOPE_LINK, 0), |_| (libc::RT_SCOPE_UNIVERSE, RTNH_F_ONLINK));
    let header = [INET, destination.prefix_len(), 0, 0, 0, libc::RTPROT_STATIC, scope, libc::RTN_UNICAST];
    let payload = Payload::new(&[&header, &flags.to_ne_bytes()])
        .bytes(libc::RTA_DST, &destination.network().octets())
        .number(libc::RTA_OIF, index)
        .number(libc::RTA_TABLE, table);
    match gateway {
        Some(gateway) => payload.bytes(libc::RTA_GATEWAY, &gateway.octets()),
        None => payload,
    }
}

impl Entry {
    /// The `RTM_NEW*` message. The type of the matching `RTM_DEL*` is one higher.
    fn encode(self) -> (u16, Payload) {
        match self {
            Self::Address(index, ip) => (libc::RTM_NEWADDR, address(index, ip)),
            Self::LocalRoute(ip) => {
                let header = [
                    INET,
                    32,
                    0,
                    0,
                    libc::RT_TABLE_LOCAL,
                    libc::RTPROT_STATIC,
                    libc::RT_SCOPE_HOST,
                    libc::RTN_LOCAL,
                ];
                let route = Payload::new(&[&header, &[0; 4]]).bytes(libc::RTA_DST, &ip.octets());
                // The metric distinguishes it from the route that the kernel adds for an address.
                (libc::RTM_NEWROUTE, route.number(libc::RTA_OIF, LOOPBACK).number(libc::RTA_PRIORITY, 1))
            }
            Self::FloatingAddress(ip) => {
                (libc::RTM_NEWADDR, address(LOOPBACK, ip).text(libc::IFA_LABEL, "proa-floating"))
            }
            Self::Neighbour(index, address, mac) => {
                (libc::RTM_NEWNEIGH, neighbour(INET, 0, index, address, mac))
            }
            Self::Remote(index, address, mac) => {
                (libc::RTM_NEWNEIGH, neighbour(libc::AF_BRIDGE as u8, libc::NTF_SELF, index, address, mac))
            }
            Self::Route(index, destination, gateway) => {
                (libc::RTM_NEWROUTE, route(index, libc::RT_TABLE_MAIN.into(), destination, gateway))
            }
            Self::LoopbackExit { index, destination, source, gateway } => {
                // Only in the local table does it take precedence over 127.0.0.0/8.
                let route = route(index, libc::RT_TABLE_LOCAL.into(), destination.into(), Some(gateway));
                (libc::RTM_NEWROUTE, route.bytes(libc::RTA_PREFSRC, &source.octets()))
            }
            Self::TableGateway(index, table, gateway) => {
                (libc::RTM_NEWROUTE, route(index, table, Ipv4Net::default(), Some(gateway)))
            }
            Self::MarkRule(mark) => {
                // systemd-networkd deletes all rules that it does not know, except the kernel's.
                const FRA_PROTOCOL: u16 = 21;
                let rule = Payload::new(&[&[INET, 0, 0, 0, 0, 0, 0, FR_ACT_TO_TBL], &[0; 4]])
                    .bytes(FRA_PROTOCOL, &[libc::RTPROT_KERNEL])
                    .number(FRA_PRIORITY, RULE_PRIORITY);
                (libc::RTM_NEWRULE, rule.number(FRA_FWMARK, mark).number(FRA_TABLE, mark))
            }
        }
    }
}

impl Routing {
    /// Opens a routing socket in the current network namespace.
    pub fn open() -> io::Result<Self> {
        Netlink::open(libc::NETLINK_ROUTE).map(Self)
    }

    /// Looks an interface up by its name.
    pub fn link(&self, name: &str) -> io::Result<Link> {
        let parse = |message: &[u8]| {
            let (index, mtu) = (field(message, 4)?, value(message, 16, &[IFLA_MTU])?);
            Some(Link { index: u32::from_ne_bytes(index), mtu: u32::from_ne_bytes(mtu), mac: mac(message) })
        };
        self.0.query(libc::RTM_GETLINK, 0, link(name, 0), parse)?.pop().ok_or_else(malformed)
    }

    /// Whether one of the machine's interfaces has this Ethernet address.
    pub fn has_mac(&self, address: [u8; 6]) -> bool {
        let all = self.0.query(libc::RTM_GETLINK, libc::NLM_F_DUMP, Payload::new(&[&[0; 16]]), mac);
        all.is_ok_and(|all| all.contains(&address))
    }

    /// Brings an interface up with an MTU, and returns its index.
    pub fn set_up(&self, name: &str, mtu: u32) -> io::Result<u32> {
        self.0.execute(libc::RTM_SETLINK, 0, link(name, libc::IFF_UP).number(IFLA_MTU, mtu))?;
        Ok(self.link(name)?.index)
    }

    /// Deletes an interface.
    pub fn delete_link(&self, name: &str) -> io::Result<()> {
        tolerate(self.0.execute(libc::RTM_DELLINK, 0, link(name, 0)), &[libc::ENODEV])
    }

    /// Creates a veth pair whose other end is `peer` in `namespace`.
    pub fn create_veth(&self, name: &str, peer: &str, namespace: &File) -> io::Result<()> {
        let peer = link(peer, 0).number(libc::IFLA_NET_NS_FD, namespace.as_raw_fd() as u32);
        self.create(link(name, 0), "veth", Payload::default().bytes(VETH_INFO_PEER, &peer.0))
    }

    /// Creates a VXLAN interface, unless it exists.
    pub fn ensure_vxlan(&self, name: &str, port: u16, mac: [u8; 6]) -> io::Result<()> {
        let options = Payload::default()
            .number(IFLA_VXLAN_ID, 1)
            .bytes(IFLA_VXLAN_LEARNING, &[0])
            .bytes(IFLA_VXLAN_PORT, &port.to_be_bytes());
        tolerate(
            self.create(link(name, 0).bytes(libc::IFLA_ADDRESS, &mac), "vxlan", options),
            &[libc::EEXIST],
        )
    }

    /// Fails with `EOPNOTSUPP` on a kernel without WireGuard.
    pub fn ensure_wireguard(&self, name: &str) -> io::Result<()> {
        tolerate(self.create(link(name, 0), "wireguard", Payload::default()), &[libc::EEXIST])
    }

    fn create(&self, link: Payload, kind: &str, options: Payload) -> io::Result<()> {
        let info = Payload::default().text(IFLA_INFO_KIND, kind).nested(IFLA_INFO_DATA, options);
        self.0.execute(libc::RTM_NEWLINK, CREATE, link.nested(IFLA_LINKINFO, info))
    }

    /// Adds or replaces an entry.
    pub fn add(&self, entry: Entry) -> io::Result<()> {
        let (kind, payload) = entry.encode();
        let flags = if matches!(kind, libc::RTM_NEWRULE | libc::RTM_NEWADDR) { CREATE } else { REPLACE };
        tolerate(self.0.execute(kind, flags, payload), &[libc::EEXIST])
    }

    /// Removes an entry if it exists.
    pub fn remove(&self, entry: Entry) -> io::Result<()> {
        let (kind, payload) = entry.encode();
        let absent = [libc::ENOENT, libc::ESRCH, libc::ENODEV, libc::EADDRNOTAVAIL];
        tolerate(self.0.execute(kind + 1, 0, payload), &absent)
    }
}
