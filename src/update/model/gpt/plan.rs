//! Ordered writes that change a table or mend it, and may be cut off anywhere.

use super::{Fault, PRIMARY_LBA, Place, Step, Table, TableCopy, copy::Header};
use crate::guid::Guid;
use gpt::header::Header as Fields;
use uuid::Uuid;

impl Table {
    /// The steps after which both copies are sound and equal, each in its place, and the first
    /// sector is right; none when all that is so already.
    ///
    /// # Errors
    /// [`Fault::DoesNotFit`] when the other copy has no room on this disk.
    pub fn repair(&self) -> Result<Vec<Step>, Fault> {
        let mut steps = match self.damage() {
            None => Vec::new(),
            Some((place, _)) if self.backup_lba() == self.last_lba() => {
                let [entries, header] = self.write_copy(place, &self.relied.entries)?;
                vec![entries, header, Step::Sync]
            }
            Some(_) => self.rewrite(&self.relied.entries)?,
        };
        if let Some((_, sector)) = &self.first_sector {
            steps.extend([Step::Write { offset: 0, bytes: sector.clone() }, Step::Sync]);
        }
        Ok(steps)
    }

    /// The steps that give partitions (by number) new attributes, all of them at once or
    /// none, and mend a damaged copy on the way.
    ///
    /// # Errors
    /// [`Fault::DoesNotFit`] when a number is not in the table or the other
    /// copy has no room on this disk.
    pub fn change(&self, attributes: &[(u32, u64)]) -> Result<Vec<Step>, Fault> {
        let changed = attributes.iter().try_fold(self.relied.clone(), |copy, (number, bits)| {
            copy.with(*number, |partition| partition.flags = *bits)
        })?;
        self.rewrite(&changed.entries)
    }

    /// The steps that change a partition's type and attributes together.
    ///
    /// # Errors
    /// As [`Self::change`].
    pub fn retype(&self, number: u32, type_guid: Guid, attributes: u64) -> Result<Vec<Step>, Fault> {
        let changed = self.relied.clone().with(number, |partition| {
            (partition.part_type_guid, partition.flags) =
                (Uuid::from_bytes_le(type_guid.0).into(), attributes);
        })?;
        self.rewrite(&changed.entries)
    }

    /// The steps that give each partition a GUID of its own, made of `random`: a copied table
    /// has those of another disk.
    ///
    /// # Errors
    /// As [`Self::change`].
    pub fn renew_guids(&self, random: u128) -> Result<Vec<Step>, Fault> {
        let renewed = self.relied.partitions.keys().try_fold(self.relied.clone(), |copy, number| {
            let guid = Guid::from_random((random ^ u128::from(*number)).to_be_bytes());
            copy.with(*number, |partition| partition.part_guid = Uuid::from_bytes_le(guid.0))
        })?;
        self.rewrite(&renewed.entries)
    }

    /// The steps that let the partition with this number reach up to the next one, or as far as
    /// partitions may, and how many sectors that gives it; `None` where nothing is free.
    ///
    /// # Errors
    /// As [`Self::change`].
    pub fn extend(&self, number: u32) -> Result<Option<(u64, Vec<Step>)>, Fault> {
        let partitions = &self.relied.partitions;
        let Some(last) = partitions.get(&number).map(|partition| partition.last_lba) else {
            return Err(Fault::DoesNotFit { field: "partition number", value: number.into() });
        };
        let behind = partitions.values().map(|partition| partition.first_lba).filter(|first| *first > last);
        let end = behind.min().map_or(self.usable_end(), |first| first - 1);
        if end <= last {
            return Ok(None);
        }
        let extended = self.relied.clone().with(number, |partition| partition.last_lba = end)?;
        Ok(Some((end - last, self.rewrite(&extended.entries)?)))
    }

