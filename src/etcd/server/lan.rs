//! Finding the cluster on the local network: beacons by UDP multicast around
//! the pure [`proa_etcd_replica::founding`].
//!
//! Without a cluster's key beacons are not authenticated (module `seal`): like the
//! cluster's traffic they belong on a private network then. What they can do is bounded: a
//! member that runs never changes its cluster because of one, only the addresses it dials,
//! and the peer handshake there checks cluster and member ids. One that starts may be told
//! that its data are a copy (module `copy`), and keeps them aside.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use proa_base::ids::MachineId;
use proa_etcd_api::url;
use proa_etcd_member::node::{Node, NodeError, write_durably};
use proa_etcd_replica::Founded;
use proa_etcd_replica::founding::{
    BEACON_MS, Beacon, Cluster, Decision, Founding, MAX_SIZE, Machines, Myself, Promise,
};
use proa_etcd_replica::suppression::Suppression;
use prost::Message as _;
use tokio::sync::watch;

use crate::air::{Air, Heard, open};
use crate::copy;

/// Where beacons are sent: a group of the administratively scoped block
/// (RFC 2365), on the port after etcd's two.
pub const GROUP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(239, 255, 77, 80), 2382);
/// Longest URL in a beacon, and most client URLs.
const MAX_URL_BYTES: usize = 128;
const MAX_CLIENT_URLS: usize = 4;
/// Time between two beacons of a member that runs: only addresses can change.
pub(crate) const REFRESH: Duration = Duration::from_millis(1_000);
/// Members kept in mind while standing by: those of now, and some of before.
const MAX_MEMBERS: usize = 4 * MAX_SIZE;
/// A standby forgets a member that has been silent for this long while others were heard.
const FORGET_AFTER: Duration = Duration::from_secs(60);

/// What is needed to find the others.
#[derive(Clone, Debug)]
pub struct LanConfig {
    /// Name of the cluster; others on the same network are ignored.
    pub cluster: String,
    /// Number of machines that found it, 1 to 9.
    pub size: usize,
    /// This machine.
    pub machine: MachineId,
    /// This machine's address on the cluster's network: beacons use its
    /// interface alone.
    pub interface: Ipv4Addr,
    /// Multicast group and port, [`GROUP`] but in tests.
    pub group: SocketAddrV4,
    /// The member's data dir; what was promised to others is kept there.
    pub data_dir: PathBuf,
    /// Where others reach this machine's member.
    pub peer_url: String,
    /// Where clients reach it.
    pub client_urls: Vec<String>,
    /// The file of the cluster's key, if beacons are sealed.
    pub key: Option<PathBuf>,
}

/// What became of looking for the cluster.
#[derive(Debug)]
pub enum Discovered {
    /// Start a member with [`proa_etcd_member::node::Bootstrap::Founded`], then [`announce`].
    Founded(Founded),
    /// The cluster runs without this machine.
    Standby {
        /// Its id.
        cluster_id: u64,
        /// The members' client URLs, as they are heard.
        client_urls: watch::Receiver<Vec<String>>,
        /// And their peer URLs.
        peer_urls: watch::Receiver<Vec<String>>,
    },
}

/// Why the others cannot be looked for.
#[derive(Debug, thiserror::Error)]
pub enum LanError {
    /// The network does not take beacons.
    #[error("cannot send beacons to {group} from {interface}: {source}")]
    Network {
        /// The group.
        group: SocketAddrV4,
        /// The interface's address.
        interface: Ipv4Addr,
        /// The system's word.
        source: io::Error,
    },
    /// The promise cannot be kept on disk.
    #[error(transparent)]
    Promise(#[from] NodeError),
}

impl LanConfig {
    pub(crate) fn myself(&self) -> Myself {
        Myself {
            token: self.cluster.clone(),
            size: self.size,
            machine: self.machine,
            peer_url: self.peer_url.clone(),
            client_urls: self.client_urls.clone(),
        }
    }

    pub(crate) fn promise_path(&self) -> PathBuf {
        self.data_dir.join("founding")
    }

