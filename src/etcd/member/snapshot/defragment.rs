//! Offline defragmentation of a stopped member's database.

use std::path::Path;

use proa_etcd_store::{Machine, scrub};

use super::file::SnapshotError;
use crate::database::{Database, DatabaseOptions};
use crate::log::LogError;
use crate::log::lock::FolderLock;
use crate::node::{NodeError, is_member};

/// Entries per step of deleting compacted history; this bounds the memory of one write.
const SCRUB_ENTRIES: usize = 10_000;

/// The size of the database before and after a defragmentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Defragmented {
    /// Bytes before.
    pub before_bytes: u64,
    /// Bytes after.
    pub after_bytes: u64,
}

/// Deletes compacted history and frees its space, which a running member does in the background.
///
/// # Errors
/// [`SnapshotError::NoMember`], [`SnapshotError::Runs`], or the database cannot be opened.
pub fn defragment(data_dir: &Path) -> Result<Defragmented, SnapshotError> {
    let path = data_dir.join("db");
    if !is_member(data_dir) || !path.is_dir() {
        return Err(SnapshotError::NoMember { data_dir: data_dir.to_owned() });
    }
    let _lock = FolderLock::acquire(&data_dir.join("log")).map_err(|error| match error {
        LogError::InUse { .. } => SnapshotError::Runs { data_dir: data_dir.to_owned() },
        other => NodeError::from(other).into(),
    })?;
    let database = Database::open(&path, DatabaseOptions::default())?;
    let before_bytes = database.size().total_bytes;
    let head = Machine::load(&database.snapshot()).map_err(NodeError::from)?.head();
    let mut is_done = head.compact_revision <= 0;
    while !is_done {
        let step = scrub(&database.snapshot(), head, SCRUB_ENTRIES);
        database.write(&step.writes);
        is_done = step.done;
    }
    database.compact();
    let after_bytes = database.size().total_bytes;
    database.close()?;
    Ok(Defragmented { before_bytes, after_bytes })
}
