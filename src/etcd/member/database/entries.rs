//! Stored entries in little memory, one for each of many keys.
//!
//! A large store has millions of keys, and of most no more than some 40 bytes are kept. So
//! entries have no allocation of their own: they lie one behind the other in a few
//! buffers, and a table knows where. What was longest not used is forgotten first.

use std::hash::{BuildHasher as _, RandomState};
use std::hint::black_box;
use std::sync::{Mutex, MutexGuard};

use hashbrown::HashTable;
use proa_etcd_store::VERSION_SUFFIX_BYTES;

use crate::lock;

/// Parts with a lock each, so that readers seldom meet.
const SHARDS: usize = 16;
/// Length of the three numbers before the bytes of an entry.
const HEADER_BYTES: usize = 8 + 2 + 2;
/// What an entry takes in the table of places.
const PLACE_BYTES: usize = 8;
/// Subjects that are looked at while all readers wait: some microseconds.
pub(super) const AHEAD_AT_ONCE: usize = 64;
/// What the processor takes from memory at once.
pub(super) const CACHE_LINE_BYTES: usize = 64;

/// An entry as it is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Known<'a> {
    /// The stored key.
    pub key: &'a [u8],
    /// The stored record, or a part of it.
    pub record: &'a [u8],
    /// The last write before this was known.
    pub write: u64,
}

/// Entries by their subject: see [`subject_of`].
pub(super) struct Entries {
    shards: Vec<Mutex<Shard>>,
    hasher: RandomState,
    half_bytes: usize,
}

/// The half that is filled, and the one that is forgotten next.
#[derive(Default)]
struct Shard {
    young: Half,
    old: Half,
}

#[derive(Default)]
struct Half {
    /// Where entries begin.
    places: HashTable<u32>,
    /// For each entry its write, two lengths, the stored key and the record.
    bytes: Vec<u8>,
}

impl Entries {
    /// At most some `bytes` are taken.
    pub fn new(bytes: usize) -> Self {
        let half_bytes = (bytes / SHARDS / 2).min(u32::MAX as usize);
        Self {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            hasher: RandomState::new(),
            half_bytes,
        }
    }

    /// The part of a key, locked, and its hash there.
    fn shard(&self, subject: &[u8]) -> (MutexGuard<'_, Shard>, u64) {
        let hash = self.hasher.hash_one(subject);
        (lock(&self.shards[shard_of(hash)]), hash)
    }

    /// Brings what is known of these subjects into the processor's cache.
    ///
    /// Among millions of entries a search waits for memory three times. The processor waits for many at
    /// once if little else lies between them, and no lock. Everybody else holds one lock at a time.
    pub fn look_ahead(&self, subjects: &[impl AsRef<[u8]>]) {
        for subjects in subjects.chunks(AHEAD_AT_ONCE).filter(|subjects| subjects.len() > 1) {
            let hashes: Vec<u64> =
                subjects.iter().map(|subject| self.hasher.hash_one(subject.as_ref())).collect();
            let shards: Vec<_> = self.shards.iter().map(lock).collect();
            let mut found = Vec::with_capacity(hashes.len());
            for hash in hashes {
                let Shard { young, old } = &*shards[shard_of(hash)];
                found.extend(young.guess(hash).or_else(|| old.guess(hash)));
            }
            let found: Vec<_> = found.into_iter().map(|(bytes, place)| &bytes[*place as usize..]).collect();
            for bytes in found {
                black_box([bytes.first().copied(), bytes.get(CACHE_LINE_BYTES).copied()]);
            }
        }
    }

