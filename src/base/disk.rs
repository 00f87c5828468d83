//! Free space of a file system, and the part of it that is reserved for the system.

use std::{io, path::Path};

/// The user and group ID that may use ext4's reserved blocks on a machine's `/var` (`resuid=`, `resgid=`).
///
/// ext4's default is user 0, which most containers run as. The image calls this group `reserve`.
pub const RESERVE_ID: u32 = 2_000_000_001;

/// ext4 keeps 2 % of its blocks, and at most this many, for its own metadata. They count as free.
///
/// Source: the kernel's ext4 admin guide, `reserved_clusters`.
const MAX_METADATA_BLOCKS: u64 = 4096;

/// The result of statvfs(3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// Size of the file system.
    pub size_bytes: u64,
    /// Free space that every process may use.
    pub available_bytes: u64,
    /// Free space that members of the group [`RESERVE_ID`] may use, `available_bytes` included.
    pub with_reserve_bytes: u64,
    /// All inodes; 0 if the file system has no fixed number of them.
    pub inodes: u64,
    /// Free inodes; `None` if the file system has no fixed number of them.
    pub free_inodes: Option<u64>,
}

/// The usage of the file system that holds `path`.
///
/// # Errors
/// Those of statvfs(3).
pub fn usage(path: &Path) -> io::Result<Usage> {
    let stat = rustix::fs::statvfs(path)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    Ok(Usage {
        size_bytes: bytes(stat.f_blocks),
        available_bytes: bytes(stat.f_bavail),
        with_reserve_bytes: bytes(stat.f_bfree.saturating_sub(MAX_METADATA_BLOCKS).max(stat.f_bavail)),
        inodes: stat.f_files,
        free_inodes: (stat.f_files > 0).then_some(stat.f_favail),
    })
}

/// The bytes that this process can still write to the file system that holds `path`.
///
/// Reserved blocks count for root in the group [`RESERVE_ID`]: it may use them on `/var` as a member of
/// that group, and on other ext4 file systems as root.
///
/// # Errors
/// Those of statvfs(3).
pub fn usable_bytes(path: &Path) -> io::Result<u64> {
    let usage = usage(path)?;
    let has_reserve = rustix::process::geteuid().is_root() && groups().contains(&RESERVE_ID);
    Ok(if has_reserve { usage.with_reserve_bytes } else { usage.available_bytes })
}

/// The supplementary groups of this process.
pub fn groups() -> Vec<u32> {
    rustix::process::getgroups().unwrap_or_default().into_iter().map(|group| group.as_raw()).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_lies_between_available_space_and_size() {
        let found = usage(&std::env::temp_dir()).unwrap();
        assert!(0 < found.available_bytes && found.available_bytes <= found.with_reserve_bytes, "{found:?}");
        assert!(found.with_reserve_bytes <= found.size_bytes, "{found:?}");
        assert_eq!(usable_bytes(Path::new("/no/such/path")).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
