//! Copies of records in a file of its own, where one short read finds each.
//!
//! RocksDB searches an index, reads the block that has the record, and searches that. Among millions
//! of keys this takes longer than all else that a read of one key needs. So the records of newest
//! versions go into this file, too, and memory knows where each lies.
//!
//! Nothing depends on the file. It has no name and ends with the process, and nobody waits until it
//! is on the disk: the kernel keeps in memory what it has room for. When it is full, it is filled from
//! its beginning again. RocksDB is asked for what is gone or not yet there.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};

use crate::lock;
use crate::log::disk::{Disk as _, Files};

/// Bytes that are written to the file at once.
const PART_BYTES: usize = 256 << 10;
/// The disk's free space that is left for others.
const KEEP_FREE_BYTES: u64 = 256 << 20;
/// What follows a record.
const CHECKSUM_BYTES: usize = 4;
/// The bits of a place that have the record's length.
const LENGTH_BITS: u32 = 13;

/// Where a record lies: how much was added before it, and its length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place(u64);

impl Place {
    pub fn to_bytes(self) -> [u8; 8] {
        self.0.to_le_bytes()
    }

    pub fn from_bytes(bytes: [u8; 8]) -> Self {
        Self(u64::from_le_bytes(bytes))
    }
}

/// The file, which is made with its first part.
pub(super) struct Copies {
    folder: PathBuf,
    part_bytes: usize,
    /// How many parts the file has room for.
    room: u64,
    file: OnceLock<File>,
    /// What the next part will be; nothing once a part could not be written.
    next: Mutex<Option<Vec<u8>>>,
    /// Parts whose writing has begun. Each takes the place of the one that is `room` older.
    begun: AtomicU64,
    /// Parts that are in the file.
    written: AtomicU64,
}

impl Copies {
    /// At most some `bytes` of this folder's disk are taken.
    pub fn new(folder: &Path, bytes: u64) -> Self {
        Self::in_parts(folder, bytes, PART_BYTES)
    }

    /// The same with so many bytes for each part.
    pub fn in_parts(folder: &Path, bytes: u64, part_bytes: usize) -> Self {
        let room = bytes / part_bytes as u64;
        Self {
            folder: folder.to_path_buf(),
            part_bytes,
            room,
            file: OnceLock::new(),
            next: Mutex::new((room > 0).then(Vec::new)),
            begun: AtomicU64::new(0),
            written: AtomicU64::new(0),
        }
    }

    /// Adds a record, if there is room for it.
    pub fn add(&self, record: &[u8]) -> Option<Place> {
        let size = record.len() + CHECKSUM_BYTES;
        if size > self.part_bytes || record.len() >> LENGTH_BITS > 0 {
            return None;
        }
        let mut next = lock(&self.next);
        let part = next.as_mut()?;
        if part.len() + size > self.part_bytes {
            // Of a page that is written in part, the kernel would read the rest from the disk.
            part.resize(self.part_bytes, 0);
            if let Err(error) = self.write(part) {
                *next = None;
                self.give_up();
                let folder = self.folder.display();
                tracing::warn!("reads of single keys take longer: cannot write a file in {folder}: {error}");
                return None;
            }
            part.clear();
        }
        let before = self.written.load(Ordering::Relaxed) * self.part_bytes as u64 + part.len() as u64;
        part.extend_from_slice(record);
        part.extend_from_slice(&crc32c::crc32c(record).to_le_bytes());
        Some(Place(before << LENGTH_BITS | record.len() as u64))
    }

