//! A database with RocksDB's promises: batches are whole and in order, and a
//! crash keeps what was flushed and any prefix of what came after.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use proa_etcd_store::{Entry, MemView, View, Writes};

use super::Planted;
use super::random::Random;
use crate::database::{CopiedFile, DatabaseError, Flushed, Size, Staged, Storage, StoredView};
use crate::lock;
use crate::node::meta::POSITION;

/// The number of a write, and the value or `None` for a deletion.
type Version = (u64, Option<Vec<u8>>);

/// Every value that each key has had, so that a snapshot costs no copy.
#[derive(Default)]
struct Versions {
    /// For each key, oldest first.
    values: BTreeMap<Vec<u8>, Vec<Version>>,
    last_write: u64,
}

impl Versions {
    fn of(stored: &MemView) -> Arc<Mutex<Self>> {
        let values = stored.entries().map(|(key, value)| (key.to_vec(), vec![(0, Some(value.to_vec()))]));
        Arc::new(Mutex::new(Self { values: values.collect(), last_write: 0 }))
    }

    fn apply(&mut self, writes: &Writes) {
        self.last_write += 1;
        for (key, value) in &writes.puts {
            self.values.entry(key.clone()).or_default().push((self.last_write, value.clone()));
        }
    }

    /// The entries of `from..end` as they were after write number `seen`.
    fn range(&self, from: &[u8], end: &[u8], seen: u64) -> impl Iterator<Item = Entry> {
        let bounds = (Bound::Included(from), Bound::Excluded(end.max(from)));
        self.values.range::<[u8], _>(bounds).filter_map(move |(key, values)| {
            let (_, value) = values.iter().rfind(|(write, _)| *write <= seen)?;
            value.clone().map(|value| (key.clone(), value))
        })
    }
}

/// A snapshot: later writes do not change what it reads.
pub(super) struct SimView {
    versions: Arc<Mutex<Versions>>,
    /// Number of the last write that it includes.
    seen: u64,
}

struct Flush {
    /// Batches that it makes durable.
    batches: usize,
    position: Option<Vec<u8>>,
    then: Flushed,
}

struct State {
    live: Arc<Mutex<Versions>>,
    /// Writes that the next snapshot lacks, for [`Planted::CacheFilledFromOldSnapshot`].
    snapshot_lag: u64,
    flushed: MemView,
    /// Batches since then, oldest first.
    batches: VecDeque<Writes>,
    flushes: VecDeque<Flush>,
    copies: BTreeMap<PathBuf, MemView>,
    staged: Option<MemView>,
    planted: Option<Planted>,
}

/// See the module; clones are the same database.
#[derive(Clone)]
pub(super) struct SimDatabase(Arc<Mutex<State>>);

impl SimDatabase {
    pub(super) fn new(durable: MemView, planted: Option<Planted>) -> Self {
        Self(Arc::new(Mutex::new(State {
            live: Versions::of(&durable),
            snapshot_lag: 0,
            flushed: durable,
            batches: VecDeque::new(),
            flushes: VecDeque::new(),
            copies: BTreeMap::new(),
            staged: None,
            planted,
        })))
    }

    /// What a crash leaves.
    pub(super) fn crash(&self, random: &mut Random) -> MemView {
        let mut state = lock(&self.0);
        if let Some(staged) = state.staged.take() {
            return staged;
        }
        let length = state.batches.len() as u64;
        // Membership is rare and what comes right after it matters most.
        let touches_members = |batch: &Writes| batch.puts.keys().any(|key| key.starts_with(b"M/member"));
        let after = state.batches.iter().rposition(touches_members).map(|at| at as u64 + 1);
        let kept = match (random.below(4), after) {
            (0, _) => 0,
            (1, _) => length,
            (2, Some(after)) => after,
            _ => random.below(length + 1),
        };
        let mut durable = std::mem::take(&mut state.flushed);
        state.batches.iter().take(kept as usize).for_each(|batch| durable.apply(batch));
        durable
    }

    /// Makes the next snapshot lack the last `writes` writes.
    pub(super) fn lag_next_snapshot(&self, writes: u64) {
        lock(&self.0).snapshot_lag = writes;
    }

    /// The first key in `from..end` that exists or was deleted.
    pub(super) fn first_written(&self, from: &[u8], end: &[u8]) -> Option<Vec<u8>> {
        let live = Arc::clone(&lock(&self.0).live);
        let bounds = (Bound::Included(from), Bound::Excluded(end));
        lock(&live).values.range::<[u8], _>(bounds).next().map(|(key, _)| key.clone())
    }

