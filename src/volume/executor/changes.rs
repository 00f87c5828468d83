//! Finds the files that may have changed since a given time, whatever their size and modification time.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use twox_hash::XxHash3_128;

use crate::place;

/// With more changed files, all are compared. Their names take at most a few dozen megabytes.
const MAX_CHANGED: usize = 50_000;
/// Their record takes 4 MB. Any further directory counts as renamed whenever it changes.
const MAX_DIRECTORIES: usize = 200_000;

/// Hashes of the paths and inode numbers of directories.
pub type Directories = BTreeSet<u64>;

fn hash(path: &Path, metadata: &Metadata) -> u64 {
    XxHash3_128::oneshot_with_seed(metadata.ino(), path.as_os_str().as_encoded_bytes()) as u64
}

pub fn directories(root: &Path) -> Directories {
    let all = place::walk(root).filter(|it| it.file_type().is_dir());
    all.filter_map(|it| Some(hash(it.path(), &it.metadata().ok()?))).take(MAX_DIRECTORIES).collect()
}

/// Whether a directory's file system updates the ctime at every rename, and at the first write after a sync.
pub fn are_tracked(root: &Path) -> bool {
    const TRACKING: [libc::c_long; 4] =
        [libc::EXT4_SUPER_MAGIC, libc::XFS_SUPER_MAGIC, libc::BTRFS_SUPER_MAGIC, libc::OVERLAYFS_SUPER_MAGIC];
    root.is_dir() && File::open(root).is_ok_and(|it| TRACKING.contains(&place::filesystem_type(&it)))
}

/// The relative paths of changed files, and of all files in renamed directories; `None` if there are too many.
/// `stable` has the directories that had the same path at that time.
pub fn list(root: &Path, since_unix_s: u64, stable: &Directories) -> Option<Vec<OsString>> {
    let device = root.metadata().ok()?.dev();
    let is_changed = |it: &Metadata| it.dev() != device || it.ctime().unsigned_abs() >= since_unix_s;
    // A new entry sets both times. A rename sets only one, which reveals a directory that has been away and is back.
    let is_renamed = |path: &Path, it: &Metadata| {
        (it.ctime(), it.ctime_nsec()) != (it.mtime(), it.mtime_nsec()) || !stable.contains(&hash(path, it))
    };
    let (mut names, mut renamed) = (Vec::new(), None::<PathBuf>);
    for entry in place::walk(root) {
        let (path, metadata) = (entry.path(), entry.metadata().ok());
        renamed = renamed.filter(|it| path.starts_with(it));
        if entry.file_type().is_dir() {
            if renamed.is_none() && metadata.is_none_or(|it| is_changed(&it) && is_renamed(path, &it)) {
                renamed = Some(path.to_owned());
            }
        } else if entry.file_type().is_file()
            && (renamed.is_some() || metadata.is_none_or(|it| is_changed(&it)))
        {
            names.push(path.strip_prefix(root).ok()?.into());
        }
        if names.len() > MAX_CHANGED {
            return None;
        }
    }
    Some(names)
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
        let mut names = list(root.path(), since.unsigned_abs(), &stable).unwrap();
        names.sort();
        assert_eq!(names, ["a/f", "b/new", "b/sub/f", "back/f", "grown/new", "now"]);
    }
}
