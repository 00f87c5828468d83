//! A hash table with one entry for each user key, bounded in bytes.
//!
//! A large store has millions of keys, and most entries take some 40 bytes. So entries have no allocation
//! of their own: they are appended to an arena, and the table holds their offsets. Each shard has a young and
//! an old arena. A hit moves an entry to the young one; when that is full, or at [`ArenaTable::expire`], the old
//! one is evicted whole.

use std::sync::{Mutex, MutexGuard};

use hashbrown::HashTable;
use proa_etcd_store::VERSION_SUFFIX_BYTES;

use super::hasher::SeededHasher;
use crate::lock;

/// Parts with a lock each, so that readers seldom meet.
const SHARDS: usize = 16;
/// Length of the three numbers before the bytes of an entry.
const HEADER_BYTES: usize = 8 + 2 + 2;
/// What an entry takes in the table of offsets.
const OFFSET_BYTES: usize = 8;

/// A cached version of a user key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CachedEntry<'a> {
    /// The stored key.
    pub key: &'a [u8],
    /// The stored record, or a part of it.
    pub record: &'a [u8],
    /// Number of a write after which this was the newest version.
    pub write: u64,
}

/// Cached versions by their key prefix: see [`key_prefix`].
pub(super) struct ArenaTable {
    shards: Vec<Mutex<Shard>>,
    hasher: SeededHasher,
    arena_bytes: usize,
}

/// The arena that is being filled, and the one that is evicted next.
#[derive(Default)]
struct Shard {
    young: Arena,
    old: Arena,
    /// Whether the young arena has overflowed since the last expiry.
    is_full: bool,
}

#[derive(Default)]
struct Arena {
    /// Where entries begin.
    offsets: HashTable<u32>,
    /// For each entry its write, two lengths, the stored key and the record.
    bytes: Vec<u8>,
}

impl ArenaTable {
    /// At most some `bytes` are taken.
    pub fn new(bytes: usize, hasher: SeededHasher) -> Self {
        let arena_bytes = (bytes / SHARDS / 2).min(u32::MAX as usize);
        Self { shards: (0..SHARDS).map(|_| Mutex::default()).collect(), hasher, arena_bytes }
    }

    /// The part of a key, locked, and its hash there.
    fn shard(&self, prefix: &[u8]) -> (MutexGuard<'_, Shard>, u64) {
        let hash = self.hasher.hash(prefix);
        (lock(&self.shards[shard_of(hash)]), hash)
    }

