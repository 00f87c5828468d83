//! How RocksDB is set up for a small machine and for these keys.
//!
//! Compactions never stall writes for long. A Bloom filter identifies new keys, so writes stay cheap even when
//! many files await compaction.
//!
//! Write buffers grow with the store, from 8 to 64 MiB. Larger ones reduce write amplification but lengthen
//! replay after a crash. v2 history makes them grow sooner, up to 32 MiB and 1/64 of the quota. With 1 GiB of
//! memory or more, a buffer is split into up to eight memtables, which speeds up writes and slows down ranges.
//!
//! Compaction merges eight flushed buffers, or 16 if space allows. Sixteen cut disk writes by a quarter, but make
//! listing a small directory a tenth slower.

use std::ops::RangeInclusive;

use proa_etcd_store::v2::HISTORY_BYTES;
use rocksdb::{
    BlockBasedOptions, BlockBasedTablePinningTier, Cache, DB, DBCompressionType, LogLevel, Options,
    SliceTransform,
};

use super::memory;

/// What the database may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseOptions {
    /// Bytes gathered in memory before they become a file. Usually two such
    /// buffers exist, one being filled and one being written out; while the
    /// disk is slow up to four, so that writing need not wait for it.
    pub write_buffer_bytes: usize,
    /// What they grow to in a large store.
    pub most_write_buffer_bytes: usize,
    /// What the store's data may take of the disk.
    pub quota_bytes: u64,
    /// Bytes of blocks, indexes and filters kept in memory. The indexes and filters of open
    /// files are there in any case: 20 to 40 MiB for each GiB of data.
    pub block_cache_bytes: usize,
    /// File descriptors that RocksDB keeps open, at least 16.
    pub max_open_files: u16,
}

/// How much there is that merges write anew.
#[derive(Clone, Copy, Default)]
pub(super) struct Stored {
    /// Everything.
    pub bytes: u64,
    /// The events of the v2 tree among it.
    pub history_bytes: u64,
}

/// How writes gather before they are merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Buffers {
    /// The size of each.
    bytes: u64,
    /// Of how many tables each consists.
    tables: u64,
    /// So many flushed ones are merged together.
    merge_at: i32,
    /// With so many flushed ones writes become slower.
    slow_at: i32,
}

impl Buffers {
    fn stop_at(self) -> i32 {
        2 * self.slow_at
    }

    /// Whether the change is worth telling: RocksDB writes a file for each.
    pub fn differs_from(self, before: Self) -> bool {
        (self.bytes, self.merge_at) != (before.bytes, before.merge_at)
    }

    /// Tells a database that is open.
    pub fn set(self, db: &DB) -> Result<(), rocksdb::Error> {
        let level_bytes = LEVEL_BYTES.max(self.bytes * self.merge_at as u64);
        db.set_options(&[
            ("max_bytes_for_level_base", &level_bytes.to_string()),
            ("write_buffer_size", &(self.bytes / self.tables).to_string()),
            ("level0_file_num_compaction_trigger", &self.merge_at.to_string()),
            ("level0_slowdown_writes_trigger", &self.slow_at.to_string()),
            ("level0_stop_writes_trigger", &self.stop_at().to_string()),
        ])
    }
}

