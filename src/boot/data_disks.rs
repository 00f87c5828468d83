//! Finds a machine's data disks, and erases them when it is retired.
//!
//! A disk is named by the UUID in its signature, because device names can change with the reboot into `/init`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use proa_config::data_disk::DataMount;

use crate::disks::{DISK_WAIT, SYS_BLOCK};
use crate::{console, encryption, sys};

/// The start of a device, which has all of [`SIGNATURES`].
const START_BYTES: usize = 0x1_1000;
const LUKS: &[u8] = b"LUKS\xba\xbe";
/// The offset and the bytes of each format's magic number, and the offset of its binary UUID: md with
/// metadata 1.2, XFS, ext4 and Btrfs.
const SIGNATURES: [(usize, &[u8], usize); 4] = [
    (0x1000, &[0xfc, 0x4e, 0x2b, 0xa9], 0x1010),
    (0, b"XFSB", 32),
    (0x438, &[0x53, 0xef], 0x468),
    (0x1_0040, b"_BHRfS_M", 0x1_0020),
];
/// The directories whose mounts hold no lasting data.
const TRANSIENT: [&str; 7] =
    ["/boot", "/dev", "/proc", "/run", "/sys", "/tmp", "/var/lib/containers/storage/overlay-containers"];

/// The writable file systems that are not on the system disk.
pub fn list() -> Vec<DataMount> {
    let mut found = foreign_mounts(&fs::read_to_string("/proc/self/mountinfo").unwrap_or_default());
    for device in encryption::data_disk_mappings() {
        if found.iter().all(|it| it.device != device) {
            found.push(DataMount { device, ..DataMount::default() });
        }
    }
    for mount in &mut found {
        let uuids: Option<BTreeSet<_>> =
            disks_below(&mount.device).iter().map(|it| uuid(&start(it)?)).collect();
        mount.uuids = uuids.into_iter().flatten().collect();
    }
    found
}

/// The lines of `mountinfo` with other lasting file systems than those of `/` and `/var`.
fn foreign_mounts(mountinfo: &str) -> Vec<DataMount> {
    let rows = Vec::from_iter(mountinfo.lines().filter_map(|line| {
        let (mount, filesystem) = line.split_once(" - ")?;
        match (&Vec::from_iter(mount.split(' '))[..], &Vec::from_iter(filesystem.split(' '))[..]) {
            (&[_, _, number, _, path, ..], &[kind, device, options, ..]) => {
                Some((number, path, kind, device, options))
            }
            _ => None,
        }
    }));
    let system = Vec::from_iter(rows.iter().filter(|row| ["/", "/var"].contains(&row.1)).map(|row| row.0));
    let foreign = rows.iter().filter(|(number, path, kind, _, options)| {
        options.starts_with("rw")
            && !system.contains(number)
            && !["overlay", "autofs"].contains(kind)
            && !TRANSIENT.iter().any(|it| Path::new(path).starts_with(it))
    });
    let mount = |path: &str, device: &str| DataMount {
        path: path.replace("\\040", " "),
        device: device.to_owned(),
        uuids: Vec::new(),
    };
    foreign.map(|row| mount(row.1, row.3)).collect()
}

/// The disks and partitions that a device is made of, through any encryption and RAID.
fn disks_below(device: &str) -> Vec<PathBuf> {
    let node = device.starts_with("/dev/").then(|| fs::metadata(device).ok()).flatten();
    let number = node.filter(|it| it.file_type().is_block_device()).map(|it| it.rdev());
    let link = number.map(|it| format!("/sys/dev/block/{}:{}", libc::major(it), libc::minor(it)));
    let (mut open, mut disks) = (Vec::from_iter(link.and_then(|it| fs::canonicalize(it).ok())), Vec::new());
    while let Some(directory) = open.pop() {
        let below = fs::read_dir(directory.join("slaves")).into_iter().flatten().flatten();
        match Vec::from_iter(below.map(|it| it.path())) {
            below if !below.is_empty() => open.extend(below),
            // A loop device and a partition of an array do not exist after the reboot.
            _ if fs::canonicalize(&directory)
                .is_ok_and(|it| it.starts_with("/sys/devices/virtual/block")) =>
            {
                return Vec::new();
            }
            _ => disks.extend(directory.file_name().map(|name| Path::new("/dev").join(name))),
        }
    }
    disks
}