    /// Passes the entry of a prefix to `read`, and marks it as recently used.
    pub fn get<T>(&self, prefix: &[u8], read: impl FnOnce(CachedEntry<'_>) -> T) -> Option<T> {
        let (mut shard, hash) = self.shard(prefix);
        if let Some(offset) = shard.young.find(hash, prefix) {
            return Some(read(shard.young.at(offset)));
        }
        let offset = shard.old.find(hash, prefix)?;
        let Shard { young, old, .. } = &mut *shard;
        let entry = old.at(offset);
        let taken = read(entry);
        young.add(hash, entry, &self.hasher);
        old.forget(hash, prefix);
        self.turn(&mut shard);
        Some(taken)
    }

    /// Inserts or replaces the entry of a prefix if `is_wanted`, which is called under the shard's lock
    /// and told whether the prefix has an entry.
    pub fn put(&self, entry: CachedEntry<'_>, is_wanted: impl FnOnce(bool) -> bool) {
        self.put_if(entry, |is_cached, _| is_wanted(is_cached));
    }

    /// Replaces the entry of a prefix, but inserts one only until the shard's first arena is full.
    pub fn offer(&self, entry: CachedEntry<'_>) {
        self.put_if(entry, |is_cached, shard| {
            let size = shard.young.size() + entry.size() + OFFSET_BYTES;
            is_cached || (!shard.is_full && size <= self.arena_bytes)
        });
    }

    fn put_if(&self, entry: CachedEntry<'_>, is_wanted: impl FnOnce(bool, &Shard) -> bool) {
        let prefix = entry.prefix();
        let (mut shard, hash) = self.shard(prefix);
        let young = shard.young.find(hash, prefix);
        let old = if young.is_none() { shard.old.find(hash, prefix) } else { None };
        if !is_wanted(young.or(old).is_some(), &shard) {
            return;
        }
        let is_too_long = entry.key.len().max(entry.record.len()) > usize::from(u16::MAX)
            || entry.size() > self.arena_bytes;
        match young {
            Some(offset) if !is_too_long && shard.young.replace(offset, entry) => return,
            Some(_) => shard.young.forget(hash, prefix),
            None if old.is_some() => shard.old.forget(hash, prefix),
            None => {}
        }
        if !is_too_long {
            shard.young.add(hash, entry, &self.hasher);
            self.turn(&mut shard);
        }
    }

    /// Removes the entry of a prefix if `is_it` accepts it.
    pub fn remove(&self, prefix: &[u8], is_it: impl Fn(CachedEntry<'_>) -> bool) {
        let (mut shard, hash) = self.shard(prefix);
        let Shard { young, old, .. } = &mut *shard;
        for arena in [young, old] {
            if arena.find(hash, prefix).is_some_and(|offset| is_it(arena.at(offset))) {
                arena.forget(hash, prefix);
            }
        }
    }

    /// Evicts the entries that were not used since the last call, and frees their memory.
    pub fn expire(&self) {
        for shard in &self.shards {
            let mut shard = lock(shard);
            let old = std::mem::take(&mut shard.young);
            let expired = std::mem::replace(&mut *shard, Shard { old, ..Shard::default() });
            // Readers do not wait while a large arena is freed.
            drop(shard);
            drop(expired);
        }
    }

    /// Forgets the old arena once the young one is full.
    fn turn(&self, shard: &mut Shard) {
        if shard.young.size() > self.arena_bytes {
            std::mem::swap(&mut shard.young, &mut shard.old);
            shard.young.offsets.clear();
            shard.young.bytes.clear();
            shard.is_full = true;
        }
    }
}

/// The tables use the bits at both ends of a hash.
fn shard_of(hash: u64) -> usize {
    (hash >> 32) as usize % SHARDS
}

/// The bounds of the versions of user keys.
pub(super) const VERSIONS: [&[u8]; 2] = [b"K", b"L"];

/// The prefix that the stored keys of all versions of a user key share.
pub(super) fn key_prefix(key: &[u8]) -> &[u8] {
    &key[..key.len().saturating_sub(VERSION_SUFFIX_BYTES)]
}

impl<'a> CachedEntry<'a> {
    fn size(&self) -> usize {
        HEADER_BYTES + self.key.len() + self.record.len()
    }

    fn prefix(&self) -> &'a [u8] {
        key_prefix(self.key)
    }

    /// The entry that begins at `offset`.
    fn read(bytes: &'a [u8], offset: u32) -> Self {
        let (header, rest) = bytes[offset as usize..].split_at(HEADER_BYTES);
        let number = |of: &[u8]| of.iter().rfold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let (key, rest) = rest.split_at(number(&header[8..10]) as usize);
        Self { key, record: &rest[..number(&header[10..]) as usize], write: number(&header[..8]) }
    }

    /// Fills the first bytes of `offset`.
    fn write(&self, offset: &mut [u8]) {
        let (header, rest) = offset.split_at_mut(HEADER_BYTES);
        header[..8].copy_from_slice(&self.write.to_le_bytes());
        header[8..10].copy_from_slice(&(self.key.len() as u16).to_le_bytes());
        header[10..].copy_from_slice(&(self.record.len() as u16).to_le_bytes());
        let (key, rest) = rest.split_at_mut(self.key.len());
        key.copy_from_slice(self.key);
        rest[..self.record.len()].copy_from_slice(self.record);
    }
}

impl Arena {
    fn size(&self) -> usize {
        self.bytes.len() + self.offsets.len() * OFFSET_BYTES
    }

    fn at(&self, offset: u32) -> CachedEntry<'_> {
        CachedEntry::read(&self.bytes, offset)
    }

    fn find(&self, hash: u64, prefix: &[u8]) -> Option<u32> {
        self.offsets.find(hash, |offset| self.at(*offset).prefix() == prefix).copied()
    }

    /// Adds an entry whose prefix is not here.
    fn add(&mut self, hash: u64, entry: CachedEntry<'_>, hasher: &SeededHasher) {
        let Self { offsets, bytes } = self;
        let offset = bytes.len();
        bytes.resize(offset + entry.size(), 0);
        entry.write(&mut bytes[offset..]);
        offsets.insert_unique(hash, offset as u32, |offset| {
            hasher.hash(CachedEntry::read(bytes, *offset).prefix())
        });
    }

    /// Puts another entry of the same prefix at `offset`; `false` if it does not fit there.
    fn replace(&mut self, offset: u32, entry: CachedEntry<'_>) -> bool {
        let fits = entry.size() <= self.at(offset).size();
        if fits {
            entry.write(&mut self.bytes[offset as usize..]);
        }
        fits
    }

