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
    /// Runs a drill for the repositories that this machine has the data of. Returns the error of each that has failed.
    Verify(Vec<String>),
    /// Ends the suspicion about a repository's backups so far.
    Accept(String),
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
    /// Like [`Self::Stage`], but only the top directory.
    StageEmpty(Origin, u64, usize),
    /// Puts one relative path of a snapshot back into a volume. Returns the new name of what was there.
    RestorePath(Origin, String, String),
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
    /// The treatment of a target that belongs to another cluster.
    #[serde(default)]
    pub foreign: Foreign,
}

/// The treatment of a target that belongs to another cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Foreign {
    /// It becomes this cluster's target for restores. Backups fail until it is taken over.
    #[default]
    Read,
    /// The request fails.
    Refuse,
    /// This cluster becomes its owner.
    TakeOver,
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
            Self::Set(Setup { foreign: Foreign::TakeOver, .. }) => "take over".into(),
            Self::Set(Setup { target: Some(target), .. }) => format!("set {}", target.location),
            Self::Set(_) => "set schedule".into(),
            Self::Remove => "remove".into(),
            Self::Report => "report".into(),
            Self::Run(repositories) => format!("run {}", repositories.join(" ")),
            Self::Check(repository) => format!("check {repository}"),
            Self::Prune(repository) => format!("prune {repository}"),
            Self::Verify(repositories) => format!("verify {}", repositories.join(" ")),
            Self::Accept(repository) => format!("accept {repository}"),
            Self::RestorePath(origin, _, path) => format!("restore {path} of {}", origin.repository),
            Self::Delete(repository) => format!("delete {repository}"),
            Self::Open(_) => "open".into(),
            Self::List(_, repository) => format!("list {repository}"),
            Self::Read(origin, _) | Self::Download(origin) => format!("read {}", origin.repository),
            Self::Stage(origin, ..)
            | Self::StageEmpty(origin, ..)
            | Self::Images(origin)
            | Self::Import(origin, _) => {
                format!("restore {}", origin.repository)
            }
        }
    }
}