    fn write(&self, part: &[u8]) -> io::Result<()> {
        if Files.available_bytes(&self.folder)? < KEEP_FREE_BYTES {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = match self.file.get() {
            Some(file) => file,
            None => {
                let file = tempfile::tempfile_in(&self.folder)?;
                self.file.get_or_init(|| file)
            }
        };
        let number = self.begun.fetch_add(1, Ordering::SeqCst);
        let offset = number % self.room * self.part_bytes as u64;
        file.write_all_at(part, offset)?;
        // Else the kernel gathers half a minute of parts, and the log's sync waits behind them all.
        Files.begin_to_sync(file, offset, self.part_bytes as u64);
        self.written.store(number + 1, Ordering::Release);
        Ok(())
    }

    /// Nothing is there any longer, and takes no space.
    fn give_up(&self) {
        self.begun.store(u64::MAX, Ordering::SeqCst);
        if let Some(file) = self.file.get() {
            // Otherwise the space comes back when the process ends.
            let _ = file.set_len(0);
        }
    }

    /// The record at this place, if it is in the file.
    pub fn read(&self, Place(place): Place) -> Option<Vec<u8>> {
        let (before, length) = (place >> LENGTH_BITS, (place & ((1 << LENGTH_BITS) - 1)) as usize);
        let part = before / self.part_bytes as u64;
        let is_gone = || self.begun.load(Ordering::SeqCst) > part + self.room;
        if part >= self.written.load(Ordering::Acquire) || is_gone() {
            return None;
        }
        let mut record = vec![0; length + CHECKSUM_BYTES];
        self.file.get()?.read_exact_at(&mut record, before % (self.room * self.part_bytes as u64)).ok()?;
        let is_whole = crc32c::crc32c(&record[..length]).to_le_bytes() == record[length..];
        record.truncate(length);
        // Another part may have come in its place meanwhile.
        (is_whole && !is_gone()).then_some(record)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    /// The record with this number, some 9 to 54 bytes.
    fn record(number: usize) -> Vec<u8> {
        let text = number.to_string();
        text.repeat(9).into_bytes()
    }

    #[test]
    fn the_last_ones_are_there_in_a_file_without_a_name() {
        let folder = tempfile::tempdir().unwrap();
        let copies = Copies::in_parts(folder.path(), 1000, 100);
        let places: Vec<_> = (0..1000).map(|number| copies.add(&record(number)).unwrap()).collect();
        let found: Vec<_> = places.iter().map(|place| copies.read(*place)).collect();
        let there: Vec<usize> = (0..1000).filter(|number| found[*number].is_some()).collect();
        assert!(there.iter().all(|number| found[*number] == Some(record(*number))));
        // Ten parts with three records each; the next part is not yet in the file.
        assert_eq!(there, (967..997).collect::<Vec<_>>());
        assert!(copies.file.get().unwrap().metadata().unwrap().len() <= 1000);
        assert_eq!(folder.path().read_dir().unwrap().count(), 0);
    }

    #[test]
    fn what_is_damaged_is_not_there() {
        let folder = tempfile::tempdir().unwrap();
        let copies = Copies::in_parts(folder.path(), 1000, 100);
        let places: Vec<_> = (0..10).map(|number| copies.add(&record(number)).unwrap()).collect();
        assert_eq!(copies.read(places[1]), Some(record(1)));
        copies.file.get().unwrap().write_all_at(b"x", 15).unwrap();
        assert_eq!([0, 1, 2].map(|number| copies.read(places[number]).is_some()), [true, false, true]);
    }

    #[test]
    fn without_a_file_nothing_is_there() {
        let folder = tempfile::tempdir().unwrap();
        let copies = Copies::in_parts(&folder.path().join("none"), 1000, 100);
        let places: Vec<_> = (0..20).map(|number| copies.add(&record(number))).collect();
        assert!(places[0].is_some() && places[19].is_none(), "{places:?}");
        assert!(places.into_iter().flatten().all(|place| copies.read(place).is_none()));
        assert_eq!(Copies::new(folder.path(), 0).add(b"record"), None);
    }

    #[test]
    fn readers_never_get_another_record() {
        let folder = tempfile::tempdir().unwrap();
        let copies = Copies::in_parts(folder.path(), 400, 100);
        let last = Mutex::new((0, copies.add(&record(0)).unwrap()));
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for number in 1..200_000 {
                    let place = copies.add(&record(number)).unwrap();
                    // Its part is then about to be written, there, or about to be replaced.
                    if number % 7 == 0 {
                        *last.lock().unwrap() = (number, place);
                    }
                }
            });
            let mut found = 0;
            while !writer.is_finished() {
                let (number, place) = *last.lock().unwrap();
                for _ in 0..20 {
                    let read = copies.read(place);
                    assert!(read.is_none() || read == Some(record(number)), "{number}");
                    found += usize::from(read.is_some());
                }
            }
            println!("{found} found");
        });
    }
}