    /// What `read` makes of what is known, which is kept for longer.
    pub fn get<T>(&self, subject: &[u8], read: impl FnOnce(Known<'_>) -> T) -> Option<T> {
        let (mut shard, hash) = self.shard(subject);
        if let Some(place) = shard.young.find(hash, subject) {
            return Some(read(shard.young.at(place)));
        }
        let place = shard.old.find(hash, subject)?;
        let Shard { young, old } = &mut *shard;
        let known = old.at(place);
        let taken = read(known);
        young.add(hash, known, &self.hasher);
        old.forget(hash, subject);
        self.turn(&mut shard);
        Some(taken)
    }

    /// Puts an entry in place of the one that is known of its subject, if `is_wanted`: that is asked
    /// under the lock, and told whether one is known.
    pub fn put(&self, known: Known<'_>, is_wanted: impl FnOnce(bool) -> bool) {
        let subject = known.subject();
        let (mut shard, hash) = self.shard(subject);
        let young = shard.young.find(hash, subject);
        let old = if young.is_none() { shard.old.find(hash, subject) } else { None };
        if !is_wanted(young.or(old).is_some()) {
            return;
        }
        let is_too_long =
            known.key.len().max(known.record.len()) > usize::from(u16::MAX) || known.size() > self.half_bytes;
        match young {
            Some(place) if !is_too_long && shard.young.replace(place, known) => return,
            Some(_) => shard.young.forget(hash, subject),
            None if old.is_some() => shard.old.forget(hash, subject),
            None => {}
        }
        if !is_too_long {
            shard.young.add(hash, known, &self.hasher);
            self.turn(&mut shard);
        }
    }

    /// Forgets a subject, if `is_it` says so of what is known.
    pub fn remove(&self, subject: &[u8], is_it: impl Fn(Known<'_>) -> bool) {
        let (mut shard, hash) = self.shard(subject);
        let Shard { young, old } = &mut *shard;
        for half in [young, old] {
            if half.find(hash, subject).is_some_and(|place| is_it(half.at(place))) {
                half.forget(hash, subject);
            }
        }
    }

    /// Forgets the old half once the young one is full.
    fn turn(&self, shard: &mut Shard) {
        if shard.young.size() > self.half_bytes {
            std::mem::swap(&mut shard.young, &mut shard.old);
            shard.young.places.clear();
            shard.young.bytes.clear();
        }
    }
}

/// The tables use the bits at both ends of a hash.
fn shard_of(hash: u64) -> usize {
    (hash >> 32) as usize % SHARDS
}

/// The bounds of the versions of user keys.
pub(super) const VERSIONS: [&[u8]; 2] = [b"K", b"L"];

/// What the stored keys of all versions of a user key share.
pub(super) fn subject_of(key: &[u8]) -> &[u8] {
    &key[..key.len().saturating_sub(VERSION_SUFFIX_BYTES)]
}

impl<'a> Known<'a> {
    fn size(&self) -> usize {
        HEADER_BYTES + self.key.len() + self.record.len()
    }

    fn subject(&self) -> &'a [u8] {
        subject_of(self.key)
    }

    /// The entry that begins at `place`.
    fn read(bytes: &'a [u8], place: u32) -> Self {
        let (header, rest) = bytes[place as usize..].split_at(HEADER_BYTES);
        let number = |of: &[u8]| of.iter().rfold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let (key, rest) = rest.split_at(number(&header[8..10]) as usize);
        Self { key, record: &rest[..number(&header[10..]) as usize], write: number(&header[..8]) }
    }

    /// Fills the first bytes of `place`.
    fn write(&self, place: &mut [u8]) {
        let (header, rest) = place.split_at_mut(HEADER_BYTES);
        header[..8].copy_from_slice(&self.write.to_le_bytes());
        header[8..10].copy_from_slice(&(self.key.len() as u16).to_le_bytes());
        header[10..].copy_from_slice(&(self.record.len() as u16).to_le_bytes());
        let (key, rest) = rest.split_at_mut(self.key.len());
        key.copy_from_slice(self.key);
        rest[..self.record.len()].copy_from_slice(self.record);
    }
}

impl Half {
    fn size(&self) -> usize {
        self.bytes.len() + self.places.len() * PLACE_BYTES
    }

