//! The disks of the machine as people tell them from each other: before one is overwritten.

use crate::disks::SYS_BLOCK;
use proa_update_disk::{Disk, DiskError, Slots, disk};
use proa_update_model::gpt::{Fault, NoTable, Partition};
use std::{
    fs::{self, File},
    os::unix::fs::FileExt as _,
    path::Path,
};

/// How much is looked at to tell what is on a disk without partitions: up to the superblock of
/// a btrfs.
const START_BYTES: usize = 0x1_1000;

/// What a disk without partitions begins with: where, what, and whose that is.
const SIGNATURES: [(usize, &[u8], &str); 9] = [
    (0, b"LUKS\xba\xbe", "encrypted data (LUKS)"),
    (0, b"XFSB", "a file system (xfs)"),
    (3, b"NTFS    ", "a file system (ntfs)"),
    (0x200, b"LABELONE", "an LVM physical volume"),
    (0x438, &[0x53, 0xef], "a file system (ext4)"),
    (0x1000, &[0xfc, 0x4e, 0x2b, 0xa9], "a software RAID member (md)"),
    (0x8001, b"CD001", "a file system (ISO 9660)"),
    (0x1_0040, b"_BHRfS_M", "a file system (btrfs)"),
    (0x1fe, &[0x55, 0xaa], "a non-GPT partition table"),
];

/// The disks that the system can be installed on: not what the kernel makes of others, as the
/// slot that runs, which has no device behind it.
pub fn disks() -> Vec<Disk> {
    real(Path::new(SYS_BLOCK), Path::new("/dev"))
}

fn real(sys_block: &Path, dev: &Path) -> Vec<Disk> {
    let is_optical = |disk: &Disk| disk.path().to_string_lossy().starts_with("/dev/sr");
    let is_real =
        |disk: &Disk| sys_block.join(disk.path().file_name().unwrap_or_default()).join("device").exists();
    disk::list(sys_block, dev)
        .into_iter()
        .flatten()
        .filter(is_real)
        .filter(|disk| !is_optical(disk))
        .collect()
}

/// A table of these disks; `running` is the one that this system runs from.
pub fn table(disks: &[Disk], running: Option<&Path>) -> String {
    rows(Path::new(SYS_BLOCK), disks, running)
}

