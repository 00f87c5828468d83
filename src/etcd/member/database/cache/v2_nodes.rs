//! A cache of the v2 tree's nodes, with CLOCK eviction.
//!
//! Each v2 write returns the old value, and the applier would wait for the disk if that were in a file.
//! etcd keeps the whole tree in memory; this keeps as much of it as fits.

use std::sync::{Mutex, MutexGuard};

use hashbrown::HashTable;
use proa_etcd_store::Entry;
use proa_etcd_store::v2::NODES;

use super::hasher::SeededHasher;
use crate::lock;

/// Parts with a lock each. A part of millions of nodes moves to a larger table in milliseconds.
const SHARDS: usize = 64;
/// No node takes more than one of so many parts of its shard: it would push too many out.
const LARGEST_SHARE: usize = 8;
/// What a node takes beside its bytes, in a table that is half full.
const PLACE_BYTES: usize = 2 * size_of::<Node>();
/// A table with room for so many times its nodes becomes smaller.
const SPARSE: usize = 8;

/// Cached nodes by their stored keys.
pub(super) struct NodeCache {
    shards: Vec<Mutex<Shard>>,
    hasher: SeededHasher,
    shard_bytes: usize,
    /// The first stored key that was not learnt; nothing when all were, or memory is full.
    unread: Mutex<Option<Vec<u8>>>,
}

#[derive(Default)]
struct Shard {
    nodes: HashTable<Node>,
    bytes: usize,
    /// The place in the table that was last asked to make way.
    hand: usize,
}

struct Node {
    /// A table that grows needs no look at the key.
    hash: u32,
    key_bytes: u16,
    /// Whether it was read since it was last asked to make way.
    is_used: bool,
    /// The last write before this was known.
    write: u64,
    /// The stored key, then the record.
    bytes: Box<[u8]>,
}

impl NodeCache {
    /// At most some `bytes` are taken.
    pub fn new(bytes: usize, hasher: SeededHasher) -> Self {
        Self {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            hasher,
            shard_bytes: bytes / SHARDS,
            unread: Mutex::new(Some(NODES[0].to_vec())),
        }
    }

    /// The number of a key's part, and its hash there.
    fn hash(&self, key: &[u8]) -> (usize, u32) {
        let hash = self.hasher.hash(key);
        ((hash >> 32) as usize % SHARDS, hash as u32)
    }

    /// The part of a key, locked, and its hash there.
    fn shard(&self, key: &[u8]) -> (MutexGuard<'_, Shard>, u32) {
        let (shard, hash) = self.hash(key);
        (lock(&self.shards[shard]), hash)
    }

    /// The record that a view after the write `seen` has; nothing if that is not known.
    pub fn get(&self, key: &[u8], seen: u64) -> Option<Vec<u8>> {
        let (mut shard, hash) = self.shard(key);
        let node = shard.nodes.find_mut(spread(hash), |node| node.is(hash, key))?;
        node.is_used = true;
        (node.write <= seen).then(|| node.bytes[key.len()..].to_vec())
    }

    /// Keeps the record that a node has after this write, or its end, if `is_newest`: that is asked under
    /// the lock. Returns whether there was room beside the others.
    pub fn put(
        &self,
        key: &[u8],
        record: Option<&[u8]>,
        write: u64,
        is_newest: impl FnOnce() -> bool,
    ) -> bool {
        let (mut shard, hash) = self.shard(key);
        if !is_newest() {
            return true;
        }
        if let Some(node) = shard.nodes.find_mut(spread(hash), |node| node.is(hash, key))
            && let Some(record) = record.filter(|record| key.len() + record.len() == node.bytes.len())
        {
            // Its place was just read: another one would have to come from far memory.
            node.bytes[key.len()..].copy_from_slice(record);
            node.write = write;
            return true;
        }
        let is_used = shard.remove(hash, key).is_some_and(|old| old.is_used);
        let fits =
            |record: &&[u8]| PLACE_BYTES + key.len() + record.len() <= self.shard_bytes / LARGEST_SHARE;
        let (Some(record), Ok(key_bytes)) = (record.filter(fits), u16::try_from(key.len())) else {
            shard.shrink();
            return true;
        };
        let node = Node { hash, key_bytes, is_used, write, bytes: [key, record].concat().into() };
        let most_bytes = self.shard_bytes - node.size();
        let has_room = shard.bytes <= most_bytes;
        shard.make_way(most_bytes);
        shard.bytes += node.size();
        shard.nodes.insert_unique(spread(hash), node, Node::place);
        has_room
    }

    /// Goes on reading the nodes of a database that was opened, until memory is full. `some_from` gives a
    /// few from a stored key on, as they are after the last write. `false` if there is nothing to do.
    pub fn learn<I>(&self, last_write: u64, some_from: impl FnOnce(&[u8]) -> I) -> bool
    where
        I: Iterator<Item = Entry>,
    {
        let mut unread = lock(&self.unread);
        let Some(from) = unread.take() else { return false };
        for (mut key, record) in some_from(&from) {
            if !self.put(&key, Some(&record), last_write, || true) {
                *unread = None;
                break;
            }
            key.push(0);
            *unread = Some(key);
        }
        unread.is_some()
    }
}