/// The format of SST files. RocksDB's default rises with its releases, but the previous release of Proa must
/// read these files after a rollback, and when it receives them in a snapshot.
const TABLE_FORMAT_VERSION: i32 = 7;
/// A buffer consists of up to so many of RocksDB's tables in memory, which become one file. A write finds its
/// place in a small table sooner, for the processor's cache has more of it; a range has to ask each.
const MOST_TABLES: usize = 8;
/// Buffers in memory with which writes wait for the disk.
const MOST_BUFFERS: usize = 4;
/// The part of a write buffer that says which keys are not in it.
const BUFFER_FILTER_PART: f64 = 0.05;
/// Flushed buffers that are merged together: each time, all that lies below them is
/// written anew. A read asks the filter of each of them, and a range asks each.
const FILES_BEFORE_MERGE: RangeInclusive<u64> = 8..=16;
/// The part of the quota that more than the fewest of them may take: what they replace takes space until then.
const MERGE_QUOTA_SHARE: u64 = 8;
/// Buffers that can be flushed during a merge before writes become slower.
const FILES_DURING_MERGE: u64 = 12;
/// RocksDB's own size of the first level. Flushed buffers that have as much are merged, however few they are.
const LEVEL_BYTES: u64 = 256 << 20;
/// The part of a store that a buffer grows to. A merge writes old data anew for each new byte, and the more,
/// the smaller its buffers are beside the store.
const BUFFER_SHARE: u64 = 32;
/// The same of the v2 tree's history. Each buffer has keys on both sides of the events, so each merge writes all
/// of them anew, though none has changed.
const HISTORY_SHARE: u64 = 4;
/// With such buffers a merge has as many new bytes as a full history has old ones.
const HISTORY_BUFFER_BYTES: u64 = HISTORY_BYTES / *FILES_BEFORE_MERGE.start();
/// The part of the quota that such a buffer may have: events that are gone take space until their merge.
const HISTORY_QUOTA_SHARE: u64 = 64;
/// With so many flushed buffers writes become slower, and with twice as many they wait. If clients take all
/// processors, merges are far behind, and whoever waits for them waits for too long. A write asks none of
/// these files if memory tells what it needs, and a merge of more takes less for each.
const FILES_BEFORE_WAITING: RangeInclusive<u64> = 20..=256;
/// The part of the free space that these may take before writes become slower.
const WAITING_SHARE: u64 = 16;
/// What a merge reads at once of each of its files: it has buffers for all of them.
const MERGE_READ_BYTES: usize = 64 << 10;
/// Most bytes a second that flushing and merging write. The limit moves with the work
/// there is, down to a twentieth of this: some 50 MiB/s, which must be above what
/// clients write, for they wait when a flush cannot keep up.
const MERGE_BYTES_PER_S: i64 = 1 << 30;
/// The limit is dealt out in parts of this many microseconds, so that the log's fsync
/// waits behind a small one, and moves after a hundred of them.
const MERGE_PART_US: i64 = 10_000;
/// A file with [`DELETIONS`] among some [`DELETIONS_OF`] entries in a row is worth
/// merging: one scrub step leaves as many.
const DELETIONS_OF: usize = 1_024;
const DELETIONS: usize = 512;

impl Default for DatabaseOptions {
    /// 2 × 8 MiB of buffers, seldom 4, and 10 MiB of blocks: 26 to 42 MiB of a machine that has 256 for
    /// everything.
    fn default() -> Self {
        Self {
            write_buffer_bytes: 8 << 20,
            most_write_buffer_bytes: 8 << 20,
            quota_bytes: u64::MAX,
            block_cache_bytes: 10 << 20,
            max_open_files: 256,
        }
    }
}

/// The part of the memory that the block cache may take, and a write buffer.
const CACHES_SHARE: u64 = 64;
/// With more, a cache finds little more.
const MOST_CACHE_BYTES: u64 = 64 << 20;

impl DatabaseOptions {
    /// For the machine that this process runs on, and a store with this quota.
    pub fn of_machine(quota_bytes: u64) -> Self {
        Self { quota_bytes, ..Self::of_memory(memory::available_bytes()) }
    }

    /// The default, with larger caches where there is memory for them: each key that is
    /// written or read, and not in them, is looked for in files.
    fn of_memory(bytes: u64) -> Self {
        let share = (bytes / CACHES_SHARE).min(MOST_CACHE_BYTES) as usize;
        let least = Self::default();
        Self {
            block_cache_bytes: least.block_cache_bytes.max(share),
            most_write_buffer_bytes: share,
            ..least
        }
    }

