//! The slots of one disk: which may boot, spending a try before one does, and
//! changing their flags.

use crate::{
    disk::{Disk, DiskError},
    seal::{self, SealError},
};
use proa_update_model::{
    gpt::{Fault, NoTable, Partition, Place, Table},
    guid::Guid,
    layout,
    slots::{Boot, SlotFlags, order},
    verity::Superblock,
};
use std::fs::File;

/// Why a slot's flags could not be written.
#[derive(Debug, thiserror::Error)]
pub enum SlotError {
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The table cannot be changed where it is.
    #[error("cannot change the partition table: {0}")]
    Plan(#[from] Fault),
}

/// The slots of one disk.
#[derive(Debug)]
pub struct Slots {
    disk: Disk,
    table: Table,
    slots: Vec<Partition>,
}

impl Slots {
    /// The slots of `disk`; `None` when its table has none, or when it has no
    /// table at all.
    ///
    /// # Errors
    /// [`DiskError`] when there was a table once and it cannot be read.
    pub fn find(disk: Disk) -> Result<Option<Self>, DiskError> {
        let table = match disk.table() {
            Ok(table) => table,
            // A blank disk or one with another kind of table is no error.
            Err(DiskError::Table {
                source: NoTable { primary: Fault::NoHeader, backup: Fault::NoHeader },
                ..
            }) => return Ok(None),
            Err(error) => return Err(error),
        };
        let slots = of_type(&table, layout::SLOT_TYPE);
        Ok((!slots.is_empty()).then_some(Self { disk, table, slots }))
    }

    /// Gives `disk` a new table with the partitions of another disk, at the same places in bytes
    /// whatever the sectors of both are. The GUIDs are its own, made of `random`.
    ///
    /// # Errors
    /// [`SlotError`]; before anything is written if the partitions have no place on it.
    pub fn create(disk: Disk, like: &Self, random: u128) -> Result<Option<Self>, SlotError> {
        let guid = |number: u32| Guid::from_random((random ^ u128::from(number)).to_be_bytes());
        let sector_bytes = u64::from(disk.sector_bytes());
        let place = |partition: Partition| {
            let (start, length) = like.disk.extent(&partition);
            if !start.is_multiple_of(sector_bytes) || !length.is_multiple_of(sector_bytes) {
                return Err(Fault::DoesNotFit { field: "first byte of a partition", value: start });
            }
            let (first_lba, end) = (start / sector_bytes, (start + length) / sector_bytes);
            Ok(Partition { guid: guid(partition.number), first_lba, last_lba: end - 1, ..partition })
        };
        let partitions: Vec<Partition> =
            like.table.partitions().into_iter().map(place).collect::<Result<_, _>>()?;
        // No partition has the number 0.
        disk.create_table(guid(0), &partitions)?;
        Ok(Self::find(disk)?)
    }

    /// The disk they are on.
    pub fn disk(&self) -> &Disk {
        &self.disk
    }

    /// What may boot, best first.
    pub fn boots(&self) -> Vec<Boot> {
        let flags: Vec<SlotFlags> = self.slots.iter().map(|slot| SlotFlags(slot.attributes)).collect();
        order(&flags)
    }

    /// How many there are, whether they boot or not.
    pub fn count(&self) -> usize {
        self.slots.len()
    }

    /// The slot whose partition has this number.
    pub fn index_of_number(&self, number: u32) -> Option<usize> {
        self.slots.iter().position(|slot| slot.number == number)
    }

    /// The partition of one slot.
    ///
    /// # Panics
    /// When `index` is not below [`Self::count`].
    pub fn partition(&self, index: usize) -> &Partition {
        &self.slots[index]
    }

    /// What a slot says it holds.
    ///
    /// # Errors
    /// [`SealError`] when that is no system.
    ///
    /// # Panics
    /// When `index` is not below [`Self::count`].
    pub fn superblock(&self, index: usize) -> Result<Superblock, SealError> {
        let (start, _) = self.disk.extent(&self.slots[index]);
        seal::superblock(&File::open(self.disk.path())?, start)
    }

    /// What tells a slot from all others, also from those of other disks: these may
    /// have been made from the same image, and their partitions have the same GUIDs.
    ///
    /// # Errors
    /// As [`Self::superblock`].
    ///
    /// # Panics
    /// As [`Self::superblock`].
    pub fn identity(&self, index: usize) -> Result<String, SealError> {
        Ok(format!("{}:{}", self.slots[index].guid, self.superblock(index)?.root_hash))
    }

    /// The slot with this [`Self::identity`]. Boot media of before there was one give the
    /// partition's GUID alone.
    pub fn index_of_identity(&self, identity: &str) -> Option<usize> {
        let is_it = |found: String| found == identity || found.split(':').next() == Some(identity);
        (0..self.slots.len()).find(|index| self.identity(*index).is_ok_and(is_it))
    }

    /// The partition that is mounted on `/var`.
    pub fn state(&self) -> Option<Partition> {
        [layout::STATE_TYPE, layout::ENCRYPTED_STATE_TYPE]
            .into_iter()
            .flat_map(|it| of_type(&self.table, it))
            .next()
    }

