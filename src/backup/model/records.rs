//! The records of backups in the store and at the target, and the times at which work is due.

use std::collections::{BTreeMap, BTreeSet};

use proa_base::secret::SecretBytes;
use proa_machine_api::{WrappingKeys, inventory::Machine, view::Volume};
use proa_volume_model::{backup::Method, marker::Marker, source};
use serde::{Deserialize, Serialize};

use super::history::{Retention, Snapshot};
use super::suspicion::suspects;
use super::target::{Generation, Location};

/// The age of a new volume at its first backup, by which its service has usually initialized it.
const FIRST_DELAY_S: u64 = 300;
/// The pause after a failure. It doubles with each further one, up to the interval.
const RETRY_S: u64 = 60;
/// The least time between backups of the store that follow deployments.
const CHANGE_DELAY_S: u64 = 300;
/// The time that a backup may take before it counts as overdue, unless its interval is longer.
const MIN_GRACE_S: u64 = 600;
const PRUNE_INTERVAL_S: u64 = 86_400;
/// The longest pause after a failed check or deletion. Most fail because the target's machine reboots, so the first
/// pauses are short.
const MAINTENANCE_RETRY_S: u64 = 3600;
/// The time before the first drill, and after a failed one. Each downloads all data.
const DRILL_RETRY_S: u64 = 86_400;

/// The [`Record::drill_obstacle`] from the start of a drill to its end.
pub const DRILL_UNFINISHED: &str = "it is running, or was interrupted";

/// The records by the path of their repository.
pub type Records = BTreeMap<String, Record>;

/// The public part of the cluster's target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Settings {
    /// [`super::target::Access::id`].
    pub id: String,
    /// The target's address.
    pub location: String,
    /// The interval between backups, unless a service has its own.
    pub every_s: u64,
    /// The interval between checks of each repository.
    pub check_every_s: u64,
    /// The interval between restore drills of each volume; 0 for none.
    pub verify_every_s: u64,
    /// The backups to keep.
    pub keep: Retention,
}

impl Settings {
    /// Whether the target is a directory of the machine with this ID, which then does not protect its own volumes.
    pub fn is_on(&self, id: &str) -> bool {
        matches!(self.location.parse(), Ok(Location::Machine { machine, .. }) if id.starts_with(&machine))
    }

    /// Whether the target is in a path of the machine with this ID.
    pub fn is_inside(&self, id: &str, path: &str) -> bool {
        let contains = |directory: &str| source::contains(path, directory);
        self.is_on(id)
            && matches!(self.location.parse(), Ok(Location::Machine { directory, .. }) if contains(&directory))
    }
}

impl Default for Settings {
    fn default() -> Self {
        let (id, location, keep) = Default::default();
        Self { id, location, every_s: 6 * 3600, check_every_s: 7 * 86_400, verify_every_s: 7 * 86_400, keep }
    }
}

