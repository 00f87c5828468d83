//! Merging on request, for callers that need the database's size without its garbage.

use std::time::{Duration, Instant};

use rocksdb::{BottommostLevelCompaction, CompactOptions, properties};

use super::{Open, lock};

/// Longest wait for the merge, which delays the installation of a snapshot. A merge that has begun continues.
const MERGE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Open {
    /// See [`super::StoredView::merge_job`].
    pub(super) fn merge_recent(&self, least_bytes: u64) {
        let number =
            |name: &properties::PropName| self.db.property_value(name).ok()??.trim().parse::<u64>().ok();
        let has_flushed_files = || number(&properties::num_files_at_level(0)).is_some_and(|files| files > 0);
        let merge = || {
            let has_deletions =
                [properties::NUM_DELETES_ACTIVE_MEM_TABLE, properties::NUM_DELETES_IMM_MEM_TABLES]
                    .into_iter()
                    .any(|name| number(name) > Some(0));
            if has_deletions || number(properties::CUR_SIZE_ALL_MEM_TABLES) > Some(least_bytes) {
                self.db.flush()?;
            }
            if !has_flushed_files() {
                return self.rewrite_bottom_files();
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

    /// Frees deleted values that a snapshot kept alive through their last compaction. RocksDB does that only
    /// after another write, which a full store may never get.
    fn rewrite_bottom_files(&self) -> Result<(), rocksdb::Error> {
        let files = self.db.live_files()?;
        let bottom = files.iter().map(|file| file.level).max();
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
        let deadline = Instant::now() + MERGE_TIMEOUT;
        let stale = files.iter().filter(|file| Some(file.level) == bottom && file.num_deletions > 0);
        for file in stale.take_while(|_| Instant::now() < deadline) {
            self.db.compact_range_opt(file.start_key.as_ref(), file.end_key.as_ref(), &options);
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proa_etcd_store::{View, Writes};

    use super::super::{Database, DatabaseOptions, StoredView};
    use super::*;

    const VALUE_BYTES: usize = 1 << 20;

    fn write(database: &Database, value: Option<Vec<u8>>) {
        let large = (0..4).map(|key| (vec![key], value.clone()));
        // These keep RocksDB from compacting a file for its share of deletions.
        let small = (4..20).map(|key| (vec![key], Some(Vec::new())));
        database.write(&Writes { puts: large.chain(small).collect() });
    }

    #[test]
    fn deleted_values_are_freed_in_an_idle_database() {
        let leaks = |has_old_reader: bool| {
            let directory = tempfile::tempdir().unwrap();
            let database = Database::open(&directory.path().join("db"), DatabaseOptions::default()).unwrap();
            write(&database, Some(vec![0; VALUE_BYTES]));
            database.compact();
            let reader = database.snapshot();
            write(&database, None);
            let _current = database.snapshot();
            if has_old_reader {
                database.compact();
            }
            drop(reader);
            let deadline = Instant::now() + Duration::from_secs(20);
            let is_large = || database.size().total_bytes > 2 * VALUE_BYTES as u64;
            while is_large() && Instant::now() < deadline {
                database.open.merge_recent(u64::MAX);
                std::thread::sleep(POLL_INTERVAL);
            }
            is_large()
        };
        assert_eq!([false, true].map(leaks), [false; 2]);
    }

    #[test]
    fn one_merge_frees_deleted_values_despite_its_own_view_and_a_later_iterator() {
        let directory = tempfile::tempdir().unwrap();
        let database = Database::open(&directory.path().join("db"), DatabaseOptions::default()).unwrap();
        write(&database, Some(vec![0; VALUE_BYTES]));
        database.compact();
        assert!(database.size().total_bytes > 4 * VALUE_BYTES as u64);
        let merge = database.snapshot().merge_job(0);
        write(&database, None);
        let current = database.snapshot();
        let _iterator = current.scan(&[0], &[u8::MAX]);
        merge();
        assert!(database.size().total_bytes < 2 * VALUE_BYTES as u64, "{:?}", database.size());
    }
}