    /// For a disk with so much free space.
    pub(super) fn build(&self, free_bytes: u64, cache: &Cache) -> Options {
        let mut options = self.build_for_new_files(cache);
        let buffers = self.buffers(Stored::default(), free_bytes);
        options.set_level_zero_file_num_compaction_trigger(buffers.merge_at);
        options.set_level_zero_slowdown_writes_trigger(buffers.slow_at);
        options.set_level_zero_stop_writes_trigger(buffers.stop_at());
        // Deleted data is at the bottom and its deletions are above: files that
        // are mostly deletions are merged downwards without waiting for more.
        options.add_compact_on_deletion_collector_factory(DELETIONS_OF, DELETIONS, 0.5);
        options
    }

    /// For a store of this size, on a disk with so much free space.
    pub(super) fn buffers(&self, stored: Stored, free_bytes: u64) -> Buffers {
        let (fewest, most) = FILES_BEFORE_WAITING.into_inner();
        let least_bytes = self.write_buffer_bytes.max(1) as u64;
        let waiting_bytes = (free_bytes / WAITING_SHARE).min(most * least_bytes);
        let for_history = (stored.history_bytes / HISTORY_SHARE)
            .min(HISTORY_BUFFER_BYTES)
            .min(self.quota_bytes / HISTORY_QUOTA_SHARE);
        let most_bytes = (self.most_write_buffer_bytes as u64).min(waiting_bytes / fewest);
        let wanted = (stored.bytes / BUFFER_SHARE).max(for_history).min(most_bytes);
        // In steps, for RocksDB writes a file at each change.
        let bytes = (wanted / least_bytes).max(1) * least_bytes;
        let slow_at = (waiting_bytes / bytes).max(fewest);
        let room = (self.quota_bytes / MERGE_QUOTA_SHARE / bytes).min(slow_at - FILES_DURING_MERGE);
        let merge_at = room.clamp(*FILES_BEFORE_MERGE.start(), *FILES_BEFORE_MERGE.end());
        Buffers { bytes, tables: self.tables() as u64, merge_at: merge_at as i32, slow_at: slow_at as i32 }
    }

    /// Of how many tables a buffer consists: more where buffers may grow larger. RocksDB cannot change
    /// that while it is open.
    fn tables(&self) -> usize {
        (self.most_write_buffer_bytes / self.write_buffer_bytes.max(1)).clamp(1, MOST_TABLES)
    }

    /// As [`Self::build`] for files that hold no deletions, where nobody needs to count them.
    pub(super) fn build_for_new_files(&self, cache: &Cache) -> Options {
        let mut options = Options::default();
        options.create_if_missing(true);
        options.set_paranoid_checks(true);
        options.set_compression_type(DBCompressionType::None);

        options.set_write_buffer_size(self.write_buffer_bytes / self.tables());
        options.set_min_write_buffer_number_to_merge(self.tables() as i32);
        options.set_max_write_buffer_number((MOST_BUFFERS * self.tables()) as i32);
        // A read of a key that is not there need not search the buffers.
        options.set_memtable_prefix_bloom_ratio(BUFFER_FILTER_PART);
        options.set_memtable_whole_key_filtering(true);
        options.set_compaction_readahead_size(MERGE_READ_BYTES);
        options.set_target_file_size_base(16 << 20);
        options.set_level_compaction_dynamic_level_bytes(true);
        options.set_max_background_jobs(2);
        options.set_bytes_per_sync(1 << 20);
        options.set_max_open_files(i32::from(self.max_open_files.max(16)));
        // Merging must not take the disk from the log: its fsync would wait. Flushes
        // go first.
        options.set_auto_tuned_ratelimiter(MERGE_BYTES_PER_S, MERGE_PART_US, 10);
        // Whoever lets go of a file last does not remove it: that takes some 6 ms of 16 MiB.
        options.set_avoid_unnecessary_blocking_io(true);
        // There is one writer; what makes several cheaper makes one dearer.
        options.set_allow_concurrent_memtable_write(false);

        // RocksDB's own diary: the last few hundred KiB of warnings.
        options.set_log_level(LogLevel::Warn);
        options.set_max_log_file_size(256 << 10);
        options.set_keep_log_file_num(2);
        options.set_stats_dump_period_sec(0);
        // Reading every file's statistics would slow the start down.
        options.set_skip_stats_update_on_db_open(true);

        let mut blocks = BlockBasedOptions::default();
        blocks.set_format_version(TABLE_FORMAT_VERSION);
        blocks.set_block_cache(cache);
        // A read of one key takes a whole block from the file.
        blocks.set_block_size(4 << 10);
        // Reads that leave no blocks in the cache would read these from the file each time.
        blocks.set_cache_index_and_filter_blocks(true);
        blocks.set_unpartitioned_pinning_tier(BlockBasedTablePinningTier::All);
        // 10 bits a key: 1 % of needless reads.
        blocks.set_bloom_filter(10.0, false);
        blocks.set_whole_key_filtering(true);
        options.set_block_based_table_factory(&blocks);
        let versions = SliceTransform::create("proa.versions", of_one_key, Some(is_version));
        options.set_prefix_extractor(versions);
        options
    }
}

