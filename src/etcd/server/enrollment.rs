//! The start of a Proa machine that is on a member list and has no data: it is new, or it was recreated.
//!
//! [`proa_etcd_replica::enrollment`] decides. A standalone etcd behaves like upstream's instead.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use proa_etcd_api::{etcdserverpb::Member, url};
use proa_etcd_member::node::{Bootstrap, Node, NodeError, is_member, write_durably};
use proa_etcd_member::peer::blank;
use proa_etcd_member::peer::question::{Known, ask_members_at};
use proa_etcd_replica::enrollment::{Record, Response, Step, decide};
use proa_etcd_replica::ids;
use proa_transport::tls::server::PeerTls;
use tokio::sync::watch;

use crate::run::{RunError, tell_systemd};
use crate::{config::Config, enter};

/// Exists from the request for a new membership until the member votes, and contains the store's size.
/// A learner that an operator has added has no such file, and is not promoted.
const REJOINING_FILE: &str = "rejoining";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The member list as this machine is configured with it.
struct List {
    own: Vec<String>,
    others: Vec<Vec<String>>,
    /// The IDs of the cluster and this member, if the list is that of the first members.
    ids: Option<(u64, u64)>,
}

/// With a cluster key, the scheme makes no difference.
fn is_same(one: &str, other: &str) -> bool {
    one.split_once("://").map(|it| it.1) == other.split_once("://").map(|it| it.1)
}

fn is_at(member: &Member, urls: &[String]) -> bool {
    member.peer_urls.iter().any(|one| urls.iter().any(|other| is_same(one, other)))
}

impl List {
    fn of(config: &Config, bootstrap: &Bootstrap) -> Option<Self> {
        match bootstrap {
            Bootstrap::New { token, members } => {
                let (own, id) = (members.get(&config.name)?, |urls| ids::member_id(urls, token, None));
                let others = members.iter().filter(|(name, _)| **name != config.name).map(|it| it.1.clone());
                let ids = Some((ids::cluster_id(members.values().map(|urls| id(urls))), id(own)));
                Some(Self { own: own.clone(), others: others.collect(), ids })
            }
            Bootstrap::Join { others } => {
                let others = others.iter().map(|url| vec![url.clone()]).collect();
                Some(Self { own: config.advertise_peer_urls.clone(), others, ids: None })
            }
            Bootstrap::Existing | Bootstrap::Alone | Bootstrap::Founded(_) => None,
        }
    }

    fn classify(&self, known: &Known) -> Response {
        if known.members.is_empty() {
            return Response::Blank;
        }
        // A restore changes the cluster's ID, but not the addresses of its members.
        let is_ours = self.ids.is_none_or(|(cluster, _)| cluster == known.cluster_id);
        let has_only_listed = known.members.iter().all(|it| self.others.iter().any(|urls| is_at(it, urls)));
        match known.members.iter().find(|member| is_at(member, &self.own)) {
            Some(member) if known.has_run(member.id) => Response::Running(Record::Used),
            Some(member) if self.ids == Some((known.cluster_id, member.id)) => {
                Response::Running(Record::Founder)
            }
            Some(member) if is_ours || member.is_learner => Response::Running(Record::Added),
            None if is_ours || has_only_listed => Response::Running(Record::Missing),
            Some(_) | None => Response::Foreign,
        }
    }

    /// The response of each other member, from any of its URLs.
    async fn ask(&self, tls: &PeerTls) -> Vec<io::Result<Known>> {
        let (urls, client) = (self.others.concat(), tls.client.clone());
        let ask =
            move || ask_members_at(&urls, client.as_ref()).into_iter().map(|it| it.1).collect::<Vec<_>>();
        let mut results = tokio::task::spawn_blocking(ask).await.unwrap_or_default().into_iter();
        let first = |urls: &Vec<String>| {
            results.by_ref().take(urls.len()).reduce(Result::or).unwrap_or(Err(io::ErrorKind::Other.into()))
        };
        self.others.iter().map(first).collect()
    }
}

fn marker(config: &Config) -> PathBuf {
    config.data_dir.join(REJOINING_FILE)
}

/// The way to start that cannot lose a write. It waits for as long as that is unknown.
///
/// # Errors
/// The peer port or the data directory cannot be used, or the member cannot be replaced automatically.
pub async fn resolve(config: &Config, bootstrap: Bootstrap, tls: &PeerTls) -> Result<Bootstrap, RunError> {
    let applies = proa_base::copied::is_machine() && !is_member(&config.data_dir);
    let Some(list) = List::of(config, &bootstrap).filter(|it| applies && !it.others.is_empty()) else {
        return Ok(bootstrap);
    };
    tell_systemd();
    // It responds until the member starts: the quorum that a rejoin needs may include a machine that waits for that.
    let mut listeners = blank::listen(&config.listen_peers, tls).map_err(NodeError::Peers)?;
    let (step, responses) = survey(&list, tls).await;
    let is_used = responses.iter().any(|it| list.classify(it) == Response::Running(Record::Used));
    let result = match step {
        // With `--initial-cluster-state=existing`, it is the operator who adds a new member.
        Step::Rejoin if list.ids.is_some() || is_used || marker(config).exists() => {
            rejoin(config, &list, &responses, tls).await
        }
        Step::Join => Ok(Bootstrap::Join { others: list.others.concat() }),
        Step::Bootstrap | Step::Rejoin | Step::Wait => Ok(bootstrap),
    };
    listeners.shutdown().await;
    result
}

