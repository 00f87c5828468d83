//! Readers that hold on to their views and check the read cache's invariant on every tick.

use std::collections::VecDeque;

use proa_etcd_store::v2::{NODES, event_key};
use proa_etcd_store::{VERSION_SUFFIX_BYTES, View};

use super::Planted;
use super::database::{SimDatabase, SimView};
use super::random::Random;
use crate::database::{CacheOptions, Cached, CachedView, Storage as _};

/// Views that are held: the oldest is so many ticks old.
const HELD_VIEWS: usize = 8;

/// Cache limits from none at all, over constant eviction, to room for everything.
pub(super) fn cache_options(random: &mut Random) -> CacheOptions {
    let mut size = |sizes: [usize; 4]| *random.pick(&sizes).expect("not empty");
    CacheOptions {
        heads_bytes: size([0, 2 << 10, 1 << 20, 1 << 20]),
        records_bytes: size([0, 2 << 10, 16 << 10, 1 << 20]),
        bloom_filter_bytes: size([0, 1 << 20, 1 << 20, 1 << 20]),
        nodes_bytes: size([0, 64 << 10, 1 << 20, 1 << 20]),
        event_lengths_bytes: size([0, 8, 1 << 20, 1 << 20]),
        misses_before_scan: random.below(5),
        seed: random.word(),
    }
}

/// The slow readers of one process.
pub(super) struct Readers {
    views: VecDeque<CachedView<SimView>>,
    random: Random,
}

impl Readers {
    pub(super) fn new(seed: u64) -> Self {
        Self { views: VecDeque::new(), random: Random::new(seed) }
    }

    /// Takes a view, and reads some keys from one of those that are held, with and without the cache.
    ///
    /// # Errors
    /// The two differ.
    pub(super) fn check(
        &mut self,
        cached: &Cached<SimDatabase>,
        storage: &SimDatabase,
        planted: Option<Planted>,
    ) -> Result<(), String> {
        let mut keys = written_keys(storage);
        // Reading all of them would leave the applier no misses.
        keys.retain(|_| self.random.chance(200));
        if planted == Some(Planted::CacheFilledFromOldSnapshot) {
            storage.lag_next_snapshot(self.random.below(4));
            let stale = cached.snapshot();
            keys.iter().for_each(|key| drop(read(&stale, key)));
        }
        self.views.truncate(HELD_VIEWS - 1);
        self.views.push_front(cached.snapshot());
        let age = if self.random.chance(300) { 0 } else { self.random.below(self.views.len() as u64) };
        let view = &self.views[age as usize];
        for key in keys {
            let (got, want) = (read(view, &key), read(view.uncached(), &key));
            if got != want {
                return Err(format!(
                    "the read cache has {got:?} for {}, the storage {want:?}",
                    key.escape_ascii()
                ));
            }
        }
        let [from, end] = [self.random.below(40), u64::MAX].map(event_key);
        if !view.lengths(&from, &end).eq(view.uncached().lengths(&from, &end)) {
            return Err("the read cache has other lengths of v2 events than the storage".into());
        }
        Ok(())
    }
}

/// The prefixes of all user keys and the keys of all v2 nodes, deleted ones included.
fn written_keys(storage: &SimDatabase) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    let mut from = b"K".to_vec();
    while let Some(mut key) = storage.first_written(&from, b"L") {
        key.truncate(key.len() - VERSION_SUFFIX_BYTES);
        from = after_versions(&key);
        keys.push(key);
    }
    from = NODES[0].to_vec();
    while let Some(key) = storage.first_written(&from, NODES[1]) {
        from = [&key[..], &[0]].concat();
        keys.push(key);
    }
    keys
}

/// The first stored key after all versions with this prefix, which ends with 00 01.
fn after_versions(prefix: &[u8]) -> Vec<u8> {
    [&prefix[..prefix.len() - 1], &[2]].concat()
}

/// Everything that the cache can answer about one of [`written_keys`].
fn read(view: &dyn View, key: &[u8]) -> Vec<String> {
    let text = |bytes: Vec<u8>| bytes.escape_ascii().to_string();
    if key.starts_with(NODES[0]) {
        return view.get(key).into_iter().map(text).collect();
    }
    let end = after_versions(key);
    let found = [view.first_head(key, &end), view.first(key, &end)];
    found.into_iter().flatten().flat_map(|(key, record)| [key, record]).map(text).collect()
}