    pub(super) fn is_flushing(&self) -> bool {
        !lock(&self.0).flushes.is_empty()
    }

    /// The oldest flush is done.
    pub(super) fn finish_flush(&self) {
        let flush = {
            let mut guard = lock(&self.0);
            let state = &mut *guard;
            let Some(flush) = state.flushes.pop_front() else { return };
            for batch in state.batches.drain(..flush.batches) {
                state.flushed.apply(&batch);
            }
            for later in &mut state.flushes {
                later.batches -= flush.batches;
            }
            flush
        };
        (flush.then)(flush.position);
    }

    pub(super) fn copy(&self, folder: &Path) -> MemView {
        lock(&self.0).copies.remove(folder).expect("a copy is sent once")
    }

    /// A received copy is whole and durable from here on.
    pub(super) fn stage(&self, copy: MemView) {
        lock(&self.0).staged = Some(copy);
    }

    pub(super) fn unstage(&self) {
        lock(&self.0).staged = None;
    }
}

/// What [`crate::database::verify`] is to the log writer.
pub(super) fn verify(_database: &Path, _files: &[CopiedFile]) -> Result<Staged, DatabaseError> {
    Ok(Staged::simulated())
}

impl Storage for SimDatabase {
    type View = SimView;

    fn write(&self, writes: &Writes) {
        let mut state = lock(&self.0);
        lock(&state.live).apply(writes);
        let mut batch = writes.clone();
        match state.planted {
            Some(Planted::IndexApartFromData) => {
                let position = batch.puts.remove_entry(POSITION);
                state.batches.push_back(batch);
                batch = Writes { puts: position.into_iter().collect() };
            }
            Some(Planted::ConfChangeTwice) if is_conf_change(&batch) => {
                // It will be stored with what is applied next.
                batch.puts.remove(POSITION);
            }
            _ => {}
        }
        state.batches.push_back(batch);
    }

    fn snapshot(&self) -> SimView {
        let mut state = lock(&self.0);
        let lag = std::mem::take(&mut state.snapshot_lag);
        let seen = lock(&state.live).last_write.saturating_sub(lag);
        SimView { versions: Arc::clone(&state.live), seen }
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.snapshot().get(key)
    }

    fn flush_apart(&self, position: &'static [u8], then: Flushed) -> std::io::Result<Option<JoinHandle<()>>> {
        let position = self.get(position);
        let mut state = lock(&self.0);
        let batches = state.batches.len();
        state.flushes.push_back(Flush { batches, position, then });
        Ok(None)
    }

    fn checkpoint(&self) -> Result<PathBuf, DatabaseError> {
        let mut copy = MemView::default();
        copy.apply(&self.snapshot().scan(b"", b"\xFF").collect());
        let mut state = lock(&self.0);
        let path = PathBuf::from("copy");
        state.copies.insert(path.clone(), copy);
        Ok(path)
    }

    fn is_shared(&self) -> bool {
        false
    }

    fn replace(self, _staged: Staged) -> Result<Self, DatabaseError> {
        {
            let mut state = lock(&self.0);
            let copy = state.staged.take().expect("the world staged what the writer verified");
            state.live = Versions::of(&copy);
            state.flushed = copy;
            state.batches.clear();
            // RocksDB is closed: its flushes are over, and say so.
            state.flushes.clear();
        }
        Ok(self)
    }
}

/// Whether the batch holds a membership change and nothing of clients.
fn is_conf_change(batch: &Writes) -> bool {
    let mut keys = batch.puts.keys();
    keys.all(|key| key.starts_with(b"M/")) && batch.puts.keys().any(|key| key.starts_with(b"M/member"))
}

impl View for SimView {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.first(key, &[key, &[0]].concat()).map(|(_, value)| value)
    }

    fn scan<'a>(&'a self, from: &[u8], end: &[u8]) -> Box<dyn Iterator<Item = Entry> + 'a> {
        let found: Vec<Entry> = lock(&self.versions).range(from, end, self.seen).collect();
        Box::new(found.into_iter())
    }

    fn first(&self, from: &[u8], end: &[u8]) -> Option<Entry> {
        lock(&self.versions).range(from, end, self.seen).next()
    }
}

impl StoredView for SimView {
    fn size(&self) -> Size {
        Size::default()
    }
}
