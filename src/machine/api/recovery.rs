//! A machine's progress in a restore or a quorum recovery.

use serde::{Deserialize, Serialize};

/// The data that the store continues with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Source {
    /// The snapshot with this SHA-256.
    Snapshot(String),
    /// The seed's own data.
    Survivor,
    /// The running store, which the seed is a member of.
    Running,
}

/// One recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// Its start. The old data is kept in a directory named after it.
    pub started_unix_s: u64,
    /// The seed's machine ID.
    pub seed: String,
    /// The data.
    pub source: Source,
}

impl Operation {
    /// The subdirectory of the data directory that keeps the old data.
    pub fn archive(&self) -> String {
        format!("before-{}", self.started_unix_s)
    }
}

/// A stage on one machine, in the order of execution.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// Check the settings, and unpack the snapshot on the seed. The store is not affected.
    Prepare,
    /// Stop the member and keep its data. It stays stopped after a reboot.
    Stop,
    /// Start the member, and wait until it serves requests.
    Start,
    /// Delete the record of progress.
    Finish,
}

/// A machine's progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The recovery.
    pub operation: Operation,
    /// The last completed stage.
    pub stage: Stage,
}
