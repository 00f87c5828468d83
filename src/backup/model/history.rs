//! The snapshots of repositories: the choice of one for a restore, and retention.
//!
//! Volumes that were frozen together have snapshots of the same run. If an upload fails, some of them lack it, and
//! the rest must neither be restored with older data of the others nor displace the complete runs.

use std::collections::{BTreeMap, BTreeSet};

use proa_base::utc::utc;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The time within which backups of different services count as one.
pub const ROUND_S: u64 = 600;

/// The snapshots of some repositories, oldest first.
pub type History = BTreeMap<String, Vec<Snapshot>>;

/// One backup of one repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// restic's ID.
    pub id: String,
    /// The number of its run. It grows even if a clock goes back.
    pub run: u64,
    /// The instant whose data it has.
    pub time_unix_s: u64,
    /// The other repositories of the run.
    pub with: BTreeSet<String>,
    /// The size of its files.
    pub size_bytes: Option<u64>,
    /// The identity of its volume's data.
    #[serde(default)]
    pub data_id: Option<String>,
    /// The prefix of its [`crate::target::Generation`].
    #[serde(default)]
    pub generation: String,
}

/// The number of backups to keep: the newest ones, and the newest of each recent period that has any.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct Retention {
    pub last: usize,
    pub hourly: usize,
    pub daily: usize,
    pub weekly: usize,
    pub monthly: usize,
}

impl Default for Retention {
    fn default() -> Self {
        Self { last: 10, hourly: 24, daily: 7, weekly: 4, monthly: 6 }
    }
}

/// restic's tags for a snapshot.
pub fn tags(run: u64, with: &[String], data_id: Option<&str>) -> Vec<String> {
    let others = with.iter().map(|name| format!("with={name}"));
    [format!("run={run}")].into_iter().chain(others).chain(data_id.map(|id| format!("data={id}"))).collect()
}

/// The values of those tags of an entry of `restic snapshots --json` that start with `prefix`.
pub(crate) fn tagged<'a>(entry: &'a Value, prefix: &'a str) -> impl Iterator<Item = &'a str> {
    entry["tags"].as_array().into_iter().flatten().filter_map(move |tag| tag.as_str()?.strip_prefix(prefix))
}

/// Reads the output of `restic snapshots --json`. Snapshots that Proa has not made are left out.
///
/// # Errors
/// An entry is invalid. Leaving it out would make its run look incomplete.
pub fn parse(listing: &[Value], generation: &str) -> Result<Vec<Snapshot>, &'static str> {
    let snapshot = |entry: &Value| {
        Some(Snapshot {
            id: entry["id"].as_str()?.to_owned(),
            run: tagged(entry, "run=").next()?.parse().ok()?,
            time_unix_s: super::time::parse_absolute(entry["time"].as_str()?)?,
            with: tagged(entry, "with=").map(str::to_owned).collect(),
            size_bytes: entry["summary"]["total_bytes_processed"].as_u64(),
            data_id: tagged(entry, "data=").next().map(str::to_owned),
            generation: generation.to_owned(),
        })
    };
    let own =
        listing.iter().filter(|entry| !entry["id"].is_string() || tagged(entry, "run=").next().is_some());
    own.map(snapshot).collect::<Option<_>>().ok_or("restic has listed an invalid snapshot")
}

/// Whether no other repository of the run has missed it. One without an earlier snapshot may have been deleted since.
pub fn is_complete(history: &History, snapshot: &Snapshot) -> bool {
    snapshot.with.iter().filter_map(|it| history.get(it)).all(|others| {
        others.iter().any(|it| it.run == snapshot.run) || others.iter().all(|it| it.run > snapshot.run)
    })
}

/// The snapshots of a repository that a restore can use, oldest first.
pub fn complete<'a>(history: &'a History, repository: &str) -> Vec<&'a Snapshot> {
    history.get(repository).into_iter().flatten().filter(|it| is_complete(history, it)).collect()
}

