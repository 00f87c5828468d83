//! The messages of one pass of a move.

use std::{ffi::OsString, path::PathBuf};

use serde::{Deserialize, Serialize};

use crate::marker::Marker;

/// The start of a pass, by the source's clock.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Cursor {
    /// The time.
    pub unix_s: u64,
    /// The time of the boot. It changes if the machine reboots or its clock is set.
    pub boot_unix_s: u64,
}

/// The source's side of one pass.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Offer {
    /// The start of this pass.
    pub cursor: Cursor,
    /// A link to the data. rsync would expand wildcards in its real path.
    pub link: PathBuf,
    /// Whether the data is a directory, and not one file.
    pub is_directory: bool,
    /// The disk usage, in the first pass.
    pub size_bytes: u64,
    /// The files whose content must be compared; `None` for all.
    pub changed: Option<Vec<OsString>>,
    /// The markers of the data and of the paths below it.
    pub markers: Vec<Marker>,
}
