//! The newest versions of keys, in memory.
//!
//! To find the newest version is the hottest call there is: each write needs it, and
//! so does each read of one key. RocksDB finds it with an iterator that asks all files for
//! each key. A write needs no value: the heads of all keys take little, and etcd has
//! as much in memory of each key. Whole records are kept of keys that are read, and unless there are
//! few, [`Copies`] of all lie in a file. The v2 tree has [`Nodes`] and [`Events`] for itself.
//!
//! An entry holds for all views that are not older than what it was taken from:
//! each write has a number, an entry and a view have that of the last write before
//! them, and what a write changes is changed here as part of it.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use proa_etcd_store::v2::{EVENTS, EVENTS_END, NODES};
use proa_etcd_store::{Entry, Writes, without_value};

use super::DatabaseOptions;
use super::copies::{Copies, Place};
use super::entries::{Entries, Known, VERSIONS, subject_of};
use super::events::Events;
use super::names::Names;
use super::nodes::Nodes;
use crate::lock;

/// Longer records are left to RocksDB: finding them costs less than copying them. A value of
/// 4 KiB lies apart from its record; what is shorter has room here with the rest of its record.
const MAX_RECORD_BYTES: usize = (4 << 10) + 64;

/// The part of what the heads take that their names may take beside them: those of four times as many keys.
const NAMES_SHARE: usize = 8;

/// Fewer bytes of records need no copies: they are soon read into memory.
const FEW_BYTES: u64 = 4 << 20;

/// If memory has no room for all records, one of so many that are read from their copies stays there. A key
/// that is read often is soon among them, and those that are read once push few others out.
const KEPT_ONE_OF: u64 = 16;

/// How many records there are.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Amount {
    /// None needs a copy.
    Few,
    /// Memory has room for all, so those that are there need no copy.
    Fitting,
    /// What is in memory may soon be pushed out, so each needs a copy.
    Many,
}

/// What is known of the newest versions.
pub(super) struct Newest {
    /// Of any key, without its value, then the [`Place`] of its copy if there is one.
    heads: Entries,
    /// Of those that were read.
    whole: Entries,
    /// Of any key, as the [`Amount`] says.
    copies: Copies,
    /// Bytes of the records that came while no head of their key was known.
    come_bytes: AtomicU64,
    /// So many of them stay in `whole`, of which one half is forgotten at a time.
    fitting_bytes: u64,
    /// Reads of copies so far.
    copies_read: AtomicU64,
    /// Of which keys there may be one.
    pub names: Names,
    /// Of the v2 tree.
    pub nodes: Nodes,
    events: Mutex<Events>,
    /// The write that is under way, or was last.
    write: AtomicU64,
}

impl Newest {
    /// With as much memory as the options say.
    pub fn new(options: &DatabaseOptions, copies: Copies) -> Self {
        Self {
            heads: Entries::new(options.heads_bytes),
            whole: Entries::new(options.newest_bytes),
            copies,
            come_bytes: AtomicU64::new(0),
            fitting_bytes: options.newest_bytes as u64 / 2,
            copies_read: AtomicU64::new(0),
            names: Names::new(options.heads_bytes / NAMES_SHARE),
            nodes: Nodes::new(options.nodes_bytes),
            events: Mutex::new(Events::new(options.newest_bytes)),
            write: AtomicU64::new(0),
        }
    }

    /// The last write, for a view that is taken while none is under way.
    pub fn last_write(&self) -> u64 {
        self.write.load(Ordering::Acquire)
    }

    /// What a view after the write `seen` finds as the newest version, whole or without
    /// its value; nothing if that is not known.
    pub fn get(&self, subject: &[u8], seen: u64, is_whole: bool) -> Option<Entry> {
        let read =
            |known: Known<'_>| (known.write <= seen).then(|| (known.key.to_vec(), known.record.to_vec()));
        if is_whole {
            return self.whole.get(subject, read).flatten().or_else(|| self.copy(subject, seen));
        }
        let (key, mut head) = self.heads.get(subject, read).flatten()?;
        head.truncate(without_value(&head).len());
        Some((key, head))
    }

