//! One copy of the table: a header of one sector, and its entries. The crate `gpt` reads and
//! writes both; what it takes on trust is checked here.

use super::{ENTRIES_BYTES_MAX, Fault, Geometry, Place, Step, sheet::Sheet};
use gpt::{
    header::{Header as Fields, HeaderError, read_header_from_arbitrary_device},
    partition::{Partition, file_read_partitions},
};
use std::{collections::BTreeMap, io::Cursor, ops::RangeInclusive};

/// The one size of a header that the crate holds a checksum against, and everybody writes.
pub(super) const HEADER_BYTES: u32 = 92;
/// The one size of an entry that the crate reads, and everybody writes.
pub(super) const ENTRY_BYTES: u32 = 128;
/// Where an entry has its name, which is for people.
const NAME_AT: usize = 56;

/// A header whose checksum and numbers are right.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    pub(super) geometry: Geometry,
    pub(super) fields: Fields,
}

impl Header {
    /// Checks the `sector` that was read at `lba`.
    ///
    /// # Errors
    /// [`Fault`] when this is no header, or one for another place or disk.
    pub fn parse(sector: &[u8], lba: u64, geometry: Geometry) -> Result<Self, Fault> {
        // Other sectors have no partition table: those of a CD.
        let Some(size) = geometry.block_size() else { return Err(Fault::NoHeader) };
        if sector.len() != size.as_usize() {
            return Err(Fault::Unreadable(format!("{} bytes instead of a full sector", sector.len())));
        }
        // The crate looks for it where the primary is.
        let mut disk = Cursor::new([&vec![0; sector.len()], sector].concat());
        let fields = read_header_from_arbitrary_device(&mut disk, size).map_err(|error| match error {
            HeaderError::InvalidGptSignature => Fault::NoHeader,
            HeaderError::InvalidCRC32Checksum => Fault::HeaderChecksum,
            other => Fault::Unreadable(other.to_string()),
        })?;
        let header = Self { geometry, fields };
        header.check_numbers(lba)?;
        Ok(header)
    }

    fn check_numbers(&self, lba: u64) -> Result<(), Fault> {
        let refuse = |field, value| Err(Fault::DoesNotFit { field, value });
        let (fields, last) = (&self.fields, self.geometry.last_lba());
        if fields.header_size_le != HEADER_BYTES {
            return refuse("header size", fields.header_size_le.into());
        }
        if fields.current_lba != lba {
            return refuse("header sector", fields.current_lba);
        }
        if fields.backup_lba > last || fields.backup_lba == lba {
            return refuse("sector of the alternate header", fields.backup_lba);
        }
        if self.usable().is_empty() || fields.last_usable > last {
            return refuse("last usable sector", fields.last_usable);
        }
        if fields.part_size != ENTRY_BYTES {
            return refuse("entry size", fields.part_size.into());
        }
        if self.table_bytes() == 0 || self.table_bytes() > ENTRIES_BYTES_MAX {
            return refuse("number of entries", fields.num_parts.into());
        }
        if !self.has_room_at(fields.part_start, lba) {
            return refuse("first sector of the entries", fields.part_start);
        }
        Ok(())
    }

    /// Whether entries at `entries_lba` touch neither partitions, nor the
    /// header at `header_lba`, nor the end of the disk.
    pub(super) fn has_room_at(&self, entries_lba: u64, header_lba: u64) -> bool {
        let Some(last) = entries_lba.checked_add(self.table_sectors() - 1) else { return false };
        let apart = |other: RangeInclusive<u64>| last < *other.start() || entries_lba > *other.end();
        entries_lba > 0
            && last <= self.geometry.last_lba()
            && apart(self.usable())
            && apart(header_lba..=header_lba)
    }

    /// Where this copy's entries are, in bytes from the start of the disk.
    pub fn entries_offset(&self) -> u64 {
        self.geometry.offset(self.fields.part_start)
    }

    /// How many bytes to read there: whole sectors.
    pub fn entries_bytes(&self) -> usize {
        self.geometry.offset(self.table_sectors()) as usize
    }

    /// The sector of the other copy's header.
    pub fn alternate_lba(&self) -> u64 {
        self.fields.backup_lba
    }

