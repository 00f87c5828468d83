//! An ext4 file system on a loop device, which loses its unsynced writes in a power cut.
//!
//! The cut shuts the file system down without flushing its journal, as xfstests' `godown` does. Dirty pages and
//! uncommitted transactions are lost, and the next mount replays the journal. Writes are not reordered or torn;
//! [`crate::forgetful_disk`] does that for virtual machines.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::namespaces::run;

/// Source: the kernel's `include/uapi/linux/ext4.h`.
const EXT4_IOC_SHUTDOWN: libc::c_ulong = 0x8004_587d;
const EXT4_GOING_FLAGS_NOLOGFLUSH: u32 = 2;
/// The file is sparse.
const SIZE: &str = "8G";

/// A mounted file system. It requires the host's root user.
pub struct LossyDisk {
    mount_point: PathBuf,
}

impl LossyDisk {
    /// Creates a file system in a file beside `mount_point`, and mounts it.
    pub fn create(mount_point: &Path) -> Self {
        let disk = Self { mount_point: mount_point.to_owned() };
        disk.run(&format!(
            r#"mkdir -p "$1"; truncate -s {SIZE} "$1.img"; mkfs.ext4 -q -E lazy_journal_init=1 "$1.img""#
        ));
        disk.mount();
        disk
    }

    fn run(&self, script: &str) {
        run(&format!("set -- '{}'; {script}", self.mount_point.display()));
    }

    fn mount(&self) {
        self.run(r#"mount -o loop,noinit_itable "$1.img" "$1""#);
    }

    /// Makes all writes durable.
    pub fn sync(&self) {
        self.run(r#"sync -f "$1""#);
    }

    /// Discards all unsynced writes. Every later access fails until [`Self::power_on`].
    pub fn cut(&self) {
        let (root, flags) =
            (File::open(&self.mount_point).expect("it is mounted"), EXT4_GOING_FLAGS_NOLOGFLUSH);
        // SAFETY: the request reads one 32-bit number, which outlives the call.
        let result = unsafe { libc::ioctl(root.as_raw_fd(), EXT4_IOC_SHUTDOWN, &raw const flags) };
        assert_eq!(result, 0, "cannot shut the file system down: {}", std::io::Error::last_os_error());
    }

    /// Mounts what the cut has left.
    pub fn power_on(&self) {
        // Other mount namespaces may still have the old file system, and `mount` would share its loop device.
        self.run(r#"umount --lazy "$1"; cp --sparse=always "$1.img" "$1.new"; mv "$1.new" "$1.img""#);
        self.mount();
    }
}

impl Drop for LossyDisk {
    fn drop(&mut self) {
        // The test's mount namespace ends with it in any case.
        let _ = Command::new("umount").arg("--lazy").arg(&self.mount_point).output();
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::prerequisites::as_root_in_namespaces;

    #[test]
    fn a_cut_keeps_synced_writes_and_loses_the_others() -> std::io::Result<()> {
        if !as_root_in_namespaces() {
            return Ok(());
        }
        let directory = tempfile::tempdir()?;
        let (disk, path) =
            (LossyDisk::create(&directory.path().join("var")), |name| directory.path().join(name));
        fs::write(path("var/unsynced"), "lost")?;
        // This commits the journal with the other file's name, but not that file's content.
        fs::write(path("var/synced"), "kept")?;
        File::open(path("var/synced"))?.sync_all()?;
        disk.cut();
        disk.power_on();
        assert_eq!(fs::read_to_string(path("var/synced"))?, "kept");
        assert_eq!(fs::read_to_string(path("var/unsynced")).unwrap_or_default(), "");
        Ok(())
    }
}
