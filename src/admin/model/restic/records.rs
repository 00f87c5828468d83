//! The records of backups in the store and at the target, and the times at which work is due.

use std::collections::{BTreeMap, BTreeSet};

use proa_base::secret::SecretBytes;
use proa_volume_model::{backup::Method, marker::Marker, source};
use serde::{Deserialize, Serialize};

use super::{history::Retention, target::Location};
use crate::{inventory::Machine, keys::WrappingKeys, volumes::Volume};

/// The age of a new volume at its first backup, by which its service has usually initialized it.
const FIRST_DELAY_S: u64 = 300;
/// The pause after a failure. It doubles with each further one, up to the interval.
const RETRY_S: u64 = 60;
/// The least time between backups of the store that follow deployments.
const CHANGE_DELAY_S: u64 = 300;
/// The time that a backup may take before it counts as overdue, unless its interval is longer.
const MIN_GRACE_S: u64 = 600;
const PRUNE_INTERVAL_S: u64 = 86_400;
const MAINTENANCE_RETRY_S: u64 = 3600;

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
    /// The backups to keep.
    pub keep: Retention,
}

impl Settings {
    /// Whether the target is a directory of the machine with this ID, which then does not protect its own volumes.
    pub fn is_on(&self, id: &str) -> bool {
        matches!(self.location.parse(), Ok(Location::Machine { machine, .. }) if id.starts_with(&machine))
    }
}

impl Default for Settings {
    fn default() -> Self {
        let (id, location, keep) = Default::default();
        Self { id, location, every_s: 6 * 3600, check_every_s: 7 * 86_400, keep }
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
    /// The last check.
    pub checked_unix_s: Option<u64>,
    /// The number of checks that have passed. Each reads another part of the data.
    pub checks: u64,
    /// The cause of the last check's failure.
    pub check_error: Option<String>,
}

/// The end of a delay. If its start is in the future, the clock was wrong, and the delay is over.
fn after(start_unix_s: u64, delay_s: u64, now_unix_s: u64) -> u64 {
    if start_unix_s > now_unix_s + RETRY_S { now_unix_s } else { start_unix_s.saturating_add(delay_s) }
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
        match (self.attempts, self.saved_unix_s) {
            (0, Some(saved)) => after(saved, interval_s, now_unix_s),
            (0, None) if content.is_some() => now_unix_s,
            (0, None) => after(self.since_unix_s, self.every_s.min(FIRST_DELAY_S), now_unix_s),
            (count, _) => {
                after(self.attempted_unix_s, self.every_s.min(RETRY_S << (count - 1).min(20)), now_unix_s)
            }
        }
    }

    /// Whether a whole interval has passed since its backup was due.
    pub fn is_overdue(&self, now_unix_s: u64) -> bool {
        let due = self.saved_unix_s.map_or(self.since_unix_s + FIRST_DELAY_S, |it| it + self.every_s);
        now_unix_s > due + self.every_s.max(MIN_GRACE_S)
    }

    fn is_due(
        &self,
        (last, error): (Option<u64>, &Option<String>),
        interval_s: u64,
        now_unix_s: u64,
    ) -> bool {
        let interval_s = if error.is_some() { interval_s.min(MAINTENANCE_RETRY_S) } else { interval_s };
        self.saved_unix_s.is_some() && last.is_none_or(|it| after(it, interval_s, now_unix_s) <= now_unix_s)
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
        self.is_due((self.pruned_unix_s, &self.prune_error), PRUNE_INTERVAL_S, now_unix_s)
    }

    /// Whether it should be checked now.
    pub fn is_check_due(&self, settings: &Settings, now_unix_s: u64) -> bool {
        self.is_due((self.checked_unix_s, &self.check_error), settings.check_every_s, now_unix_s)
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
    /// The password of all repositories.
    pub password: SecretBytes,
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
