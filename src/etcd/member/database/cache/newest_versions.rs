//! A cache of the newest version of each user key.
//!
//! Every write and every read of one key needs that version, and RocksDB finds it with an iterator over all
//! its files. A write needs only the *head*, the record without its value, so heads are cached for every key
//! that is written or read. Whole records are cached for keys that are read, and for written ones while
//! half of their memory is unused: a first read from RocksDB costs more than the rest of its request.

use proa_etcd_store::{Entry, Writes, without_value};

use super::CacheOptions;
use super::arena_table::{ArenaTable, CachedEntry, VERSIONS, key_prefix};
use super::hasher::SeededHasher;

/// Longest cached record. Values of 4 KiB and more are stored apart from their records, so this covers all.
const MAX_RECORD_BYTES: usize = (4 << 10) + 64;

/// How much of a version a lookup needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    /// The record without its value.
    Head,
    /// The whole record.
    Record,
}

/// The newest versions, by key prefix.
pub(super) struct NewestVersions {
    heads: ArenaTable,
    records: ArenaTable,
}

impl NewestVersions {
    pub fn new(options: &CacheOptions, hasher: &SeededHasher) -> Self {
        Self {
            heads: ArenaTable::new(options.heads_bytes, hasher.clone()),
            records: ArenaTable::new(options.records_bytes, hasher.clone()),
        }
    }

    /// The newest version in a view taken after write number `seen`; `None` on a miss.
    pub fn get(&self, prefix: &[u8], seen: u64, part: Part) -> Option<Entry> {
        let table = match part {
            Part::Head => &self.heads,
            Part::Record => &self.records,
        };
        let read = |entry: CachedEntry<'_>| {
            (entry.write <= seen).then(|| (entry.key.to_vec(), entry.record.to_vec()))
        };
        table.get(prefix, read).flatten()
    }

    /// Caches what a view taken after write number `seen` found in the storage, if `is_current`, which is
    /// called under the shard's lock.
    pub fn fill(&self, (key, record): &Entry, seen: u64, part: Part, is_current: impl Fn() -> bool) {
        self.heads.put(CachedEntry { key, record: without_value(record), write: seen }, |_| is_current());
        if part == Part::Record && record.len() <= MAX_RECORD_BYTES {
            self.records.put(CachedEntry { key, record, write: seen }, |_| is_current());
        }
    }

    /// Applies write number `write`. Calls `on_uncached` with the prefix of each written key that had no
    /// cached head, which includes every new key.
    pub fn apply(&self, writes: &Writes, write: u64, on_uncached: impl Fn(&[u8])) {
        let mut last: &[u8] = &[];
        for (key, record) in writes.range(VERSIONS[0], VERSIONS[1]) {
            let prefix = key_prefix(key);
            match record {
                // The newest version of a key sorts first.
                Some(_) if prefix == last => {}
                Some(record) => {
                    last = prefix;
                    self.replace(CachedEntry { key, record, write }, &on_uncached);
                }
                None => {
                    let is_deleted = |entry: CachedEntry<'_>| entry.key == key;
                    self.heads.remove(prefix, is_deleted);
                    self.records.remove(prefix, is_deleted);
                }
            }
        }
    }

    /// See [`ArenaTable::expire`].
    pub fn expire(&self) {
        self.heads.expire();
        self.records.expire();
    }

    fn replace(&self, entry: CachedEntry<'_>, on_uncached: impl Fn(&[u8])) {
        let prefix = key_prefix(entry.key);
        if entry.record.len() <= MAX_RECORD_BYTES {
            // Keys that are only written must not evict those that are read.
            self.records.offer(entry);
        } else {
            self.records.remove(prefix, |_| true);
        }
        self.heads.put(CachedEntry { record: without_value(entry.record), ..entry }, |is_cached| {
            if !is_cached {
                on_uncached(prefix);
            }
            true
        });
    }
}