/// The table uses the bits at both ends of a hash.
fn spread(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

impl Node {
    fn is(&self, hash: u32, key: &[u8]) -> bool {
        self.hash == hash && self.bytes[..usize::from(self.key_bytes)] == *key
    }

    fn place(&self) -> u64 {
        spread(self.hash)
    }

    fn size(&self) -> usize {
        PLACE_BYTES + self.bytes.len()
    }
}

impl Shard {
    fn remove(&mut self, hash: u32, key: &[u8]) -> Option<Node> {
        let (node, _) = self.nodes.find_entry(spread(hash), |node| node.is(hash, key)).ok()?.remove();
        self.bytes -= node.size();
        Some(node)
    }

    fn shrink(&mut self) {
        if self.nodes.len() < self.nodes.capacity() / SPARSE {
            self.nodes.shrink_to_fit(Node::place);
        }
    }

    /// Goes round and forgets what was not read since the last round, until so many bytes are left.
    fn make_way(&mut self, most_bytes: usize) {
        while self.bytes > most_bytes {
            self.hand = (self.hand + 1) % self.nodes.num_buckets();
            if let Ok(mut place) = self.nodes.get_bucket_entry(self.hand)
                && !std::mem::take(&mut place.get_mut().is_used)
            {
                self.bytes -= place.remove().0.size();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: usize) -> Vec<u8> {
        [NODES[0], format!("/{number:06}").as_bytes()].concat()
    }

    /// Bytes of all nodes, and places in all tables.
    fn taken(nodes: &NodeCache) -> [usize; 2] {
        let of = |shard| {
            let shard: MutexGuard<'_, Shard> = lock(shard);
            assert_eq!(shard.bytes, shard.nodes.iter().map(Node::size).sum::<usize>());
            [shard.bytes, shard.nodes.capacity()]
        };
        nodes.shards.iter().map(of).fold([0; 2], |sum, one| [sum[0] + one[0], sum[1] + one[1]])
    }

    #[test]
    fn a_node_is_known_from_its_writing_until_its_end() {
        let nodes = NodeCache::new(1 << 20, SeededHasher::new(1));
        for (write, length) in (1..).zip([9, 0, 1900, 2100, 5, 5]) {
            let record = vec![write as u8; length];
            nodes.put(&key(0), Some(&record), write, || true);
            // What is too long is not kept, nor what it replaced.
            assert_eq!(nodes.get(&key(0), write), (length < 2100).then_some(record), "{length} bytes");
            assert_eq!(nodes.get(&key(0), write - 1), None, "an older view has another one");
        }
        nodes.put(&key(0), Some(b"older"), 4, || false);
        assert_eq!(nodes.get(&key(0), 6), Some(vec![6; 5]));
        nodes.put(&key(0), None, 7, || true);
        assert_eq!(nodes.get(&key(0), 7), None);
    }

    #[test]
    fn memory_is_bounded_and_what_is_used_stays() {
        let nodes = NodeCache::new(1 << 20, SeededHasher::new(1));
        nodes.put(&key(0), Some(&[1; 100]), 1, || true);
        for number in 1..20_000 {
            assert_eq!(nodes.get(&key(0), 1), Some(vec![1; 100]), "before {number}");
            nodes.put(&key(number), Some(&[0; 100]), 1, || true);
        }
        let [bytes, _] = taken(&nodes);
        assert!((1_000_000..=1 << 20).contains(&bytes), "{bytes}");
    }

    #[test]
    fn what_is_replaced_or_deleted_gives_its_memory_back() {
        let nodes = NodeCache::new(1 << 30, SeededHasher::new(1));
        for length in [50, 300, 20] {
            for number in 0..20_000 {
                nodes.put(&key(number), Some(&vec![0; length]), 1, || true);
            }
            assert_eq!(taken(&nodes)[0], 20_000 * (PLACE_BYTES + key(0).len() + length));
        }
        for number in 0..20_000 {
            nodes.put(&key(number), None, 2, || true);
        }
        let [bytes, places] = taken(&nodes);
        assert!(bytes == 0 && places < SHARDS * SPARSE, "{bytes} bytes, {places} places");
    }

    #[test]
    fn a_tree_is_learnt_to_its_end_or_until_memory_is_full() {
        let stored: Vec<Entry> = (0..10_000).map(|number| (key(number), vec![number as u8; 200])).collect();
        for (bytes, want) in [(1 << 30, 10_000..10_001), (1 << 20, 1_000..4_000)] {
            let nodes = NodeCache::new(bytes, SeededHasher::new(1));
            let some_from = |from: &[u8]| {
                stored[stored.partition_point(|(key, _)| key[..] < *from)..].iter().take(100).cloned()
            };
            let steps = (0..1000).take_while(|_| nodes.learn(1, some_from)).count();
            let known =
                stored.iter().filter(|(key, record)| nodes.get(key, 1).as_ref() == Some(record)).count();
            assert!(want.contains(&known) && steps == known / 100, "{known} in {steps} steps");
            assert!(!nodes.learn(1, some_from), "it is done once");
        }
    }
}
