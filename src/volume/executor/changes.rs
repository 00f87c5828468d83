//! Finds the files that may have changed since a given time, whatever their size and modification time.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use twox_hash::XxHash3_128;
use walkdir::os::unix::MetadataExt as _;

use crate::place;

/// With more changed files, all are compared. Their names take at most a few dozen megabytes.
const MAX_CHANGED: usize = 50_000;
/// Their record takes 4 MB. Any further directory counts as renamed whenever it changes.
const MAX_DIRECTORIES: usize = 200_000;

/// Hashes of the paths and inode numbers of directories.
pub type Directories = BTreeSet<u64>;

fn hash(path: &Path, inode: u64) -> u64 {
    XxHash3_128::oneshot_with_seed(inode, path.as_os_str().as_encoded_bytes()) as u64
}

pub fn directories(root: &Path) -> Directories {
    let all = place::walk(root).filter(|it| it.file_type().is_dir());
    all.filter_map(|it| Some(hash(it.path(), it.metadata().ok()?.ino()))).take(MAX_DIRECTORIES).collect()
}

/// Whether a directory's file system updates the ctime at every rename, and at the first write after a sync.
pub fn are_tracked(root: &Path) -> bool {
    const TRACKING: [libc::c_long; 4] =
        [libc::EXT4_SUPER_MAGIC, libc::XFS_SUPER_MAGIC, libc::BTRFS_SUPER_MAGIC, libc::OVERLAYFS_SUPER_MAGIC];
    root.is_dir() && File::open(root).is_ok_and(|it| TRACKING.contains(&place::filesystem_type(&it)))
}

/// The relative paths of the entries that have changed, and of all entries in renamed directories.
#[derive(Debug, Default)]
pub struct Changes {
    /// The regular files.
    pub files: Vec<OsString>,
    /// The directories, each before those in it. The top one has the empty path.
    pub directories: Vec<OsString>,
    /// The links and special files.
    pub others: Vec<OsString>,
}

/// The changes since a time; `None` if there are too many, or if an entry cannot be read. `stable` has the directories
/// that had the same path at that time.
///
/// Writers are frozen during this walk. So it reads each entry's metadata relative to its open directory, which saves
/// the lookup of the whole path.
pub fn list(root: &Path, since_unix_s: u64, stable: &Directories) -> Option<Changes> {
    let top = root.metadata().ok()?;
    let device = top.dev();
    let is_changed = |it: &Metadata| it.dev() != device || it.ctime().unsigned_abs() >= since_unix_s;
    // A new entry sets both times. A rename sets only one, which reveals a directory that has been away and is back.
    let is_renamed = |path: &Path, it: &Metadata| {
        (it.ctime(), it.ctime_nsec()) != (it.mtime(), it.mtime_nsec())
            || !stable.contains(&hash(path, it.ino()))
    };
    let (mut changes, mut pending) = (Changes::default(), vec![(PathBuf::new(), top, false)]);
    while let Some((relative, metadata, is_in_renamed)) = pending.pop() {
        let path = relative.iter().fold(root.to_owned(), |path, name| path.join(name));
        let is_top = relative.as_os_str().is_empty();
        let has_moved = is_in_renamed || (is_changed(&metadata) && is_renamed(&path, &metadata));
        changes.directories.extend((has_moved || is_changed(&metadata)).then(|| relative.clone().into()));
        for entry in unless_gone(fs::read_dir(&path)).ok()?.into_iter().flatten() {
            let Some(entry) = unless_gone(entry).ok()? else { break };
            let Some(metadata) = unless_gone(entry.metadata()).ok()? else { continue };
            if metadata.is_dir() {
                if !is_top || place::is_data(&entry.path()) {
                    pending.push((relative.join(entry.file_name()), metadata, has_moved));
                }
            } else if has_moved || is_changed(&metadata) {
                let names = if metadata.is_file() { &mut changes.files } else { &mut changes.others };
                names.push(relative.join(entry.file_name()).into());
            }
            if changes.files.len() + changes.others.len() + changes.directories.len() > MAX_CHANGED {
                return None;
            }
        }
    }
    Some(changes)
}

/// An entry that vanishes during a walk changes its directory, so the next walk sees that.
pub fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn the_files_of_a_renamed_directory_count_as_changed() {
        let root = tempfile::tempdir().unwrap();
        let run = |script| {
            assert!(Command::new("sh").args(["-ec", script]).current_dir(&root).status().unwrap().success())
        };
        // A ctime cannot be set, so this waits for the file system's next second.
        run("mkdir -p a/sub b back grown; touch a/sub/f b/f back/f grown/f same now
             timeout 10 sh -c 'until [ $(stat -c %Z now) != $(stat -c %Z same) ]; do sleep 0.1; touch now; done'");
        let (since, stable) = (root.path().join("now").metadata().unwrap().ctime(), directories(root.path()));
        run("mv a t; mv b a; mv t b; touch b/new grown/new; mv back t; mv t back");
        let mut names = list(root.path(), since.unsigned_abs(), &stable).unwrap().files;
        names.sort();
        assert_eq!(names, ["a/f", "b/new", "b/sub/f", "back/f", "grown/new", "now"]);
    }
}
