//! Rebuilding the store from a snapshot or from one surviving member.
//!
//! One machine, the seed, starts a store of its own, and the others join it without data. Each machine
//! records the last stage that it completed and skips such stages, so the whole procedure can be repeated.

use std::ops::Range;

use proa_fleet_model::service::volumes::restore::Reports;
use proa_machine_api::recovery::{Operation, Progress, Source, Stage};
use proa_machine_api::status::{Bootstrap, Report, Status, reachable};
use serde::{Deserialize, Serialize};

/// A request to complete a stage.
#[derive(Clone, Serialize, Deserialize)]
pub struct Request {
    /// The recovery and the stage.
    pub goal: Progress,
    /// The seed's address, at which a static member adds itself.
    pub seed_address: String,
    /// The highest revision of the old store. The new one continues above it, so no read goes back in time.
    pub revision: i64,
    /// The cluster key of the snapshot's secrets, if it is not the current one.
    pub key: Option<String>,
    /// Further keys for the snapshot's secrets.
    #[serde(default)]
    pub wrapping_keys: proa_machine_api::WrappingKeys,
    /// The machines' disks, for the seed's start.
    #[serde(default)]
    pub disks: Option<Reports>,
}

/// One step of the client. Machines are numbered from the seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// These machines complete a stage, in any order.
    Stage(Stage, Range<usize>),
    /// The new store runs: lost machines are removed, and their volumes imported.
    Settle,
}

impl Step {
    /// An invalid snapshot fails here, before any machine has changed.
    pub const FIRST: Self = Self::Stage(Stage::Prepare, 0..1);

    /// The step after this one for `count` machines, of which `batch` may join at once. The seed finishes last, so
    /// its record identifies the recovery to the end.
    pub fn next(&self, count: usize, batch: usize) -> Option<Self> {
        let (stage, machines) = match *self {
            Self::Stage(Stage::Prepare, Range { end, .. }) if end < count => (Stage::Prepare, end..count),
            Self::Stage(Stage::Prepare, _) => (Stage::Stop, 0..count),
            Self::Stage(Stage::Stop, _) => (Stage::Start, 0..1),
            Self::Stage(Stage::Start, Range { end, .. }) if end < count => {
                (Stage::Start, end..count.min(end + batch))
            }
            Self::Stage(Stage::Start, _) => return Some(Self::Settle),
            Self::Settle => (Stage::Finish, 1..count),
            Self::Stage(Stage::Finish, Range { start: 0, .. }) => return None,
            Self::Stage(Stage::Finish, _) => (Stage::Finish, 0..1),
        };
        Some(Self::Stage(stage, machines))
    }
}

/// A machine's step: whether it must run the goal's stage. `archives` are the names of its old data directories.
///
/// # Errors
/// It has not completed the previous stage of this recovery.
pub fn is_due(
    goal: &Progress,
    recorded: Option<&Progress>,
    archives: &[String],
) -> Result<bool, &'static str> {
    match (recorded.filter(|it| it.operation == goal.operation).map(|it| it.stage), goal.stage) {
        (Some(done), stage) if done >= stage => Ok(false),
        // This machine has finished, and the client was interrupted before the others did.
        (None, _) if archives.contains(&goal.operation.archive()) => Ok(false),
        (None, Stage::Prepare)
        | (Some(Stage::Prepare), Stage::Stop)
        | (Some(Stage::Stop), Stage::Start)
        | (Some(Stage::Start), Stage::Finish) => Ok(true),
        _ => Err("another recovery has replaced this one"),
    }
}

/// The unfinished recovery from this source.
pub fn unfinished(reports: &[Report], source: &Source) -> Option<Operation> {
    let operations = reachable(reports).filter_map(|(_, status)| Some(&status.recovery.as_ref()?.operation));
    operations.max_by_key(|it| it.started_unix_s).filter(|it| it.source == *source).cloned()
}

