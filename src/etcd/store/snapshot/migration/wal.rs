//! Reader of etcd's write-ahead log.
//!
//! A file is a sequence of records, each preceded by its length and padded to a multiple of
//! 8 bytes. Preallocated space is zero. A CRC-32C is chained through all records and files.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

use prost::Message;

use super::MigrationError;
use super::request::changes_v2_tree;

/// Source: `walpb.Record`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Record {
    #[prost(int64, tag = "1")]
    pub kind: i64,
    #[prost(uint32, tag = "2")]
    pub crc: u32,
    #[prost(bytes = "vec", tag = "3")]
    pub data: Vec<u8>,
}

pub(super) const METADATA: i64 = 1;
pub(super) const ENTRY: i64 = 2;
pub(super) const STATE: i64 = 3;
pub(super) const CRC: i64 = 4;
pub(super) const SNAPSHOT: i64 = 5;

/// Source: `raftpb.Entry`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Entry {
    /// [`NORMAL`] or [`CONF_CHANGE`].
    #[prost(int32, tag = "1")]
    pub kind: i32,
    #[prost(uint64, tag = "3")]
    pub index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub data: bytes::Bytes,
}

pub(super) const NORMAL: i32 = 0;
pub(super) const CONF_CHANGE: i32 = 1;

/// Source: `etcdserverpb.Metadata` (member id, cluster id) and `walpb.Snapshot` (index, term).
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Pair {
    #[prost(uint64, tag = "1")]
    pub first: u64,
    #[prost(uint64, tag = "2")]
    pub second: u64,
}

/// Source: `raftpb.HardState`.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct HardState {
    #[prost(uint64, tag = "3")]
    pub commit: u64,
}

const FRAME_BYTES: u64 = 8;
/// Disks write this much atomically. Source: etcd's `minSectorSize`.
const SECTOR_BYTES: u64 = 512;

/// The part of the log that must be replayed, read file by file.
///
/// Entries that the database already reflects are dropped while reading: there may be 100,000
/// since the last `.snap` file, of up to 1.5 MiB each.
#[derive(Debug, Default)]
pub struct Wal {
    start: u64,
    consistent_index: u64,
    crc: u32,
    snapshots: BTreeSet<(u64, u64)>,
    pub(super) member_id: u64,
    pub(super) commit: u64,
    pub(super) last_index: u64,
    pub(super) entries: BTreeMap<u64, Entry>,
}

impl Wal {
    /// A reader of the entries after index `start`, for a database at `consistent_index`.
    pub fn new(start: u64, consistent_index: u64) -> Self {
        Self { start, consistent_index, last_index: start, ..Self::default() }
    }

    /// Reads a file that is followed by another one.
    ///
    /// # Errors
    /// [`MigrationError::Damaged`].
    pub fn read(&mut self, file: &mut dyn Read) -> Result<(), MigrationError> {
        self.read_until_torn(file)?.map_or(Ok(()), |offset| Err(damaged(offset)))
    }

    /// Reads the last file, which may end in a partially written record.
    ///
    /// # Errors
    /// [`MigrationError::Damaged`].
    pub fn read_last(&mut self, file: &mut dyn Read) -> Result<(), MigrationError> {
        self.read_until_torn(file)?;
        if self.commit > self.last_index {
            let (commit, last) = (self.commit, self.last_index);
            return Err(MigrationError::Damaged(format!(
                "entry {commit} is committed, but the last is {last}"
            )));
        }
        Ok(())
    }

    /// Whether etcd would use the `.snap` file of this index and term. A crash can leave one that
    /// the log does not mention.
    pub fn confirms_snapshot(&self, index: u64, term: u64) -> bool {
        index <= self.commit && self.snapshots.contains(&(index, term))
    }