/// The state of one repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Record {
    /// The volume, with its last users. Empty for the store.
    pub volume: Volume,
    /// Its stateful replicas, such as `shop-db-2`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<String>,
    /// Its project.
    pub stack: Option<String>,
    /// The host name of its machine.
    pub machine_name: String,
    /// The way in which it is read.
    pub method: Method,
    /// Whether the volume still exists. This is derived when the record is read.
    pub is_current: bool,
    /// Whether its machine is down, so that no backup can be made. This is derived too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_machine_down: bool,
    /// If its machine is down, the IDs of those that its services cannot run on. This is derived too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unsuitable: Vec<String>,
    /// The interval between its backups.
    pub every_s: u64,
    /// The time at which its machine first saw it.
    pub since_unix_s: u64,
    /// The number of the last run.
    pub run: u64,
    /// The start of the last attempt.
    pub attempted_unix_s: u64,
    /// The attempts since the last success, including one that is running or was interrupted.
    pub attempts: u32,
    /// The cause of the last attempt's failure.
    pub error: Option<String>,
    /// The instant whose data the newest backup has.
    pub saved_unix_s: Option<u64>,
    /// The size of that backup's files.
    pub size_bytes: Option<u64>,
    /// The part of them that it had to upload.
    pub added_bytes: Option<u64>,
    /// The length of its freeze.
    pub pause_ms: u64,
    /// For the store: the names of the cluster key that opens the backups, and a hash of its services and secrets.
    pub content: Option<(String, String)>,
    /// The last attempt to delete expired backups.
    pub pruned_unix_s: Option<u64>,
    /// The cause of its failure.
    pub prune_error: Option<String>,
    /// The deletions that have failed in a row.
    pub prune_failures: u32,
    /// The last check.
    pub checked_unix_s: Option<u64>,
    /// The number of checks that have passed. Each reads another part of the data.
    pub checks: u64,
    /// The cause of the last check's failure.
    pub check_error: Option<String>,
    /// The checks that have failed in a row.
    pub check_failures: u32,
    /// The paths in it that its last users have excluded.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub excluded: BTreeSet<String>,
    /// The identity of its data now.
    pub data_id: Option<String>,
    /// The identity of the data in the newest backup.
    pub saved_data_id: Option<String>,
    /// The reason why its next backup would fail for lack of space.
    pub obstacle: Option<String>,
    /// The oldest [`crate::suspicion::Suspect`] that no operator has accepted.
    pub suspicion: Option<String>,
    /// The ID of that suspect's predecessor.
    pub protected_id: Option<String>,
    /// The last run that an operator has accepted as it is.
    pub accepted_run: u64,
    /// The end of the last drill, or the start of one that was interrupted.
    pub drilled_unix_s: Option<u64>,
    /// The cause of the last drill's failure.
    pub drill_error: Option<String>,
    /// The reason why the last drill could not begin.
    pub drill_obstacle: Option<String>,
    /// The end of the last drill that has passed.
    pub proven_unix_s: Option<u64>,
    /// Whether that drill has started a service on the data.
    pub was_started: bool,
}

/// The end of a delay. If its start is in the future, the clock was wrong, and the delay is over.
fn after(start_unix_s: u64, delay_s: u64, now_unix_s: u64) -> u64 {
    if start_unix_s > now_unix_s + RETRY_S { now_unix_s } else { start_unix_s.saturating_add(delay_s) }
}

/// The pause after a number of failures in a row.
fn retry_delay_s(failures: u32) -> u64 {
    RETRY_S << failures.saturating_sub(1).min(20)
}

impl Record {
    /// Its name for users.
    pub fn name(&self) -> &str {
        if self.volume.id.is_empty() { "the cluster" } else { &self.volume.id }
    }

    /// Whether its backups have data.
    pub fn has_content(&self) -> bool {
        self.method != Method::Excluded
    }

    /// The instant of the newest backup of the present volume. One of a predecessor with its name does not count.
    pub fn protected_unix_s(&self) -> Option<u64> {
        let is_replaced = self.data_id.as_ref().zip(self.saved_data_id.as_ref()).is_some_and(|(a, b)| a != b);
        self.saved_unix_s.filter(|_| !is_replaced)
    }