/// The recovery to resume or to start.
///
/// # Errors
/// It is unnecessary, or there is no suitable seed.
pub fn plan(reports: &[Report], source: Source, now_unix_s: u64) -> Result<Operation, String> {
    if let Some((machine, _)) = reachable(reports).find(|(_, it)| it.store.bootstrap == Bootstrap::External) {
        return Err(format!(
            "{} uses a discovery service or DNS, which cannot add members; set etcd.initial-cluster or \
             etcd.discovery=lan://NAME instead",
            machine.name
        ));
    }
    let has_quorum = reachable(reports).any(|(_, status)| status.store.has_quorum);
    match unfinished(reports, &source) {
        Some(it) if reachable(reports).any(|(machine, _)| machine.id == it.seed) => return Ok(it),
        Some(it) if source == Source::Survivor => {
            return Err(format!(
                "machine {:.8} has the surviving data but is unreachable; start it, or use proactl restore",
                it.seed
            ));
        }
        _ if source == Source::Survivor && has_quorum => {
            return Err(
                "the store has a quorum; to remove a dead member, run proactl retire -m MACHINE".into()
            );
        }
        _ => {}
    }
    let index = |status: &Status| status.store.member.as_ref().map(|member| member.raft_index);
    let silent = reachable(reports).find(|(_, status)| status.store.has_data && index(status).is_none());
    if let Some((machine, _)) = silent.filter(|_| source == Source::Survivor) {
        return Err(format!(
            "{0} may have the newest data, but its member does not respond; repair it (proactl logs -m {0} -u etcd), \
             or power it off to recover without it",
            machine.name
        ));
    }
    let candidates = reachable(reports).filter(|(_, status)| match source {
        Source::Snapshot(_) => true,
        Source::Survivor => index(status).is_some(),
        Source::Running => index(status).is_some() && status.store.has_quorum,
    });
    let seed =
        candidates.max_by_key(|(_, status)| (index(status), status.store.bootstrap != Bootstrap::Automatic));
    let (seed, _) =
        seed.ok_or("no reachable machine has a usable member; restore a backup with proactl restore")?;
    Ok(Operation { started_unix_s: now_unix_s, seed: seed.id.clone(), source })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proa_machine_api::status::Member;

    fn seed(change: impl Fn(&mut Status)) -> Option<String> {
        let reports = [("a", 7), ("b", 9)].map(|(id, raft_index)| {
            let (mut report, mut status) = (Report::default(), Status::default());
            status.store.has_data = true;
            status.store.member = Some(Member { raft_index, ..Member::default() });
            if id == "a" {
                change(&mut status);
            }
            (report.machine.id, report.status) = (id.into(), Some(status));
            report
        });
        plan(&reports, Source::Survivor, 2).ok().map(|it| it.seed)
    }

    #[derive(Clone, Default)]
    struct Node {
        recorded: Option<Progress>,
        archives: Vec<String>,
        has_new_store: bool,
    }

    /// Runs a client that dies after some requests. Returns whether it has finished.
    fn run(nodes: &mut [Node], source: &Source, now_unix_s: u64, mut requests: Range<usize>) -> bool {
        let report = |(index, node): (usize, &Node)| {
            let (mut report, mut status) = (Report::default(), Status::default());
            status.recovery = node.recorded.clone().filter(|it| it.stage > Stage::Prepare);
            status.store.has_quorum = node.has_new_store;
            status.store.member = node
                .archives
                .is_empty()
                .then(|| Member { raft_index: 9 - index as u64, ..Member::default() });
            (report.machine.id, report.status) = (index.to_string(), Some(status));
            report
        };
        let operation =
            plan(&Vec::from_iter(nodes.iter().enumerate().map(report)), source.clone(), now_unix_s).unwrap();
        assert_eq!(operation.seed, "0");
        let count = nodes.len();
        for step in std::iter::successors(Some(Step::FIRST), |it| it.next(count, 2)) {
            let Step::Stage(stage, machines) = step else {
                assert!(nodes.iter().all(|it| it.has_new_store));
                continue;
            };
            for index in machines.rev() {
                let (goal, node) = (Progress { operation: operation.clone(), stage }, &mut nodes[index]);
                if requests.next().is_none() {
                    return false;
                }
                if is_due(&goal, node.recorded.as_ref(), &node.archives).unwrap() {
                    node.archives.extend((stage == Stage::Stop).then(|| operation.archive()));
                    node.has_new_store = stage >= Stage::Start;
                    node.recorded = (stage != Stage::Finish).then_some(goal);
                }
                let is_split = nodes.iter().any(|it| it.archives.is_empty()) || !nodes[0].has_new_store;
                assert!(!(is_split && nodes.iter().any(|it| it.has_new_store)), "two stores run");
            }
        }
        true
    }

    #[test]
    fn a_recovery_that_is_interrupted_twice_anywhere_replaces_the_store_once() {
        for source in [Source::Survivor, Source::Snapshot(String::new())] {
            for (count, cuts) in
                (1..=4).flat_map(|count| (0..256).map(move |it| (count, [it / 16, it % 16, 16])))
            {
                let mut nodes = vec![Node::default(); count];
                assert!((1..).zip(cuts).any(|(now, cut)| run(&mut nodes, &source, now, 0..cut)));
                assert!(
                    nodes
                        .iter()
                        .all(|it| it.has_new_store && it.archives.len() == 1 && it.recorded.is_none()),
                    "{cuts:?}"
                );
            }
        }
    }

    #[test]
    fn recovery_uses_the_newest_data_and_never_changes_its_seed() {
        let progress = |seed: &str| {
            let operation = Operation { started_unix_s: 1, seed: seed.into(), source: Source::Survivor };
            Some(Progress { operation, stage: Stage::Stop })
        };
        assert_eq!(seed(|_| {}).as_deref(), Some("b"));
        assert_eq!(seed(|it| it.store.has_quorum = true), None);
        assert_eq!(seed(|it| it.store.member = None), None);
        assert_eq!(
            seed(|it| (it.recovery, it.store.has_quorum) = (progress("a"), true)).as_deref(),
            Some("a")
        );
        assert_eq!(seed(|it| it.recovery = progress("lost")), None);
    }
}
