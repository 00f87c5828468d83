//! The start of udev, and its rules for the disk that the machine booted from.

use crate::mounts::{self, MountError, in_new_root};
use crate::{provisioning, units};
use std::{fs, path::Path};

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

/// Starts udev with the boot if anything may wait for a device. On an unconfigured machine with one disk,
/// where it would only delay the daemons, `systemd-udev-trigger.timer` starts it afterwards.
///
/// # Errors
/// If the unit cannot be enabled.
pub fn start_early_if_needed() -> Result<(), MountError> {
    let entries = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
    let has_files = |name| entries(&in_new_root(name)).next().is_some();
    let is_needed = provisioning::is_pending()
        // A keyboard or a network adapter that appears late needs udev to load its driver.
        || Path::new("/sys/bus/usb").exists()
        || proa_base::nic::list().is_empty()
        || in_new_root("etc/fstab").symlink_metadata().is_ok()
        || ["etc/systemd/system", "etc/udev/rules.d"].into_iter().any(has_files)
        || entries(Path::new("/sys/block")).filter(|it| it.path().join("device").exists()).count() > 1;
    if is_needed { units::add_early("systemd-udev-trigger.service") } else { Ok(()) }
}