    /// The same, whole, from its copy.
    fn copy(&self, subject: &[u8], seen: u64) -> Option<Entry> {
        let read = |known: Known<'_>| {
            let place = known.record[without_value(known.record).len()..].try_into().ok()?;
            (known.write <= seen).then(|| (known.key.to_vec(), Place::from_bytes(place)))
        };
        let (key, place) = self.heads.get(subject, read).flatten()?;
        let record = self.copies.read(place)?;
        if self.amount() != Amount::Many
            || self.copies_read.fetch_add(1, Ordering::Relaxed).is_multiple_of(KEPT_ONE_OF)
        {
            self.whole.put(Known { key: &key, record: &record, write: seen }, |_| self.last_write() == seen);
        }
        Some((key, record))
    }

    /// Prepares for writes of these subjects and nodes, unless all are at hand anyway.
    pub fn look_ahead(&self, soon_read: impl Iterator<Item = impl AsRef<[u8]>>) {
        if self.amount() != Amount::Few || self.nodes.about_bytes() as u64 > FEW_BYTES {
            let (nodes, subjects): (Vec<_>, _) =
                soon_read.partition(|key| key.as_ref().starts_with(NODES[0]));
            self.heads.look_ahead(&subjects);
            self.whole.look_ahead(&subjects);
            self.nodes.look_ahead(&nodes);
        }
    }

    fn amount(&self) -> Amount {
        match self.come_bytes.load(Ordering::Relaxed) {
            bytes if bytes > self.fitting_bytes => Amount::Many,
            bytes if bytes > FEW_BYTES => Amount::Fitting,
            _ => Amount::Few,
        }
    }

    /// What `heads` has of a record. It is copied if that `is_wanted`, unless there are few.
    fn head_and_place(&self, record: &[u8], is_wanted: bool) -> Vec<u8> {
        let head = without_value(record);
        let is_copied = is_wanted && self.amount() != Amount::Few && head.len() < record.len();
        let place = if is_copied { self.copies.add(record) } else { None };
        [head, place.map(Place::to_bytes).as_ref().map_or(&[], |place| &place[..])].concat()
    }

    /// Counts a record of which no head was known.
    fn came(&self, record: &[u8]) {
        self.come_bytes.fetch_add(record.len() as u64, Ordering::Relaxed);
    }

    /// Keeps what a view after the write `seen` found, unless something was written since.
    pub fn found(&self, (key, record): &Entry, seen: u64, is_whole: bool) {
        // Asked under the lock: who writes counts first and comes here afterwards.
        let is_newest = || self.last_write() == seen;
        let head = self.head_and_place(record, is_whole && is_newest());
        self.heads.put(Known { key, record: &head, write: seen }, |is_known| {
            let is_newest = is_newest();
            if is_newest && !is_known {
                self.came(record);
            }
            is_newest
        });
        if is_whole && record.len() <= MAX_RECORD_BYTES {
            self.whole.put(Known { key, record, write: seen }, |_| is_newest());
        }
    }

    /// Keys and lengths of the events in `from..end` of a view after the write `seen`; nothing if they are not
    /// known. A write waits until they are dropped.
    pub fn event_lengths<'a>(
        &'a self,
        from: &[u8],
        end: &[u8],
        seen: u64,
    ) -> Option<impl Iterator<Item = (Vec<u8>, usize)> + use<'a>> {
        // Asked under the lock, as in `found`.
        Events::lengths(lock(&self.events), from, end).filter(|_| self.last_write() == seen)
    }

    /// Says that a write begins; its number, for [`Newest::written`].
    pub fn begin_write(&self) -> u64 {
        self.write.fetch_add(1, Ordering::AcqRel) + 1
    }

    /// Follows what the write with this number has written: versions that are newer than
    /// all before of their key, and the end of old ones.
    pub fn written(&self, writes: &Writes, number: u64) {
        let written = |[from, end]: [&[u8]; 2]| writes.range(from, end);
        // These were just read, but RocksDB's write has pushed them out of the processor's cache.
        let nodes = written(NODES).map(|(key, _)| &key[..]);
        let subjects = written(VERSIONS).filter_map(|(key, record)| record.as_ref().map(|_| subject_of(key)));
        self.look_ahead(nodes.chain(subjects));
        for (key, record) in written(NODES) {
            self.nodes.put(key, record.as_deref(), number, || true);
        }
        for (key, event) in written([EVENTS, EVENTS_END]) {
            lock(&self.events).written(key, event.as_ref().map(Vec::len));
        }
        let mut last: &[u8] = &[];
        for (key, record) in written(VERSIONS) {
            match record {
                // The newest of a key comes first.
                Some(_) if subject_of(key) == last => {}
                Some(record) => {
                    last = subject_of(key);
                    self.follow(Known { key, record, write: number });
                }
                None => {
                    let is_it = |known: Known<'_>| known.key == key;
                    self.heads.remove(subject_of(key), is_it);
                    self.whole.remove(subject_of(key), is_it);
                }
            }
        }
    }

    /// Puts what was written in place of what is known of its key.
    fn follow(&self, known: Known<'_>) {
        let Known { key, record, .. } = known;
        let is_many = self.amount() == Amount::Many;
        let mut is_kept = false;
        if record.len() <= MAX_RECORD_BYTES {
            self.whole.put(known, |is_known| {
                // Who read the last one will read this.
                is_kept = is_known;
                is_kept
            });
        } else {
            self.whole.remove(subject_of(key), |_| true);
        }
        let head = self.head_and_place(record, is_many || !is_kept);
        self.heads.put(Known { record: &head, ..known }, |is_known| {
            if !is_known {
                self.came(record);
                self.names.add(subject_of(key));
            }
            true
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;
    use std::path::Path;

    fn version(key: u8, revision: u64) -> Vec<u8> {
        [&[b'K', key, 0, 1][..], &(!revision).to_be_bytes(), &[0xFF; 4], &[0]].concat()
    }

    /// With so many bytes for what is whole, and for heads.
    fn newest(newest_bytes: usize, heads_bytes: usize, copies: Copies) -> Newest {
        let options = DatabaseOptions { heads_bytes, newest_bytes, ..DatabaseOptions::default() };
        Newest::new(&options, copies)
    }

    fn in_memory() -> Newest {
        newest(1 << 20, 1 << 20, Copies::new(Path::new(""), 0))
    }

    #[derive(Clone, Debug)]
    enum Step {
        /// One write: new versions of some keys, and perhaps the end of old ones of a key.
        Write(Vec<u8>, Option<u8>),
        /// A view is taken.
        View,
        /// The newest version of a key is read from a view, whole or without its value.
        Read(u8, prop::sample::Index, bool),
    }

    fn step() -> impl Strategy<Value = Step> {
        let key = 0..4u8;
        prop_oneof![
            (prop::collection::vec(key.clone(), 0..3), prop::option::of(key.clone()))
                .prop_map(|(puts, scrub)| Step::Write(puts, scrub)),
            Just(Step::View),
            (key, any::<prop::sample::Index>(), any::<bool>())
                .prop_map(|(key, view, is_whole)| Step::Read(key, view, is_whole)),
        ]
    }

    proptest! {
        /// With room for all, for some, for next to nothing, and for heads and copies alone.
        #[test]
        fn what_is_known_is_what_the_view_has(
            steps in prop::collection::vec(step(), 1..60),
            [whole, others] in prop::sample::select(vec![[0; 2], [16 << 10; 2], [1 << 20; 2], [0, 1 << 20]]),
        ) {
            let folder = tempfile::tempdir().expect("a folder for temporary files");
            let cache = newest(whole, others, Copies::in_parts(folder.path(), 1000, 100));
            let mut stored = BTreeMap::new();
            let mut views = vec![(stored.clone(), cache.last_write())];
            for (revision, step) in (1..).zip(steps) {
                match step {
                    Step::Write(keys, scrub) => {
                        let mut writes = Writes::default();
                        if let Some(key) = scrub {
                            let of_key = |stored: &&Vec<u8>| stored[1] == key;
                            let gone: Vec<Vec<u8>> = stored.keys().filter(of_key).cloned().collect();
                            gone.into_iter().for_each(|stored| writes.delete(stored));
                        }
                        for key in keys {
                            writes.put(version(key, revision), vec![key; revision as usize]);
                        }
                        let number = cache.begin_write();
                        for (key, value) in &writes.puts {
                            match value {
                                Some(value) => drop(stored.insert(key.clone(), value.clone())),
                                None => drop(stored.remove(key)),
                            }
                        }
                        cache.written(&writes, number);
                    }
                    Step::View => views.push((stored.clone(), cache.last_write())),
                    Step::Read(key, view, is_whole) => {
                        let (stored, seen) = view.get(&views);
                        let prefix = [b'K', key, 0, 1];
                        let is_of_key = |(stored, _): &(&Vec<u8>, &Vec<u8>)| stored.starts_with(&prefix);
                        let part = |value| if is_whole { value } else { without_value(value) };
                        let want = stored.iter().find(is_of_key).map(|(key, value)| (key.clone(), part(value).to_vec()));
                        match (cache.get(&prefix, *seen, is_whole), want) {
                            (Some(known), want) => prop_assert_eq!(Some(known), want),
                            (None, Some(want)) => cache.found(&want, *seen, is_whole),
                            (None, None) => {}
                        }
                    }
                }
            }
        }
    }

    #[test]
    fn what_is_written_is_known_without_its_value_and_whole_where_it_is_read() {
        let cache = in_memory();
        let write = |revision| {
            let (key, value) = (version(0, revision), vec![revision as u8; 9]);
            let number = cache.begin_write();
            cache.written(&Writes { puts: [(key.clone(), Some(value.clone()))].into() }, number);
            ((key, value), number)
        };
        let ((key, value), number) = write(1);
        assert_eq!(cache.get(&key[..4], number, false), Some((key.clone(), value[..3].to_vec())));
        assert_eq!(cache.get(&key[..4], number, true), None);
        cache.found(&(key.clone(), value), number, true);
        let (stored, number) = write(2);
        assert_eq!(cache.get(&key[..4], number, true), Some(stored));
    }

    #[test]
    fn what_has_no_room_in_memory_is_read_from_its_copy() {
        let folder = tempfile::tempdir().expect("a folder for temporary files");
        let cache = newest(0, 1 << 20, Copies::in_parts(folder.path(), 1 << 20, 100));
        let mut number = 0;
        for key in 0..100 {
            number = cache.begin_write();
            let puts = [(version(key, 7), Some(vec![key; 20]))].into();
            cache.written(&Writes { puts }, number);
        }
        let known = |key| cache.get(&version(key, 7)[..4], number, true);
        // All but the first, which was none too many, and what is still to be written.
        let count = (0..100).filter(|key| known(*key) == Some((version(*key, 7), vec![*key; 20]))).count();
        assert!((90..100).contains(&count), "{count}");
        assert_eq!(cache.get(&version(5, 7)[..4], number, false), Some((version(5, 7), vec![5; 3])));
    }

    /// A key that was read is in memory when it is written next, and not for long.
    #[test]
    fn keys_that_memory_has_lost_are_read_from_their_copies() {
        let folder = tempfile::tempdir().expect("a folder for temporary files");
        let cache = newest(16 << 10, 1 << 20, Copies::in_parts(folder.path(), 1 << 20, 300));
        let entry =
            |key, revision: u8| (version(key, revision.into()), [vec![revision; 3], vec![key; 200]].concat());
        let write =
            |key, record| cache.written(&Writes { puts: [(key, record)].into() }, cache.begin_write());
        for (key, record) in (0..=250).map(|key| entry(key, 1)) {
            write(key, Some(record));
        }
        for key in 0..=250 {
            cache.found(&entry(key, 1), cache.last_write(), true);
            let (key, record) = entry(key, 2);
            write(key, Some(record));
        }
        for want in (0..250).map(|key| entry(key, 2)) {
            let known = |seen| cache.get(subject_of(&want.0), seen, true);
            assert_eq!(known(cache.last_write()).as_ref(), Some(&want));
            assert_eq!(known(251), None, "an older view has another one");
            write(want.0.clone(), None);
            assert_eq!(known(cache.last_write()), None);
        }
    }
}
