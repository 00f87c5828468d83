//! The read cache: [`Cached`] wraps any [`Storage`], RocksDB in production and the simulation's in tests.
//!
//! # Invariant
//!
//! **A [`CachedView`] answers every read exactly as the storage snapshot inside it would.** A violation is a
//! stale linearizable read or, in the applier, a replica that diverges.
//!
//! Writes are numbered. A view carries the number of the last write in its snapshot, and a cached entry the
//! number of a write after which it was current. Four rules keep the invariant:
//!
//! 1. A write increments the counter, then writes the storage, then replaces or removes every entry that it
//!    outdates. It holds the write lock throughout, and views are taken under that lock. So no view includes
//!    a write that the cache does not reflect yet.
//! 2. A view uses an entry only if the entry's number is not above its own.
//! 3. A reader fills the cache only if the counter still equals its view's number, and checks that under the
//!    lock of the entry's shard. A concurrent write has then either made the check fail, or takes that lock
//!    later and replaces the entry.
//! 4. The Bloom filter and the event lengths have no number for each entry. The filter serves only views taken
//!    since it became complete, and the lengths only views of the last write.
//!
//! Any entry may be evicted at any time. The lock order is: write lock, one shard, Bloom filter.
//!
//! # Caller's duties
//!
//! * All writes go through [`Cached`]. Writes and [`Cached::warm_up`] do not run concurrently.
//! * A version that is written is newer than all stored versions of its key, and the newest version of a key
//!   is deleted only together with, or after, all older ones.

mod arena_table;
mod bloom_filter;
mod hasher;
mod newest_versions;
mod options;
#[cfg(test)]
mod tests;
mod v2_event_lengths;
mod v2_nodes;

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use proa_etcd_store::v2::{EVENTS, EVENTS_END, NODES};
use proa_etcd_store::{Entry, View, Writes};

use super::options::is_all_versions;
use super::{DatabaseError, Flushed, Size, Staged, Storage, StoredView};
use crate::lock;
use arena_table::VERSIONS;
use bloom_filter::BloomFilter;
use hasher::SeededHasher;
use newest_versions::{NewestVersions, Part};
pub(crate) use options::CacheOptions;
use v2_event_lengths::EventLengths;
use v2_nodes::NodeCache;

/// A storage with a read cache in front of it; clones share both.
#[derive(Clone)]
pub(crate) struct Cached<S> {
    storage: S,
    cache: Arc<Cache>,
}

/// A snapshot of the storage that reads through the cache.
pub(crate) struct CachedView<V> {
    snapshot: V,
    /// Number of the last write in the snapshot.
    seen: u64,
    cache: Arc<Cache>,
}

struct Cache {
    options: CacheOptions,
    /// Held during a write, and while a view is taken.
    write_lock: Mutex<()>,
    /// Number of the write in progress, or of the last one.
    write_counter: AtomicU64,
    versions: NewestVersions,
    bloom_filter: BloomFilter,
    nodes: NodeCache,
    event_lengths: Mutex<EventLengths>,
}

impl Cache {
    fn last_write(&self) -> u64 {
        self.write_counter.load(Ordering::Acquire)
    }

    fn apply(&self, writes: &Writes, number: u64) {
        for (key, record) in writes.range(NODES[0], NODES[1]) {
            self.nodes.put(key, record.as_deref(), number, || true);
        }
        for (key, event) in writes.range(EVENTS, EVENTS_END) {
            lock(&self.event_lengths).written(key, event.as_ref().map(Vec::len));
        }
        self.versions.apply(writes, number, |prefix| self.bloom_filter.add(prefix));
    }
}

impl<S: Storage> Cached<S> {
    /// Puts an empty cache in front of `storage`, which nothing else may write to from now on.
    pub fn new(storage: S, options: CacheOptions) -> Self {
        let hasher = SeededHasher::new(options.seed);
        let cache = Cache {
            options,
            write_lock: Mutex::default(),
            write_counter: AtomicU64::new(0),
            versions: NewestVersions::new(&options, &hasher),
            bloom_filter: BloomFilter::new(
                options.bloom_filter_bytes,
                options.misses_before_scan,
                hasher.clone(),
            ),
            nodes: NodeCache::new(options.nodes_bytes, hasher),
            event_lengths: Mutex::new(EventLengths::new(options.event_lengths_bytes)),
        };
        if storage.snapshot().scan_once(VERSIONS[0], VERSIONS[1]).next().is_none() {
            cache.bloom_filter.begin_empty();
        }
        Self { storage, cache: Arc::new(cache) }
    }

    /// Evicts the versions that were neither read nor written since the last call.
    pub fn expire(&self) {
        self.cache.versions.expire();
    }

    /// Reads up to `budget` more stored entries into the Bloom filter or the cache of v2 nodes; `false` if
    /// there is nothing to do.
    pub fn warm_up(&self, budget: usize) -> bool {
        let scan = |from: &[u8], end: &[u8]| -> Vec<Entry> {
            self.storage.snapshot().scan_once(from, end).take(budget.max(1)).collect()
        };
        let (cache, last_write) = (&*self.cache, self.cache.last_write());
        cache.bloom_filter.learn(last_write, |from| scan(from, VERSIONS[1]).into_iter().map(|(key, _)| key))
            || cache.nodes.learn(last_write, |from| scan(from, NODES[1]).into_iter())
    }
}