/// Polls the others until there is a step to take, and returns their last responses with it.
async fn survey(list: &List, tls: &PeerTls) -> (Step, Vec<Known>) {
    let mut reported = String::new();
    loop {
        let results = list.ask(tls).await;
        let responses = results.iter().map(|it| it.as_ref().map_or(Response::Silent, |it| list.classify(it)));
        let step = decide(&responses.collect::<Vec<_>>());
        if step != Step::Wait {
            return (step, results.into_iter().flatten().collect());
        }
        let failures =
            list.others.iter().zip(&results).filter_map(|(urls, it)| Some((urls, it.as_ref().err()?)));
        let silent =
            failures.map(|(urls, error)| format!("{} ({error})", urls.join(","))).collect::<Vec<_>>();
        if reported != silent.join(", ") {
            reported = silent.join(", ");
            tracing::info!("this member has no data, and waits until all listed members respond: {reported}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn rejoin(
    config: &Config,
    list: &List,
    responses: &[Known],
    tls: &PeerTls,
) -> Result<Bootstrap, RunError> {
    let running = responses.iter().filter(|it| matches!(list.classify(it), Response::Running(_)));
    let known = running.max_by_key(|it| it.members.len()).expect("only a running member leads to a rejoin");
    // The leader accepts a request only for the address that it comes from.
    let is_address = |text: &str| {
        url::parse(text).is_ok_and(|it| it.address.tcp().is_some_and(|it| it.host.parse::<IpAddr>().is_ok()))
    };
    let own_url = match &list.own[..] {
        [own_url] if is_address(own_url) => own_url,
        _ => {
            return Err(RunError::Node(NodeError::Config(format!(
                "{} is empty, but its cluster is running; only a member with one IP address as its peer URL \
                 rejoins automatically. Run proactl store rejoin -m MACHINE, or etcdctl member remove and member add",
                config.data_dir.display()
            ))));
        }
    };
    let others: Vec<&Member> = known.members.iter().filter(|it| !is_at(it, &list.own)).collect();
    // A member keeps its place even in a store that has outgrown the list.
    let recorded = fs::read_to_string(marker(config)).ok().and_then(|text| text.parse().ok());
    let present = if others.len() < known.members.len() { known.members.len() } else { 0 };
    let size = present.max(recorded.unwrap_or(0)).max(list.others.len() + 1);
    let failed = |source| NodeError::Io { action: "create", path: config.data_dir.clone(), source };
    fs::create_dir_all(&config.data_dir).map_err(failed)?;
    write_durably(&marker(config), size.to_string().as_bytes())?;
    tracing::warn!(
        "this machine has no data, but cluster {:x} is running; it rejoins as a new member once that has a quorum. \
         If a majority of the members has lost its data, run proactl store recover",
        known.cluster_id
    );
    let urls: BTreeSet<String> =
        others.iter().flat_map(|it| it.peer_urls.clone()).chain(list.others.concat()).collect();
    let (_sender, urls) = watch::channel(urls.into_iter().collect());
    Ok(Bootstrap::Join { others: enter::request(own_url, size, known.cluster_id, tls, urls).await })
}

/// Gets the vote for a member that has rejoined as a learner, also after a restart.
pub async fn finish(config: Config, node: Node) {
    if marker(&config).exists() {
        enter::settle(node, config.advertise_peer_urls.clone()).await;
        if let Err(error) = fs::remove_file(marker(&config)) {
            tracing::warn!("cannot delete {}: {error}", marker(&config).display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The members are `ID@HOST`. An ID above 9 has run, and 9 is a learner.
    fn known(cluster_id: u64, members: &str) -> Known {
        let member = |text: &str| {
            let (id, host) = text.split_once('@')?;
            let (id, peer_urls) = (id.parse().ok()?, vec![format!("https://{host}:2380")]);
            let client_urls = if id > 9 { vec![format!("https://{host}:2379")] } else { Vec::new() };
            Some(Member { id, peer_urls, client_urls, is_learner: id == 9, ..Member::default() })
        };
        Known { cluster_id, members: members.split(' ').filter_map(member).collect(), heard: Vec::new() }
    }

    #[test]
    fn a_member_is_recognized_by_its_address_even_after_a_restore() {
        use {Record::*, Response::*};
        let urls = |host: &str| vec![format!("http://{host}:2380")];
        let list = List { own: urls("c"), others: vec![urls("a"), urls("b")], ids: Some((7, 3)) };
        #[rustfmt::skip]
        let cases = [
            ("no data",                 0, "",               Blank),
            ("a new cluster",           7, "11@a 2@b 3@c",   Running(Founder)),
            ("it has run",              7, "11@a 12@b 13@c", Running(Used)),
            ("it ran after a restore",  8, "11@a 13@c",      Running(Used)),
            ("it was added again",      7, "11@a 12@b 4@c",  Running(Added)),
            ("an interrupted rejoin",   8, "11@a 12@b 9@c",  Running(Added)),
            ("it was removed",          7, "11@a 14@d",      Running(Missing)),
            ("a restore without it",    8, "11@a 12@b",      Running(Missing)),
            ("another token",           8, "11@a 2@b 4@c",   Foreign),
            ("another cluster",         8, "11@a 14@d",      Foreign),
        ];
        for (name, cluster_id, members, want) in cases {
            assert_eq!(list.classify(&known(cluster_id, members)), want, "{name}");
        }
    }
}
