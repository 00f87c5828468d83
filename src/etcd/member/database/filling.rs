//! Filling a new database with what another store gathered in its life.
//!
//! Writing to a database keeps a table in order at all times, which costs more than all else together. Here entries
//! are put into files that the database takes in as they are. Those that come in order go there at once; the
//! others are sorted in portions by a second thread.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::sync_channel;
use std::thread;

use proa_etcd_store::Entry;
use rocksdb::{IngestExternalFileOptions, Options, SstFileWriter, WriteBatch, WriteOptions};

use super::{Database, DatabaseError, DatabaseOptions, Open};

/// Bytes that are sorted together. There are two portions, one that is gathered and one that is written: with the
/// places of small entries some 60 MiB.
const PORTION_BYTES: usize = 16 << 20;
/// Bytes of a file, as of those that are merged.
const FILE_BYTES: u64 = 16 << 20;

/// Makes the database in the new folder `path`, with all entries that `give` gives, each key once.
///
/// # Errors
/// [`DatabaseError::Open`], or what `give` says; what is in the folder then is no database.
pub fn fill<T, E: From<DatabaseError>>(
    path: &Path,
    give: impl FnOnce(&mut dyn FnMut(Entry)) -> Result<T, E>,
) -> Result<(Database, T), E> {
    let options = DatabaseOptions::default();
    let database = Database::open(path, options.clone())?;
    let options = options.build_for_new_files(&database.open.blocks.handle());
    let files = Files { open: &database.open, options, count: AtomicU32::new(0) };
    let given = thread::scope(|scope| {
        let (full, portions) = sync_channel::<Portion>(0);
        let files = &files;
        scope.spawn(move || portions.into_iter().for_each(|portion| portion.write(files)));
        let (mut changes, mut apart) = (Run::new(files), Run::new(files));
        let mut portion = Portion::default();
        let given = give(&mut |(key, value)| match key.first() {
            // By revision, as etcd has them, too.
            Some(b'R') => changes.add(&key, &value),
            Some(b'B') => apart.add(&key, &value),
            Some(_) | None => {
                portion.add(&key, &value);
                if portion.bytes.len() >= PORTION_BYTES {
                    full.send(std::mem::take(&mut portion)).expect("the thread ends after this one");
                }
            }
        });
        full.send(portion).expect("the thread ends after this one");
        changes.end();
        apart.end();
        given
    })?;
    drop(files);
    Ok((database, given))
}

/// Where new files come from and go to.
struct Files<'a> {
    open: &'a Open,
    options: Options,
    count: AtomicU32,
}

impl Files<'_> {
    fn next(&self) -> PathBuf {
        self.open.path.join(format!("new-{}", self.count.fetch_add(1, Ordering::Relaxed)))
    }

    fn take_in(&self, file: PathBuf) {
        let (mut moving, mut writing) = (IngestExternalFileOptions::default(), WriteOptions::default());
        moving.set_move_files(true);
        self.open.survive("add a file to", self.open.db.ingest_external_file_opts(&moving, vec![file]));
        // A write waits when merging cannot keep up, and taking in a file does not.
        writing.disable_wal(true);
        self.open.survive("write to", self.open.db.write_opt(WriteBatch::default(), &writing));
    }
}

/// A row of files in order.
struct Run<'a> {
    files: &'a Files<'a>,
    writer: SstFileWriter<'a>,
    /// The one that is written.
    file: Option<PathBuf>,
}

impl<'a> Run<'a> {
    fn new(files: &'a Files<'a>) -> Self {
        Self { files, writer: SstFileWriter::create(&files.options), file: None }
    }

    fn add(&mut self, key: &[u8], value: &[u8]) {
        let open = self.files.open;
        if self.file.is_none() {
            let file = self.files.next();
            open.survive("create a file in", self.writer.open(&file));
            self.file = Some(file);
        }
        open.survive("write a file in", self.writer.put(key, value));
        if self.writer.file_size() >= FILE_BYTES {
            self.end();
        }
    }

    fn end(&mut self) {
        if let Some(file) = self.file.take() {
            self.files.open.survive("finish a file in", self.writer.finish());
            self.files.take_in(file);
        }
    }
}

/// Entries in any order.
#[derive(Default)]
struct Portion {
    /// Keys and values, one behind the other.
    bytes: Vec<u8>,
    places: Vec<Place>,
}

/// Where an entry lies in a portion.
#[derive(Clone, Copy)]
struct Place {
    /// What decides between most keys: the first bytes that are not the same in all of them.
    head: u128,
    key: u32,
    value: u32,
    end: u32,
}

impl Portion {
    fn add(&mut self, key: &[u8], value: &[u8]) {
        // A portion is full long before; one entry is smaller than a page of bbolt may be.
        let here = |bytes: &[u8]| u32::try_from(bytes.len()).expect("a portion and an entry are below 4 GiB");
        let begin = here(&self.bytes);
        self.bytes.extend_from_slice(key);
        let middle = here(&self.bytes);
        self.bytes.extend_from_slice(value);
        self.places.push(Place { head: 0, key: begin, value: middle, end: here(&self.bytes) });
    }

    fn write(mut self, files: &Files<'_>) {
        let part = |from: u32, to: u32| &self.bytes[from as usize..to as usize];
        let key = |place: &Place| part(place.key, place.value);
        let first = self.places.first().map_or(&[][..], key);
        let shared = |place: &Place| first.iter().zip(key(place)).take_while(|(a, b)| a == b).count();
        let shared = self.places.iter().map(shared).min().unwrap_or(0);
        for place in &mut self.places {
            let mut head = [0; 16];
            head.iter_mut().zip(&key(place)[shared..]).for_each(|(head, byte)| *head = *byte);
            place.head = u128::from_be_bytes(head);
        }
        self.places.sort_unstable_by(|a, b| a.head.cmp(&b.head).then_with(|| key(a).cmp(key(b))));
        let mut run = Run::new(files);
        for place in &self.places {
            run.add(key(place), part(place.value, place.end));
        }
        run.end();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::collections::BTreeMap;

    use proa_etcd_store::View;

    use super::*;

    #[test]
    fn a_filled_database_has_every_entry_in_its_place() {
        // The factor is odd, so no key comes twice. Together they are more than one portion.
        let version = |number: u32| {
            let name = number.wrapping_mul(0x9E37_79B1).to_be_bytes();
            ([b"K/registry/pods/", &name[..], &[0, 1]].concat(), vec![number as u8; 1_000])
        };
        let change = |number: u32| ([b"R", &number.to_be_bytes()[..]].concat(), vec![1]);
        let short = ["M/store/head", "K", "K\0", "K/", "K/\0"].map(|key| (key.into(), vec![2]));
        let entries: Vec<Entry> =
            (0..18_000).flat_map(|number| [version(number), change(number)]).chain(short).collect();
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("db");
        let (database, count) = fill(&path, |store| {
            entries.iter().cloned().for_each(store);
            Ok::<_, DatabaseError>(entries.len())
        })
        .unwrap();
        assert_eq!(count, entries.len());
        let want: BTreeMap<_, _> = entries.into_iter().collect();
        assert!(database.snapshot().scan(b"", b"Z").eq(want.clone()));
        database.close().unwrap();
        let database = Database::open(&path, DatabaseOptions::default()).unwrap();
        assert!(database.snapshot().scan(b"", b"Z").eq(want));
    }
}