    /// The steps that write these entries, and the backup to the end of the disk.
    ///
    /// The copy that counts is written last and only once the other is sound
    /// on the medium: the backup first, then the primary, unless the primary
    /// is the damaged one.
    ///
    /// gdisk holds the entries of both copies against the primary header, as long as
    /// that is sound, and goes on with garbage when neither fits. So the primary
    /// header is on the medium as long as the sound copy's entries are its own: it
    /// goes before its entries when the backup is new already, and behind them when
    /// the backup is still the old one. That costs one flush more.
    ///
    /// The backup's new place may lie over its old one. So where that one is the copy that
    /// counts, the primary is mended first, and everything goes on from there.
    fn rewrite(&self, entries: &[u8]) -> Result<Vec<Step>, Fault> {
        let is_at_end = self.backup_lba() == self.last_lba();
        if self.relied_place == Place::Backup && !is_at_end {
            let (mut steps, mended) = self.mend_primary()?;
            steps.extend(mended.rewrite(entries)?);
            return Ok(steps);
        }
        let [backup_entries, backup_header] = self.write_copy(Place::Backup, entries)?;
        let [primary_entries, primary_header] = self.write_copy(Place::Primary, entries)?;
        let (backup, sync) = ([backup_entries, backup_header, Step::Sync], Step::Sync);
        Ok(match self.relied_place {
            Place::Primary => {
                backup.into_iter().chain([primary_header, sync.clone(), primary_entries, sync]).collect()
            }
            Place::Backup => {
                [primary_entries, sync.clone(), primary_header, sync].into_iter().chain(backup).collect()
            }
        })
    }

    /// The steps that write the primary's entries anew from a backup that is not at the end,
    /// and the table after them. The primary header is sound, for it alone leads to such a
    /// backup, and is not touched: torn, it would lead nowhere.
    fn mend_primary(&self) -> Result<(Vec<Step>, Self), Fault> {
        let (backup, at) = (&self.relied.header, PRIMARY_LBA + 1);
        if !backup.has_room_at(at, PRIMARY_LBA) {
            return Err(Fault::DoesNotFit { field: "first sector of the entries", value: at });
        }
        let fields = Fields {
            current_lba: PRIMARY_LBA,
            backup_lba: backup.fields.current_lba,
            part_start: at,
            ..backup.fields.clone()
        };
        let header = Header { fields, ..backup.clone() };
        let write = Step::Write { offset: header.entries_offset(), bytes: self.relied.entries.clone() };
        let relied = TableCopy { header, ..self.relied.clone() };
        let mended = Self {
            relied,
            relied_place: Place::Primary,
            other: Err(Fault::NotAtEnd),
            first_sector: self.first_sector.clone(),
        };
        Ok((vec![write, Step::Sync], mended))
    }

    /// The sector in which the backup header is, or should be by the copy that counts.
    fn backup_lba(&self) -> u64 {
        match self.relied_place {
            Place::Primary => self.relied.header.alternate_lba(),
            Place::Backup => self.relied.header.fields.current_lba,
        }
    }

    fn last_lba(&self) -> u64 {
        self.relied.header.geometry.last_lba()
    }

    /// The last sector that a partition may have once the backup is at the end.
    fn usable_end(&self) -> u64 {
        let header = &self.relied.header;
        let end = *header.usable().end();
        match self.backup_lba() == self.last_lba() {
            true => end,
            false => end.max(self.last_lba() - header.table_sectors() - 1),
        }
    }

    /// The writes of one copy: its entries and its header.
    fn write_copy(&self, place: Place, entries: &[u8]) -> Result<[Step; 2], Fault> {
        let relied = &self.relied.header;
        let last = self.last_lba();
        let (own, alternate, usual) = match place {
            Place::Primary => (PRIMARY_LBA, last, PRIMARY_LBA + 1),
            Place::Backup => (last, PRIMARY_LBA, last.saturating_sub(relied.table_sectors())),
        };
        // Entries stay where they are; a header that is lost had them where
        // the specification puts them.
        let entries_lba = match place == self.relied_place {
            true => relied.fields.part_start,
            false => self.other.as_ref().map_or(usual, |copy: &TableCopy| copy.header.fields.part_start),
        };
        if !relied.has_room_at(entries_lba, own) {
            return Err(Fault::DoesNotFit { field: "first sector of the entries", value: entries_lba });
        }
        let fields = Fields {
            current_lba: own,
            backup_lba: alternate,
            last_usable: self.usable_end(),
            part_start: entries_lba,
            ..relied.fields.clone()
        };
        Header { fields, ..relied.clone() }.writes(place, entries)
    }
}