    pub(crate) fn network(&self) -> impl Fn(io::Error) -> LanError + use<> {
        let (group, interface) = (self.group, self.interface);
        move |source| LanError::Network { group, interface, source }
    }
}

/// Sends beacons until it is known which cluster this machine belongs to.
/// Says why it waits, once for each reason.
///
/// # Errors
/// See [`LanError`].
pub async fn discover(config: &LanConfig) -> Result<Discovered, LanError> {
    let dir = &config.data_dir;
    std::fs::create_dir_all(dir).map_err(|source| NodeError::Io {
        action: "create",
        path: dir.clone(),
        source,
    })?;
    let mut air = open(config).map_err(config.network())?;
    let mut promise = read_promise(&config.promise_path())?;
    let start = Instant::now();
    let now_ms = || start.elapsed().as_millis() as u64;
    let mut founding = Founding::new(config.myself(), promise.clone(), now_ms());
    let mut suppression = Suppression::new(config.machine);
    let mut told = None;
    loop {
        let step = founding.step(now_ms());
        if step.promise != promise {
            // Durable before anybody hears of it.
            promise = step.promise;
            write_durably(&config.promise_path(), &encode_promise(&promise))?;
        }
        let is_sending = suppression.should_send(&step.beacon, now_ms());
        if is_sending {
            air.send(&step.beacon).await;
        }
        match step.decision {
            Decision::Wait(why) => {
                // The numbers in it change all the time; the kind is news.
                let kind = std::mem::discriminant(&why);
                if told != Some(kind) {
                    tracing::info!("looking for cluster {}: {why}", config.cluster);
                    told = Some(kind);
                }
            }
            Decision::Found(founded) => {
                tracing::info!(
                    "bootstrapped cluster {:x} with {} members",
                    founded.cluster_id,
                    founded.members.len()
                );
                return Ok(Discovered::Founded(founded));
            }
            Decision::Standby(cluster) => {
                tracing::info!(
                    "this machine is not a member of cluster {:x}; forwarding client connections to it",
                    cluster.id
                );
                let (clients, peers) = urls_of(founding.beacons(), &cluster);
                let (clients, client_urls) = watch::channel(clients);
                let (peers, peer_urls) = watch::channel(peers);
                let cluster_id = cluster.id;
                let members = founding.beacons().filter(|beacon| beacon.member.as_ref() == Some(&cluster));
                let members =
                    members.map(|beacon| (beacon.machine, (beacon.clone(), Instant::now()))).collect();
                tokio::spawn(follow(air, cluster, members, clients, peers));
                return Ok(Discovered::Standby { cluster_id, client_urls, peer_urls });
            }
        }
        let pause = Instant::now() + Duration::from_millis(BEACON_MS);
        while let Some(heard) = air.receive(pause).await {
            match heard {
                Heard::Fresh(beacon) => {
                    suppression.hear(&beacon, now_ms());
                    founding.hear(beacon, now_ms());
                }
                Heard::Unconfirmed(beacon) if beacon.member.is_some() && !is_sending => air.challenge().await,
                Heard::Unconfirmed(beacon) => suppression.hear(&beacon, now_ms()),
                Heard::Other => {}
            }
        }
    }
}

/// The cluster of the member here, if it was found on the network.
pub(crate) fn found(config: &LanConfig) -> Result<Option<Cluster>, LanError> {
    let promise = read_promise(&config.promise_path())?;
    let founded = promise.committed.map(|set| Founded::by(&config.cluster, &set, |_| None).cluster());
    // One that entered later speaks for the cluster that it knew from outside.
    Ok(founded.or(promise.outside))
}

/// The cluster that the member here tells others of. One whose data came from elsewhere, such as a
/// snapshot, has no founders.
fn announced(config: &LanConfig, node: &Node) -> Result<Cluster, LanError> {
    if let Some(cluster) = found(config)? {
        return Ok(cluster);
    }
    if config.size > 1 && node.members().len() == 1 {
        let dir = config.data_dir.display();
        tracing::warn!(
            "running as a single-member cluster with the data in {dir}; new machines can join it \
             with --discovery=lan://{}?size={}. To join another cluster instead, stop etcd, move \
             {dir} away and start etcd again",
            config.cluster,
            config.size
        );
    }
    Ok(Cluster { id: node.now().cluster_id, founders: Machines::new() })
}

/// Tells the network about the member that runs here, and keeps the addresses
/// of its peers up to date. Ends only with an error.
///
/// # Errors
/// The network does not take beacons; the member runs on without them.
pub async fn announce(config: LanConfig, node: Node) -> Result<(), LanError> {
    let air = open(&config).map_err(config.network())?;
    let cluster = announced(&config, &node)?;
    let founded = Founded::by(&config.cluster, &cluster.founders, |_| None);
    let member_id = node.now().member_id;
    let beacon = Beacon { member_id, ..Beacon::of_member(&config.myself(), cluster) };
    let on_beacon = |heard: &Beacon| {
        // Who entered later has an id that does not follow from its machine's.
        let is_inside = heard.member_id != 0 && heard.member == beacon.member;
        let founder = founded.members.get(&heard.machine).map(|founder| founder.id);
        let id = if is_inside { Some(heard.member_id) } else { founder };
        if let Some(id) = id.filter(|_| heard.machine != config.machine) {
            node.set_peer_urls(id, vec![heard.peer_url.clone()]);
        }
        copy::asks_for(&config, heard)
    };
    air.repeat(&beacon, REFRESH, on_beacon).await
}

/// Tracks the addresses of `cluster`'s members until `clients` is closed.
///
/// A beacon that repeats a known one needs no proof of freshness, so a standby sends nothing until a member
/// appears or changes.
async fn follow(
    mut air: Air,
    cluster: Cluster,
    mut members: BTreeMap<MachineId, (Beacon, Instant)>,
    clients: watch::Sender<Vec<String>>,
    peers: watch::Sender<Vec<String>>,
) {
    let is_member = |beacon: &Beacon| beacon.member.as_ref() == Some(&cluster);
    while !clients.is_closed() {
        let beacon = match air.receive(Instant::now() + REFRESH).await {
            Some(Heard::Fresh(beacon)) if is_member(&beacon) => beacon,
            Some(Heard::Unconfirmed(beacon)) if is_member(&beacon) => {
                if members.get(&beacon.machine).is_none_or(|(known, _)| *known != beacon) {
                    air.challenge().await;
                    continue;
                }
                beacon
            }
            Some(_) | None => continue,
        };
        members.retain(|machine, (_, at)| *machine != beacon.machine && at.elapsed() < FORGET_AFTER);
        if members.len() < MAX_MEMBERS {
            members.insert(beacon.machine, (beacon, Instant::now()));
        }
        let (now_clients, now_peers) = urls_of(members.values().map(|(beacon, _)| beacon), &cluster);
        set(&clients, now_clients);
        set(&peers, now_peers);
    }
}

fn set(urls: &watch::Sender<Vec<String>>, now: Vec<String>) {
    urls.send_if_modified(|urls| {
        let is_new = *urls != now;
        *urls = now;
        is_new
    });
}

/// Client URLs and peer URLs of the members among those that were heard.
fn urls_of<'a>(beacons: impl Iterator<Item = &'a Beacon>, cluster: &Cluster) -> (Vec<String>, Vec<String>) {
    let (mut clients, mut peers) = (Vec::new(), Vec::new());
    for beacon in beacons.filter(|beacon| beacon.member.as_ref() == Some(cluster)) {
        clients.extend(beacon.client_urls.iter().cloned());
        peers.push(beacon.peer_url.clone());
    }
    (clients, peers)
}

