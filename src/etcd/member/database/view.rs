//! A consistent state of the database that any thread may read.

use std::sync::{Arc, Mutex};

use proa_etcd_store::v2::NODES;
use proa_etcd_store::{Entry, View, without_value};
use rocksdb::{DB, DBRawIteratorWithThreadMode, ReadOptions, SnapshotWithThreadMode};

use super::options::{is_one_key, versions_prefix};
use super::{Open, Size};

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
    /// The last write that it has.
    write: u64,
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
        let (snapshot, write) = {
            let _writing = open.writing();
            (SnapshotWithThreadMode::new(db), open.newest.last_write())
        };
        Self { state: Arc::new(State { seeker: Mutex::default(), snapshot, write, open }) }
    }

    /// The database itself, as it is now.
    pub(super) fn database(&self) -> &Open {
        &self.state.open
    }

    /// How large the database is now, not at the view's instant; cheap.
    pub fn size(&self) -> Size {
        self.state.open.size()
    }

    /// An iterator at the first key of `from..end`.
    fn seek(&self, from: &[u8], end: &[u8], mut options: ReadOptions) -> Iter<'_> {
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
        // All versions of one key, from the newest on.
        let is_newest =
            from.len() == end.len() && versions_prefix(from) == Some(from) && is_one_key(from, end);
        if is_newest { self.newest(from, end, is_whole) } else { self.look_for(from, end, is_whole) }
    }

    /// What is in memory, or what the database has, which then is there.
    fn newest(&self, prefix: &[u8], end: &[u8], is_whole: bool) -> Option<Entry> {
        let (newest, seen) = (&self.state.open.newest, self.state.write);
        newest.get(prefix, seen, is_whole).or_else(|| {
            let found = self.stored_newest(prefix, end, is_whole)?;
            newest.found(&found, seen, is_whole);
            Some(found)
        })
    }

    fn stored_newest(&self, prefix: &[u8], end: &[u8], is_whole: bool) -> Option<Entry> {
        let State { open, write, .. } = &*self.state;
        // What is known by its place is read, which takes less than to look for it.
        let head = if is_whole { open.newest.get(prefix, *write, false) } else { None };
        let read = head.and_then(|(key, _)| self.read_once(&key).map(|record| (key, record)));
        if read.is_some() {
            return read;
        }
        if open.newest.names.lacks(prefix, *write) {
            return None;
        }
        let found = self.look_for_newest(prefix, end, is_whole);
        if found.is_none() {
            open.newest.names.missed();
        }
        found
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
        iter.seek(prefix);
        self.found_by(iter, is_whole)
    }

    fn read(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.state.open.survive("read", self.state.snapshot.get(key))
    }

    /// The same for a record that the caller keeps: its block need not stay in memory, too.
    fn read_once(&self, key: &[u8]) -> Option<Vec<u8>> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        self.state.open.survive("read", self.state.snapshot.get_opt(key, options))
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

pub(super) fn entry(key: &[u8], iter: &Iter<'_>) -> Entry {
    (key.to_vec(), iter.value().unwrap_or_default().to_vec())
}

impl View for DatabaseView {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        if !key.starts_with(NODES[0]) {
            return self.read(key);
        }
        let (newest, seen) = (&self.state.open.newest, self.state.write);
        newest.nodes.get(key, seen).or_else(|| {
            let record = self.read_once(key)?;
            newest.nodes.put(key, Some(&record), seen, || newest.last_write() == seen);
            Some(record)
        })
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
        if let Some(known) = self.state.open.newest.event_lengths(from, end, self.state.write) {
            return Box::new(known);
        }
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_readahead_size(LAST_READ_BYTES);
        self.walk(from, end, options, |key, iter| (key.to_vec(), iter.value().map_or(0, <[u8]>::len)))
    }

    fn look_ahead(&self, soon_read: &mut dyn Iterator<Item = Vec<u8>>) {
        self.state.open.newest.look_ahead(soon_read);
    }
}

impl std::fmt::Debug for DatabaseView {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "DatabaseView({})", self.state.open.path.display())
    }
}
