//! Partition tables that survive a power cut: reading both copies, and the
//! ordered writes that change attributes or mend a damaged copy.
//!
//! A disk has the table twice: the primary behind its first sector and the
//! backup at its end. Each copy is a header of one sector, which holds a
//! checksum of itself and one of the entries, and the entries. A copy is used
//! only when both checksums are right, so writing one copy while the other is
//! intact can be interrupted anywhere.
//!
//! The crate `gpt` reads each copy and makes what is written. Which copy counts, and
//! in which order they are written, is decided here: the crate's own `GptDisk::write`
//! renumbers the partitions of a table with holes and flushes once at the end, when
//! both copies may be half written.
//!
//! Source: UEFI specification, "5.3 GUID Partition Table (GPT) Disk Layout".

mod copy;
mod create;
mod plan;
mod protective;
mod sheet;

use crate::guid::Guid;
pub use copy::{Header, TableCopy};
pub use create::create;
use gpt::disk::LogicalBlockSize;

/// Where the primary header is.
pub const PRIMARY_LBA: u64 = 1;

/// Most bytes of entries that are read. Usual is 16 KiB: 128 entries of 128.
const ENTRIES_BYTES_MAX: u64 = 1 << 20;

/// The size of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Geometry {
    /// Bytes of one logical sector, 512 or 4096: what an LBA counts.
    pub sector_bytes: u32,
    /// How many sectors the disk has.
    pub sectors: u64,
}

impl Geometry {
    /// Where the backup header is looked for when the primary cannot say.
    pub fn last_lba(self) -> u64 {
        self.sectors.saturating_sub(1)
    }

    /// The same in the crate's words; `None` for sectors that no partition table is made for.
    fn block_size(self) -> Option<LogicalBlockSize> {
        LogicalBlockSize::try_from(u64::from(self.sector_bytes)).ok()
    }

    fn sectors_of(self, bytes: u64) -> u64 {
        bytes.div_ceil(u64::from(self.sector_bytes))
    }

    fn offset(self, lba: u64) -> u64 {
        lba * u64::from(self.sector_bytes)
    }
}

/// One of the two copies of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// The one at the start of the disk.
    Primary,
    /// The one at its end.
    Backup,
}

/// Why a copy of the table cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The sector does not start as a header does.
    #[error("no header")]
    NoHeader,
    /// The sector could not be read whole.
    #[error("unreadable: {0}")]
    Unreadable(String),
    /// The header's checksum is wrong.
    #[error("bad header checksum")]
    HeaderChecksum,
    /// The entries' checksum is wrong.
    #[error("bad partition entry checksum")]
    EntriesChecksum,
    /// A number in a header whose checksum is right makes no sense here.
    #[error("{field} is {value}, which is invalid for this disk")]
    DoesNotFit {
        /// The number's name.
        field: &'static str,
        /// What it is.
        value: u64,
    },
    /// Both copies are sound, and this one is older than the other.
    #[error("differs from the primary")]
    Stale,
    /// The backup is sound, but not in the disk's last sector, where it is looked for when
    /// the primary is lost: the disk is larger than the one that the table was made for.
    #[error("not at the end of the disk")]
    NotAtEnd,
    /// The first sector does not end as it has to.
    #[error("no signature")]
    NoSignature,
    /// The first sector is for a disk that has so many sectors behind it.
    #[error("created for a disk of {} sectors", u64::from(*.0) + 1)]
    OtherLength(u32),
}

/// One used entry of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    /// Its number as in `/dev/vda3`, from 1; numbers may have holes.
    pub number: u32,
    /// What kind of partition it is.
    pub type_guid: Guid,
    /// Its own identity, the kernel's `PARTUUID`.
    pub guid: Guid,
    /// Its first sector.
    pub first_lba: u64,
    /// Its last sector.
    pub last_lba: u64,
    /// The 64 attribute bits.
    pub attributes: u64,
    /// Its label; what is not UTF-16 shows as U+FFFD.
    pub name: String,
}

/// No copy of the table can be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("both partition tables are unusable; primary: {primary}; backup: {backup}")]
pub struct NoTable {
    /// What is wrong with the one at the start.
    pub primary: Fault,
    /// What is wrong with the one at the end.
    pub backup: Fault,
}