/// What all versions of a user key share: tag `K`, the escaped key and its end
/// mark 00 01. `None` for other keys.
///
/// Inside the escaped key a 00 is followed by FF, so the first 00 01 is the
/// end. The rest may be of any length: the place to seek to is no whole key.
/// Example: `K a 00 01 F7` and `K a 00 01` both give `K a 00 01`.
fn versions_prefix(key: &[u8]) -> Option<&[u8]> {
    if key.first() != Some(&b'K') {
        return None;
    }
    let end = key.windows(2).position(|pair| pair == [0, 1])?;
    Some(&key[..end + 2])
}

/// Whether all keys in `from..end` are versions of one user key, so that a
/// file whose filter does not know that key can be skipped.
pub(super) fn is_one_key(from: &[u8], end: &[u8]) -> bool {
    let Some(prefix) = versions_prefix(from) else { return false };
    // 00 02 is the first place after all that starts with 00 01.
    end.starts_with(prefix)
        || (end.len() == prefix.len() && end.ends_with(&[0, 2]) && {
            let shared = prefix.len() - 1;
            end[..shared] == prefix[..shared]
        })
}

/// Whether `from..end` are all versions of one user key, from the newest on.
pub(super) fn is_all_versions(from: &[u8], end: &[u8]) -> bool {
    from.len() == end.len() && from < end && versions_prefix(from) == Some(from) && is_one_key(from, end)
}

fn of_one_key(key: &[u8]) -> &[u8] {
    versions_prefix(key).unwrap_or(key)
}

