//! The part of a volume that goes into a scheduled backup.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The way in which a backup reads a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Method {
    /// From a local copy, whose final pass ran while all writers were frozen.
    #[default]
    Frozen,
    /// In place, while its writers run.
    Live,
    /// Only its top directory, so that its service can start if the volume is lost. A restore keeps current data.
    Excluded,
    /// Only its top directory, because a dump stands for the content. A restore removes current data.
    Dumped,
}

/// One volume of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// Its name or path.
    pub source: String,
    /// The way to read it.
    pub method: Method,
    /// The relative paths of the files, and of the directories whose content, are left out.
    pub excluded: BTreeSet<String>,
}

impl Method {
    /// Whether the backup has the volume's own files.
    pub fn saves_files(self) -> bool {
        matches!(self, Self::Frozen | Self::Live)
    }
}

/// A pattern of rsync or restic that matches only this path.
pub fn literal_pattern(path: &str) -> String {
    let escape = |letter| match letter {
        '*' | '?' | '[' => format!("[{letter}]"),
        '\\' => r"[\\]".to_owned(),
        _ => letter.to_string(),
    };
    path.chars().map(escape).collect()
}

/// The free space that a backup leaves to the store and containers. Without the upper limit, a large disk would
/// refuse backups and recoveries with hundreds of gigabytes to spare.
pub fn reserve_bytes(disk_bytes: u64) -> u64 {
    (disk_bytes / 10).min(2 << 30)
}

/// The free inodes that a backup leaves, of all on a disk.
pub fn reserve_inodes(disk_inodes: u64) -> u64 {
    (disk_inodes / 10).min(50_000)
}
