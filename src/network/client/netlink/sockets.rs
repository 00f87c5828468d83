//! The sockets of the calling thread's network namespace. Source: sock_diag(7), `struct tcp_info`.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

use proa_fleet_model::service::network::Protocol;
use proa_network_model::{drain::Connection, rotation::Listener};

use super::{Netlink, Payload, attribute, field};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const INET_DIAG_INFO: u16 = 2;
const INET_DIAG_SKV6ONLY: u16 = 11;
/// The state of a UDP socket that is not connected.
const TCP_CLOSE: u8 = 7;
const TCP_LISTEN: u8 = 10;
/// ESTABLISHED, SYN_RECV, FIN_WAIT1, CLOSE_WAIT, LAST_ACK and CLOSING may have data to deliver.
const STATES: u32 = 1 << 1 | 1 << 3 | 1 << 4 | 1 << 8 | 1 << 9 | 1 << 11 | 1 << TCP_LISTEN;

struct Socket {
    is_listening: bool,
    /// Whether both ends are in this namespace.
    is_local: bool,
    port: [u8; 2],
    peer: IpAddr,
    connection: Connection,
}

/// The connections from other hosts to listening ports, except those from `ignored`.
pub fn inbound(ignored: &[IpAddr]) -> io::Result<Vec<Connection>> {
    let netlink = Netlink::open(libc::NETLINK_SOCK_DIAG)?;
    let mut sockets = Vec::new();
    // IPv6 sockets also accept IPv4 connections.
    for family in [libc::AF_INET, libc::AF_INET6] {
        let header = [family as u8, libc::IPPROTO_TCP as u8, 1 << (INET_DIAG_INFO - 1), 0];
        let request = Payload::new(&[&header, &STATES.to_ne_bytes(), &[0; 48]]);
        sockets.extend(netlink.query(SOCK_DIAG_BY_FAMILY, libc::NLM_F_DUMP, request, parse)?);
    }
    let ports: BTreeSet<_> =
        sockets.iter().filter(|socket| socket.is_listening).map(|socket| socket.port).collect();
    sockets.retain(|socket| !socket.is_listening && !socket.is_local && ports.contains(&socket.port));
    Ok(sockets
        .into_iter()
        .filter(|socket| !ignored.contains(&socket.peer))
        .map(|socket| socket.connection)
        .collect())
}

/// The TCP and UDP sockets that accept IPv4 traffic from any client.
pub fn listeners() -> io::Result<Vec<Listener>> {
    let (netlink, mut listeners) = (Netlink::open(libc::NETLINK_SOCK_DIAG)?, Vec::new());
    for (protocol, number, state) in
        [(Protocol::Tcp, libc::IPPROTO_TCP, TCP_LISTEN), (Protocol::Udp, libc::IPPROTO_UDP, TCP_CLOSE)]
    {
        for family in [libc::AF_INET, libc::AF_INET6] {
            let states = (1_u32 << state).to_ne_bytes();
            let request = Payload::new(&[&[family as u8, number as u8, 0, 0], &states, &[0; 48]]);
            let parse = |message: &[u8]| listener(message, protocol);
            listeners.extend(netlink.query(SOCK_DIAG_BY_FAMILY, libc::NLM_F_DUMP, request, parse)?);
        }
    }
    Ok(listeners)
}

fn listener(message: &[u8], protocol: Protocol) -> Option<Listener> {
    let is_dual_stack = attribute(message.get(72..)?, &[INET_DIAG_SKV6ONLY]) != Some(&[1]);
    let address = match (i32::from(message[0]), Ipv6Addr::from(field::<16>(message, 8)?)) {
        (libc::AF_INET, _) => Ipv4Addr::from(field::<4>(message, 8)?),
        (_, Ipv6Addr::UNSPECIFIED) if is_dual_stack => Ipv4Addr::UNSPECIFIED,
        (_, address) => address.to_ipv4_mapped()?,
    };
    let address = Some(address).filter(|address| !address.is_unspecified());
    Some(Listener { address, protocol, port: u16::from_be_bytes(field(message, 4)?) })
}

/// Parses a `struct inet_diag_msg`. A connection has no statistics during its handshake.
fn parse(message: &[u8]) -> Option<Socket> {
    let info = attribute(message.get(72..)?, &[INET_DIAG_INFO]).unwrap_or_default();
    let age = |offset| Duration::from_millis(field(info, offset).map_or(0, u32::from_ne_bytes).into());
    let count = |offset| field(info, offset).map_or(0, u64::from_ne_bytes);
    Some(Socket {
        is_listening: message[1] == TCP_LISTEN,
        is_local: message[8..24] == message[24..40],
        port: field(message, 4)?,
        peer: match i32::from(message[0]) {
            libc::AF_INET => Ipv4Addr::from(field::<4>(message, 24)?).into(),
            _ => Ipv6Addr::from(field::<16>(message, 24)?).to_canonical(),
        },
        connection: Connection {
            id: u64::from_ne_bytes(field(message, 44)?),
            queued_bytes: u32::from_ne_bytes(field(message, 60)?),
            since_sent: age(44),
            since_received: age(52),
            sent_bytes: count(120),
            received_bytes: count(128),
        },
    })
}

#[cfg(test)]
mod mutation {
    use super::*;

    #[test]
    fn damaged_statistics_do_not_hide_a_socket() {
        let sample = Payload::new(&[&[1; 72]]).bytes(INET_DIAG_INFO, &[2; 136]);
        proa_test_mutation::check_bytes(10_000, &[sample.0], |message| {
            let is_socket = parse(message).is_some();
            assert_eq!(is_socket, message.len() >= 72);
            is_socket
        });
    }
}