/// One step of a plan; steps are done in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Write whole sectors.
    Write {
        /// Bytes from the start of the disk.
        offset: u64,
        /// What to write.
        bytes: Vec<u8>,
    },
    /// Everything written so far must be on the medium before the next step.
    Sync,
}

/// A disk's partition table: the copy that counts, and the state of the other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    relied: TableCopy,
    relied_place: Place,
    other: Result<TableCopy, Fault>,
    /// What is wrong with the first sector, and what it should be.
    first_sector: Option<(Fault, Vec<u8>)>,
}

impl Table {
    /// Reads both copies of a disk by `read`, which is given the place and the number of
    /// bytes, and picks the one that counts.
    ///
    /// The backup is where the primary's header says, also when the entries behind that are
    /// damaged, and else in the last sector.
    ///
    /// # Errors
    /// [`NoTable`] when neither copy is sound.
    pub fn read(
        geometry: Geometry,
        read: impl Fn(u64, usize) -> Result<Vec<u8>, Fault>,
    ) -> Result<Self, NoTable> {
        let header_at = |lba| {
            let sector = read(geometry.offset(lba), geometry.sector_bytes as usize)?;
            Header::parse(&sector, lba, geometry)
        };
        let with_entries = |header: Header| {
            let entries = read(header.entries_offset(), header.entries_bytes())?;
            header.with_entries(entries)
        };
        let primary = header_at(PRIMARY_LBA);
        let backup_lba = primary.as_ref().map_or(geometry.last_lba(), Header::alternate_lba);
        let table =
            Self::choose(primary.and_then(with_entries), header_at(backup_lba).and_then(with_entries))?;
        let first = read(0, geometry.sector_bytes as usize).unwrap_or_default();
        Ok(Self { first_sector: protective::mended(&first, geometry), ..table })
    }

    /// Picks the copy that counts: the primary when it is sound.
    ///
    /// When both are sound and differ, a change was interrupted after its
    /// first half. The primary is what everybody else reads, so it decides
    /// whether that change happened.
    ///
    /// # Errors
    /// [`NoTable`] when neither copy is sound.
    fn choose(primary: Result<TableCopy, Fault>, backup: Result<TableCopy, Fault>) -> Result<Self, NoTable> {
        let (relied, relied_place, other) = match (primary, backup) {
            (Ok(primary), Ok(backup)) if !primary.agrees_with(&backup) => {
                (primary, Place::Primary, Err(Fault::Stale))
            }
            (Ok(primary), Ok(backup)) if !backup.header.is_at_end() => {
                (primary, Place::Primary, Err(Fault::NotAtEnd))
            }
            (Ok(primary), backup) => (primary, Place::Primary, backup),
            (Err(fault), Ok(backup)) => (backup, Place::Backup, Err(fault)),
            (Err(primary), Err(backup)) => return Err(NoTable { primary, backup }),
        };
        Ok(Self { relied, relied_place, other, first_sector: None })
    }

    /// The used entries in the order of their numbers.
    pub fn partitions(&self) -> Vec<Partition> {
        self.relied.partitions.iter().map(|(number, partition)| Partition::new(*number, partition)).collect()
    }

    /// Which copy needs mending, and why.
    pub fn damage(&self) -> Option<(Place, &Fault)> {
        let place = match self.relied_place {
            Place::Primary => Place::Backup,
            Place::Backup => Place::Primary,
        };
        self.other.as_ref().err().map(|fault| (place, fault))
    }

    /// What is wrong with the first sector, the protective MBR.
    pub fn first_sector_fault(&self) -> Option<&Fault> {
        self.first_sector.as_ref().map(|(fault, _)| fault)
    }
}

impl Partition {
    fn new(number: u32, read: &gpt::partition::Partition) -> Self {
        Self {
            number,
            type_guid: Guid(read.part_type_guid.guid.to_bytes_le()),
            guid: Guid(read.part_guid.to_bytes_le()),
            first_lba: read.first_lba,
            last_lba: read.last_lba,
            attributes: read.flags,
            name: read.name.clone(),
        }
    }
}

#[cfg(test)]
#[path = "gpt_test.rs"]
mod tests;
