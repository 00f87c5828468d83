//! Resolves the members' peer URLs, and tells a Proa machine's firewall their addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use proa_base::peer_addresses::Source;
use proa_etcd_api::url;
use proa_etcd_member::node::{Bootstrap, Node};
use proa_transport::host;
use tokio::sync::watch;

use crate::{config::Config, place::Place};

/// The port that the firewall restricts.
const PEER_PORT: u16 = 2380;
/// The interval between two attempts to resolve a host, and between two reads of the member list.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time after which a name is resolved again.
const NAME_TTL: Duration = Duration::from_secs(30);

/// The address of a URL's host. Source: etcd's `resolveTCPAddr`, which waits for a network that is on its way.
pub(crate) fn resolve(text: &str, patience: Duration) -> Option<SocketAddr> {
    let place = url::parse(text).ok()?.address.tcp()?.clone();
    // Settings are read before there is a runtime.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let begun = Instant::now();
    loop {
        if let Ok(found) = runtime.block_on(host::lookup(&place.host, place.port)) {
            // Of several, the order changes from time to time. IPv4 comes first.
            return found.into_iter().min();
        }
        if begun.elapsed() >= patience {
            return None;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Publishes the addresses of the first members, which wait for each other before they start. Those of the
/// current members are added once the result is given the node.
pub(crate) fn publish(config: &Config, place: &Place) -> watch::Sender<Option<Node>> {
    let first: Vec<String> = match place {
        Place::Member(Bootstrap::New { members, .. }) => members.values().flatten().cloned().collect(),
        Place::Member(Bootstrap::Join { others }) => others.clone(),
        Place::Member(Bootstrap::Existing | Bootstrap::Alone | Bootstrap::Founded(_)) | Place::Standby(_) => {
            Vec::new()
        }
    };
    let (sender, node) = watch::channel(None);
    let mut addresses = config.listen_peers.iter().filter_map(|it| it.address.tcp());
    if proa_base::copied::is_machine() && addresses.any(|it| it.port() == PEER_PORT && !it.ip().is_loopback())
    {
        tokio::spawn(follow(first, node));
    }
    sender
}

async fn follow(first: Vec<String>, node: watch::Receiver<Option<Node>>) {
    let mut known: BTreeMap<String, Vec<IpAddr>> = BTreeMap::new();
    let (mut resolved_at, mut published) = (Instant::now(), BTreeSet::new());
    loop {
        let members = node.borrow().as_ref().map(Node::members).unwrap_or_default();
        let urls = BTreeSet::from_iter(members.iter().flat_map(|it| &it.peer_urls).chain(&first));
        known.retain(|url, _| urls.contains(url));
        let is_stale = resolved_at.elapsed() >= NAME_TTL;
        if is_stale {
            resolved_at = Instant::now();
        }
        // A name that fails to resolve keeps its last addresses.
        let wanted = Vec::from_iter(urls.into_iter().filter(|url| is_stale || !known.contains_key(*url)));
        known.extend(join_all(wanted.into_iter().cloned().map(look_up)).await.into_iter().flatten());
        let addresses: BTreeSet<IpAddr> = known.values().flatten().copied().collect();
        if addresses != published {
            match Source::Members.publish(&addresses) {
                Ok(()) => published = addresses,
                Err(error) if is_stale => tracing::warn!("cannot tell the firewall the members: {error}"),
                Err(_) => {}
            }
        }
        tokio::time::sleep(proa_base::tick::until_next(POLL_INTERVAL)).await;
    }
}

async fn look_up(text: String) -> Option<(String, Vec<IpAddr>)> {
    let place = url::parse(&text).ok()?.address.tcp()?.clone();
    let found = host::lookup(&place.host, place.port).await.ok()?;
    Some((text, found.iter().map(|it| it.ip().to_canonical()).collect()))
}
