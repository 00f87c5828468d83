//! Beacons on the network: one socket, and the seal where a key closes the cluster.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use proa_etcd_replica::founding::{BEACON_MS, Beacon};
use tokio::net::UdpSocket;
use tokio::time::timeout;

use crate::lan::{LanConfig, decode, encode};
use crate::seal::{Closer, Seal, closer};

/// Largest message: two sets of nine ids, the URLs and a seal fit, and so does an
/// Ethernet frame.
pub const MAX_MESSAGE_BYTES: usize = 1_472;

/// Where beacons are sent and heard.
pub struct Air {
    socket: UdpSocket,
    group: SocketAddrV4,
    seal: Option<Mutex<Seal>>,
    /// The cluster's name.
    cluster: String,
    /// Whether people were told of a machine that has the name and not the key.
    has_told: AtomicBool,
}

/// Joins the others.
///
/// # Errors
/// The network does not take beacons, or the key cannot be used.
pub fn open(config: &LanConfig) -> io::Result<Air> {
    let seal = config.key.clone().map(Seal::new).transpose().map_err(io::Error::other)?;
    let socket = join(config.group, config.interface)?;
    socket.set_nonblocking(true)?;
    Ok(Air {
        socket: UdpSocket::from_std(socket.into())?,
        group: config.group,
        seal: seal.map(Mutex::new),
        cluster: config.cluster.clone(),
        has_told: AtomicBool::new(false),
    })
}

/// A socket on which beacons are heard and sent, at the interface with this address.
///
/// # Errors
/// The network does not take beacons.
pub fn join(group: SocketAddrV4, interface: Ipv4Addr) -> io::Result<socket2::Socket> {
    use socket2::{Domain, Protocol, Socket, Type};
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
    // Two members on one machine, as tests have them, hear the same group.
    socket.set_reuse_address(true)?;
    socket.bind(&SocketAddrV4::new(*group.ip(), group.port()).into())?;
    socket.join_multicast_v4(group.ip(), &interface)?;
    socket.set_multicast_if_v4(&interface)?;
    socket.set_multicast_ttl_v4(1)?;
    socket.set_multicast_loop_v4(true)?;
    Ok(socket)
}

fn lock(seal: &Mutex<Seal>) -> MutexGuard<'_, Seal> {
    // Every change of it is whole before the lock is let go.
    seal.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Air {
    /// Sends one beacon; a lost one is repeated soon.
    pub async fn send(&self, beacon: &Beacon) {
        self.say(encode(beacon)).await;
    }

    async fn say(&self, beacon: Vec<u8>) {
        let message = match &self.seal {
            None => beacon,
            Some(seal) => lock(seal).close(&beacon, Instant::now()),
        };
        if let Err(error) = self.socket.send_to(&message, self.group).await {
            tracing::debug!("cannot send a beacon: {error}");
        }
    }

    /// The next valid beacon.
    pub async fn receive(&self) -> Beacon {
        let mut buffer = [0; MAX_MESSAGE_BYTES];
        loop {
            // Who only listens is not heard, and what he hears would not count.
            let silence = self.seal.as_ref().map_or(Duration::MAX, |seal| lock(seal).silence(Instant::now()));
            let Ok(received) = timeout(silence, self.socket.recv_from(&mut buffer)).await else {
                self.say(Vec::new()).await;
                continue;
            };
            match received {
                Ok((length, _)) => {
                    let message = &buffer[..length];
                    let beacon = match &self.seal {
                        None => Some(message),
                        Some(seal) => lock(seal).open(message, Instant::now()),
                    };
                    if beacon.is_none() || self.seal.is_none() {
                        self.tell_of_keys(message);
                    }
                    if let Some(beacon) = beacon.and_then(decode) {
                        return beacon;
                    }
                }
                Err(error) => {
                    tracing::debug!("cannot receive beacons: {error}");
                    tokio::time::sleep(Duration::from_millis(BEACON_MS)).await;
                }
            }
        }
    }

    /// Says once why a machine that is to be of this cluster is not in it.
    fn tell_of_keys(&self, message: &[u8]) {
        let found = match &self.seal {
            None => closer(message, None),
            Some(seal) => lock(seal).closer(message),
        };
        let Some(beacon) = decode(message).filter(|beacon| beacon.token == self.cluster) else { return };
        let why = match (found, &self.seal) {
            (Some(Closer::AnotherKey), Some(_)) => "has a different cluster key than this machine",
            (Some(Closer::AnotherKey), None) => "has a cluster key while this machine has none",
            (Some(Closer::Nothing), Some(_)) => "has no cluster key while this machine has one",
            (Some(Closer::OurKey | Closer::Nothing) | None, _) => return,
        };
        if !self.has_told.swap(true, Ordering::Relaxed) {
            let (cluster, there) = (&self.cluster, &beacon.peer_url);
            tracing::warn!(
                "{there} is also configured for cluster {cluster}, but {why}; set the correct \
                 key with `proa-key set`"
            );
        }
    }
}