fn rows(sys_block: &Path, disks: &[Disk], running: Option<&Path>) -> String {
    let heading = ["DISK", "SIZE", "MODEL", "SERIAL", "HOLDS"].map(str::to_owned);
    let row = |disk: &Disk| {
        let sys_disk = sys_block.join(disk.path().file_name().unwrap_or_default());
        let mut holds = holds(disk);
        if running == Some(disk.path()) {
            holds += "; this is the boot disk";
        }
        let or_dash = |text: String| if text.is_empty() { "-".to_owned() } else { text };
        let path = disk.path().display().to_string();
        [path, size(disk.bytes()), or_dash(model(&sys_disk)), or_dash(serial(&sys_disk)), holds]
    };
    let rows: Vec<[String; 5]> = [heading].into_iter().chain(disks.iter().map(row)).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths = [0, 1, 2, 3].map(width);
    let line = |[path, size, model, serial, holds]: &[String; 5]| {
        let [a, b, c, d] = widths;
        format!("{path:a$}  {size:>b$}  {model:c$}  {serial:d$}  {holds}")
    };
    rows.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// A size as it is printed on disks: in powers of a thousand.
fn size(bytes: u64) -> String {
    let units = [(1_000_000_000_000, "TB"), (1_000_000_000, "GB"), (1_000_000, "MB")];
    let (unit, name) = units.into_iter().find(|(unit, _)| bytes >= *unit).unwrap_or((1_000_000, "MB"));
    let tenths = (u128::from(bytes) * 10 + u128::from(unit / 2)) / u128::from(unit);
    format!("{}.{} {name}", tenths / 10, tenths % 10)
}

/// The first of these files of sysfs that says something. The kernel has them by the kind of
/// disk: SCSI and NVMe, memory cards; virtio has none.
fn model(sys_disk: &Path) -> String {
    first_of(sys_disk, &["device/model", "device/name"])
}

pub(crate) fn serial(sys_disk: &Path) -> String {
    match first_of(sys_disk, &["device/serial", "serial"]) {
        // A page of the disk's own: four bytes, then the number.
        none if none.is_empty() => {
            let page = fs::read(sys_disk.join("device/vpd_pg80")).unwrap_or_default();
            printable(page.get(4..).unwrap_or_default())
        }
        serial => serial,
    }
}

fn first_of(sys_disk: &Path, files: &[&str]) -> String {
    let texts = files.iter().map(|file| printable(&fs::read(sys_disk.join(file)).unwrap_or_default()));
    texts.into_iter().find(|text| !text.is_empty()).unwrap_or_default()
}

/// The words in what a disk says of itself, which is filled up with spaces or zeros.
fn printable(bytes: &[u8]) -> String {
    let text: String =
        bytes.iter().map(|byte| if byte.is_ascii_graphic() { *byte as char } else { ' ' }).collect();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn holds(disk: &Disk) -> String {
    match disk.table() {
        Ok(table) => {
            let system = Slots::find(disk.clone()).ok().flatten();
            let is_ours =
                system.is_some_and(|slots| (0..slots.count()).any(|slot| slots.superblock(slot).is_ok()));
            let partitions = names(&table.partitions());
            if is_ours { format!("Proa ({partitions})") } else { partitions }
        }
        Err(DiskError::Table {
            source: NoTable { primary: Fault::NoHeader, backup: Fault::NoHeader },
            ..
        }) => without_table(disk),
        Err(DiskError::Table { .. }) => "a damaged partition table".to_owned(),
        Err(error) => error.to_string(),
    }
}

fn names(partitions: &[Partition]) -> String {
    let name = |partition: &Partition| match partition.name.trim() {
        "" => format!("partition {}", partition.number),
        name => name.to_owned(),
    };
    match partitions {
        [] => "an empty partition table".to_owned(),
        some => some.iter().map(name).collect::<Vec<_>>().join(", "),
    }
}

fn without_table(disk: &Disk) -> String {
    let mut start = vec![0; START_BYTES.min(usize::try_from(disk.bytes()).unwrap_or(START_BYTES))];
    let read = File::open(disk.path()).and_then(|file| file.read_exact_at(&mut start, 0));
    if let Err(error) = read {
        return format!("cannot be read: {error}");
    }
    let is_there =
        |(at, wanted, _): &&(usize, &[u8], &str)| start.get(*at..*at + wanted.len()) == Some(*wanted);
    match SIGNATURES.iter().find(is_there) {
        Some((.., whose)) => (*whose).to_owned(),
        None if start.iter().all(|byte| *byte == 0) => "nothing".to_owned(),
        None => "unrecognized data".to_owned(),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::process::{Command, Stdio};

    /// Adds a disk that says so of itself.
    fn add(machine: &Path, name: &str, files: &[(&str, &[u8])]) -> File {
        let sys = machine.join("sys").join(name);
        fs::create_dir_all(sys.join("device")).unwrap();
        fs::write(sys.join("size"), "8192").unwrap();
        files.iter().for_each(|(file, text)| fs::write(sys.join(file), text).unwrap());
        fs::create_dir_all(machine.join("dev")).unwrap();
        let disk = File::create_new(machine.join("dev").join(name)).unwrap();
        disk.set_len(4 << 20).unwrap();
        disk
    }

    #[test]
    fn each_disk_is_told_by_what_it_says_and_holds() {
        let machine = tempfile::tempdir().unwrap();
        let (sys, dev) = (machine.path().join("sys"), machine.path().join("dev"));
        add(
            machine.path(),
            "nvme0n1",
            &[("device/model", b"Fast SSD  980   \n"), ("device/serial", b"S5GX \n")],
        );
        let sda = add(
            machine.path(),
            "sda",
            &[("device/model", b"ST4000\n"), ("device/vpd_pg80", b"\0\x80\0\x08    WX12")],
        );
        sda.write_all_at(&[0x53, 0xef], 0x438).unwrap();
        add(machine.path(), "vda", &[("serial", b"root")]).write_all_at(b"x", 77).unwrap();
        add(machine.path(), "vdb", &[]);
        let mut sfdisk =
            Command::new("/usr/sbin/sfdisk").arg("-q").arg(dev.join("vdb")).stdin(Stdio::piped()).spawn();
        let sfdisk = sfdisk.as_mut().expect("/usr/sbin/sfdisk, of the package fdisk");
        let script = b"label: gpt\n2: size=1MiB, name=Windows\n5: size=1MiB\n";
        std::io::Write::write_all(&mut sfdisk.stdin.take().unwrap(), script).unwrap();
        assert!(sfdisk.wait().unwrap().success());
        // What the kernel makes of others.
        add(machine.path(), "dm-0", &[]);
        fs::remove_dir(sys.join("dm-0/device")).unwrap();

        let text = rows(&sys, &real(&sys, &dev), Some(&dev.join("vda")));
        let text = text.replace(&format!("{}/", dev.display()), "");
        let rows: Vec<Vec<&str>> = text
            .lines()
            .map(|line| line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect())
            .collect();
        assert_eq!(
            rows,
            [
                vec!["DISK", "SIZE", "MODEL", "SERIAL", "HOLDS"],
                vec!["nvme0n1", "4.2 MB", "Fast SSD 980", "S5GX", "nothing"],
                vec!["sda", "4.2 MB", "ST4000", "WX12", "a file system (ext4)"],
                vec!["vda", "4.2 MB", "-", "root", "unrecognized data; this is the boot disk"],
                vec!["vdb", "4.2 MB", "-", "-", "Windows, partition 5"],
            ]
        );
    }

    #[test]
    fn sizes_are_those_on_the_label() {
        for (bytes, want) in [
            (0, "0.0 MB"),
            (1_008_730_112, "1.0 GB"),
            (1_000_204_886_016, "1.0 TB"),
            (512_110_190_592, "512.1 GB"),
            (20_000_588_955_648, "20.0 TB"),
        ] {
            assert_eq!(size(bytes), want);
        }
    }
}
