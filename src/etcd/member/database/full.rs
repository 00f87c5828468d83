//! Writes to a database whose disk is full.
//!
//! After a flush or compaction has failed for lack of space, RocksDB keeps its memtables, refuses
//! writes, and resumes by itself once there is space. A refused write has changed nothing.

use std::path::Path;
use std::time::Duration;

use super::free_bytes;
use crate::node::LOW_BYTES;

const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Attempts with ample space after which RocksDB is not expected to resume; it checks every 5 s.
/// The error is then fatal, and a restart replays the raft log.
const MAX_ATTEMPTS_WITH_SPACE: u32 = 120;

/// Whether the operation failed because the disk or the user's disk quota is full.
pub(super) fn is_out_of_space(error: &rocksdb::Error) -> bool {
    let text = error.as_ref();
    text.contains("No space left on device") || text.to_lowercase().contains("quota exceeded")
}

/// Repeats `write` for as long as the disk of the database at `path` is full.
pub(super) fn wait_for_space(
    path: &Path,
    mut write: impl FnMut() -> Result<(), rocksdb::Error>,
) -> Result<(), rocksdb::Error> {
    let (mut attempts_with_space, mut is_reported) = (0, false);
    loop {
        match write() {
            Err(error) if is_out_of_space(&error) && attempts_with_space < MAX_ATTEMPTS_WITH_SPACE => {
                if !std::mem::replace(&mut is_reported, true) {
                    tracing::error!(
                        "cannot write to the database {}: {error}; waiting for free space",
                        path.display()
                    );
                }
                attempts_with_space = if free_bytes(path) >= LOW_BYTES { attempts_with_space + 1 } else { 0 };
                std::thread::sleep(RETRY_PAUSE);
            }
            outcome => return outcome,
        }
    }
}
