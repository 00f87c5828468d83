//! The cache's invariant over RocksDB, on one thread and in races. The simulation checks it over its own storage.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::sync::atomic::AtomicBool;

use proa_etcd_store::MemView;
use proa_etcd_store::v2::event_key;
use proptest::prelude::*;
use tempfile::{TempDir, tempdir};

use super::*;
use crate::database::{Database, DatabaseOptions};

/// User keys, and v2 nodes, that the random tests and the race use: few, so that readers and writes meet.
const KEYS: u32 = 3;

/// Options with so many bytes for heads, and for each of the other parts but the Bloom filter.
fn options(heads_bytes: usize, others_bytes: usize) -> CacheOptions {
    CacheOptions {
        heads_bytes,
        records_bytes: others_bytes,
        nodes_bytes: others_bytes * 32,
        event_lengths_bytes: others_bytes,
        misses_before_scan: 3,
        ..CacheOptions::of_memory(0, 1)
    }
}

/// A cold cache over a database that holds `stored`.
fn cached(stored: &Writes, options: CacheOptions) -> (Cached<Database>, TempDir) {
    let dir = tempdir().unwrap();
    let database = Database::open(&dir.path().join("db"), DatabaseOptions::default()).unwrap();
    database.write(stored);
    (Cached::new(database, options), dir)
}

/// The bounds of a user key's versions.
fn bounds(key: u32) -> [Vec<u8>; 2] {
    [1, 2].map(|end| [format!("K{key}").as_bytes(), &[0, end]].concat())
}

fn version(key: u32, revision: u64, value_bytes: usize) -> Entry {
    let stored = [&bounds(key)[0][..], &(!revision).to_be_bytes(), &[0xFF; 4], &[0]].concat();
    (stored, [&[1, revision as u8 & 0x7F, 0][..], &vec![revision as u8; value_bytes]].concat())
}

fn node(key: u32) -> Vec<u8> {
    format!("Vn\0\x01/{key:04}").into_bytes()
}

/// A write of a v2 event and, for each key, of a version and a node with a value of that length, or with
/// `None` of their deletion.
fn batch(stored: &dyn View, revision: u64, changes: &[(u32, Option<usize>)]) -> Writes {
    let mut writes = Writes::default();
    for &(key, value_bytes) in changes {
        let [from, end] = bounds(key);
        match value_bytes {
            Some(value_bytes) => {
                let (stored, record) = version(key, revision, value_bytes);
                writes.put(node(key), record.clone());
                writes.put(stored, record);
            }
            None => {
                stored.keys(&from, &end).for_each(|version| writes.delete(version));
                writes.delete(node(key));
            }
        }
    }
    writes.put(event_key(revision), vec![0; revision as usize % 7]);
    writes
}

/// Compares each kind of cached read of a key with `want`, and the events from `revision` on.
fn check(view: &dyn View, want: &dyn View, key: u32, revision: u64) {
    let [from, end] = bounds(key);
    assert_eq!(view.first_head(&from, &end), want.first_head(&from, &end), "head of key {key}");
    assert_eq!(view.first(&from, &end), want.first(&from, &end), "record of key {key}");
    assert_eq!(view.get(&node(key)), want.get(&node(key)), "node {key}");
    let [from, end] = [revision, u64::MAX].map(event_key);
    assert!(view.lengths(&from, &end).eq(want.lengths(&from, &end)), "events from {revision} on");
}

#[derive(Clone, Debug)]
enum Step {
    Write(Vec<(u32, Option<usize>)>),
    Read(u32, prop::sample::Index),
    WarmUp,
    Expire,
}

fn step() -> impl Strategy<Value = Step> {
    let value_bytes = prop::option::weighted(0.7, prop::sample::select(vec![0, 9, 30, 5000]));
    prop_oneof![
        2 => prop::collection::vec((0..KEYS, value_bytes), 0..4).prop_map(Step::Write),
        4 => (0..KEYS, any::<prop::sample::Index>()).prop_map(|(key, view)| Step::Read(key, view)),
        1 => Just(Step::WarmUp),
        1 => Just(Step::Expire),
    ]
}

/// Runs the steps over a cold cache, and compares every read with a model.
fn check_steps(database: &Database, steps: Vec<Step>, options: CacheOptions, starts_empty: bool) {
    let mut model = MemView::default();
    let mut reset = Writes::default();
    database.snapshot().keys(b"", b"\xFF").for_each(|key| reset.delete(key));
    database.write(&reset);
    if !starts_empty {
        let stored = batch(&model, 1, &[(1, Some(9))]);
        database.write(&stored);
        model.apply(&stored);
    }
    let database = Cached::new(database.clone(), options);
    let mut views = vec![(database.snapshot(), model.clone())];
    for (revision, step) in (2..).zip(steps) {
        match step {
            Step::Write(changes) => {
                let writes = batch(&model, revision, &changes);
                database.write(&writes);
                model.apply(&writes);
                views.push((database.snapshot(), model.clone()));
            }
            Step::Read(key, index) => {
                for (view, model) in [index.get(&views), views.last().unwrap()] {
                    check(view, model, key, revision / 2);
                }
            }
            Step::WarmUp => drop(database.warm_up(1)),
            Step::Expire => database.expire(),
        }
    }
}

