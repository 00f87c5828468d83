//! A scalable Bloom filter of all user keys, so that a put of a new key reads no storage.
//!
//! RocksDB would check the filter of each of its files, which takes longer than writing the key.
//!
//! An empty database starts with a complete filter. Any other builds one by an incremental scan, once enough
//! lookups have found nothing to make that worthwhile.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use fastbloom::AtomicBloomFilter;

use super::arena_table::{VERSIONS, key_prefix};
use super::hasher::SeededHasher;

/// For a false positive rate of 1 %.
const BITS_PER_KEY: usize = 10;
/// Capacity of the first filter in keys. Each later one holds [`GROWTH`] times as many.
const FIRST_CAPACITY: usize = 1 << 16;
const GROWTH: usize = 4;

/// The key prefixes of all stored versions: see [`key_prefix`].
pub(super) struct BloomFilter {
    state: RwLock<State>,
    hasher: SeededHasher,
    max_keys: usize,
    /// Lookups that found nothing in the storage, and how many of them start a scan.
    missed: AtomicU64,
    misses_before_scan: u64,
}

enum State {
    Absent,
    /// Those of all stored keys before `next` are known, and all that were written since this began.
    Scanning {
        filters: Filters,
        next: Vec<u8>,
    },
    /// No view after the write `since` has another one.
    Complete {
        filters: Filters,
        since: u64,
    },
    /// To learn them again and again would cost more than it saves.
    TooMany,
}

/// The last one is filled.
#[derive(Default)]
struct Filters {
    filters: Vec<AtomicBloomFilter>,
    /// Keys in the last filter, and its capacity.
    keys: AtomicU64,
    room: usize,
    /// Capacity of all filters.
    all_room: usize,
}

impl BloomFilter {
    /// At most some `bytes` are taken.
    pub fn new(bytes: usize, misses_before_scan: u64, hasher: SeededHasher) -> Self {
        Self {
            state: RwLock::new(State::Absent),
            hasher,
            misses_before_scan,
            max_keys: bytes * 8 / BITS_PER_KEY,
            missed: AtomicU64::new(0),
        }
    }

    fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, state: State) {
        self.missed.store(0, Ordering::Relaxed);
        *self.state.write().unwrap_or_else(PoisonError::into_inner) = state;
    }

    /// Nothing is stored.
    pub fn begin_empty(&self) {
        self.set(State::Complete { filters: Filters::default(), since: 0 });
    }

    /// Whether a view after the write `seen` surely has no version of this prefix.
    pub fn lacks(&self, prefix: &[u8], seen: u64) -> bool {
        match &*self.state() {
            State::Complete { filters, since } if *since <= seen => {
                !filters.may_have(self.hasher.hash(prefix))
            }
            _ => false,
        }
    }

    /// Something was looked for in vain.
    pub fn missed(&self) {
        self.missed.fetch_add(1, Ordering::Relaxed);
    }

    /// Adds a prefix that may be new. Only the thread that writes calls this.
    pub fn add(&self, prefix: &[u8]) {
        let hash = self.hasher.hash(prefix);
        if !self.add_hash(hash) {
            self.grow();
            self.add_hash(hash);
        }
    }

    /// `false` if there is no room.
    fn add_hash(&self, hash: u64) -> bool {
        match &*self.state() {
            State::Complete { filters, .. } | State::Scanning { filters, .. } => filters.add(hash),
            State::Absent | State::TooMany => true,
        }
    }

    fn grow(&self) {
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        let is_scanning = matches!(&*state, State::Scanning { .. });
        if let State::Complete { filters, .. } | State::Scanning { filters, .. } = &mut *state
            && !filters.grow(self.max_keys)
        {
            // Most of those that were written may be gone: then there is room for the others.
            *state = if is_scanning { State::TooMany } else { State::Absent };
        }
    }

    /// Adds some more stored keys, which `stored` gives in order from a place on; `false` if
    /// there is nothing to learn. `last_write` is the last one, and none is under way.
    pub fn learn<K: Iterator<Item = Vec<u8>>>(
        &self,
        last_write: u64,
        stored: impl FnOnce(&[u8]) -> K,
    ) -> bool {
        let from = match &*self.state() {
            State::Scanning { next, .. } => next.clone(),
            State::Absent if self.missed.load(Ordering::Relaxed) >= self.misses_before_scan => {
                VERSIONS[0].to_vec()
            }
            State::Absent | State::Complete { .. } | State::TooMany => return false,
        };
        if from == VERSIONS[0] {
            self.set(State::Scanning { filters: Filters::default(), next: from.clone() });
        }
        let mut last = None;
        for key in stored(&from) {
            if last.as_deref().map(key_prefix) != Some(key_prefix(&key)) {
                self.add(key_prefix(&key));
            }
            last = Some(key);
        }
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        if let State::Scanning { filters, next } = &mut *state {
            match last {
                Some(last) => *next = [&last[..], &[0]].concat(),
                // With less room than that the next time would come soon.
                None if filters.count() * 2 > self.max_keys => *state = State::TooMany,
                None => *state = State::Complete { filters: std::mem::take(filters), since: last_write },
            }
        }
        true
    }
}