    /// Whether the state partition has the encrypted type.
    pub fn is_encrypted(&self) -> bool {
        self.state().is_some_and(|it| it.type_guid == layout::ENCRYPTED_STATE_TYPE)
    }

    /// Gives the state partition the encrypted type and these attributes, atomically.
    ///
    /// # Errors
    /// The table cannot be written.
    pub fn mark_encrypted(&mut self, state: &Partition, attributes: u64) -> Result<(), SlotError> {
        self.disk.perform(&self.table.retype(state.number, layout::ENCRYPTED_STATE_TYPE, attributes)?)?;
        self.table = self.disk.table()?;
        Ok(())
    }

    /// The partition that firmware starts from.
    pub fn boot_partition(&self) -> Option<Partition> {
        of_type(&self.table, layout::ESP_TYPE).into_iter().next()
    }

    /// What of the table is damaged, and what is wrong with it.
    pub fn damage(&self) -> Option<String> {
        let copy = self.table.damage().map(|(place, fault)| match place {
            Place::Primary => ("primary partition table", fault),
            Place::Backup => ("backup partition table", fault),
        });
        let (what, fault) =
            copy.or(self.table.first_sector_fault().map(|fault| ("protective MBR", fault)))?;
        Some(format!("{what} of {}: {fault}", self.disk.path().display()))
    }

    /// Makes both copies of the table equal again, and the first sector right.
    ///
    /// # Errors
    /// [`SlotError`] when that is not possible; the sound copy is untouched.
    pub fn mend(&mut self) -> Result<(), SlotError> {
        self.disk.perform(&self.table.repair()?)?;
        self.table = self.disk.table()?;
        Ok(())
    }

    /// Gives each partition a GUID of its own, made of `random`, after the table was copied.
    ///
    /// # Errors
    /// [`SlotError`]; then they have what they had.
    pub fn renew_guids(&mut self, random: u128) -> Result<(), SlotError> {
        self.disk.perform(&self.table.renew_guids(random)?)?;
        self.table = self.disk.table()?;
        self.slots = of_type(&self.table, layout::SLOT_TYPE);
        Ok(())
    }

    /// Lets the state partition have what is free behind it, unless that is less than
    /// `least_bytes`; how many bytes it got.
    ///
    /// # Errors
    /// [`SlotError`]; the partition is as long as before then, or has it all.
    pub fn extend_state(&mut self, least_bytes: u64) -> Result<Option<u64>, SlotError> {
        let Some(state) = self.state() else { return Ok(None) };
        let Some((sectors, steps)) = self.table.extend(state.number)? else { return Ok(None) };
        let bytes = sectors * u64::from(self.disk.sector_bytes());
        if bytes < least_bytes {
            return Ok(None);
        }
        self.disk.perform(&steps)?;
        self.table = self.disk.table()?;
        Ok(Some(bytes))
    }

    /// Puts on disk what must be there before this slot starts.
    ///
    /// # Errors
    /// [`SlotError`]; then the slot must not be started, for it would never be
    /// given up.
    pub fn spend(&mut self, boot: &Boot) -> Result<(), SlotError> {
        match boot.write {
            None => Ok(()),
            Some(flags) => self.write_flags(&[(boot.index, flags)]),
        }
    }

    /// Gives slots new flags, all of them at once or none, in both copies of
    /// the table; a damaged copy is mended on the way.
    ///
    /// # Errors
    /// [`SlotError`]; after a power cut in the middle either the old flags or
    /// the new ones count.
    ///
    /// # Panics
    /// When an index is not below [`Self::count`].
    pub fn write_flags(&mut self, changes: &[(usize, SlotFlags)]) -> Result<(), SlotError> {
        let changes: Vec<_> =
            changes.iter().map(|(index, flags)| (self.slots[*index].number, flags.0)).collect();
        self.disk.perform(&self.table.change(&changes)?)?;
        // What counts is what the disk holds, not what was sent to it.
        self.table = self.disk.table()?;
        self.slots = of_type(&self.table, layout::SLOT_TYPE);
        Ok(())
    }

    /// A slot as people know it: `slot A (partition 3)`.
    pub fn name(&self, index: usize) -> String {
        format!("slot {} (partition {})", layout::slot_letter(index), self.slots[index].number)
    }

    /// A slot's flags in words.
    pub fn flags(&self, index: usize) -> SlotFlags {
        SlotFlags(self.slots[index].attributes)
    }

    /// Every slot, its flags, and why it does or does not boot.
    pub fn explain(&self) -> Vec<String> {
        let why = |flags: SlotFlags| match (flags.priority(), flags.bootable()) {
            (0, _) => "not bootable: priority 0",
            (_, false) => "not bootable: never booted successfully and no tries left",
            (_, true) => "marked as bootable, but it did not boot",
        };
        let line = |index| format!("{}: {}; {}", self.name(index), self.flags(index), why(self.flags(index)));
        (0..self.slots.len()).map(line).collect()
    }
}

fn of_type(table: &Table, wanted: Guid) -> Vec<Partition> {
    table.partitions().into_iter().filter(|partition| partition.type_guid == wanted).collect()
}

#[cfg(test)]
#[path = "slots_test.rs"]
mod tests;
