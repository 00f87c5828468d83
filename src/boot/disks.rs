//! The disks that the machine may start from.

use crate::{
    console,
    error::{StartError, cannot},
    kernel, settings, sys,
};
use proa_base::{
    cmdline::{self, Word},
    text::from_utf_16,
};
use proa_update_disk::{Disk, DiskError, Slots, disk};
use proa_update_model::gpt::Partition;
use std::{
    fs,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

/// How long disks may take to appear: RAID controllers count their drives.
pub const DISK_WAIT: Duration = Duration::from_secs(20);

/// How long the kernel may take to show the partitions of a mended disk.
const PARTITION_WAIT: Duration = Duration::from_secs(2);

/// Where the kernel lists disks and their partitions.
pub const SYS_BLOCK: &str = "/sys/class/block";

/// Where the kernel has the variables of the firmware.
const EFI_VARIABLES: &str = "/sys/firmware/efi/efivars";

/// The GUID of the partition that the firmware started us from, as systemd's boot stub
/// leaves it. Source: the Boot Loader Interface, `LoaderDevicePartUUID`.
const STARTED_FROM: &str = "LoaderDevicePartUUID-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f";

/// Waits for a disk with a system on it, and for the one that the firmware started if that
/// is known; all that there are by then, that one first, the others in the order of their
/// names.
pub fn wait(words: &[Word]) -> Result<Vec<Slots>, StartError> {
    let started_from = started_from();
    let wanted =
        Wanted { disk: settings::value(words, "disk"), slot: cmdline::last(words, kernel::SLOT_WORD) };
    let is_started = |partition: &Partition| Some(partition.guid.to_string()) == started_from;
    let deadline = Instant::now() + DISK_WAIT;
    loop {
        // A stick appears later than a disk. Another boot loader than ours may have been
        // started from a disk without slots.
        let is_there = started_from.is_none() || wanted != Wanted::default() || has_partition(is_started);
        let (mut found, seen) = look(Path::new(SYS_BLOCK), Path::new("/dev"), wanted);
        found.sort_by_key(|slots| !slots.boot_partition().as_ref().is_some_and(is_started));
        if (found.is_empty() || !is_there) && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(20));
            continue;
        }
        if !is_there {
            console::say("the disk that the firmware booted from was not detected");
        }
        match found[..] {
            [] => return Err(StartError::NoDisk { waited: DISK_WAIT, seen }),
            [_] => return Ok(found),
            [ref first, ..] => {
                let names: Vec<_> = found.iter().map(|slots| slots.disk().path().to_string_lossy()).collect();
                let (names, first) = (names.join(" and "), first.disk().path().display());
                console::say(format_args!(
                    "found Proa on {names}: booting from {first}; set proa.disk= to choose another disk"
                ));
                return Ok(found);
            }
        }
    }
}

/// The device of a partition. The kernel shows none of a disk whose primary table was
/// damaged when it looked; it is asked to look again.
pub fn device(disk: &Disk, number: u32, first_lba: u64) -> Result<PathBuf, StartError> {
    let find = || disk.partition_device(Path::new(SYS_BLOCK), number, first_lba);
    if let Some(device) = find() {
        return Ok(device);
    }
    disk.reread().map_err(cannot("reread the partition table"))?;
    let deadline = Instant::now() + PARTITION_WAIT;
    loop {
        match find() {
            Some(device) => return Ok(device),
            None if Instant::now() >= deadline => {
                return Err(StartError::NoDevice { number, disk: disk.path().to_owned() });
            }
            None => thread::sleep(Duration::from_millis(10)),
        }
    }
}

/// Whether any disk has such a partition.
fn has_partition(is_it: impl Fn(&Partition) -> bool) -> bool {
    let disks = disk::list(Path::new(SYS_BLOCK), Path::new("/dev")).into_iter().flatten();
    disks.filter_map(|disk| disk.table().ok()).any(|table| table.partitions().iter().any(&is_it))
}

/// The GUID of the partition that has the boot program, if that was Proa's.
fn started_from() -> Option<String> {
    Some(from_utf_16(&efi_variable(STARTED_FROM)?).trim_end_matches('\0').to_lowercase())
}

/// Whether the firmware has started the boot program on this disk.
pub fn is_boot_disk(slots: &Slots) -> bool {
    slots.boot_partition().is_some_and(|partition| Some(partition.guid.to_string()) == started_from())
}

/// The value of an EFI variable, given as `NAME-GUID`.
pub fn efi_variable(name: &str) -> Option<Vec<u8>> {
    let variables = Path::new(EFI_VARIABLES);
    // systemd would mount it later.
    let _ = sys::mount(Path::new("efivarfs"), variables, "efivarfs", libc::MS_RDONLY, "");
    let value = fs::read(variables.join(name)).ok();
    let _ = sys::unmount(variables);
    // Four bytes of attributes come first.
    Some(value?.get(4..)?.to_vec())
}

/// What the kernel command line says of the disk.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Wanted<'a> {
    /// Its device; empty when any will do.
    disk: &'a str,
    /// The slot that the kernel before this one chose, by [`Slots::identity`].
    slot: Option<&'a str>,
}

/// The disks to start from, and what speaks against each of the others.
fn look(sys_block: &Path, dev: &Path, wanted: Wanted<'_>) -> (Vec<Slots>, String) {
    let (mut found, mut seen) = (Vec::new(), String::new());
    for disk in disk::list(sys_block, dev) {
        match examine(disk, wanted) {
            Ok(slots) => found.push(slots),
            Err(why) => seen.push_str(&format!("; {why}")),
        }
    }
    if found.is_empty() && seen.is_empty() {
        seen.push_str("; no disks were detected");
    }
    (found, seen)
}

