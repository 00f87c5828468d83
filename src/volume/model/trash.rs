//! Removed and replaced data, which a machine keeps for a while.

use serde::{Deserialize, Serialize};

use crate::marker::Marker;

/// The reason of the entries from `fleetctl down --volumes`.
pub const DELETED: &str = "deleted";

/// One volume or directory in a machine's trash.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Entry {
    /// A random ID.
    pub id: String,
    /// The volume's name or the directory's path.
    pub source: String,
    /// The cause, such as `deleted`.
    pub reason: String,
    /// The time of the removal.
    pub removed_unix_s: u64,
    /// The machine's uptime since then. Retention does not trust the clock.
    pub age_s: u64,
    /// The directory whose entry `data` is the data. It is on the data's own file system.
    pub directory: String,
    /// Its disk usage, once that has been measured.
    pub size_bytes: Option<u64>,
    /// The markers of the source and of the directories in it.
    pub markers: Vec<Marker>,
}

impl Entry {
    /// Whether one command seems to have deleted both, as it does with the copies of a global service.
    pub fn was_deleted_with(&self, other: &Self) -> bool {
        const MAX_DELAY_S: u64 = 60;
        self.reason == DELETED
            && other.reason == DELETED
            && self.removed_unix_s.abs_diff(other.removed_unix_s) < MAX_DELAY_S
    }

    /// The part that viewers may read. The fingerprints of seeded files would let them guess passwords.
    #[must_use]
    pub fn public(self) -> Self {
        let markers = self.markers.into_iter().map(|it| Marker {
            source: it.source,
            identity: it.identity,
            ..Marker::default()
        });
        Self { markers: markers.collect(), ..self }
    }

    /// Counts one interval, and returns whether the entry has expired. The first interval may be incomplete.
    pub fn advance(&mut self, interval_s: u64, retention_s: u64) -> bool {
        let has_expired = self.age_s >= retention_s;
        self.age_s += interval_s;
        has_expired
    }
}
