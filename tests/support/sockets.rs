//! Who listens on a machine, by its kernel's own tables.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The tables of one network namespace. Source: proc(5).
pub const TCP: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];
pub const UDP: [&str; 2] = ["/proc/net/udp", "/proc/net/udp6"];
pub const UNIX: &str = "/proc/net/unix";

/// States of a socket: one that listens, and one of UDP that belongs to no connection. Source:
/// the kernel's `net/tcp_states.h`.
const LISTENS: &str = "0A";
const IS_FREE: &str = "07";

/// Where TCP connections are taken.
pub fn tcp(tables: &str) -> BTreeSet<SocketAddr> {
    in_state(tables, LISTENS)
}

/// Where datagrams are taken from anybody.
pub fn udp(tables: &str) -> BTreeSet<SocketAddr> {
    in_state(tables, IS_FREE)
}

fn in_state(tables: &str, state: &str) -> BTreeSet<SocketAddr> {
    let rows = tables.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    rows.filter(|row| row.get(3) == Some(&state)).map(|row| address(row[1]).expect(row[1])).collect()
}

/// `0100007F:094B`: words of 32 bits in the machine's order, and the port as people write it.
fn address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let word = |at| u32::from_str_radix(words.get(at..at + 8)?, 16).ok().map(u32::to_ne_bytes);
    let bytes: Vec<u8> = (0..words.len()).step_by(8).filter_map(word).flatten().collect();
    let address = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(bytes) => IpAddr::from(Ipv4Addr::from(bytes)),
        Err(_) => IpAddr::from(Ipv6Addr::from(<[u8; 16]>::try_from(bytes.as_slice()).ok()?)),
    };
    Some(SocketAddr::new(address, u16::from_str_radix(port, 16).ok()?))
}

/// Sockets with a name that somebody else can dial or write to. One whose name begins with `@` is in no
/// folder: whoever shares the network reaches it.
pub fn unix(table: &str) -> BTreeSet<String> {
    /// Flags of a socket that takes connections, and the type of one that takes datagrams.
    const TAKES_CONNECTIONS: &str = "00010000";
    const DATAGRAMS: &str = "0002";
    let rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let is_open = |row: &Vec<&str>| row.len() > 7 && (row[3] == TAKES_CONNECTIONS || row[4] == DATAGRAMS);
    rows.filter(is_open).map(|row| row[7].to_owned()).collect()
}