    /// Its bytes stay until the arena is forgotten.
    fn forget(&mut self, hash: u64, prefix: &[u8]) {
        let Self { offsets, bytes } = self;
        if let Ok(slot) =
            offsets.find_entry(hash, |offset| CachedEntry::read(bytes, *offset).prefix() == prefix)
        {
            slot.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stored key of the user key `number`, and what all of its versions share.
    fn key(number: u64, revision: u64) -> (Vec<u8>, Vec<u8>) {
        let prefix = [&b"K"[..], number.to_string().as_bytes(), &[0, 1]].concat();
        ([&prefix[..], &(!revision).to_be_bytes(), &[0xFF; 4], &[0]].concat(), prefix)
    }

    #[test]
    fn memory_is_bounded_and_what_is_used_stays() {
        let entries = ArenaTable::new(1 << 20, SeededHasher::new(1));
        let put = |number, revision, record: &[u8]| {
            let key = key(number, revision).0;
            entries.put(CachedEntry { key: &key, record, write: revision }, |_| true);
        };
        put(0, 1, &[1; 100]);
        for number in 1..20_000 {
            put(number, number, &[0; 100]);
            let hot = entries.get(&key(0, 1).1, |entry| entry.record.to_vec());
            assert_eq!(hot.as_deref(), Some(&[1; 100][..]), "after {number}");
        }
        assert_eq!(entries.get(&key(1, 1).1, |_| ()), None);
        let bytes = |shard: &Mutex<Shard>| {
            let shard = lock(shard);
            shard.young.size() + shard.old.size()
        };
        assert!(entries.shards.iter().map(bytes).sum::<usize>() <= 1 << 20);
    }

    #[test]
    fn offered_entries_fill_free_memory_and_evict_nothing() {
        let entries = ArenaTable::new(1 << 20, SeededHasher::new(1));
        let offer = |number, write| {
            entries.offer(CachedEntry { key: &key(number, write).0, record: &[0; 100], write });
        };
        (0..20_000).for_each(|number| offer(number, 1));
        offer(0, 2);
        let write = |number| entries.get(&key(number, 1).1, |entry| entry.write);
        assert_eq!([0, 1, 19_999].map(write), [Some(2), Some(1), None]);
    }

    #[test]
    fn entries_that_are_not_used_between_two_expiries_release_their_memory() {
        let entries = ArenaTable::new(1 << 20, SeededHasher::new(1));
        let offer =
            |number| entries.offer(CachedEntry { key: &key(number, 1).0, record: &[0; 100], write: 1 });
        let has = |number| entries.get(&key(number, 1).1, |_| ()).is_some();
        (0..1000).for_each(offer);
        entries.expire();
        offer(1000);
        assert!(has(0));
        entries.expire();
        let capacity = |shard: &Mutex<Shard>| {
            let shard = lock(shard);
            shard.young.bytes.capacity() + shard.old.bytes.capacity()
        };
        assert!(entries.shards.iter().map(capacity).sum::<usize>() < 1000);
        assert_eq!([0, 1, 1000].map(has), [true, false, true]);
    }

    #[test]
    fn an_entry_takes_the_place_of_the_last_one_whatever_their_lengths() {
        let entries = ArenaTable::new(1 << 20, SeededHasher::new(1));
        for (revision, length) in [5, 5, 3, 9, 0, 70_000, 4].into_iter().enumerate() {
            let ((key, prefix), record) = (key(7, revision as u64), vec![revision as u8; length]);
            entries.put(CachedEntry { key: &key, record: &record, write: 1 }, |_| true);
            let entry = entries.get(&prefix, |entry| (entry.key.to_vec(), entry.record.to_vec()));
            // What is too long is not kept, nor what it replaced.
            assert_eq!(entry, (length < 70_000).then_some((key, record)), "{length} bytes");
        }
    }

    #[test]
    fn a_subject_is_forgotten_only_with_its_entry() {
        let entries = ArenaTable::new(1 << 20, SeededHasher::new(1));
        let (key, prefix) = key(7, 2);
        entries.put(CachedEntry { key: &key, record: &[1], write: 1 }, |is_cached| !is_cached);
        entries.put(CachedEntry { key: &key, record: &[2], write: 2 }, |is_cached| !is_cached);
        entries.remove(&prefix, |entry| entry.write == 2);
        assert_eq!(entries.get(&prefix, |entry| entry.write), Some(1));
        entries.remove(&prefix, |entry| entry.write == 1);
        assert_eq!(entries.get(&prefix, |entry| entry.write), None);
    }
}
