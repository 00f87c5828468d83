//! A data dir that appears whole or not at all.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::SnapshotError;
use crate::node::is_member;

/// The file that makes a directory a member's, and is therefore moved last.
const IDENTITY: &str = "identity";
/// The staging directory inside a data directory that already exists.
const INNER_PART: &str = "restore.part";

/// Has `fill` create a data directory under a temporary name, and then publishes it.
///
/// An existing empty directory is filled in place: it may be a mount point, its parent may be
/// read-only, and its owner and mode must stay.
///
/// # Errors
/// [`SnapshotError::NotEmpty`], [`SnapshotError::Occupied`], or the error of `fill`; then nothing is left.
pub(super) fn make_whole<T>(
    data_dir: &Path,
    fill: impl FnOnce(&Path) -> Result<T, SnapshotError>,
) -> Result<T, SnapshotError> {
    let data_dir: PathBuf = data_dir.components().collect();
    let exists = match names(&data_dir) {
        // A new ext4 volume has `lost+found`.
        Ok(names) if names.iter().all(|name| name == INNER_PART || name == "lost+found") => true,
        Err(error) if error.kind() == ErrorKind::NotFound => false,
        Ok(_) | Err(_) => return Err(SnapshotError::NotEmpty { path: data_dir }),
    };
    let part = if exists { data_dir.join(INNER_PART) } else { part_of(&data_dir) };
    if part.exists() && !is_leftover(&part) {
        return Err(SnapshotError::Occupied { path: part });
    }
    remove(&part)?;
    let io = |source| SnapshotError::Io { action: "create", path: data_dir.clone(), source };
    let publish = || if exists { move_into(&part, &data_dir) } else { rename(&part, &data_dir) };
    let made = fs::create_dir_all(&part).map_err(io).and_then(|()| fill(&part));
    let made = made.and_then(|made| publish().map_err(io).map(|()| made));
    if made.is_err() {
        // The first error is the one to report.
        let _ = remove(&part);
    }
    made
}

/// The temporary name of a data directory that does not exist yet.
pub(super) fn part_of(data_dir: &Path) -> PathBuf {
    // Without a slash at its end, or it would lie inside.
    let mut name = data_dir.components().collect::<PathBuf>().into_os_string();
    name.push(".part");
    name.into()
}

/// Moves the files of the data directory `from` into the existing directory `to` and removes
/// `from`. `to` becomes a member's only with the last step.
///
/// # Errors
/// The operating system's.
pub fn move_into(from: &Path, to: &Path) -> io::Result<()> {
    for name in names(from)?.iter().filter(|name| *name != IDENTITY) {
        fs::rename(from.join(name), to.join(name))?;
    }
    File::open(to)?.sync_all()?;
    rename(&from.join(IDENTITY), &to.join(IDENTITY))?;
    fs::remove_dir(from)
}

/// Renames durably.
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    let parent = to.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

fn names(directory: &Path) -> io::Result<Vec<OsString>> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name())).collect()
}

/// Whether a directory holds only what an interrupted [`make_whole`] leaves.
fn is_leftover(part: &Path) -> bool {
    let log = fs::read_link(part.join("log")).unwrap_or_default();
    let is_ours = |name: &OsString| {
        let stem = Path::new(name).file_stem().and_then(|stem| stem.to_str());
        matches!(stem, Some("db" | "log" | IDENTITY)) || log.starts_with(name)
    };
    !is_member(part) && names(part).is_ok_and(|names| names.iter().all(is_ours))
}

/// Its log goes with it, wherever that is.
fn remove(folder: &Path) -> Result<(), SnapshotError> {
    let log = fs::read_link(folder.join("log")).ok();
    match crate::log_dir::clear(folder).and_then(|()| fs::remove_dir_all(folder)) {
        Err(source) if source.kind() != ErrorKind::NotFound => {
            Err(SnapshotError::Io { action: "remove", path: folder.to_owned(), source })
        }
        Ok(()) | Err(_) => {
            // Best effort: the directory of an external log is empty now.
            let _ = log.map(|log| fs::remove_dir(folder.join(log)));
            Ok(())
        }
    }
}