    /// Its condition in one word.
    pub fn state(&self, now_unix_s: u64) -> &'static str {
        match self {
            Self { is_current: false, .. } => "removed",
            Self { error: Some(_), .. } => "failed",
            Self { check_error: Some(_), .. } => "unreadable",
            _ if !self.has_content() => "excluded",
            Self { drill_error: Some(_), .. } => "failed-drill",
            _ if self.is_overdue(now_unix_s) => "overdue",
            Self { is_machine_down: true, .. } => "machine-down",
            Self { attempts: 1.., .. } => "running",
            _ if self.protected_unix_s().is_none() => "pending",
            Self { suspicion: Some(_), .. } => "suspicious",
            _ => "ok",
        }
    }

    /// Whether `name` is its volume, its project or one of its services.
    pub fn is_named(&self, name: &str) -> bool {
        !self.volume.id.is_empty()
            && (self.volume.id == source::expand(name)
                || self.stack.as_deref() == Some(name)
                || self.volume.users.iter().chain(&self.replicas).any(|it| it == name))
    }

    /// The time of its next backup. The store's `content` makes it earlier if that has changed.
    pub fn due_unix_s(&self, content: Option<&(String, String)>, now_unix_s: u64) -> u64 {
        let interval_s = match (content, &self.content) {
            (Some(new), Some(old)) if new.0 != old.0 => 0,
            (Some(new), Some(old)) if new.1 != old.1 => self.every_s.min(CHANGE_DELAY_S),
            _ => self.every_s,
        };
        match (self.attempts, self.protected_unix_s()) {
            (0, Some(saved)) => after(saved, interval_s, now_unix_s),
            (0, None) if content.is_some() => now_unix_s,
            (0, None) => after(self.since_unix_s, self.every_s.min(FIRST_DELAY_S), now_unix_s),
            (count, _) => after(self.attempted_unix_s, self.every_s.min(retry_delay_s(count)), now_unix_s),
        }
    }

    /// Whether a whole interval has passed since its backup was due.
    pub fn is_overdue(&self, now_unix_s: u64) -> bool {
        let due = self.protected_unix_s().map_or(self.since_unix_s + FIRST_DELAY_S, |it| it + self.every_s);
        now_unix_s > due + self.every_s.max(MIN_GRACE_S)
    }

    fn is_due(
        &self,
        (last, error, failures): (Option<u64>, &Option<String>, u32),
        interval_s: u64,
        now_unix_s: u64,
    ) -> bool {
        let retry_s = retry_delay_s(failures).min(MAINTENANCE_RETRY_S);
        let interval_s = if error.is_some() { interval_s.min(retry_s) } else { interval_s };
        self.saved_unix_s.is_some() && last.is_none_or(|it| after(it, interval_s, now_unix_s) <= now_unix_s)
    }

    /// Takes the newest backup and the first suspect from its repository's complete snapshots. A suspicion stays until
    /// it is accepted, even if the predecessor vanishes.
    pub fn observe(&mut self, complete: &[&Snapshot]) {
        let Some(newest) = complete.last() else { return };
        (self.run, self.saved_unix_s) = (self.run.max(newest.run), Some(newest.time_unix_s));
        (self.size_bytes, self.saved_data_id) = (newest.size_bytes, newest.data_id.clone());
        if let (None, Some(suspect)) = (&self.suspicion, suspects(complete, self.accepted_run).first()) {
            (self.suspicion, self.protected_id) =
                (Some(suspect.describe()), Some(suspect.predecessor.id.clone()));
        }
    }

    /// Checks that its repository still has the predecessor of a suspicious backup.
    ///
    /// # Errors
    /// It has not.
    pub fn check_protected(&self, snapshots: &[Snapshot]) -> Result<(), String> {
        match self.protected_id.as_ref().filter(|id| snapshots.iter().all(|it| it.id != **id)) {
            Some(id) => Err(format!(
                "the backup {id:.8} from before the suspicious one is no longer at the target; bring it back, or run \
                 proactl backup accept {}",
                self.name()
            )),
            None => Ok(()),
        }
    }

    /// Whether a drill has begun and not ended.
    pub fn is_drilling(&self) -> bool {
        self.drill_obstacle.as_deref() == Some(DRILL_UNFINISHED)
    }

    /// Makes the work that has failed due again, because the target has refused it only to a foreign cluster.
    pub fn clear_refusals(&mut self) {
        self.checked_unix_s = self.checked_unix_s.filter(|_| self.check_error.is_none());
        self.pruned_unix_s = self.pruned_unix_s.filter(|_| self.prune_error.is_none());
        (self.error, self.check_error, self.prune_error, self.attempts) = (None, None, None, 0);
    }

    /// Ends a series of failed backups. A check or a deletion that has failed too is due again, because the cause was
    /// probably the same.
    pub fn clear_failure(&mut self) {
        if self.error.take().is_some() {
            self.checked_unix_s = self.checked_unix_s.filter(|_| self.check_error.is_none());
            self.pruned_unix_s = self.pruned_unix_s.filter(|_| self.prune_error.is_none());
        }
        self.attempts = 0;
    }

    /// Whether its expired backups should be deleted now.
    pub fn is_prune_due(&self, now_unix_s: u64) -> bool {
        self.is_due(
            (self.pruned_unix_s, &self.prune_error, self.prune_failures),
            PRUNE_INTERVAL_S,
            now_unix_s,
        )
    }

    /// Whether it should be checked now.
    pub fn is_check_due(&self, settings: &Settings, now_unix_s: u64) -> bool {
        self.is_due(
            (self.checked_unix_s, &self.check_error, self.check_failures),
            settings.check_every_s,
            now_unix_s,
        )
    }

    /// Whether two drills in a row have not taken place.
    pub fn is_unproven(&self, settings: &Settings, now_unix_s: u64) -> bool {
        let (last, interval_s) = (self.proven_unix_s.unwrap_or(self.since_unix_s), settings.verify_every_s);
        let is_late = now_unix_s > last + 2 * interval_s.max(DRILL_RETRY_S);
        interval_s > 0 && is_late && self.drill_error.is_none() && self.drilled_unix_s.is_some()
    }

    /// Whether it should have a drill now. The first one waits until a new service has some data.
    pub fn is_drill_due(&self, settings: &Settings, now_unix_s: u64) -> bool {
        let has_failed = self.drill_error.is_some() || self.drill_obstacle.is_some();
        let (start, interval_s) = match self.drilled_unix_s {
            Some(last) if !has_failed => (last, settings.verify_every_s),
            last => (last.unwrap_or(self.since_unix_s), settings.verify_every_s.min(DRILL_RETRY_S)),
        };
        interval_s > 0
            && self.has_content()
            && self.protected_unix_s().is_some()
            && !self.volume.id.is_empty()
            && after(start, interval_s, now_unix_s) <= now_unix_s
    }
}