/// A beacon's bytes.
#[derive(Clone, PartialEq, prost::Message)]
struct WireBeacon {
    #[prost(string, tag = "1")]
    token: String,
    #[prost(uint64, tag = "2")]
    size: u64,
    #[prost(string, tag = "3")]
    machine: String,
    #[prost(string, tag = "4")]
    peer_url: String,
    #[prost(string, repeated, tag = "5")]
    client_urls: Vec<String>,
    #[prost(uint64, tag = "6")]
    round: u64,
    #[prost(message, optional, tag = "7")]
    view: Option<WireSet>,
    #[prost(message, optional, tag = "8")]
    committed: Option<WireSet>,
    #[prost(message, optional, tag = "9")]
    member: Option<WireCluster>,
    #[prost(uint64, tag = "10")]
    member_id: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireSet {
    #[prost(string, repeated, tag = "1")]
    machines: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireCluster {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(message, optional, tag = "2")]
    founders: Option<WireSet>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WirePromise {
    #[prost(uint64, tag = "1")]
    round: u64,
    #[prost(message, optional, tag = "2")]
    committed: Option<WireSet>,
    #[prost(message, optional, tag = "3")]
    outside: Option<WireCluster>,
}

fn encode_set(set: &Machines) -> WireSet {
    WireSet { machines: set.iter().map(ToString::to_string).collect() }
}

fn decode_set(set: WireSet) -> Option<Machines> {
    if set.machines.len() > MAX_SIZE {
        return None;
    }
    set.machines.iter().map(|machine| machine.parse().ok()).collect()
}

fn encode_cluster(cluster: &Cluster) -> WireCluster {
    WireCluster { id: cluster.id, founders: Some(encode_set(&cluster.founders)) }
}

fn decode_cluster(cluster: WireCluster) -> Option<Cluster> {
    Some(Cluster { id: cluster.id, founders: decode_set(cluster.founders?)? })
}

/// `Some(None)` for what is not there, `None` for what is wrong.
fn optional<A, B>(value: Option<A>, decode: impl Fn(A) -> Option<B>) -> Option<Option<B>> {
    match value {
        None => Some(None),
        Some(value) => decode(value).map(Some),
    }
}

pub(crate) fn encode(beacon: &Beacon) -> Vec<u8> {
    WireBeacon {
        token: beacon.token.clone(),
        size: beacon.size as u64,
        machine: beacon.machine.to_string(),
        peer_url: beacon.peer_url.clone(),
        client_urls: beacon.client_urls.iter().take(MAX_CLIENT_URLS).cloned().collect(),
        round: beacon.round,
        view: beacon.view.as_ref().map(encode_set),
        committed: beacon.committed.as_ref().map(encode_set),
        member: beacon.member.as_ref().map(encode_cluster),
        member_id: beacon.member_id,
    }
    .encode_to_vec()
}

pub(crate) fn decode(bytes: &[u8]) -> Option<Beacon> {
    let wire = WireBeacon::decode(bytes).ok()?;
    // A stranger may send members elsewhere on the network, not to sockets of their machines.
    let is_far = |url: &String| url::parse(url).is_ok_and(|url| url.address.tcp().is_some());
    let is_url = |url: &String| url.len() <= MAX_URL_BYTES && is_far(url);
    if !is_url(&wire.peer_url)
        || wire.client_urls.len() > MAX_CLIENT_URLS
        || !wire.client_urls.iter().all(is_url)
    {
        return None;
    }
    Some(Beacon {
        token: wire.token,
        size: usize::try_from(wire.size).ok()?,
        machine: wire.machine.parse().ok()?,
        peer_url: wire.peer_url,
        client_urls: wire.client_urls,
        round: wire.round,
        view: optional(wire.view, decode_set)?,
        committed: optional(wire.committed, decode_set)?,
        member: optional(wire.member, decode_cluster)?,
        member_id: wire.member_id,
    })
}

pub(crate) fn encode_promise(promise: &Promise) -> Vec<u8> {
    WirePromise {
        round: promise.round,
        committed: promise.committed.as_ref().map(encode_set),
        outside: promise.outside.as_ref().map(encode_cluster),
    }
    .encode_to_vec()
}

pub(crate) fn read_promise(path: &Path) -> Result<Promise, NodeError> {
    let bytes = match std::fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Promise::default()),
        Err(source) => return Err(NodeError::Io { action: "read", path: path.to_owned(), source }),
    };
    let what = "expected this machine's saved bootstrap state";
    let damaged = || NodeError::Damaged { path: path.to_owned(), what };
    let wire = WirePromise::decode(&bytes[..]).map_err(|_| damaged())?;
    Ok(Promise {
        round: wire.round,
        committed: optional(wire.committed, decode_set).ok_or_else(damaged)?,
        outside: optional(wire.outside, decode_cluster).ok_or_else(damaged)?,
    })
}

#[cfg(test)]
#[path = "lan_tests.rs"]
pub(crate) mod tests;
