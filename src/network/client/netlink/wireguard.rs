//! The configuration of the WireGuard interface. Source: `linux/wireguard.h`.

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
};

use proa_network_model::{WIREGUARD_INTERFACE, WIREGUARD_PORT};

use super::{Netlink, Payload, malformed, value};

const WG_CMD_GET_DEVICE: u8 = 0;
const WG_CMD_SET_DEVICE: u8 = 1;
const WGDEVICE_A_IFNAME: u16 = 2;
const WGDEVICE_A_PRIVATE_KEY: u16 = 3;
const WGDEVICE_A_PUBLIC_KEY: u16 = 4;
const WGDEVICE_A_LISTEN_PORT: u16 = 6;
const WGDEVICE_A_PEERS: u16 = 8;
const WGPEER_A_PUBLIC_KEY: u16 = 1;
const WGPEER_A_FLAGS: u16 = 3;
const WGPEER_A_ENDPOINT: u16 = 4;
const WGPEER_A_ALLOWEDIPS: u16 = 9;
const WGPEER_F_REMOVE_ME: u32 = 1;
const WGALLOWEDIP_A_FAMILY: u16 = 1;
const WGALLOWEDIP_A_IPADDR: u16 = 2;
const WGALLOWEDIP_A_CIDR_MASK: u16 = 3;
const INET: [u8; 2] = (libc::AF_INET as u16).to_ne_bytes();
const INET6: [u8; 2] = (libc::AF_INET6 as u16).to_ne_bytes();

/// A Curve25519 public key.
pub type PublicKey = [u8; 32];

/// A generic netlink socket for WireGuard.
pub struct WireGuard {
    netlink: Netlink,
    family: u16,
}

fn command(number: u8) -> Payload {
    Payload::new(&[&[number, 1, 0, 0]]).text(WGDEVICE_A_IFNAME, WIREGUARD_INTERFACE)
}

impl WireGuard {
    /// Opens a socket for WireGuard's configuration.
    pub fn open() -> io::Result<Self> {
        let netlink = Netlink::open(libc::NETLINK_GENERIC)?;
        let request = Payload::new(&[&[libc::CTRL_CMD_GETFAMILY as u8, 1, 0, 0]])
            .text(libc::CTRL_ATTR_FAMILY_NAME as u16, "wireguard");
        let parse = |message: &[u8]| value(message, 4, &[libc::CTRL_ATTR_FAMILY_ID as u16]);
        let family =
            netlink.query(libc::GENL_ID_CTRL as u16, 0, request, parse)?.pop().ok_or_else(malformed)?;
        Ok(Self { netlink, family: u16::from_ne_bytes(family) })
    }

    /// The interface's public key. A new interface gets a random private key, which only the kernel keeps.
    pub fn ensure_key(&self) -> io::Result<PublicKey> {
        let parse = |message: &[u8]| value(message, 4, &[WGDEVICE_A_PUBLIC_KEY]);
        let read = || self.netlink.query(self.family, libc::NLM_F_DUMP, command(WG_CMD_GET_DEVICE), parse);
        if let Some(key) = read()?.pop() {
            return Ok(key);
        }
        let request = command(WG_CMD_SET_DEVICE)
            .bytes(WGDEVICE_A_PRIVATE_KEY, &proa_base::random::random::<32>()?)
            .bytes(WGDEVICE_A_LISTEN_PORT, &WIREGUARD_PORT.to_ne_bytes());
        self.netlink.execute(self.family, 0, request)?;
        read()?.pop().ok_or_else(malformed)
    }

    /// The keys of the configured peers.
    pub fn peers(&self) -> io::Result<Vec<PublicKey>> {
        let parse = |message: &[u8]| {
            let peers = super::attributes(super::attribute(message.get(4..)?, &[WGDEVICE_A_PEERS])?);
            peers.map(|(_, peer)| value(peer, 0, &[WGPEER_A_PUBLIC_KEY])).collect::<Option<Vec<_>>>()
        };
        Ok(self.netlink.query(self.family, libc::NLM_F_DUMP, command(WG_CMD_GET_DEVICE), parse)?.concat())
    }

    /// Adds or updates a peer. An existing session continues, and without `outer` it keeps its endpoint.
    pub fn set_peer(&self, key: &PublicKey, outer: Option<IpAddr>, inner: Ipv4Addr) -> io::Result<()> {
        let port = WIREGUARD_PORT.to_be_bytes();
        let endpoint = outer.map(|outer| match outer {
            IpAddr::V4(address) => [&INET[..], &port, &address.octets(), &[0; 8]].concat(),
            IpAddr::V6(address) => [&INET6[..], &port, &[0; 4], &address.octets(), &[0; 4]].concat(),
        });
        let allowed = Payload::default()
            .bytes(WGALLOWEDIP_A_FAMILY, &INET)
            .bytes(WGALLOWEDIP_A_IPADDR, &inner.octets())
            .bytes(WGALLOWEDIP_A_CIDR_MASK, &[32]);
        let peer = endpoint.map(|it| Payload::default().bytes(WGPEER_A_ENDPOINT, &it)).unwrap_or_default();
        self.change_peer(key, peer.nested(WGPEER_A_ALLOWEDIPS, Payload::default().nested(0, allowed)))
    }

    /// Removes a peer from the interface.
    pub fn remove_peer(&self, key: &PublicKey) -> io::Result<()> {
        self.change_peer(key, Payload::default().number(WGPEER_A_FLAGS, WGPEER_F_REMOVE_ME))
    }

    fn change_peer(&self, key: &PublicKey, peer: Payload) -> io::Result<()> {
        let peers = Payload::default().nested(0, peer.bytes(WGPEER_A_PUBLIC_KEY, key));
        self.netlink.execute(self.family, 0, command(WG_CMD_SET_DEVICE).nested(WGDEVICE_A_PEERS, peers))
    }
}