/// The state of all backups. Viewers can read it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Overview {
    /// The target, if there is one.
    pub settings: Option<Settings>,
    /// The repositories, and the volumes that have none yet.
    pub records: Records,
    /// [`super::plan::unreported`].
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unreported: BTreeSet<String>,
    /// The clock of the machine that has read it.
    pub now_unix_s: u64,
}

/// The description of a cluster in its backup. restic cannot list repositories, so this does.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Catalog {
    /// [`super::FORMAT`].
    pub format: u32,
    /// The target's settings.
    pub settings: Settings,
    /// [`super::target::Access::password`].
    pub password: SecretBytes,
    /// [`super::target::Access::generations`].
    pub generations: Vec<Generation>,
    /// The keys of the store's secrets, so that a later cluster key can restore them.
    pub wrapping_keys: WrappingKeys,
    /// The repositories.
    pub records: Records,
    /// The machines whose settings the backup has.
    pub machines: Vec<Machine>,
    /// Whether the backup has [`super::IMAGES_DIRECTORY`].
    pub has_images: bool,
}

/// The description of a volume in its backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Description {
    /// [`super::FORMAT`].
    pub format: u32,
    /// The volume.
    pub volume: Volume,
    /// The machine that it was on.
    pub machine: Machine,
    /// The way in which it was read.
    pub method: Method,
    /// The markers of the volume and of the directories in it.
    pub markers: Vec<Marker>,
}

/// The repositories of a volume, service or project. A removed volume counts too, unless another has its source.
///
/// # Errors
/// There are none.
pub fn select<'a>(records: &'a Records, name: &str) -> Result<Vec<(&'a String, &'a Record)>, String> {
    let mut found: Vec<_> = records
        .iter()
        .filter(|(path, it)| it.is_named(name) || path.strip_prefix("volumes/") == Some(name))
        .collect();
    let current =
        Vec::from_iter(found.iter().filter(|(_, it)| it.is_current).map(|(_, it)| &it.volume.source));
    found.retain(|(_, it)| it.is_current || !current.contains(&&it.volume.source));
    match found.is_empty() {
        true => Err(format!(
            "no backups of {name:?}; expected a volume, a project, or a service as PROJECT-SERVICE; see proactl backup status"
        )),
        false => Ok(found),
    }
}

/// The name that a volume has in another project.
///
/// # Errors
/// Its name does not depend on its project.
pub fn name_in(record: &Record, project: &str) -> Result<String, String> {
    let (Volume { id, source, .. }, stack) = (&record.volume, record.stack.as_deref().unwrap_or_default());
    let relative = || source.strip_prefix(&format!("{}/{stack}", source::STACKS_DIRECTORY));
    // A stateful replica has its slot after the project's directory.
    match (source.strip_prefix(&format!("{stack}_")), relative()) {
        (Some(rest), _) if !record.volume.per_machine => Ok(format!("{project}_{rest}")),
        (_, Some(rest))
            if !record.volume.per_machine && (rest.is_empty() || rest.starts_with(['/', '.'])) =>
        {
            Ok(source::id(project, &format!("{}/{project}{rest}", source::STACKS_DIRECTORY)))
        }
        _ => Err(format!(
            "{id} has no counterpart in {project}; restore the volumes one by one, with --volume NAME for this one"
        )),
    }
}
