//! Installing the system that runs on another disk of the machine.

use crate::{
    disk_list,
    disks::{self, SYS_BLOCK},
    error::{InstallError, file},
    mapper, new_boot_partition, sys,
};
use proa_base::random::random;
use proa_key::Keys;
use proa_update_disk::{Disk, Slots};
use proa_update_model::{
    boot_record::{BootRecord, RECORD_PATH},
    gpt::Partition,
    slots::SlotFlags,
    verity,
};
use std::{
    fs::{self, File},
    io,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    process::Command,
};

/// The disk as the image has it, but for what is copied from the one that runs: its table,
/// and an empty file system for `/var`. Its file has holes.
const EMPTY_DISK: &str = "/usr/lib/proa/disk";

/// The program that creates a UEFI boot entry.
const BOOT_ENTRY: &str = "/usr/lib/proa/boot-entry";

/// What the table takes at each end of a disk, and more.
const EDGE_BYTES: usize = 1 << 20;

/// What of the first sector is a program; a table of partitions follows.
const BOOT_CODE_BYTES: usize = 440;

/// What is read and written at once.
const PIECE_BYTES: usize = 1 << 20;

/// Both slots get the system: one that rots gives way to the other, and the first update
/// finds in the second what it shares with the system, as every later one does.
const SLOTS: [usize; 2] = [0, 1];

/// The device-mapper's name for the new slot while it is checked.
const MAPPED: &str = "installed";

/// The disks of this machine with what tells them from each other, as a table for people.
pub fn list_disks() -> String {
    disk_list::table(&disk_list::disks(), running().ok().as_ref().map(|running| Path::new(&running.disk)))
}

/// The system that runs.
fn running() -> Result<BootRecord, InstallError> {
    let record = fs::read(RECORD_PATH).map_err(InstallError::NotRunning)?;
    serde_json::from_slice(&record).map_err(|error| InstallError::NotRunning(error.into()))
}

