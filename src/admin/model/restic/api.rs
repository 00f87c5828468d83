//! The requests of `POST /v1/backup-target`.
//!
//! They can take hours, so the response is a stream of spaces followed by the JSON of a [`Response`].

use proa_volume_model::backup::Method;
use serde::{Deserialize, Serialize};

use super::history::Snapshot;
use super::records::{Catalog, Settings};
use super::target::{Access, Target};

/// The result of a [`Request`], or its HTTP status and message.
pub type Response<T> = Result<T, (u16, String)>;

/// A request to one machine.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Request {
    /// Verifies a target and makes it the cluster's. Returns lines for the operator.
    Set(Setup),
    /// Ends the scheduled backups, and leaves those at the target in place.
    Remove,
    /// Returns once the store has the machine's current report of its volumes.
    Report,
    /// Backs up the repositories that this machine has the data of, with the rest of their groups.
    Run(Vec<String>),
    /// Reads all data of a repository.
    Check(String),
    /// Deletes the expired backups of a repository.
    Prune(String),
    /// Deletes all backups of a volume that no longer exists.
    Delete(String),
    /// Returns the [`Opened`] target: the cluster's own, or one with a cluster key (default: the machine's).
    Open(Option<(Target, Option<String>)>),
    /// Returns the snapshots of a repository.
    List(Access, String),
    /// Returns a JSON file of a snapshot.
    Read(Origin, String),
    /// Streams the store of a snapshot. The response is only that file.
    Download(Origin),
    /// Copies the images of a snapshot to the machine.
    Images(Origin),
    /// Stages a snapshot's data for the item of an import, by the operation's ID and the item's position.
    Stage(Origin, u64, usize),
    /// Replaces a volume that nothing uses with a snapshot's data, without the store.
    Import(Origin, String),
}

/// The arguments of `proactl backup target set`.
#[derive(Clone, Serialize, Deserialize)]
pub struct Setup {
    /// The target; `None` keeps the current one.
    pub target: Option<Target>,
    /// The schedule and retention. The machine sets the other fields.
    pub settings: Settings,
    /// Whether the cluster may continue backups that are already at the target.
    pub may_exist: bool,
    /// The cluster key that opens those, if it is not the machine's.
    pub key: Option<String>,
}

/// A target that a machine can read.
#[derive(Clone, Serialize, Deserialize)]
pub struct Opened {
    /// The way to read it.
    pub access: Access,
    /// The newest list of its repositories.
    pub catalog: Catalog,
}

/// One snapshot at a target.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Origin {
    /// The target.
    pub access: Access,
    /// The repository.
    pub repository: String,
    /// The snapshot.
    pub snapshot: Snapshot,
    /// The way in which its volume was read, once that is known.
    pub method: Method,
}

impl Request {
    /// Its object in the audit log, without credentials.
    pub fn describe(&self) -> String {
        match self {
            Self::Set(Setup { target: Some(target), .. }) => format!("set {}", target.location),
            Self::Set(_) => "set schedule".into(),
            Self::Remove => "remove".into(),
            Self::Report => "report".into(),
            Self::Run(repositories) => format!("run {}", repositories.join(" ")),
            Self::Check(repository) => format!("check {repository}"),
            Self::Prune(repository) => format!("prune {repository}"),
            Self::Delete(repository) => format!("delete {repository}"),
            Self::Open(_) => "open".into(),
            Self::List(_, repository) => format!("list {repository}"),
            Self::Read(origin, _) | Self::Download(origin) => format!("read {}", origin.repository),
            Self::Stage(origin, ..) | Self::Images(origin) | Self::Import(origin, _) => {
                format!("restore {}", origin.repository)
            }
        }
    }
}