/// The slots of a disk, or why the machine does not start from it.
///
/// That it has partitions of the type says little: CoreOS had the same. Nothing is
/// written before a system of ours was seen in one of them.
fn examine(disk: Result<Disk, DiskError>, wanted: Wanted<'_>) -> Result<Slots, String> {
    let disk = disk.map_err(|error| console::chain(&error))?;
    let path = disk.path().display().to_string();
    if !wanted.disk.is_empty() && wanted.disk != path {
        return Err(format!("{path} is not the disk specified by proa.disk={}", wanted.disk));
    }
    let slots = Slots::find(disk.clone()).map_err(|error| console::chain(&error))?;
    let slots = slots.ok_or_else(|| without_slots(&disk))?;
    if let Some(slot) = wanted.slot {
        return slots
            .index_of_identity(slot)
            .map(|_| slots)
            .ok_or_else(|| format!("{path} has no slot {slot}"));
    }
    let faults = (0..slots.count()).map_while(|index| slots.superblock(index).err());
    let faults: Vec<_> = faults.map(|fault| console::chain(&fault)).collect();
    match faults.len() < slots.count() {
        true => Ok(slots),
        false => Err(format!("{path} has no system in its slots ({})", faults.join(", "))),
    }
}

/// Why a disk has no slots. An image that was copied to a disk with larger sectors has
/// its table where nobody looks.
fn without_slots(disk: &Disk) -> String {
    let (path, sector_bytes) = (disk.path().display(), disk.sector_bytes());
    let is_for_512 =
        sector_bytes != 512 && Disk::open(disk.path(), 512).and_then(|disk| disk.table()).is_ok();
    match is_for_512 {
        true => {
            format!("{path} has {sector_bytes}-byte sectors, but its partition table is for 512-byte sectors")
        }
        false => format!("{path} has no slots"),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proa_update_model::{hash::Sha256, layout, verity::Superblock};
    use std::{
        fs,
        io::Write as _,
        os::unix::fs::FileExt as _,
        process::{Command, Stdio},
    };

    const MIB: u64 = 1 << 20;

    /// Adds a disk of one slot, which holds `system` if that is not empty.
    fn add(machine: &Path, name: &str, sector_bytes: u32, system: &str) {
        let sys = machine.join("sys").join(name);
        fs::create_dir_all(sys.join("queue")).unwrap();
        fs::write(sys.join("size"), "8192").unwrap();
        fs::write(sys.join("queue/logical_block_size"), sector_bytes.to_string()).unwrap();
        fs::create_dir_all(machine.join("dev")).unwrap();
        let path = machine.join("dev").join(name);
        let disk = fs::File::create_new(&path).unwrap();
        disk.set_len(4 * MIB).unwrap();
        let script =
            format!("label: gpt\nstart=1MiB, type={}, uuid={}\n", layout::SLOT_TYPE, layout::STATE_TYPE);
        let sfdisk = Command::new("/usr/sbin/sfdisk").arg("-q").arg(&path).stdin(Stdio::piped()).spawn();
        let mut sfdisk = sfdisk.expect("/usr/sbin/sfdisk, of the package fdisk");
        sfdisk.stdin.take().unwrap().write_all(script.as_bytes()).unwrap();
        assert!(sfdisk.wait().unwrap().success());
        if !system.is_empty() {
            // A squashfs that says it has one block, and the description of its tree.
            let mut start = [0; 96];
            start[..4].copy_from_slice(b"hsqs");
            start[28] = 4;
            start[40..48].copy_from_slice(&4096u64.to_le_bytes());
            disk.write_all_at(&start, MIB).unwrap();
            let root_hash = Sha256::of(system.as_bytes());
            let superblock = Superblock { data_blocks: 1, salt: [7; 32], root_hash };
            disk.write_all_at(&superblock.render(), MIB + 4096).unwrap();
        }
    }

    #[test]
    fn only_a_disk_with_a_system_counts_and_the_command_line_may_name_one() {
        let machine = tempfile::tempdir().unwrap();
        let (sys, dev) = (machine.path().join("sys"), machine.path().join("dev"));
        assert_eq!(look(&sys, &dev, Wanted::default()).1, "; no disks were detected");
        add(machine.path(), "coreos", 512, "");
        add(machine.path(), "large", 4096, "new");
        add(machine.path(), "new", 512, "new");
        add(machine.path(), "old", 512, "old");
        let disk = dev.join("old").display().to_string();
        let guid = layout::STATE_TYPE.to_string();
        let slot = format!("{guid}:{}", Sha256::of(b"old"));
        #[rustfmt::skip]
        let cases = [
            ("nothing is wanted",     Wanted::default(),                          "new old"),
            ("a disk",                Wanted { disk: &disk, slot: None },         "old"),
            ("a slot",                Wanted { disk: "", slot: Some(&slot) },     "old"),
            ("any disk's slot",       Wanted { disk: "", slot: Some(&guid) },     "new old"),
            ("another disk's slot",   Wanted { disk: "/dev/x", slot: Some(&slot) }, ""),
        ];
        for (name, wanted, want) in cases {
            let (found, seen) = look(&sys, &dev, wanted);
            let names = found.iter().map(|slots| slots.disk().path().file_name().unwrap().to_string_lossy());
            assert_eq!(names.collect::<Vec<_>>().join(" "), want, "{name}{seen}");
        }
        let (_, seen) = look(&sys, &dev, Wanted::default());
        let dev = dev.display();
        assert_eq!(
            seen,
            format!(
                "; {dev}/coreos has no system in its slots (not a squashfs file system); {dev}/large has 4096-byte sectors, but its partition table is for 512-byte sectors"
            )
        );
    }
}
