//! A consistent state of the database that any thread may read.

use std::sync::{Arc, Mutex};

use proa_etcd_store::{Entry, View, without_value};
use rocksdb::{DB, DBRawIteratorWithThreadMode, ReadOptions, SnapshotWithThreadMode};

use super::options::{is_all_versions, is_one_key};
use super::{Open, Size, StoredView};

/// What [`View::lengths`] reads at once, and at least of each file that it asks.
const LAST_READ_BYTES: usize = 32 << 10;

pub(super) type Iter<'a> = DBRawIteratorWithThreadMode<'a, DB>;

/// The database at one instant. Clones share it; the database stays open, and
/// what has been overwritten since stays on disk, until the last is dropped.
#[derive(Clone)]
pub struct DatabaseView {
    state: Arc<State>,
}

/// Fields are dropped in this order: each before what it points into.
struct State {
    /// Goes from one user key to the next, for to make an iterator takes longer than to move it.
    seeker: Mutex<Option<Iter<'static>>>,
    snapshot: SnapshotWithThreadMode<'static, DB>,
    open: Arc<Open>,
}

impl DatabaseView {
    pub(super) fn new(open: Arc<Open>) -> Self {
        let db: *const DB = &open.db;
        // SAFETY: the database lies in an `Arc` that is never given out as
        // mutable, so it does not move; `State` keeps that `Arc` and drops it
        // after the snapshot. The 'static is never handed out: iterators borrow
        // from `&self`.
        let db = unsafe { &*db };
        let snapshot = SnapshotWithThreadMode::new(db);
        Self { state: Arc::new(State { seeker: Mutex::default(), snapshot, open }) }
    }

    /// How large the database is now, not at the view's instant; cheap.
    pub fn size(&self) -> Size {
        self.state.open.size()
    }

    /// An iterator at the first key of `from..end`.
    fn seek(&self, from: &[u8], end: &[u8], mut options: ReadOptions) -> Iter<'_> {
        self.state.open.blocks.count_lookup();
        options.set_iterate_upper_bound(end);
        // The filters know user keys. A range over several must not ask them.
        let one_key = is_one_key(from, end);
        options.set_prefix_same_as_start(one_key);
        options.set_total_order_seek(!one_key);
        let mut iter = self.state.snapshot.raw_iterator_opt(options);
        iter.seek(from);
        iter
    }

    /// Walks through `from..end`, taking from each place what `take` takes.
    fn walk<'a, T: 'a>(
        &'a self,
        from: &[u8],
        end: &[u8],
        options: ReadOptions,
        take: impl Fn(&[u8], &Iter<'a>) -> T + 'a,
    ) -> Box<dyn Iterator<Item = T> + 'a> {
        if from >= end {
            return Box::new(std::iter::empty());
        }
        Box::new(self.state.open.walk(self.seek(from, end, options), take))
    }

    /// The first entry of `from..end`, with its value or without.
    fn first_of(&self, from: &[u8], end: &[u8], is_whole: bool) -> Option<Entry> {
        if from >= end {
            return None;
        }
        if is_all_versions(from, end) {
            self.look_for_newest(from, end, is_whole)
        } else {
            self.look_for(from, end, is_whole)
        }
    }

    fn look_for_newest(&self, prefix: &[u8], end: &[u8], is_whole: bool) -> Option<Entry> {
        // Not waited for: then another thread looks for something.
        let Ok(mut seeker) = self.state.seeker.try_lock() else {
            return self.look_for(prefix, end, is_whole);
        };
        let iter = seeker.get_or_insert_with(|| {
            let mut options = ReadOptions::default();
            options.set_prefix_same_as_start(true);
            let iter = self.state.snapshot.raw_iterator_opt(options);
            // SAFETY: as for the snapshot in `new`: what it points into is in the same `State`, and
            // dropped after it. Nobody else gets it.
            unsafe { std::mem::transmute::<Iter<'_>, Iter<'static>>(iter) }
        });
        self.state.open.blocks.count_lookup();
        iter.seek(prefix);
        self.found_by(iter, is_whole)
    }

    fn look_for(&self, from: &[u8], end: &[u8], is_whole: bool) -> Option<Entry> {
        self.found_by(&self.seek(from, end, ReadOptions::default()), is_whole)
    }

    /// The entry at which an iterator stands.
    fn found_by(&self, iter: &Iter<'_>, is_whole: bool) -> Option<Entry> {
        let found = iter.key().map(|key| {
            let record = iter.value().unwrap_or_default();
            (key.to_vec(), if is_whole { record } else { without_value(record) }.to_vec())
        });
        if found.is_none() {
            self.state.open.survive("read", iter.status());
        }
        found
    }
}

/// Options for a read that bypasses RocksDB's block cache.
fn without_block_cache() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options
}

fn entry(key: &[u8], iter: &Iter<'_>) -> Entry {
    (key.to_vec(), iter.value().unwrap_or_default().to_vec())
}

impl View for DatabaseView {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.state.open.blocks.count_lookup();
        self.state.open.survive("read", self.state.snapshot.get(key))
    }

    fn scan<'a>(&'a self, from: &[u8], end: &[u8]) -> Box<dyn Iterator<Item = Entry> + 'a> {
        self.walk(from, end, ReadOptions::default(), entry)
    }

    fn first(&self, from: &[u8], end: &[u8]) -> Option<Entry> {
        self.first_of(from, end, true)
    }

    fn first_head(&self, from: &[u8], end: &[u8]) -> Option<Entry> {
        self.first_of(from, end, false)
    }

    fn keys<'a>(&'a self, from: &[u8], end: &[u8]) -> Box<dyn Iterator<Item = Vec<u8>> + 'a> {
        self.walk(from, end, ReadOptions::default(), |key, _| key.to_vec())
    }

    fn lengths<'a>(&'a self, from: &[u8], end: &[u8]) -> Box<dyn Iterator<Item = (Vec<u8>, usize)> + 'a> {
        let mut options = without_block_cache();
        options.set_readahead_size(LAST_READ_BYTES);
        self.walk(from, end, options, |key, iter| (key.to_vec(), iter.value().map_or(0, <[u8]>::len)))
    }
}

impl StoredView for DatabaseView {
    fn size(&self) -> Size {
        DatabaseView::size(self)
    }

    fn merge_job(&self, least_bytes: u64) -> Box<dyn FnOnce() + Send> {
        let open = Arc::clone(&self.state.open);
        Box::new(move || open.merge_recent(least_bytes))
    }

    fn get_once(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.state.open.blocks.count_lookup();
        self.state.open.survive("read", self.state.snapshot.get_opt(key, without_block_cache()))
    }

    fn scan_once<'a>(&'a self, from: &[u8], end: &[u8]) -> Box<dyn Iterator<Item = Entry> + 'a> {
        self.walk(from, end, without_block_cache(), entry)
    }
}

impl std::fmt::Debug for DatabaseView {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "DatabaseView({})", self.state.open.path.display())
    }
}