    fn at(&self, place: u32) -> Known<'_> {
        Known::read(&self.bytes, place)
    }

    fn find(&self, hash: u64, subject: &[u8]) -> Option<u32> {
        self.places.find(hash, |place| self.at(*place).subject() == subject).copied()
    }

    /// Where the entry with this hash probably is; neither the place nor the entry is read yet.
    fn guess(&self, hash: u64) -> Option<(&[u8], &u32)> {
        Some((&self.bytes, self.places.find(hash, |_| true)?))
    }

    /// Adds an entry whose subject is not here.
    fn add(&mut self, hash: u64, known: Known<'_>, hasher: &RandomState) {
        let Self { places, bytes } = self;
        let place = bytes.len();
        bytes.resize(place + known.size(), 0);
        known.write(&mut bytes[place..]);
        places
            .insert_unique(hash, place as u32, |place| hasher.hash_one(Known::read(bytes, *place).subject()));
    }

    /// Puts another entry of the same subject at `place`; `false` if it does not fit there.
    fn replace(&mut self, place: u32, known: Known<'_>) -> bool {
        let fits = known.size() <= self.at(place).size();
        if fits {
            known.write(&mut self.bytes[place as usize..]);
        }
        fits
    }

    /// Its bytes stay until the half is forgotten.
    fn forget(&mut self, hash: u64, subject: &[u8]) {
        let Self { places, bytes } = self;
        if let Ok(entry) = places.find_entry(hash, |place| Known::read(bytes, *place).subject() == subject) {
            entry.remove();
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
        let entries = Entries::new(1 << 20);
        let put = |number, revision, record: &[u8]| {
            let key = key(number, revision).0;
            entries.put(Known { key: &key, record, write: revision }, |_| true);
        };
        put(0, 1, &[1; 100]);
        for number in 1..20_000 {
            put(number, number, &[0; 100]);
            let hot = entries.get(&key(0, 1).1, |known| known.record.to_vec());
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
    fn an_entry_takes_the_place_of_the_last_one_whatever_their_lengths() {
        let entries = Entries::new(1 << 20);
        for (revision, length) in [5, 5, 3, 9, 0, 70_000, 4].into_iter().enumerate() {
            let ((key, prefix), record) = (key(7, revision as u64), vec![revision as u8; length]);
            entries.put(Known { key: &key, record: &record, write: 1 }, |_| true);
            let known = entries.get(&prefix, |known| (known.key.to_vec(), known.record.to_vec()));
            // What is too long is not kept, nor what it replaced.
            assert_eq!(known, (length < 70_000).then_some((key, record)), "{length} bytes");
        }
    }

    #[test]
    fn a_look_ahead_at_what_is_known_forgotten_or_new_changes_nothing() {
        let entries = Entries::new(64 << 10);
        for number in 0..3000 {
            entries.put(Known { key: &key(number, 1).0, record: &[], write: 1 }, |_| true);
        }
        let halves = |shard: MutexGuard<'_, Shard>| [shard.young.bytes.clone(), shard.old.bytes.clone()];
        let all = || entries.shards.iter().map(lock).map(halves).collect::<Vec<_>>();
        let before = all();
        entries.look_ahead(&(0..4000).map(|number| key(number, 1).1).collect::<Vec<_>>());
        assert_eq!(all(), before);
    }

    #[test]
    fn a_subject_is_forgotten_only_with_its_entry() {
        let entries = Entries::new(1 << 20);
        let (key, prefix) = key(7, 2);
        entries.put(Known { key: &key, record: &[1], write: 1 }, |is_known| !is_known);
        entries.put(Known { key: &key, record: &[2], write: 2 }, |is_known| !is_known);
        entries.remove(&prefix, |known| known.write == 2);
        assert_eq!(entries.get(&prefix, |known| known.write), Some(1));
        entries.remove(&prefix, |known| known.write == 1);
        assert_eq!(entries.get(&prefix, |known| known.write), None);
    }
}