fn start(device: &Path) -> Option<Vec<u8>> {
    let mut start = vec![0; START_BYTES];
    File::open(device).and_then(|it| it.read_exact_at(&mut start, 0)).ok().map(|()| start)
}

/// The UUID in the first [`START_BYTES`] of a device.
fn uuid(start: &[u8]) -> Option<String> {
    const LUKS_UUID: std::ops::Range<usize> = 168..204;
    let uuid = match start.starts_with(LUKS) {
        true => u128::from_str_radix(&str::from_utf8(&start[LUKS_UUID]).ok()?.replace('-', ""), 16).ok()?,
        false => {
            let (_, _, offset) =
                SIGNATURES.iter().find(|(offset, magic, _)| start[*offset..].starts_with(magic))?;
            u128::from_be_bytes(*start[*offset..].first_chunk()?)
        }
    };
    (uuid != 0).then(|| format!("{uuid:032x}"))
}

/// Erases every device that has one of these UUIDs. None may be in use.
pub(crate) fn erase(uuids: &[&str]) -> io::Result<()> {
    let deadline = Instant::now() + DISK_WAIT;
    let mut missing = BTreeSet::from_iter(uuids.iter().copied());
    // Controllers take their time. After a power failure, some disks are erased already.
    while !missing.is_empty() && Instant::now() < deadline {
        for entry in fs::read_dir(SYS_BLOCK)? {
            let device = Path::new("/dev").join(entry?.file_name());
            let Some(start) = start(&device) else { continue };
            if let Some(uuid) = uuid(&start).filter(|it| uuids.contains(&it.as_str())) {
                console::say(format_args!("erasing the data disk {}", device.display()));
                if let Err(error) = zero(&device, start.starts_with(LUKS)) {
                    console::say(format_args!("cannot erase {}: {error}", device.display()));
                }
                missing.remove(uuid.as_str());
            }
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    missing
        .iter()
        .for_each(|uuid| console::say(format_args!("the data disk {uuid} is absent, or already erased")));
    Ok(())
}

/// Zeroes a device, or only the keys of an encrypted one.
fn zero(path: &Path, is_encrypted: bool) -> io::Result<()> {
    let mut device = File::options().write(true).open(path)?;
    let size = device.seek(SeekFrom::End(0))?;
    let (signature, end) =
        (START_BYTES as u64, if is_encrypted { size.min(encryption::HEADER_BYTES) } else { size });
    // The signature goes last, so that the disk is found again after a power failure.
    for (offset, length) in [(signature, end - signature), (0, signature)] {
        sys::zero(&device, offset, length).and_then(|()| device.sync_all())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_writable_file_systems_of_other_disks_are_listed() {
        let mountinfo = "\
            1 0 0:20 / / rw - overlay overlay rw\n\
            2 1 253:1 / /var rw shared:1 - ext4 /dev/mapper/var rw\n\
            3 1 253:1 /srv /srv rw shared:1 - ext4 /dev/mapper/var rw\n\
            4 3 254:16 / /srv/my\\040disk ro shared:2 - xfs /dev/vdb rw,attr2\n\
            5 3 0:40 / /srv/nas rw - nfs4 nas:/export rw\n\
            6 3 254:32 / /srv/archive ro - ext4 /dev/vdc ro\n\
            7 1 0:21 / /run rw - tmpfs tmpfs rw\n";
        let found =
            Vec::from_iter(foreign_mounts(mountinfo).into_iter().map(|it| it.path + "=" + &it.device));
        assert_eq!(found, ["/srv/my disk=/dev/vdb", "/srv/nas=nas:/export"]);
    }

    #[test]
    fn a_device_without_a_uuid_is_never_erased() {
        let mut start = vec![0; START_BYTES];
        assert_eq!(uuid(&start), None);
        start[..4].copy_from_slice(b"XFSB");
        assert_eq!(uuid(&start), None);
        start[47] = 7;
        assert_eq!(uuid(&start), Some(format!("{:032}", 7)));
    }
}
