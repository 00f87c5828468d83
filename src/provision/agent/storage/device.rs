//! Block devices and their contents.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::Result;
use crate::system::{About, load, read_text, wait_for};

/// The wait for a device in one attempt.
const TIMEOUT: Duration = Duration::from_secs(20);
/// A device without a signature is blank if it starts with this many zeros.
const BLANK_BYTES: u64 = 4 << 20;

/// A block device that is not part of the system disk.
pub struct Device {
    /// Its node, which stays while udev recreates the links.
    pub path: String,
    sysfs: PathBuf,
}

/// The result of probing a device.
#[derive(Debug, PartialEq, Eq)]
pub enum Contents {
    Blank,
    /// Data without a known signature, such as a plain dm-crypt volume.
    Unknown,
    /// The tags from blkid, such as `TYPE` and `PTTYPE`.
    Known(BTreeMap<String, String>),
}

impl Contents {
    pub fn tag(&self, name: &str) -> Option<&str> {
        if let Self::Known(tags) = self { tags.get(name).map(String::as_str) } else { None }
    }

    pub fn describe(&self) -> String {
        match (self.tag("TYPE"), self.tag("LABEL"), self.tag("PTTYPE")) {
            (Some(kind), Some(label), _) => format!("{kind} data with the label {label}"),
            (Some(kind), None, _) => format!("{kind} data"),
            (None, _, Some(kind)) => format!("a {kind} partition table"),
            (None, _, None) => "data in an unknown format".into(),
        }
    }
}

fn sysfs(node: &Path) -> Result<PathBuf> {
    let metadata = node.metadata().about(node.display())?;
    if !metadata.file_type().is_block_device() {
        return Err("it is not a block device".into());
    }
    let path = format!("/sys/dev/block/{}:{}", libc::major(metadata.rdev()), libc::minor(metadata.rdev()));
    fs::canonicalize(&path).about(path)
}

impl Device {
    /// Waits for a device.
    pub fn find(name: &str) -> Result<Self> {
        let node = wait_for(TIMEOUT, || fs::canonicalize(name).ok()).ok_or("the device does not exist")?;
        let device = Self { sysfs: sysfs(&node)?, path: node.to_string_lossy().into_owned() };
        let boot: serde_json::Value = load("/run/proa/boot.json")?.unwrap_or_default();
        match boot["disk"].as_str().map(|disk| sysfs(disk.as_ref())).transpose()? {
            Some(system) if device.sysfs.starts_with(&system) => Err(
                "the system disk cannot be partitioned or formatted; /var already uses all its free space"
                    .into(),
            ),
            _ => Ok(device),
        }
    }

    pub fn is_part_of(&self, disk: &str) -> bool {
        sysfs(disk.as_ref()).is_ok_and(|disk| self.sysfs.starts_with(disk))
    }

    /// A number from sysfs; 0 if it is missing.
    pub fn attribute(&self, name: &str) -> u64 {
        read_text(self.sysfs.join(name)).trim().parse().unwrap_or(0)
    }

    /// The size and serial numbers, which tell whether a name such as `/dev/sdb` has moved to another disk.
    pub fn identity(&self) -> String {
        let disk = self.sysfs.join(if self.attribute("partition") > 0 { ".." } else { "." });
        let serials =
            ["serial", "wwid", "device/wwid"].map(|name| read_text(disk.join(name)).trim().to_owned());
        format!("{} {} {}", self.attribute("start"), self.attribute("size"), serials.join(" "))
    }

    /// Fails if the device or one of its partitions is mounted or otherwise claimed.
    pub fn check_unused(&self) -> Result {
        File::options()
            .read(true)
            .custom_flags(libc::O_EXCL)
            .open(&self.path)
            .map(drop)
            .about("cannot open it exclusively")
    }

    pub fn flush(&self) -> Result {
        File::open(&self.path).and_then(|it| it.sync_all()).about("cannot flush it")
    }

    pub fn contents(&self) -> Result<Contents> {
        // blkid has the same exit status for an unreadable device as for an empty one.
        let mut start = Vec::new();
        File::open(&self.path)
            .and_then(|it| it.take(BLANK_BYTES).read_to_end(&mut start))
            .about("cannot read it")?;
        let arguments = ["--probe", "--no-part-details", "--no-encoding", "--output", "export", &self.path];
        let output = Command::new("blkid").args(arguments).output().about("cannot run blkid")?;
        let text = String::from_utf8_lossy(&output.stdout).replace('\\', "");
        let tags =
            text.lines().filter_map(|it| it.split_once('=')).map(|(name, value)| (name.into(), value.into()));
        let known = Contents::Known(tags.collect());
        match output.status.code() {
            Some(0) if known.tag("TYPE").or(known.tag("PTTYPE")).is_some() => Ok(known),
            Some(0 | 2) if start == vec![0; start.len()] => Ok(Contents::Blank),
            Some(0 | 2) => Ok(Contents::Unknown),
            // Several signatures.
            Some(8) => Ok(known),
            _ => Err(format!("blkid failed: {}", String::from_utf8_lossy(&output.stderr).trim())),
        }
    }
}