impl<S: Storage> Storage for Cached<S> {
    type View = CachedView<S::View>;

    fn write(&self, writes: &Writes) {
        let _writing = lock(&self.cache.write_lock);
        let number = self.cache.write_counter.fetch_add(1, Ordering::AcqRel) + 1;
        self.storage.write(writes);
        self.cache.apply(writes, number);
    }

    fn snapshot(&self) -> Self::View {
        let _no_write = lock(&self.cache.write_lock);
        CachedView {
            snapshot: self.storage.snapshot(),
            seen: self.cache.last_write(),
            cache: Arc::clone(&self.cache),
        }
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.storage.get(key)
    }

    fn flush_apart(&self, position: &'static [u8], then: Flushed) -> std::io::Result<Option<JoinHandle<()>>> {
        self.storage.flush_apart(position, then)
    }

    fn checkpoint(&self) -> Result<PathBuf, DatabaseError> {
        self.storage.checkpoint()
    }

    fn is_shared(&self) -> bool {
        self.storage.is_shared()
    }

    fn replace(self, staged: Staged) -> Result<Self, DatabaseError> {
        Ok(Self::new(self.storage.replace(staged)?, self.cache.options))
    }
}

impl<V: StoredView> CachedView<V> {
    /// The snapshot without the cache, which the invariant compares with.
    #[cfg(test)]
    pub fn uncached(&self) -> &V {
        &self.snapshot
    }

    /// Whether no write has begun since this view was taken.
    fn is_current(&self) -> bool {
        self.cache.last_write() == self.seen
    }

    /// The newest version among `prefix..end`, which are all versions of one user key.
    fn newest(&self, prefix: &[u8], end: &[u8], part: Part) -> Option<Entry> {
        self.cache.versions.get(prefix, self.seen, part).or_else(|| {
            let found = self.stored_newest(prefix, end, part)?;
            self.cache.versions.fill(&found, self.seen, part, || self.is_current());
            Some(found)
        })
    }

    fn stored_newest(&self, prefix: &[u8], end: &[u8], part: Part) -> Option<Entry> {
        let Cache { versions, bloom_filter, .. } = &*self.cache;
        // A cached head has the exact key, and a point lookup is cheaper than a seek.
        if part == Part::Record
            && let Some((key, _)) = versions.get(prefix, self.seen, Part::Head)
            && let Some(record) = self.snapshot.get_once(&key)
        {
            return Some((key, record));
        }
        if bloom_filter.lacks(prefix, self.seen) {
            return None;
        }
        let found = match part {
            Part::Head => self.snapshot.first_head(prefix, end),
            Part::Record => self.snapshot.first(prefix, end),
        };
        if found.is_none() {
            bloom_filter.missed();
        }
        found
    }
}

impl<V: StoredView> View for CachedView<V> {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        if !key.starts_with(NODES[0]) {
            return self.snapshot.get(key);
        }
        self.cache.nodes.get(key, self.seen).or_else(|| {
            let record = self.snapshot.get_once(key)?;
            self.cache.nodes.put(key, Some(&record), self.seen, || self.is_current());
            Some(record)
        })
    }

    fn scan<'a>(&'a self, from: &[u8], end: &[u8]) -> Box<dyn Iterator<Item = Entry> + 'a> {
        self.snapshot.scan(from, end)
    }

    fn first(&self, from: &[u8], end: &[u8]) -> Option<Entry> {
        if is_all_versions(from, end) {
            self.newest(from, end, Part::Record)
        } else {
            self.snapshot.first(from, end)
        }
    }

    fn first_head(&self, from: &[u8], end: &[u8]) -> Option<Entry> {
        if is_all_versions(from, end) {
            self.newest(from, end, Part::Head)
        } else {
            self.snapshot.first_head(from, end)
        }
    }

    fn keys<'a>(&'a self, from: &[u8], end: &[u8]) -> Box<dyn Iterator<Item = Vec<u8>> + 'a> {
        self.snapshot.keys(from, end)
    }

    /// A write of events waits until an iterator over cached lengths is dropped.
    fn lengths<'a>(&'a self, from: &[u8], end: &[u8]) -> Box<dyn Iterator<Item = (Vec<u8>, usize)> + 'a> {
        // The iterator holds the lock, so the check is made under it.
        match EventLengths::lengths(lock(&self.cache.event_lengths), from, end).filter(|_| self.is_current())
        {
            Some(cached) => Box::new(cached),
            None => self.snapshot.lengths(from, end),
        }
    }
}

impl<V: StoredView> StoredView for CachedView<V> {
    fn size(&self) -> Size {
        self.snapshot.size()
    }

    fn merge_job(&self, least_bytes: u64) -> Box<dyn FnOnce() + Send> {
        self.snapshot.merge_job(least_bytes)
    }
}