impl Filters {
    fn may_have(&self, hash: u64) -> bool {
        self.filters.iter().any(|filter| filter.contains_hash(hash))
    }

    /// Keys in all filters.
    fn count(&self) -> usize {
        self.all_room - self.room + self.keys.load(Ordering::Relaxed) as usize
    }

    /// `false` if there is no room.
    fn add(&self, hash: u64) -> bool {
        let Some((last, full)) = self.filters.split_last() else { return false };
        if self.keys.load(Ordering::Relaxed) as usize >= self.room {
            return false;
        }
        if !full.iter().any(|filter| filter.contains_hash(hash)) && !last.insert_hash(hash) {
            self.keys.fetch_add(1, Ordering::Relaxed);
        }
        true
    }

    /// Makes room for more, with room for at most `max_keys` in all; `false` if that is too little.
    fn grow(&mut self, max_keys: usize) -> bool {
        let wanted = (self.room * GROWTH).max(FIRST_CAPACITY);
        let room = wanted.min(max_keys.saturating_sub(self.all_room));
        if room < FIRST_CAPACITY {
            return false;
        }
        self.filters.push(AtomicBloomFilter::with_num_bits(room * BITS_PER_KEY).expected_items(room));
        (self.keys, self.room) = (AtomicU64::new(0), room);
        self.all_room += room;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MISSES: u64 = 10_000;

    fn key(number: usize) -> Vec<u8> {
        [&b"K"[..], format!("{number:08}").as_bytes(), &[0, 1], &[7; 13]].concat()
    }

    /// Learns all of these keys, 1000 at a time.
    fn learn(filter: &BloomFilter, keys: &[Vec<u8>], last_write: u64) {
        (0..MISSES).for_each(|_| filter.missed());
        let from = |from: &[u8]| {
            let from = from.to_vec();
            keys.iter().filter(move |key| **key >= from).take(1000).cloned()
        };
        while filter.learn(last_write, from) {}
    }

    #[test]
    fn few_of_those_that_are_not_there_are_looked_for() {
        let filter = BloomFilter::new(1 << 20, MISSES, SeededHasher::new(1));
        filter.begin_empty();
        let count = 500_000;
        (0..count).for_each(|number| filter.add(key_prefix(&key(number))));
        assert!((0..count).all(|number| !filter.lacks(key_prefix(&key(number)), 0)));
        let needless =
            (count..2 * count).filter(|number| !filter.lacks(key_prefix(&key(*number)), 0)).count();
        println!("{needless} of {count}");
        assert!(needless < count / 25, "{needless} of {count}");
    }

    #[test]
    fn a_store_that_is_opened_learns_its_keys_once_many_are_missed() {
        let filter = BloomFilter::new(1 << 20, MISSES, SeededHasher::new(1));
        let keys: Vec<_> = (0..5000).map(key).collect();
        assert!(!filter.learn(0, |_| keys.iter().cloned()), "before anything was missed");
        assert!(!filter.lacks(key_prefix(&key(9999)), 7));
        learn(&filter, &keys, 7);
        assert!(keys.iter().all(|key| !filter.lacks(key_prefix(key), 7)));
        assert!(filter.lacks(key_prefix(&key(9999)), 7));
        assert!(!filter.lacks(key_prefix(&key(9999)), 6), "an older view may have others");
        filter.set(State::Absent);
        assert!(!filter.lacks(key_prefix(&key(9999)), 7));
    }

    #[test]
    fn what_is_written_meanwhile_is_learnt_too() {
        let filter = BloomFilter::new(1 << 20, MISSES, SeededHasher::new(1));
        (0..MISSES).for_each(|_| filter.missed());
        assert!(filter.learn(1, |_| [key(5)].into_iter()));
        filter.add(key_prefix(&key(1)));
        assert!(filter.learn(2, |from| {
            assert!(from > &key(5)[..]);
            std::iter::empty()
        }));
        assert_eq!([1, 5, 9].map(|number| filter.lacks(key_prefix(&key(number)), 2)), [false, false, true]);
    }

    #[test]
    fn memory_is_bounded() {
        let filter = BloomFilter::new(200_000, MISSES, SeededHasher::new(1));
        filter.begin_empty();
        (0..200_000).for_each(|number| filter.add(key_prefix(&key(number))));
        assert!(!filter.lacks(key_prefix(&key(999_999)), 0), "it knows no longer");
        // Most are gone since.
        let keys: Vec<_> = (0..9000).map(key).collect();
        learn(&filter, &keys, 0);
        assert!(filter.lacks(key_prefix(&key(999_999)), 0));
        filter.set(State::Absent);
        // They are not: it is not tried again.
        let keys: Vec<_> = (0..100_000).map(key).collect();
        learn(&filter, &keys, 0);
        assert!(!filter.lacks(key_prefix(&key(999_999)), 0));
        (0..MISSES).for_each(|_| filter.missed());
        assert!(!filter.learn(0, |_| keys.iter().cloned()));
    }
}
