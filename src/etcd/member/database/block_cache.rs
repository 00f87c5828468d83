//! RocksDB's block cache, which has its full size only while lookups are frequent.
//!
//! The files are not compressed and are in the page cache, so a hit saves only microseconds. A quiet member would
//! otherwise fill the cache over hours with blocks that a backup or a listing has read once.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use rocksdb::Cache;

use crate::lock;

const QUIET_BYTES: usize = 1 << 20;
/// Lookups within one second that enlarge the cache.
const BUSY_LOOKUPS: u64 = 1_000;
/// The cache shrinks at the first lookup that is this many seconds after a busy one.
const QUIET_SECONDS: u64 = 3;

pub(super) struct BlockCache {
    cache: Mutex<Cache>,
    busy_bytes: usize,
    started: Instant,
    load: Load,
}

/// Counts lookups. A race between threads can only resize the cache a little early or late.
#[derive(Default)]
struct Load {
    second: AtomicU64,
    lookups: AtomicU64,
    /// The second from which the cache may shrink.
    busy_until: AtomicU64,
}

impl Load {
    /// Counts a lookup. Returns whether the database is busy, at most twice a second.
    fn count(&self, second: u64) -> Option<bool> {
        if self.second.load(Relaxed) < second && self.second.fetch_max(second, Relaxed) < second {
            self.lookups.store(1, Relaxed);
            return Some(second < self.busy_until.load(Relaxed));
        }
        // Once the limit is reached, threads only read the counters.
        if self.lookups.load(Relaxed) < BUSY_LOOKUPS && self.lookups.fetch_add(1, Relaxed) + 1 == BUSY_LOOKUPS
        {
            self.busy_until.store(second + QUIET_SECONDS, Relaxed);
            return Some(true);
        }
        None
    }
}

impl BlockCache {
    /// A cache of up to `busy_bytes`. RocksDB derives the number of shards from this initial size.
    pub(super) fn new(busy_bytes: usize) -> Self {
        let cache = Mutex::new(Cache::new_lru_cache(busy_bytes));
        Self { cache, busy_bytes, started: Instant::now(), load: Load::default() }
    }

    pub(super) fn handle(&self) -> Cache {
        lock(&self.cache).clone()
    }

    /// Counts a point lookup or a seek, and resizes the cache if the load has changed.
    pub(super) fn count_lookup(&self) {
        // Seconds count from 1, so that the first lookup starts one, and shrinks the cache.
        self.count_at(self.started.elapsed().as_secs() + 1);
    }

    fn count_at(&self, second: u64) {
        if let Some(is_busy) = self.load.count(second) {
            let bytes = if is_busy { self.busy_bytes } else { QUIET_BYTES.min(self.busy_bytes) };
            lock(&self.cache).set_capacity(bytes);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proa_etcd_store::{View, Writes};

    use super::super::{Database, DatabaseOptions};
    use super::*;

    #[test]
    fn the_load_is_busy_for_a_few_seconds_after_many_lookups() {
        let load = Load::default();
        let lookups = |second, count| Vec::from_iter((0..count).filter_map(|_| load.count(second)));
        assert_eq!([1, 2].map(|second| lookups(second, BUSY_LOOKUPS - 1)), [[false]; 2]);
        assert_eq!(lookups(3, 5 * BUSY_LOOKUPS), [false, true]);
        assert_eq!(lookups(4, BUSY_LOOKUPS), [true, true]);
        assert_eq!([6, 7].map(|second| lookups(second, 1)), [[true], [false]]);
    }

    #[test]
    fn only_a_busy_database_keeps_the_blocks_of_a_scan() {
        let directory = tempfile::tempdir().unwrap();
        let database = Database::open(&directory.path().join("db"), DatabaseOptions::default()).unwrap();
        let puts = (0..4000_u32).map(|key| (key.to_be_bytes().to_vec(), Some(vec![0; 1 << 10])));
        database.write(&Writes { puts: puts.collect() });
        database.flush(b"");
        let blocks = &database.open.blocks;
        let cached_mib = || {
            assert_eq!(database.snapshot().scan(b"\0", b"\x01").count(), 4000);
            blocks.handle().get_usage() >> 20
        };
        assert!(cached_mib() <= 1);
        // These seconds lie ahead of the clock, so the scans do not start another one.
        (0..BUSY_LOOKUPS).for_each(|_| blocks.count_at(1000));
        assert!(cached_mib() >= 3);
        blocks.count_at(1000 + QUIET_SECONDS);
        assert!(cached_mib() <= 1);
    }
}
