//! A machine that stands by becomes a member: it takes the place of one that is
//! gone, learner first, without anybody's help where that is safe.
//!
//! Every step is decided by the leader and is an ordinary change of the
//! membership ([`proa_etcd_member::peer::question`]); this side asks, again and again,
//! starts when it is welcome, and asks for its vote once it has the data.

use std::time::Duration;

use proa_etcd_member::node::{MemberChange, Node};
use proa_etcd_member::peer::question::{Entry, MIN_RETRY, ask_entry};
use proa_transport::tls::server::PeerTls;
use tokio::sync::watch;

use crate::{lan::LanConfig, replacement, seal};

/// The interval between a learner's requests for promotion.
const ASK_EVERY: Duration = Duration::from_secs(3);

/// Asks the members to be let in, for as long as it takes; returns the peer URLs
/// of those that may be joined. Says why it waits, once for each reason.
pub async fn seek(
    lan: &LanConfig,
    cluster_id: u64,
    tls: &PeerTls,
    mut peer_urls: watch::Receiver<Vec<String>>,
) -> Vec<String> {
    replacement::wait_for_successor(lan, &mut peer_urls).await;
    request(&lan.peer_url, lan.size, cluster_id, tls, peer_urls).await
}

/// Requests a membership at `own_url` in a store of `size` members, until the leader grants it.
pub async fn request(
    own_url: &str,
    size: usize,
    cluster_id: u64,
    tls: &PeerTls,
    peer_urls: watch::Receiver<Vec<String>>,
) -> Vec<String> {
    let (mut told, mut leader, mut interval) = (String::new(), String::new(), MIN_RETRY);
    loop {
        let mut urls = peer_urls.borrow().clone();
        urls.sort_by_key(|url| *url != leader);
        let (asked, own, client) = (urls.clone(), own_url.to_owned(), tls.client.clone());
        let answer = tokio::task::spawn_blocking(move || {
            asked.iter().find_map(|url| match ask_entry(url, client.as_ref(), cluster_id, &own, size) {
                Ok(Entry::NotLeader) | Err(_) => None,
                Ok(entry) => Some((url.clone(), entry)),
            })
        });
        match answer.await {
            Ok(Some((_, Entry::Welcome))) => return urls,
            Ok(Some((_, Entry::Again))) => continue,
            Ok(Some((url, Entry::Wait(why)))) => {
                (leader, interval) = (url, Entry::retry_after(&why));
                // Numbers in it change all the time; only the words are news.
                let words: String = why.chars().filter(|c| !c.is_ascii_digit()).collect();
                if words != told {
                    tracing::info!("this machine is on standby: {why}");
                    told = words;
                }
            }
            // No leader at the moment, or nobody heard yet.
            Ok(Some((_, Entry::NotLeader)) | None) | Err(_) => {}
        }
        // The jitter spreads machines that booted together, so that one of them polls every few seconds.
        let percent = 50 + (seal::number() % 100) as u32;
        tokio::time::sleep(interval * percent / 100).await;
    }
}

