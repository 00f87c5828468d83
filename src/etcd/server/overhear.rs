//! By what a cluster is closed, for who is about to install one more machine of it.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::time::{Duration, Instant};

use proa_base::ids::MachineId;
use proa_key::Keys;

use crate::air::{MAX_MESSAGE_BYTES, join};
use crate::lan::{GROUP, REFRESH, decode};
pub use crate::seal::Closer;
use crate::seal::closer;

/// Long enough for three beacons of each member.
const LISTEN: Duration = REFRESH.saturating_mul(3);

/// Listens on the interface with this address for machines of the cluster `name`, as
/// `--discovery=lan://NAME?size=N` has it, and says by what they close it; `None` if there are
/// none. `keys` are ours.
///
/// # Errors
/// The network does not take beacons.
pub fn overhear(interface: Ipv4Addr, name: &str, keys: Option<&Keys>) -> io::Result<Option<Closer>> {
    let socket = UdpSocket::from(join(GROUP, interface)?);
    let end = Instant::now() + LISTEN;
    let mut buffer = [0; MAX_MESSAGE_BYTES];
    loop {
        let left = end.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(None);
        }
        socket.set_read_timeout(Some(left))?;
        let length = match socket.recv_from(&mut buffer) {
            // The system that installs may have the words of its cluster, too.
            Ok((_, from)) if from.ip() == interface => continue,
            Ok((length, _)) => length,
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let message = &buffer[..length];
        if decode(message).is_some_and(|beacon| beacon.token == name) {
            return Ok(closer(message, keys));
        }
    }
}

/// The cluster name and machine ID in the beacons on all interfaces, by source address. They are not verified.
///
/// # Errors
/// The multicast group cannot be joined.
pub fn survey() -> io::Result<BTreeMap<IpAddr, (String, MachineId)>> {
    let socket = UdpSocket::from(join(GROUP, Ipv4Addr::LOCALHOST)?);
    for local in proa_base::net::locals()? {
        if let IpAddr::V4(address) = local.address {
            // An interface may have several addresses, or no multicast.
            let _ = socket.join_multicast_v4(GROUP.ip(), &address);
        }
    }
    socket.set_read_timeout(Some(REFRESH))?;
    let (end, mut buffer, mut heard) = (Instant::now() + LISTEN, [0; MAX_MESSAGE_BYTES], BTreeMap::new());
    while Instant::now() < end {
        if let Ok((length, from)) = socket.recv_from(&mut buffer) {
            heard.extend(decode(&buffer[..length]).map(|beacon| (from.ip(), (beacon.token, beacon.machine))));
        }
    }
    Ok(heard)
}
