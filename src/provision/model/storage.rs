//! Partition tables and file systems in the machine configuration.

use std::ops::{Not, RangeInclusive};

pub(crate) use proa_config::encryption::is_uuid as is_guid;
use serde::{Deserialize, Serialize};

use crate::{Result, reader::Field};

/// Block devices, in the order of their creation. Devices are absolute paths, often below `/dev/disk`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Storage {
    /// Disks to partition with GPT.
    pub disks: Vec<Disk>,

    /// Encrypted data disks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub luks: Vec<Luks>,
    /// File systems and swap areas.
    pub filesystems: Vec<Filesystem>,
}

/// A disk and its partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Disk {
    /// The device.
    pub device: String,
    /// Erase the partition table first.
    pub wipe: bool,
    /// An existing GPT or MBR with this many partitions is kept as it is, even with `wipe`, as in cloud-init.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep: Option<RangeInclusive<usize>>,
    /// The partitions.
    pub partitions: Vec<Partition>,
}

/// An offset or size on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Extent {
    /// Mebibytes.
    Mib(u64),
    /// Logical sectors.
    Sectors(u64),
    /// A share of the disk, from 1 to 100.
    Percent(u64),
}

/// A GPT partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Partition {
    /// The number, from 1. Default: the partition with this label, or the next free number.
    pub number: Option<u32>,
    /// The name.
    pub label: Option<String>,
    /// Default: the start of the largest free block.
    pub start: Option<Extent>,
    /// Default: as large as possible.
    pub size: Option<Extent>,
    /// Default: Linux file system data.
    pub type_guid: Option<String>,
    /// Default: random.
    pub guid: Option<String>,
    /// Replace or delete an existing partition that does not match.
    pub wipe: bool,
    /// The partition must not exist.
    pub remove: bool,
    /// Resize an existing partition that differs only in size.
    pub resize: bool,
}

/// A file system to create, or to reuse if it matches.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Filesystem {
    /// The device.
    pub device: String,
    /// `ext4`, `xfs`, `btrfs`, `vfat`, `swap`, or `none` for no file system.
    pub format: String,
    /// Format the device even if it holds data.
    pub wipe: bool,
    /// Format the device if its data has no known signature.
    #[serde(skip_serializing_if = "Not::not")]
    pub wipe_unknown: bool,
    /// The label.
    pub label: Option<String>,
    /// The UUID.
    pub uuid: Option<String>,
    /// Additional arguments for mkfs.
    pub options: Vec<String>,
    /// Where it is mounted while files are written. Permanent mounts are units or lines of `/etc/fstab`.
    pub path: Option<String>,
    /// The options of that mount.
    pub mount_options: Vec<String>,
}

/// A LUKS2 volume to create, or to reuse if the cluster key unlocks it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Luks {
    /// Its name in `/dev/mapper`.
    pub name: String,
    /// The device.
    pub device: String,
    /// Format the device even if it holds data.
    pub wipe: bool,
    /// Format the device if its data has no known signature.
    pub wipe_unknown: bool,
    /// The header's label.
    pub label: Option<String>,
    /// The header's UUID.
    pub uuid: Option<String>,
}

impl Luks {
    /// The paths of the unlocked device.
    pub fn paths(&self) -> [String; 2] {
        ["/dev/mapper/", "/dev/disk/by-id/dm-name-"].map(|prefix| format!("{prefix}{}", self.name))
    }
}

/// The warning about a disk at Docker's data directory.
pub(crate) const DOCKER_DIRECTORY: &str = "nothing is stored in /var/lib/docker; to keep volumes on the disk, mount it at /var/lib/containers/storage/volumes";

/// The formats, and the limits for their labels in bytes.
const FORMATS: [(&str, usize); 6] =
    [("ext4", 16), ("xfs", 12), ("btrfs", 255), ("vfat", 11), ("swap", 15), ("none", 0)];

impl Storage {
    /// A sentence for each operation that can destroy data.
    pub fn erasures(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for Disk { device, wipe, keep, partitions } in &self.disks {
            let condition = if keep.is_some() { ", unless that has the partitions already" } else { "" };
            lines.extend(wipe.then(|| format!("It erases {device}{condition}.")));
            for partition in partitions.iter().filter(|it| it.wipe && !wipe) {
                let name = partition.number.map(|it| it.to_string()).or(partition.label.clone());
                lines.extend(name.map(|name| match partition.remove {
                    true => format!("It deletes partition {name} of {device}."),
                    false => {
                        format!("It replaces partition {name} of {device}, unless that matches already.")
                    }
                }));
            }
        }
        lines.extend(self.luks.iter().filter(|it| it.wipe).map(|it| format!("It erases {}.", it.device)));
        for Filesystem { device, wipe, .. } in self.filesystems.iter().filter(|it| it.wipe || it.wipe_unknown)
        {
            let condition = if *wipe { "" } else { ", unless that has a known signature" };
            lines.push(format!("It erases {device}{condition}."));
        }
        lines
    }

    pub(crate) fn add_filesystem(&mut self, field: &Field, filesystem: Filesystem) -> Result {
        match self.filesystems.iter().find(|it| it.device == filesystem.device) {
            Some(earlier) if *earlier == filesystem => {}
            Some(earlier) => {
                return Err(
                    field.error(&format!("another file system is already defined on {}", earlier.device))
                );
            }
            None => self.filesystems.push(filesystem),
        }
        Ok(())
    }
}

pub(crate) fn format(field: &Field) -> Result<String> {
    match field.required()? {
        format if FORMATS.iter().any(|(name, _)| *name == format) => Ok(format.to_owned()),
        _ => Err(field.error("expected ext4, xfs, btrfs, vfat or swap")),
    }
}

pub(crate) fn label(field: &Field, format: &str) -> Result<Option<String>> {
    let limit = FORMATS.iter().find(|(name, _)| *name == format).map_or(0, |(_, limit)| *limit);
    field.convert(&format!("at most {limit} bytes for {format}"), |it| {
        (it.len() <= limit).then(|| it.to_owned())
    })
}

pub(crate) fn arguments(field: &Field) -> Result<Vec<String>> {
    Ok(field.lines()?.into_iter().map(str::to_owned).collect())
}

/// The device of a partition, or the disk itself for the number 0.
pub(crate) fn partition_path(disk: &str, number: u32) -> String {
    match number {
        0 => disk.to_owned(),
        _ if disk.starts_with("/dev/disk/") => format!("{disk}-part{number}"),
        _ if disk.ends_with(|it: char| it.is_ascii_digit()) => format!("{disk}p{number}"),
        _ => format!("{disk}{number}"),
    }
}