fn is_version(key: &[u8]) -> bool {
    versions_prefix(key).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_block_cache_grows_with_the_memory() {
        let mib = |memory_mib: u64| DatabaseOptions::of_memory(memory_mib << 20).block_cache_bytes >> 20;
        assert_eq!([0, 256, 1 << 10, 1 << 20].map(mib), [10, 10, 16, 64]);
    }

    #[test]
    fn files_that_wait_for_their_merge_leave_room_on_the_disk() {
        let files =
            |free_mib: u64| DatabaseOptions::default().buffers(Stored::default(), free_mib << 20).slow_at;
        assert_eq!([0, 1 << 10, 8 << 10, 1 << 20].map(files), [20, 20, 64, 256]);
    }

    #[test]
    fn buffers_grow_with_the_store_if_memory_and_disk_have_room() {
        // In MiB: memory, store, its v2 history, free space, a buffer.
        #[rustfmt::skip]
        let cases = [
            ("a small store",   8192, 500,  0,   99_000, 8,  256),
            ("a larger one",    8192, 600,  0,   99_000, 16, 128),
            ("a large one",     8192, 8000, 256, 99_000, 64, 32),
            ("a short history", 8192, 60,   60,  99_000, 8,  256),
            ("a longer one",    8192, 70,   70,  99_000, 16, 128),
            ("a full one",      8192, 260,  256, 99_000, 32, 64),
            ("little memory",   512,  8000, 256, 99_000, 8,  256),
            ("a small disk",    8192, 8000, 256, 6000,   16, 23),
            ("a full disk",     8192, 8000, 256, 0,      8,  20),
        ];
        for (name, memory, store, history, free, mib, slow_at) in cases {
            let stored = Stored { bytes: store << 20, history_bytes: history << 20 };
            let buffers = DatabaseOptions::of_memory(memory << 20).buffers(stored, free << 20);
            assert_eq!((buffers.bytes, buffers.slow_at), (mib << 20, slow_at), "{name}");
        }
    }

    #[test]
    fn more_files_are_merged_together_if_quota_and_disk_have_room() {
        // In MiB: quota, store, its v2 history, free space.
        #[rustfmt::skip]
        let cases = [
            ("a small store",  2048, 100,  0,   99_000, 16),
            ("a small quota",  512,  100,  0,   99_000, 8),
            ("a small disk",   2048, 100,  0,   2000,   8),
            ("a larger disk",  2048, 100,  0,   3072,   12),
            ("a full history", 2048, 260,  256, 99_000, 8),
            ("near its quota", 2048, 2000, 0,   99_000, 8),
            ("far from it",    8192, 2000, 0,   99_000, 16),
        ];
        for (name, quota, store, history, free, want) in cases {
            let options = DatabaseOptions { quota_bytes: quota << 20, ..DatabaseOptions::of_memory(8 << 30) };
            let stored = Stored { bytes: store << 20, history_bytes: history << 20 };
            assert_eq!(options.buffers(stored, free << 20).merge_at, want, "{name}");
        }
    }

    #[test]
    fn buffers_that_cannot_grow_are_one_table() {
        let tables = |mib: u64| DatabaseOptions::of_memory(mib << 20).tables();
        assert_eq!([0, 512, 1024, 4096, 1 << 20].map(tables), [1, 1, 2, 8, 8]);
    }

    #[test]
    fn a_full_history_that_waits_for_its_merge_leaves_room_in_the_quota() {
        let mib = |quota_mib: u64| {
            let options =
                DatabaseOptions { quota_bytes: quota_mib << 20, ..DatabaseOptions::of_memory(8 << 30) };
            options.buffers(Stored { bytes: HISTORY_BYTES, history_bytes: HISTORY_BYTES }, 99 << 30).bytes
                >> 20
        };
        assert_eq!([300, 512, 1024, 2048, 8192].map(mib), [8, 8, 16, 32, 32]);
    }

    #[test]
    fn a_range_is_of_one_key_only_when_no_other_key_can_be_in_it() {
        #[rustfmt::skip]
        let cases: [(&str, &[u8], &[u8], bool); 8] = [
            ("all versions",            b"Ka\0\x01",            b"Ka\0\x02",            true),
            ("from a revision",         b"Ka\0\x01\xF7\xFF",    b"Ka\0\x02",            true),
            ("between revisions",       b"Ka\0\x01\xF7",        b"Ka\0\x01\xF8",        true),
            ("a key with a nul",        b"Ka\0\xFFb\0\x01",     b"Ka\0\xFFb\0\x02",     true),
            ("up to another key",       b"Ka\0\x01",            b"Kb\0\x01",            false),
            ("into a longer key",       b"Ka\0\x01",            b"Ka\0\xFF\0\x02",      false),
            ("not yet a key",           b"Ka",                  b"Ka\0\x02",            false),
            ("another tag",             b"Ra\0\x01",            b"Ra\0\x02",            false),
        ];
        for (name, from, end, want) in cases {
            assert_eq!(is_one_key(from, end), want, "{name}");
        }
    }
}
