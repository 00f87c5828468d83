//! Following the journals of replicas while they come and go, and while machines fail.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt, stream::FuturesUnordered};
use http::StatusCode;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use proa_base::text::printable;
use proa_fleet_model::journal::{Entry, MAX_LINES, Query};
use proa_fleet_model::service::{
    observation::Health, records::Phase, status::ReplicaStatus, status::ServiceStatus,
};
use proa_fleet_model::unit_name::UnitName;
use tokio::{sync::mpsc, task::JoinHandle};

use super::super::journal::take_lines;
use super::{Error, Gaps, Reader, history, project, remote};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The entries that wait to be printed.
const BUFFERED: usize = 256;
/// A smaller step in the numbers of a replica's entries is taken for those of other units, and not for a deleted file.
const MIN_JUMP: u64 = 50;

/// The time and the number of the last entry that was read.
pub type Position = (u64, u64);

pub fn position(entry: &Entry) -> Position {
    (entry.time_unix_us, entry.sequence)
}

/// Sends the entries of a response that come after `start`.
async fn forward(mut body: Incoming, start: Option<Position>, sender: mpsc::Sender<Entry>) -> Option<()> {
    let mut pending = Vec::new();
    loop {
        pending.extend_from_slice(&body.frame().await?.ok()?.into_data().unwrap_or_default());
        for entry in take_lines(&mut pending).split(|byte| *byte == b'\n').filter_map(Entry::parse) {
            if Some(position(&entry)) > start {
                sender.send(entry).await.ok()?;
            }
        }
    }
}

impl Reader<'_> {
    /// Starts to follow the journal of a replica, from `start` if some of it was read.
    async fn open(
        &self,
        unit: UnitName,
        start: Option<Position>,
    ) -> (UnitName, Result<Incoming, remote::Error>) {
        let since = start.map(|it| it.0).or(self.since).unwrap_or(0);
        let path = format!("journal?output=json&follow=1&lines={MAX_LINES}&since-us={since}");
        let writer = if self.wants_events { "systemd" } else { "unit" };
        let response = match self.remote.text(unit.as_str(), &format!("{path}&writer={writer}")).await {
            // A machine of version 0.2 has one journal, and refuses the parameter.
            Err(remote::Error::Refused { status: StatusCode::BAD_REQUEST, .. }) => {
                self.remote.text(unit.as_str(), &path).await
            }
            response => response,
        };
        (unit, response.map(http::Response::into_body))
    }

    /// Whether a replica's machine has deleted its lines of this time.
    async fn has_expired(&self, replica: &ReplicaStatus, time_unix_us: u64) -> bool {
        let (time, mut gaps) = (Some(time_unix_us), Gaps::default());
        let query = Query {
            services: replica.unit.prefix().parse().into_iter().collect(),
            wants_events: self.wants_events,
            since_unix_us: time,
            until_unix_us: time,
            ..Query::default()
        };
        history::read(self.remote, std::slice::from_ref(&replica.machine), &query, &mut gaps, drop).await;
        !gaps.possible.is_empty()
    }

    pub(super) async fn follow(
        &self,
        mut services: Vec<ServiceStatus>,
        mut positions: BTreeMap<UnitName, Position>,
        print: impl Fn(&Entry),
        mut observe: impl FnMut(&[ServiceStatus]),
    ) -> Result<u8, Error> {
        let ((mut sender, mut entries), mut streams) =
            (mpsc::channel::<Entry>(BUFFERED), BTreeMap::<UnitName, JoinHandle<_>>::new());
        let (mut removed, mut warned, mut overtaken) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
        // A request to a machine that has just died hangs. It must delay neither other replicas nor the services.
        let (mut requests, mut requested) = (FuturesUnordered::new(), BTreeSet::new());
        let (mut endpoint, mut is_blind) = (self.remote.endpoint(), false);
        loop {
            // A stream from or through a machine that has died never ends.
            if !std::ptr::eq(endpoint, self.remote.endpoint()) {
                endpoint = self.remote.endpoint();
                std::mem::take(&mut streams).values().for_each(JoinHandle::abort);
                // The new streams repeat what is still in the channel.
                (sender, entries) = mpsc::channel(BUFFERED);
            }
            let all = services.iter().flat_map(|it| &it.replicas);
            let (down, replicas): (Vec<_>, Vec<_>) = all.partition(|it| it.is_machine_down);
            for it in down.iter().filter(|it| it.phase != Phase::Completed && warned.insert(it.unit.clone()))
            {
                eprintln!("WARNING: {}: its machine {:.8} is down; retrying", it.unit, it.machine);
            }
            // A removed replica has had one more interval for its last lines.
            removed.iter().filter_map(|unit| streams.remove(unit)).for_each(|stream| stream.abort());
            removed =
                streams.keys().filter(|unit| replicas.iter().all(|it| it.unit != **unit)).cloned().collect();
            let started =
                replicas.iter().filter(|it| it.phase >= Phase::Running || it.health != Health::Pending);
            for unit in started.map(|it| &it.unit) {
                if streams.get(unit).is_none_or(JoinHandle::is_finished) && requested.insert(unit.clone()) {
                    requests.push(self.open(unit.clone(), positions.get(unit).copied()));
                }
            }
            let mut jumps = BTreeMap::new();
            let receive = async {
                loop {
                    tokio::select! {
                        Some(entry) = entries.recv() => {
                            let last = positions.insert(entry.unit.clone(), position(&entry));
                            if let Some((time_unix_us, _)) = last.filter(|it| it.1 > 0 && entry.sequence > it.1 + MIN_JUMP) {
                                jumps.entry(entry.unit.clone()).or_insert(time_unix_us);
                            }
                            if self.selects(&entry) {
                                print(&entry);
                            }
                        }
                        Some((unit, result)) = requests.next() => {
                            requested.remove(&unit);
                            match result {
                                Ok(body) => {
                                    let task = forward(body, positions.get(&unit).copied(), sender.clone());
                                    warned.remove(&unit);
                                    streams.insert(unit, tokio::spawn(task));
                                }
                                Err(error) if warned.insert(unit.clone()) => {
                                    eprintln!("WARNING: {unit}: {}; retrying", printable(&error.to_string()));
                                }
                                Err(_) => {}
                            }
                        }
                    }
                }
            };
            let _ = tokio::time::timeout(POLL_INTERVAL, receive).await;
            for it in &replicas {
                if let Some(&time_unix_us) = jumps.get(&it.unit)
                    && !overtaken.contains(&it.unit)
                    && self.has_expired(it, time_unix_us).await
                {
                    eprintln!(
                        "WARNING: {}: lines may be missing, because they expire faster than they are read; proad.log-size sets their space",
                        it.unit
                    );
                    overtaken.insert(it.unit.clone());
                }
            }
            let names = Vec::from_iter(self.words().map(str::to_owned));
            match project::services(self.remote, self.project.as_ref(), &names).await {
                Ok(current) => services = current,
                Err(
                    error @ Error::Remote(remote::Error::Refused {
                        status: StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN,
                        ..
                    }),
                ) => return Err(error),
                Err(error) => {
                    if !std::mem::replace(&mut is_blind, true) {
                        eprintln!(
                            "WARNING: {}; lines may be missing until it recovers",
                            printable(&error.to_string())
                        );
                    }
                    continue;
                }
            }
            is_blind = false;
            observe(&services);
        }
    }
}