/// Checks that the backup which the cluster has recorded as a repository's newest can be chosen.
///
/// # Errors
/// It is gone, or a part of its run is.
pub fn check_recorded(history: &History, repository: &str, saved_unix_s: Option<u64>) -> Result<(), String> {
    let Some(saved) = saved_unix_s else { return Ok(()) };
    match complete(history, repository).iter().any(|it| it.time_unix_s == saved) {
        true => Ok(()),
        false => Err(format!(
            "the backup of {} UTC is no longer at the target; find out what has deleted it, and run proactl backup run",
            utc(saved)
        )),
    }
}

/// The newest complete snapshot of a repository, optionally up to a time.
///
/// # Errors
/// There is none. `name` stands for the repository in the message.
pub fn choose<'a>(
    history: &'a History,
    (repository, name): (&str, &str),
    until_unix_s: Option<u64>,
) -> Result<&'a Snapshot, String> {
    let complete = || history.get(repository).into_iter().flatten().filter(|it| is_complete(history, it));
    let found = complete().rfind(|it| until_unix_s.is_none_or(|until| it.time_unix_s <= until));
    found.ok_or_else(|| match complete().map(|it| it.time_unix_s).min() {
        Some(oldest) => {
            format!("the oldest backup of {name} is from {} UTC; choose a later time", utc(oldest))
        }
        None => format!("{name} has no backup yet; see proactl backup status"),
    })
}

/// The complete snapshot of a repository that goes with one of another repository: that of its run, or else the nearest.
/// One command saves several services in turn, so a slightly later one counts too.
///
/// # Errors
/// There is none. `name` stands for the repository in the message.
pub fn choose_with<'a>(
    history: &'a History,
    (repository, name): (&str, &str),
    other: &Snapshot,
) -> Result<&'a Snapshot, String> {
    let (complete, until_unix_s) = (complete(history, repository), other.time_unix_s + ROUND_S);
    if let Some(own) = history.get(repository).into_iter().flatten().find(|it| it.run == other.run) {
        let lacking = || format!("that backup of {name} lacks other volumes of its service; choose another");
        return complete.contains(&own).then_some(own).ok_or_else(lacking);
    }
    let near = complete.into_iter().filter(|it| it.time_unix_s <= until_unix_s);
    let nearest = near.min_by_key(|it| it.time_unix_s.abs_diff(other.time_unix_s));
    nearest.map_or_else(|| choose(history, (repository, name), Some(until_unix_s)), Ok)
}

/// The snapshots of a repository that retention does not keep. It counts backups, so it deletes nothing while none
/// are made, and a wrong clock cannot make it delete all. `accepted_run` is each repository's
/// [`crate::records::Record::accepted_run`].
pub fn expired<'a>(
    history: &'a History,
    repository: &str,
    keep: Retention,
    accepted_run: impl Fn(&str) -> u64,
) -> Vec<&'a Snapshot> {
    let all = || history.get(repository).into_iter().flatten().rev();
    let usable = complete(history, repository);
    let complete = || usable.iter().copied().rev();
    // The other half of an incomplete run may only be missing for a while.
    let last = keep.last.max(1);
    let mut kept: BTreeSet<u64> = all().take(last).chain(complete().take(last)).map(|it| it.run).collect();
    for name in history.keys() {
        let suspects = crate::suspicion::suspects(&self::complete(history, name), accepted_run(name));
        kept.extend(suspects.iter().map(|it| it.predecessor.run));
    }
    // 1970 began on a Thursday, and weeks begin on Monday.
    let periods = |time_s: u64| {
        let month = utc(time_s)[..7].replace('-', "").parse().unwrap_or(0);
        [time_s / 3600, time_s / 86_400, (time_s / 86_400 + 3) / 7, month]
    };
    for (index, count) in [keep.hourly, keep.daily, keep.weekly, keep.monthly].into_iter().enumerate() {
        let mut seen = BTreeSet::new();
        kept.extend(
            complete().filter(|it| seen.insert(periods(it.time_unix_s)[index])).take(count).map(|it| it.run),
        );
    }
    all().filter(|it| !kept.contains(&it.run)).collect()
}