    /// Returns the offset of a partially written record, if the file ends in one.
    fn read_until_torn(&mut self, file: &mut dyn Read) -> Result<Option<u64>, MigrationError> {
        let mut offset = 0;
        loop {
            let frame = take(file, FRAME_BYTES)?;
            if frame.iter().all(|byte| *byte == 0) {
                return Ok(None);
            }
            let Ok(frame) = frame.try_into().map(u64::from_le_bytes) else { return Ok(Some(offset)) };
            let length = frame & !(0xff << 56);
            let padded = length + if frame >> 63 == 1 { frame >> 56 & 7 } else { 0 };
            let body = take(file, padded)?;
            if (body.len() as u64) < padded {
                return Ok(Some(offset));
            }
            match Record::decode(&body[..length as usize]).ok().filter(|record| self.follows(record)) {
                Some(record) => self.add(&record, offset)?,
                None if has_unwritten_sector(offset + FRAME_BYTES, &body) => return Ok(Some(offset)),
                None => return Err(damaged(offset)),
            }
            offset += FRAME_BYTES + padded;
        }
    }

    /// Whether a record continues the checksum chain.
    fn follows(&self, record: &Record) -> bool {
        match record.kind {
            // The first file that is read starts the chain.
            CRC => self.crc == 0 || self.crc == record.crc,
            _ => crc32c::crc32c_append(self.crc, &record.data) == record.crc,
        }
    }

    fn add(&mut self, record: &Record, offset: u64) -> Result<(), MigrationError> {
        self.crc = record.crc;
        let (data, invalid) = (&record.data[..], |_| damaged(offset));
        match record.kind {
            _ if has_wrong_type(record) => return Err(damaged(offset)),
            METADATA => self.member_id = Pair::decode(data).map_err(invalid)?.first,
            ENTRY => self.add_entry(Entry::decode(data).map_err(invalid)?)?,
            STATE => self.commit = HardState::decode(data).map_err(invalid)?.commit,
            CRC => {}
            SNAPSHOT => {
                let Pair { first: index, second: term } = Pair::decode(data).map_err(invalid)?;
                self.snapshots.insert((index, term));
            }
            _ => return Err(damaged(offset)),
        }
        Ok(())
    }

    fn add_entry(&mut self, entry: Entry) -> Result<(), MigrationError> {
        if entry.index.saturating_sub(1) > self.last_index {
            let (first, last) = (self.last_index + 1, entry.index - 1);
            return Err(MigrationError::Damaged(format!(
                "entries {first} to {last} are missing, and no intact .snap file covers them"
            )));
        }
        // A new leader overwrites the uncommitted end of the log.
        self.entries.split_off(&entry.index);
        self.last_index = entry.index.max(self.start);
        let is_needed =
            entry.index > self.consistent_index || entry.kind != NORMAL || changes_v2_tree(&entry.data);
        if entry.index > self.start && is_needed {
            self.entries.insert(entry.index, entry);
        }
        Ok(())
    }
}

/// Whether the data belongs to another type of record. The checksum does not cover the type, and a misread
/// record could replace a committed entry or preserve one that a later leader overwrote.
fn has_wrong_type(record: &Record) -> bool {
    let Ok(entry) = Entry::decode(&record.data[..]) else { return false };
    // Field 1 is the type of an entry, or the term of a state, which is never 0.
    match record.kind {
        METADATA | SNAPSHOT => entry.index != 0,
        STATE => !entry.data.is_empty() || (entry.index != 0 && record.data.starts_with(&[8, 0])),
        ENTRY => entry.kind != NORMAL && entry.data.is_empty(),
        _ => false,
    }
}

fn damaged(offset: u64) -> MigrationError {
    MigrationError::Damaged(format!("the record at byte {offset} is corrupt"))
}

/// Reads up to `count` bytes. The count comes from the file, so nothing is allocated in advance.
fn take(file: &mut dyn Read, count: u64) -> Result<Vec<u8>, MigrationError> {
    let mut bytes = Vec::new();
    let read = file.take(count).read_to_end(&mut bytes);
    read.map(|_| bytes).map_err(|error| MigrationError::Damaged(error.to_string()))
}

/// Distinguishes an interrupted write from corruption. Source: etcd's `isTornEntry`.
fn has_unwritten_sector(offset: u64, body: &[u8]) -> bool {
    let (first, rest) = body.split_at(body.len().min((SECTOR_BYTES - offset % SECTOR_BYTES) as usize));
    let mut sectors = std::iter::once(first).chain(rest.chunks(SECTOR_BYTES as usize));
    sectors.any(|sector| sector.iter().all(|byte| *byte == 0))
}