    /// Checks the entries that were read where [`Self::entries_offset`] says.
    ///
    /// # Errors
    /// [`Fault::EntriesChecksum`], or [`Fault::Unreadable`] when `bytes` is not
    /// as long as [`Self::entries_bytes`].
    pub fn with_entries(self, bytes: Vec<u8>) -> Result<TableCopy, Fault> {
        if bytes.len() != self.entries_bytes() {
            return Err(Fault::Unreadable(format!("{} bytes of entries", bytes.len())));
        }
        let size = self.geometry.block_size().ok_or(Fault::NoHeader)?;
        let at_start = Fields { part_start: 0, ..self.fields.clone() };
        let read = file_read_partitions(&mut Cursor::new(&bytes), &at_start, size);
        let mut partitions = read.map_err(|_| Fault::EntriesChecksum)?;
        partitions.retain(|_, partition| partition.is_used());
        Ok(TableCopy { header: self, entries: bytes, partitions })
    }

    /// Whether this header is in the last sector of the disk.
    pub(super) fn is_at_end(&self) -> bool {
        self.fields.current_lba == self.geometry.last_lba()
    }

    pub(super) fn usable(&self) -> RangeInclusive<u64> {
        self.fields.first_usable..=self.fields.last_usable
    }

    fn table_bytes(&self) -> u64 {
        u64::from(self.fields.num_parts) * u64::from(self.fields.part_size)
    }

    pub(super) fn table_sectors(&self) -> u64 {
        self.geometry.sectors_of(self.table_bytes())
    }

    /// The writes of these entries and of this header, whose checksums are made on the way.
    ///
    /// # Errors
    /// [`Fault::DoesNotFit`] when the header does not belong to this place.
    pub(super) fn writes(&self, place: Place, entries: &[u8]) -> Result<[Step; 2], Fault> {
        let misplaced = || Fault::DoesNotFit { field: "header sector", value: self.fields.current_lba };
        let size = self.geometry.block_size().ok_or(Fault::NoHeader)?;
        let mut disk = Sheet::new(self.entries_offset(), entries);
        let mut fields = self.fields.clone();
        let written = match place {
            Place::Primary => fields.write_primary(&mut disk, size),
            Place::Backup => fields.write_backup(&mut disk, size),
        };
        written.map_err(|_| misplaced())?;
        let header = disk.written().ok_or_else(misplaced)?;
        Ok([Step::Write { offset: self.entries_offset(), bytes: entries.to_vec() }, header])
    }
}

/// One copy of the table that is sound in itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableCopy {
    pub(super) header: Header,
    /// As they lie on the disk: what others have in them stays.
    pub(super) entries: Vec<u8>,
    /// Those in use, by number.
    pub(super) partitions: BTreeMap<u32, Partition>,
}

impl TableCopy {
    /// Whether both copies describe the same partitions.
    pub(super) fn agrees_with(&self, other: &Self) -> bool {
        let told = |copy: &Self| (copy.header.usable(), copy.header.fields.disk_guid);
        self.entries == other.entries
            && told(self) == told(other)
            && self.header.alternate_lba() == other.header.fields.current_lba
            && other.header.alternate_lba() == self.header.fields.current_lba
    }

    /// The entries with this partition changed.
    ///
    /// # Errors
    /// [`Fault::DoesNotFit`] when there is no partition with this number.
    pub(super) fn with(mut self, number: u32, change: impl FnOnce(&mut Partition)) -> Result<Self, Fault> {
        let missing = Fault::DoesNotFit { field: "partition number", value: number.into() };
        let partition = self.partitions.get_mut(&number).ok_or(missing)?;
        change(partition);
        let entry = &mut self.entries[(number - 1) as usize * ENTRY_BYTES as usize..];
        // A name that is no text would come back from the crate as another one.
        entry[..NAME_AT].copy_from_slice(&entry_of(partition)[..NAME_AT]);
        Ok(self)
    }
}

/// A partition as the table has it.
pub(super) fn entry_of(partition: &Partition) -> Vec<u8> {
    let mut entry = Cursor::new(Vec::new());
    let (index, start_lba) = (0, 0);
    partition
        .write_to_device(&mut entry, index, start_lba, gpt::disk::DEFAULT_SECTOR_SIZE, ENTRY_BYTES)
        .expect("memory takes it");
    entry.into_inner()
}
