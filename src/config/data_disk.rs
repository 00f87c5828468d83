//! The file systems of a machine that are not on its system disk.

use serde::{Deserialize, Serialize};

/// A writable file system besides `/var`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataMount {
    /// Its mount point; empty for an encrypted disk that is not mounted.
    pub path: String,
    /// Its device, or the share of a network file system.
    pub device: String,
    /// The UUIDs on the disks below it, in hexadecimal digits; empty if Proa cannot erase it.
    pub uuids: Vec<String>,
}
