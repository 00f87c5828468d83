//! Recovery of the state that upstream etcd would serve from its data directory.
//!
//! etcd keeps its state in three places: the v3 data in a bbolt database ([`Backend`]), the v2 tree
//! in the newest `.snap` file ([`SnapFile`]), and everything newer than either in its write-ahead
//! log ([`Wal`]). etcd logs a request before it authorizes it, so the log also holds requests that
//! were denied or failed. [`Replay`] applies the log with the rules that etcd uses at a restart.
//!
//! A data directory records only etcd's minor version. Where patch releases disagree about a
//! request that changes data, the result is [`MigrationError::Ambiguous`] instead of a guess.
//!
//! Source of all rules: `etcdserver`, `auth` and `wal` of etcd 3.4.23 and 3.5.16.

mod alarms;
mod auth_change;
mod backend;
mod membership;
mod permission;
mod plan;
mod replay;
mod request;
mod snap_file;
#[cfg(test)]
mod tests;
mod v2_request;
mod wal;

pub use backend::Backend;
pub use plan::{Options, plan};
pub use replay::{HashPassword, Replay, Report};
pub use snap_file::SnapFile;
pub use wal::Wal;

use crate::machine::Corrupt;

/// The reason why etcd's data cannot be migrated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MigrationError {
    /// A file cannot be read or is not as etcd writes it.
    #[error("{0}")]
    Damaged(String),
    /// The outcome of a logged request cannot be derived from the data directory.
    #[error("the outcome of WAL entry {index} depends on etcd's exact version: {request}")]
    Ambiguous {
        /// Raft index of the entry.
        index: u64,
        /// Description of the request.
        request: &'static str,
    },
    /// The member cannot form a cluster on its own.
    #[error("it is one of {members} members of an etcd cluster")]
    Clustered {
        /// Size of the cluster.
        members: usize,
    },
    /// The member is not part of the cluster that its data describe.
    #[error("the member was removed from its cluster, or has not finished joining it")]
    NotMember,
    /// etcd refuses all requests because it has detected corruption.
    #[error("etcd has raised a CORRUPT alarm")]
    CorruptAlarm,
    /// The imported database is inconsistent.
    #[error(transparent)]
    Corrupt(#[from] Corrupt),
}

/// The generation of etcd that wrote a data directory, from its cluster version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Release {
    /// 3.4 and older.
    #[default]
    V3_4,
    V3_5,
    /// 3.6 and newer, which have no v2 API.
    V3_6,
}

impl Release {
    fn parse(version: &[u8]) -> Result<Self, MigrationError> {
        let text = String::from_utf8_lossy(version);
        let mut numbers = text.split('.').map(|number| number.parse::<u32>().ok());
        match numbers.next().flatten().zip(numbers.next().flatten()) {
            Some(version) if version <= (3, 4) => Ok(Self::V3_4),
            Some((3, 5)) => Ok(Self::V3_5),
            Some(_) => Ok(Self::V3_6),
            None => Err(MigrationError::Damaged(format!("{text:?} is not a cluster version"))),
        }
    }
}