#[test]
fn every_view_reads_what_was_newest_when_it_was_taken() {
    // One database for all cases: opening and closing it takes many syncs.
    let dir = tempdir().unwrap();
    let database = Database::open(&dir.path().join("db"), DatabaseOptions::default()).unwrap();
    let size = || prop::sample::select(vec![0, 2 << 10, 1 << 20]);
    let config = ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() };
    proptest!(config, |(steps in prop::collection::vec(step(), 1..100), heads in size(), others in size(), empty in any::<bool>())| {
        check_steps(&database, steps, options(heads, others), empty);
    });
}

/// Sets its flag when dropped, so that a thread that fails stops the others.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn readers_that_take_views_during_writes_read_what_their_snapshots_hold() {
    const WRITES: u64 = 1_500;
    for (heads_bytes, others_bytes) in [(1 << 20, 1 << 20), (2 << 10, 2 << 10)] {
        let (database, _dir) = cached(&Writes::default(), options(heads_bytes, others_bytes));
        let (stop, reads) = (AtomicBool::new(false), AtomicU64::new(0));
        let read = || {
            let _stop = StopOnDrop(&stop);
            while !stop.load(Ordering::Relaxed) {
                let view = database.snapshot();
                (0..KEYS).for_each(|key| check(&view, view.uncached(), key, view.seen.saturating_sub(2)));
                reads.fetch_add(1, Ordering::Relaxed);
            }
        };
        std::thread::scope(|scope| {
            let _stop = StopOnDrop(&stop);
            scope.spawn(read);
            scope.spawn(read);
            // Until the readers have had their share, however the threads are scheduled.
            let goes_on = |revision: &u64| *revision <= WRITES || reads.load(Ordering::Relaxed) < WRITES;
            for revision in (1..).take_while(goes_on).take_while(|_| !stop.load(Ordering::Relaxed)) {
                let (view, key) = (database.snapshot(), revision as u32 % KEYS);
                check(&view, view.uncached(), key, revision);
                // Deletions and large values leave a key uncached, for the readers to fill.
                let value_bytes = [Some(9), Some(5000), Some(20), None, Some(9)][revision as usize % 5];
                database.write(&batch(&view, revision, &[(key, value_bytes)]));
                database.warm_up(1);
            }
        });
    }
}

#[test]
fn a_read_or_a_write_caches_the_head_and_the_record() {
    let (database, _dir) = cached(&[version(0, 1, 9)].into_iter().collect(), options(1 << 20, 1 << 20));
    let [from, end] = bounds(0);
    let in_cache = |part| database.cache.versions.get(&from, database.cache.last_write(), part);
    assert_eq!([Part::Head, Part::Record].map(in_cache), [None, None]);
    database.snapshot().first(&from, &end);
    assert_eq!([Part::Head, Part::Record].map(in_cache), [Some(version(0, 1, 0)), Some(version(0, 1, 9))]);
    database.write(&[version(0, 2, 9), version(1, 2, 9)].into_iter().collect());
    assert_eq!(in_cache(Part::Record), Some(version(0, 2, 9)));
    let unread = database.cache.versions.get(&bounds(1)[0], database.cache.last_write(), Part::Record);
    assert_eq!(unread, Some(version(1, 2, 9)));
}

#[test]
fn the_bloom_filter_of_a_filled_database_is_built_after_enough_misses() {
    let lacks = |database: &Cached<Database>, key| database.cache.bloom_filter.lacks(&bounds(key)[0], 0);
    assert!(lacks(&cached(&Writes::default(), options(0, 0)).0, 7), "an empty database needs no scan");
    let (database, _dir) = cached(&(0..1000).map(|key| version(key, 1, 9)).collect(), options(0, 0));
    assert!(!database.warm_up(100) && !lacks(&database, 4000), "nothing was missed");
    let [from, end] = bounds(4000);
    (0..3).for_each(|_| assert_eq!(database.snapshot().first_head(&from, &end), None));
    assert_eq!((0..100).take_while(|_| database.warm_up(100)).count(), 11);
    assert!((0..1000).all(|key| !lacks(&database, key)) && lacks(&database, 4000));
}

#[test]
fn nodes_are_loaded_while_they_change() {
    let stored = (0..1000).map(|key| (node(key), b"old".to_vec())).collect();
    let (database, _dir) = cached(&stored, options(0, 1 << 20));
    let in_cache = |key| database.cache.nodes.get(&node(key), database.cache.last_write());
    assert!(database.warm_up(100));
    assert_eq!([99, 100].map(in_cache), [Some(b"old".to_vec()), None]);
    // Two that are loaded, and two that are not.
    database.write(&batch(&database.snapshot(), 1, &[(1, Some(9)), (2, None), (501, Some(9)), (502, None)]));
    assert_eq!((0..100).take_while(|_| database.warm_up(100)).count(), 9);
    (0..1000).for_each(|key| assert_eq!(in_cache(key), database.get(&node(key)), "{key}"));
}
