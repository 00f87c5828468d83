//! Merging on request, for callers that need the database's size without its garbage.

use std::time::{Duration, Instant};

use rocksdb::properties;

use super::{Open, lock};

/// Longest wait for the merge, during which the caller holds a view. A merge that has begun continues.
const MERGE_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Open {
    /// See [`super::StoredView::merge_recent`].
    pub(super) fn merge_recent(&self, least_bytes: u64) {
        let number =
            |name: &properties::PropName| self.db.property_value(name).ok()??.trim().parse::<u64>().ok();
        let has_flushed_files = || number(&properties::num_files_at_level(0)).is_some_and(|files| files > 0);
        let merge = || {
            if number(properties::CUR_SIZE_ALL_MEM_TABLES).is_some_and(|bytes| bytes > least_bytes) {
                self.db.flush()?;
            }
            if !has_flushed_files() {
                return Ok(());
            }
            self.db.set_options(&[("level0_file_num_compaction_trigger", "1")])?;
            let deadline = Instant::now() + MERGE_TIMEOUT;
            while has_flushed_files() && Instant::now() < deadline {
                std::thread::sleep(POLL_INTERVAL);
            }
            lock(&self.buffers).set(&self.db)
        };
        if let Err(error) = merge() {
            tracing::warn!("RocksDB compaction of the database {} failed: {error}", self.path.display());
        }
    }
}