/// Makes of a member that entered a whole one: asks for its vote as soon as it
/// has caught up, and tells the others where it is when its address changed.
/// Ends when both are so.
pub async fn settle(node: Node, peer_urls: Vec<String>) {
    loop {
        let us = node.status().borrow().member_id;
        let known = node.members().into_iter().find(|member| member.id == us);
        let change = match known {
            Some(member) if member.peer_urls != peer_urls => {
                MemberChange::Update { id: us, peer_urls: peer_urls.clone() }
            }
            Some(member) if !member.is_learner => return,
            // Or it does not know yet who is a member.
            Some(_) | None => MemberChange::Promote { id: us },
        };
        if let Err(error) = node.change_members(change).await {
            tracing::debug!("the join request is still pending: {error}");
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::lan;
    use bytes::Bytes;
    use proa_etcd_api::command::{Command, command::Op};
    use proa_etcd_api::etcdserverpb::{PutRequest, RangeRequest};
    use proa_etcd_member::node::{Bootstrap, NodeConfig};
    use proa_etcd_replica::Founded;
    use proa_test_ports::free_port;
    use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
    use std::path::Path;
    use std::time::Instant;

    /// Longer than a member must be silent, by much.
    const PATIENCE: Duration = Duration::from_secs(90);

    fn config(folder: &Path, name: &str, port: u16, bootstrap: Bootstrap) -> NodeConfig {
        NodeConfig {
            data_dir: folder.join(name),
            name: name.into(),
            listen_peers: vec![SocketAddr::from(([127, 0, 0, 1], port)).into()],
            peer_tls: PeerTls::default(),
            advertise_peer_urls: vec![url(port)],
            advertise_client_urls: vec![format!("http://127.0.0.1:1/{name}")],
            bootstrap,
            heartbeat_ms: 100,
            election_ms: 1_000,
            snapshot_count: 100,
            quota_bytes: u64::MAX,
            strict_reconfig: true,
        }
    }

    fn url(port: u16) -> String {
        format!("http://127.0.0.1:{port}")
    }

    async fn start(config: NodeConfig) -> Node {
        tokio::task::spawn_blocking(move || Node::start(config).unwrap()).await.unwrap()
    }

    async fn put(node: &Node, key: &str) {
        let request = PutRequest { key: Bytes::copy_from_slice(key.as_bytes()), ..PutRequest::default() };
        let deadline = Instant::now() + PATIENCE;
        while let Err(error) = node.propose(Command { op: Some(Op::Put(request.clone())) }).await {
            assert!(Instant::now() < deadline, "put {key}: {error}");
        }
    }

    /// Has a machine enter a cluster, as its program does, and waits until its member has a vote.
    async fn enter(
        config: NodeConfig,
        lan: &LanConfig,
        cluster_id: u64,
        peer_urls: watch::Receiver<Vec<String>>,
    ) -> Node {
        let tls = PeerTls::default();
        let sought = seek(lan, cluster_id, &tls, peer_urls);
        let others = tokio::time::timeout(PATIENCE, sought).await.unwrap();
        let own_urls = config.advertise_peer_urls.clone();
        let new = start(NodeConfig { bootstrap: Bootstrap::Join { others }, ..config }).await;
        tokio::time::timeout(PATIENCE, settle(new.clone(), own_urls)).await.unwrap();
        new
    }

    /// The machine with the emptied disk has another id, and the same address.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_machine_with_an_emptied_disk_takes_its_own_place_again() {
        let folder = tempfile::tempdir().unwrap();
        let ports: Vec<u16> = (0..3).map(|_| free_port()).collect();
        let machine = |number: usize| format!("{:032x}", number + 1).parse().unwrap();
        let mut founded = Founded::by("test", &(0..3).map(machine).collect(), |_| None);
        for (port, member) in ports.iter().zip(founded.members.values_mut()) {
            member.peer_url = Some(url(*port));
        }
        let cluster_id = founded.cluster_id;
        let mut nodes = Vec::new();
        for (at, port) in ports.iter().enumerate() {
            let config = config(folder.path(), &format!("m{at}"), *port, Bootstrap::Founded(founded.clone()));
            nodes.push(start(config).await);
        }
        put(&nodes[0], "before").await;
        let gone = nodes.pop().unwrap();
        let old_id = gone.status().borrow().member_id;
        gone.stop();
        put(&nodes[0], "without it").await;
        let lan = LanConfig {
            cluster: "test".into(),
            size: 3,
            machine: machine(7),
            interface: Ipv4Addr::LOCALHOST,
            group: SocketAddrV4::new(Ipv4Addr::new(239, 255, 77, 99), 1),
            data_dir: folder.path().join("new"),
            peer_url: url(ports[2]),
            client_urls: vec![],
            key: None,
        };
        let (_sender, peer_urls) = watch::channel(ports[..2].iter().map(|port| url(*port)).collect());
        let config = config(folder.path(), "new", ports[2], Bootstrap::Existing);
        let new = enter(config, &lan, cluster_id, peer_urls).await;
        let members = new.members();
        assert!(members.iter().all(|member| member.id != old_id && !member.is_learner), "{members:?}");
        assert_eq!(members.len(), 3);
        // It holds everything, and its vote counts: another one may go.
        nodes.pop().unwrap().stop();
        put(&new, "with it").await;
        new.linearizable().await.unwrap();
        let now = new.view();
        let (key, range_end) = (Bytes::from_static(&[0]), Bytes::from_static(&[0]));
        let request = RangeRequest { key, range_end, ..RangeRequest::default() };
        assert_eq!(proa_etcd_store::range(&now.view, now.head, &request).unwrap().count, 3);
        drop(now);
        new.stop();
        nodes.into_iter().for_each(Node::stop);
    }

    /// As after a restored snapshot, when no machines have founded the cluster.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_machine_joins_a_member_whose_data_came_from_elsewhere() {
        let folder = tempfile::tempdir().unwrap();
        let ports = [free_port(), free_port()];
        let machine = |number: usize| LanConfig {
            peer_url: url(ports[number]),
            ..lan::tests::config(5, number as u64, 3, &folder)
        };
        let members = [("m0".to_owned(), vec![url(ports[0])])].into();
        let bootstrap = Bootstrap::New { token: "elsewhere".into(), members };
        let first = start(config(folder.path(), "m0", ports[0], bootstrap)).await;
        put(&first, "before").await;
        let announced = tokio::spawn(lan::announce(machine(0), first.clone()));
        let found = tokio::time::timeout(PATIENCE, lan::discover(&machine(1))).await.unwrap().unwrap();
        let lan::Discovered::Standby { cluster_id, peer_urls, .. } = found else { panic!("{found:?}") };
        assert_eq!(cluster_id, first.now().cluster_id);
        let config = config(folder.path(), "m1", ports[1], Bootstrap::Existing);
        let new = enter(config, &machine(1), cluster_id, peer_urls).await;
        let members = new.members();
        assert!(members.len() == 2 && members.iter().all(|member| !member.is_learner), "{members:?}");
        new.linearizable().await.unwrap();
        // The next machine finds either of them.
        assert_eq!(lan::found(&machine(1)).unwrap().unwrap().id, cluster_id);
        announced.abort();
        new.stop();
        first.stop();
    }
}