/// File systems, tables and volumes have their descriptions at one end or the other.
pub(crate) fn is_empty(disk: &Disk) -> io::Result<bool> {
    let (device, mut bytes) = (File::open(disk.path())?, vec![0; EDGE_BYTES]);
    for at in edges(disk) {
        device.read_exact_at(&mut bytes, at)?;
        if bytes.iter().any(|byte| *byte != 0) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The offsets of the two areas where partition tables and superblocks are stored.
fn edges(disk: &Disk) -> [u64; 2] {
    [0, disk.bytes().saturating_sub(EDGE_BYTES as u64)]
}

/// What is to be installed where.
#[derive(Debug)]
pub struct Installation {
    /// The system that runs.
    running: BootRecord,
    from: Slots,
    empty: Slots,
    to: Disk,
}

impl Installation {
    /// Looks whether the system that runs can be installed on the disk at `path`; what is
    /// there is lost only if `overwrite` says so.
    ///
    /// # Errors
    /// [`InstallError`]: nothing was written.
    pub fn plan(path: &Path, overwrite: bool) -> Result<Self, InstallError> {
        let running = running()?;
        let sys_block = Path::new(SYS_BLOCK);
        let disks = disk_list::disks();
        let to = disks.into_iter().find(|disk| disk.path() == path);
        let to = to.ok_or_else(|| InstallError::NoDisk(path.to_owned()))?;
        if path == Path::new(&running.disk) {
            return Err(InstallError::Running(path.to_owned()));
        }
        // One that was ended in the middle has left it, and it holds the disk.
        let _ = mapper::remove(MAPPED);
        let slots = |disk: Disk| {
            let path = disk.path().to_owned();
            Slots::find(disk)?.ok_or(InstallError::Incomplete { disk: path, what: "slots" })
        };
        let from = slots(Disk::open_known(Path::new(&running.disk), sys_block)?)?;
        let empty = slots(Disk::open(Path::new(EMPTY_DISK), 512)?)?;
        if ![512, 4096].contains(&to.sector_bytes()) {
            return Err(InstallError::Sectors { path: path.to_owned(), bytes: to.sector_bytes() });
        }
        let (have, need) = (to.bytes(), empty.disk().bytes());
        if have < need {
            return Err(InstallError::Small {
                path: path.to_owned(),
                have_mib: have >> 20,
                need_mib: need >> 20,
            });
        }
        let installation = Self { running, from, empty, to };
        installation.open()?;
        if !overwrite && !is_empty(&installation.to).map_err(file("read", path))? {
            return Err(InstallError::NotEmpty(path.to_owned()));
        }
        Ok(installation)
    }

    /// Opens the disk for this program alone.
    fn open(&self) -> Result<File, InstallError> {
        let path = self.to.path();
        let opened = File::options().read(true).write(true).custom_flags(libc::O_EXCL).open(path);
        opened.map_err(|error| match error.kind() {
            io::ErrorKind::ResourceBusy => InstallError::InUse(path.to_owned()),
            _ => file("write to", path)(error),
        })
    }

    /// Installs the system. `words` are the new machine's own for the kernel command line;
    /// without them it has those of this one's boot partition. `keys` close its cluster.
    ///
    /// The slot's flags come last, so that a disk on which this ended early starts nothing.
    ///
    /// # Errors
    /// [`InstallError`]: nothing starts from the disk then, neither what was on it.
    pub fn run(
        &self,
        words: Option<&str>,
        keys: Option<&Keys>,
        tell: impl Fn(&str),
    ) -> Result<(), InstallError> {
        tell(&format!("copying Proa {} to {}", self.running.version, self.to.path().display()));
        // Keeps udev from rereading the partition table meanwhile.
        let lock = File::open(self.to.path()).map_err(file("open", self.to.path()))?;
        lock.lock().map_err(file("lock", self.to.path()))?;
        self.copy()?;
        tell("verifying the copy");
        let finish = || -> Result<(), InstallError> {
            let mut slots = self.write_table()?;
            if self.is_boot_copied() {
                self.copy_boot_code()?;
            } else {
                new_boot_partition::make(&self.boot_device(&slots)?, self.to.sector_bytes())?;
            }
            SLOTS.iter().try_for_each(|slot| self.check(&slots, *slot))?;
            new_boot_partition::write_own(&self.boot_device(&slots)?, words, keys)?;
            Ok(slots.write_flags(&SLOTS.map(|slot| (slot, SlotFlags::new(2 - slot as u8, 0, true))))?)
        };
        finish().inspect_err(|_| {
            // The first error is the one to tell.
            let _ = self.open().and_then(|disk| self.clear(&disk));
        })?;
        if !self.is_boot_copied() {
            tell(
                "warning: this disk boots only with UEFI, because its sector size differs from the medium's",
            );
        }
        if !Command::new(BOOT_ENTRY).arg(self.to.path()).status().is_ok_and(|status| status.success()) {
            tell("warning: cannot create a UEFI boot entry; select the disk in the firmware's setup");
        }
        Ok(())
    }

    fn clear(&self, disk: &File) -> Result<(), InstallError> {
        let clear = || {
            edges(&self.to).into_iter().try_for_each(|at| disk.write_all_at(&vec![0; EDGE_BYTES], at))?;
            disk.sync_all()
        };
        clear().map_err(file("write to", self.to.path()))
    }

    /// Whether the boot partition is copied as it is, which it can be to a disk with such sectors.
    fn is_boot_copied(&self) -> bool {
        self.to.sector_bytes() == self.from.disk().sector_bytes()
    }

    fn copy(&self) -> Result<(), InstallError> {
        let missing = |what| InstallError::Incomplete { disk: self.from.disk().path().to_owned(), what };
        let running = self.from.index_of_number(self.running.slot).ok_or_else(|| missing("running slot"))?;
        let system_bytes = verity::sealed_bytes(self.from.superblock(running)?.data_blocks);
        let boot = |slots: &Slots| slots.boot_partition().ok_or_else(|| missing("boot partition"));
        let state = self.empty.state().ok_or_else(|| missing("state partition"))?;
        let slots = SLOTS.map(|slot| self.empty.partition(slot).clone());
        let boot_bytes = (!self.is_boot_copied()).then_some(0);
        let parts = [
            (self.from.disk(), boot(&self.from)?, vec![boot(&self.empty)?], boot_bytes),
            (self.from.disk(), self.from.partition(running).clone(), slots.to_vec(), Some(system_bytes)),
            (self.empty.disk(), state.clone(), vec![state], None),
        ];
        let disk = self.open()?;
        self.clear(&disk)?;
        let (boot_start, _) = self.empty.disk().extent(&boot(&self.empty)?);
        disk.write_all_at(&vec![0; EDGE_BYTES], boot_start).map_err(file("write to", self.to.path()))?;
        // Somebody may have edited the words on the boot partition just now, and what is
        // kept of the disk is not what is kept of its partitions.
        sys::sync();
        let mut piece = vec![0; PIECE_BYTES];
        for (source, from, to, bytes) in parts {
            let reader = File::open(source.path()).map_err(file("read", source.path()))?;
            sys::forget(&reader);
            let (from, source_bytes) = source.extent(&from);
            let to: Vec<(u64, u64)> = to.iter().map(|to| self.empty.disk().extent(to)).collect();
            // An updated machine may have a smaller boot partition than a new installation.
            let bytes = bytes.unwrap_or(to[0].1.min(source_bytes));
            for at in (0..bytes).step_by(PIECE_BYTES) {
                let piece = &mut piece[..(bytes - at).min(PIECE_BYTES as u64) as usize];
                reader.read_exact_at(piece, from + at).map_err(file("read", source.path()))?;
                for (to, _) in &to {
                    disk.write_all_at(piece, to + at).map_err(file("write to", self.to.path()))?;
                }
            }
        }
        disk.sync_all().map_err(file("write to", self.to.path()))
    }

    /// Writes the table, by which no slot starts yet, and has the kernel look at it.
    fn write_table(&self) -> Result<Slots, InstallError> {
        let path = self.to.path();
        // By the GUIDs a machine tells the disk from the one that was copied.
        let random = random().map_err(file("generate GUIDs for", path))?;
        let slots = Slots::create(self.to.clone(), &self.empty, u128::from_be_bytes(random))?;
        let incomplete = || InstallError::Incomplete { disk: path.to_owned(), what: "slots" };
        let slots = slots.ok_or_else(incomplete)?;
        self.to.reread().map_err(file("reload the partition table of", path))?;
        Ok(slots)
    }

    /// Copies what a BIOS starts: the beginning of the first sector, which finds the rest on the
    /// boot partition. It knows no disks with longer sectors.
    fn copy_boot_code(&self) -> Result<(), InstallError> {
        let mut code = [0; BOOT_CODE_BYTES];
        let source = self.from.disk().path();
        let read = File::open(source).and_then(|disk| disk.read_exact_at(&mut code, 0));
        read.map_err(file("read", source))?;
        let disk = self.open()?;
        let written = disk.write_all_at(&code, 0).and_then(|()| disk.sync_all());
        written.map_err(file("write to", self.to.path()))
    }

    /// Has the kernel read a new slot from the disk, and hold each block against the hash
    /// of the system that runs.
    fn check(&self, slots: &Slots, slot: usize) -> Result<(), InstallError> {
        let superblock = slots.superblock(slot)?;
        let unread = |error| InstallError::Unread(self.to.path().to_owned(), error);
        if superblock.root_hash != self.running.root_hash {
            return Err(unread(io::Error::other("the root hash does not match")));
        }
        let device = self.device(slots, slots.partition(slot))?;
        let checked = mapper::number_of(&device)
            .and_then(|number| mapper::make(MAPPED, &superblock.dm_table(&number, &[])))
            .map_err(file("set up dm-verity for", &device))?;
        let read = File::open(&checked).and_then(|mut slot| io::copy(&mut slot, &mut io::sink()));
        // It would be in the next one's way.
        let removed = mapper::remove(MAPPED);
        read.map_err(unread)?;
        removed.map_err(file("release", &checked))
    }

    fn boot_device(&self, slots: &Slots) -> Result<PathBuf, InstallError> {
        let missing = || InstallError::Incomplete { disk: self.to.path().to_owned(), what: "boot partition" };
        self.device(slots, &slots.boot_partition().ok_or_else(missing)?)
    }

    fn device(&self, slots: &Slots, partition: &Partition) -> Result<PathBuf, InstallError> {
        Ok(disks::device(slots.disk(), partition.number, partition.first_lba)?)
    }
}
