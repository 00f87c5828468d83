//! Permissions of the data directory: 0700 and 0600, as etcd's. It holds every value in clear text.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// The permissions of the group and of others.
const NOT_OWNER: u32 = 0o077;
/// Marks a directory that is made for sharing, such as `/tmp`.
const STICKY: u32 = 0o1000;
/// A member's entries in its data directory, up to the first dot of their names. `member` is etcd's.
const OWN_ENTRIES: [&str; 11] = [
    "address",
    "copied",
    "db",
    "fixtures",
    "founding",
    "identity",
    "installing",
    "log",
    "member",
    "no-etcd-data",
    "taken-over",
];
/// The start of the names of directories into which a member moves its data.
const SET_ASIDE: &str = "copied-from-";

/// Makes every file that this process creates from now on its owner's alone. RocksDB's C API has no other
/// way to set the mode of its files.
pub fn restrict_new_files() {
    // SAFETY: umask(2) cannot fail and touches no memory.
    unsafe { libc::umask(NOT_OWNER) };
}

/// Removes the group's and others' access to a member's files, and warns where that fails.
///
/// The directory itself keeps its mode if others have files in it, as with `--data-dir=.`.
pub fn restrict(data_dir: &Path) {
    if let Err(error) = restrict_own_entries(data_dir) {
        tracing::warn!(
            "other users may be able to read {}: cannot change permissions: {error}",
            data_dir.display()
        );
    }
}

fn restrict_own_entries(data_dir: &Path) -> io::Result<()> {
    let (mut is_shared, mut result) = (fs::metadata(data_dir)?.permissions().mode() & STICKY != 0, Ok(()));
    for entry in fs::read_dir(data_dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let stem = name.split('.').next().unwrap_or_default();
        if OWN_ENTRIES.contains(&stem) || stem.starts_with(SET_ASIDE) {
            // Only here is a link followed: the log may be in `--wal-dir`.
            result = result.and(restrict_tree(&entry.path()));
        } else {
            is_shared |= name != "lost+found";
        }
    }
    if is_shared { result } else { result.and(restrict_one(data_dir)) }
}

fn restrict_tree(path: &Path) -> io::Result<()> {
    restrict_one(path)?;
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            if !entry.file_type()?.is_symlink() {
                restrict_tree(&entry.path())?;
            }
        }
    }
    Ok(())
}

fn restrict_one(path: &Path) -> io::Result<()> {
    match fs::metadata(path).map(|found| found.permissions().mode()) {
        Ok(mode) if mode & NOT_OWNER != 0 => {
            fs::set_permissions(path, Permissions::from_mode(mode & !NOT_OWNER))
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}
