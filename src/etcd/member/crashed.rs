//! What a power cut would leave of a folder that is in use, for tests.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

const PATIENCE: Duration = Duration::from_secs(60);

/// Copies the files as they are at one moment. RocksDB merges and removes files on threads of its own.
pub(crate) fn crashed_copy(from: &Path, to: &Path) {
    let deadline = Instant::now() + PATIENCE;
    while !copy_of_one_moment(from, to) {
        assert!(Instant::now() < deadline, "the files kept changing during the copy");
    }
}

/// False if files came, grew or went meanwhile, for then the copy is of no one moment.
fn copy_of_one_moment(from: &Path, to: &Path) -> bool {
    let _ = std::fs::remove_dir_all(to);
    let before = files(from);
    let copied = before.iter().flatten().try_for_each(|(path, _)| {
        let target = to.join(path.strip_prefix(from).unwrap());
        std::fs::create_dir_all(target.parent().unwrap())?;
        std::fs::copy(path, target).map(drop)
    });
    before.is_some() && copied.is_ok() && before == files(from)
}

/// All files below a folder, with their lengths and times of change; none when one
/// went while they were listed.
fn files(folder: &Path) -> Option<BTreeMap<PathBuf, (u64, SystemTime)>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(folder).ok()? {
        let path = entry.ok()?.path();
        let metadata = path.metadata().ok()?;
        if metadata.is_dir() {
            found.extend(files(&path)?);
        } else {
            found.insert(path, (metadata.len(), metadata.modified().ok()?));
        }
    }
    Some(found)
}
