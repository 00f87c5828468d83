//! Beacons on the network: one socket, and the seal where a key closes the cluster.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use proa_etcd_replica::founding::{BEACON_MS, Beacon};
use tokio::net::UdpSocket;
use tokio::time::timeout_at;

use crate::lan::{LanConfig, decode, encode};
use crate::seal::{Closer, Opened, Seal, closer};

/// Largest message: two sets of nine ids, the URLs and a seal fit, and so does an
/// Ethernet frame.
pub const MAX_MESSAGE_BYTES: usize = 1_472;

/// The shortest interval between a member's beacons: 2,000 nonces are echoed per second.
const REPLY_INTERVAL: Duration = Duration::from_millis(50);
/// The shortest interval between a machine's challenges.
const CHALLENGE_INTERVAL: Duration = Duration::from_millis(900);

/// A received message.
pub enum Heard {
    /// A beacon of this cluster that can be acted on.
    Fresh(Beacon),
    /// An authentic beacon of this cluster that may be a replay.
    Unconfirmed(Beacon),
    /// A challenge, or a message that is of no use here.
    Other,
}

/// Where beacons are sent and heard.
pub struct Air {
    socket: UdpSocket,
    group: SocketAddrV4,
    seal: Option<Mutex<Seal>>,
    /// The cluster's name.
    cluster: String,
    /// Whether people were told of a machine that has the name and not the key.
    has_told: AtomicBool,
    next_challenge: Instant,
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
        next_challenge: Instant::now(),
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

    /// Requests fresh beacons, unless that was just done.
    pub async fn challenge(&mut self) {
        if Instant::now() >= self.next_challenge {
            self.next_challenge = Instant::now() + CHALLENGE_INTERVAL;
            self.say(Vec::new()).await;
        }
    }

    /// Sends `beacon` every `interval`, and sooner if a nonce awaits its echo or `wants_reply` says so.
    pub async fn repeat(
        &self,
        beacon: &Beacon,
        interval: Duration,
        wants_reply: impl Fn(&Beacon) -> bool,
    ) -> ! {
        loop {
            self.send(beacon).await;
            let (sent, mut is_wanted) = (Instant::now(), false);
            loop {
                is_wanted |= self.seal.as_ref().is_some_and(|seal| lock(seal).owes_echo());
                match self.receive(sent + if is_wanted { REPLY_INTERVAL } else { interval }).await {
                    Some(Heard::Fresh(heard)) => is_wanted |= wants_reply(&heard),
                    Some(Heard::Unconfirmed(_) | Heard::Other) => {}
                    None => break,
                }
            }
        }
    }

    /// The next message; `None` after `deadline`, even if messages keep arriving.
    pub async fn receive(&self, deadline: Instant) -> Option<Heard> {
        let mut buffer = [0; MAX_MESSAGE_BYTES];
        while Instant::now() < deadline {
            match timeout_at(deadline.into(), self.socket.recv_from(&mut buffer)).await.ok()? {
                Ok((length, _)) => return Some(self.check(&buffer[..length])),
                Err(error) => {
                    tracing::debug!("cannot receive beacons: {error}");
                    tokio::time::sleep(Duration::from_millis(BEACON_MS)).await;
                }
            }
        }
        None
    }

    fn check(&self, message: &[u8]) -> Heard {
        let open = |seal| lock(seal).open(message, Instant::now());
        let opened = self.seal.as_ref().map_or(Opened::Fresh(message), open);
        if opened == Opened::Rejected || self.seal.is_none() {
            self.tell_of_keys(message);
        }
        let ours = |bytes| decode(bytes).filter(|beacon| beacon.token == self.cluster);
        match opened {
            Opened::Fresh(bytes) => ours(bytes).map_or(Heard::Other, Heard::Fresh),
            Opened::Unconfirmed(bytes) => ours(bytes).map_or(Heard::Other, Heard::Unconfirmed),
            Opened::Own | Opened::Rejected => Heard::Other,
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
