//! udev rules for the disk that the machine booted from.

use crate::mounts::{self, MountError};
use std::path::Path;

/// It sorts after `60-block.rules`, which enables the watch.
const RULES: &str = "/run/udev/rules.d/61-boot-disk.rules";

/// Keeps udev from rereading the partition table whenever the updater closes the disk, and lets this
/// disk's labels take precedence over those of an installation medium.
///
/// # Errors
/// If the rules cannot be written.
pub fn mark_boot_disk(disk: &Path) -> Result<(), MountError> {
    let name = disk.file_name().unwrap_or_default().to_string_lossy();
    let rules = format!(
        r#"SUBSYSTEM=="block", KERNEL=="{name}", OPTIONS+="nowatch"
SUBSYSTEM=="block", KERNELS=="{name}", OPTIONS+="link_priority=10"
"#
    );
    mounts::write(Path::new(RULES), &rules)
}
