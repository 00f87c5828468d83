//! etcd's `member` directory once Proa has data of its own.
//!
//! A stale `member` would be copied by backup jobs, and a restored one must not be ignored. So a
//! migration renames it, and any `member` that appears later stops the start. A text file takes
//! its place: without one, upstream etcd would start there with an empty store.

use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use proa_etcd_member::node::{is_member, write_durably};

use super::{MEMBER, TakeoverError, source};

/// Exists once a start has found no etcd data beside Proa's. Older versions left `member` in place
/// after a migration, so without this file a `member` can be such a leftover.
const CHECKED: &str = "no-etcd-data";
/// The first line of the file that replaces etcd's directory.
const NOTE: &str = "Proa has migrated the etcd data that were here.\n";

/// Archives etcd's data if they are the leftover of a migration.
///
/// # Errors
/// [`TakeoverError::Conflict`] if they are newer than the migration, [`TakeoverError::Runs`].
pub fn check(data_dir: &Path) -> Result<(), TakeoverError> {
    let folder = data_dir.join(MEMBER);
    if !is_member(data_dir) || !has_etcd_data(&folder) {
        return Ok(());
    }
    if data_dir.join(CHECKED).exists() || Times::read(data_dir).is_some_and(|times| times.is_member_newer()) {
        return Err(TakeoverError::Conflict(folder));
    }
    let _lock = match source::lock(&folder) {
        Err(running @ TakeoverError::Runs(_)) => return Err(running),
        lock => lock.ok(),
    };
    archive(data_dir);
    Ok(())
}

/// Records that any etcd data found from now on are new. Failure is logged and is not fatal.
pub fn mark_checked(data_dir: &Path) {
    let path = data_dir.join(CHECKED);
    if !path.exists()
        && !has_etcd_data(&data_dir.join(MEMBER))
        && let Err(error) = write_durably(&path, b"")
    {
        tracing::warn!("{error}");
    }
}

/// Undoes [`mark_checked`], before a new migration is published.
pub(super) fn unmark(data_dir: &Path) -> io::Result<()> {
    match fs::remove_file(data_dir.join(CHECKED)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// The file that [`archive`] has left in place of etcd's data, if any.
pub(super) fn note(folder: &Path) -> Option<PathBuf> {
    [folder.to_owned(), folder.join("snap")].into_iter().find(|path| {
        let mut start = [0; NOTE.len()];
        fs::File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok()
            && start == NOTE.as_bytes()
    })
}

fn has_etcd_data(folder: &Path) -> bool {
    let has_wal = || source::files(&folder.join("wal"), ".wal").is_ok_and(|files| !files.is_empty());
    folder.join("snap/db").exists() || note(folder).is_none() && has_wal()
}

/// Renames etcd's data. Failure is logged and is not fatal: the next start tries again.
pub(super) fn archive(data_dir: &Path) {
    let folder = data_dir.join(MEMBER);
    let path = if must_stay(data_dir, &folder) { folder.join("snap") } else { folder.clone() };
    // A bind mount of the same file system shows only when the rename fails.
    match replace_with_note(&path).or_else(|_| replace_with_note(&folder.join("snap"))) {
        Ok(archived) => {
            mark_checked(data_dir);
            tracing::info!("etcd's own files are kept in {}; they receive no new writes", archived.display());
        }
        Err(error) => tracing::warn!(
            "cannot rename {}: {error}; its data are stale, so move it away and do not back it up",
            folder.display()
        ),
    }
}

/// Whether `folder` holds Proa's log or a mount point, whose paths must not change.
fn must_stay(data_dir: &Path, folder: &Path) -> bool {
    let device = |path: &Path| fs::symlink_metadata(path).ok().map(|found| found.dev());
    let is_mounted = device(&folder.join("wal")).is_some_and(|wal| Some(wal) != device(data_dir));
    let real = |path: &Path| path.canonicalize().ok();
    is_mounted
        || real(&data_dir.join("log")).zip(real(folder)).is_some_and(|(log, folder)| log.starts_with(folder))
}

fn replace_with_note(path: &Path) -> io::Result<PathBuf> {
    let mut candidates = (1..).map(|number| match number {
        1 => path.with_extension("before-proa"),
        _ => path.with_extension(format!("before-proa.{number}")),
    });
    let archived = candidates.find(|name| name.symlink_metadata().is_err()).expect("an endless list");
    fs::rename(path, &archived)?;
    let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let (old, new) = (name(path), name(&archived));
    let text = format!(
        "{NOTE}etcd's files are unchanged in {new}, without the writes made since the migration.\n\
         To back up the current data, use: etcdctl snapshot save FILE\n\
         To return to etcd's old data, stop Proa and run in this directory: rm {old} && mv {new} {old}\n"
    );
    if let Err(error) = write_durably(path, text.as_bytes()) {
        tracing::warn!("{error}");
    }
    Ok(archived)
}

/// Modification times in a data directory that an older version has written.
struct Times<T = SystemTime> {
    /// Written once, as the last step of a migration or bootstrap.
    identity: T,
    oldest_database_file: T,
    newest_database_file: T,
    newest_etcd_file: T,
}

impl Times {
    fn read(data_dir: &Path) -> Option<Self> {
        let modified = |path: &PathBuf| fs::metadata(path).and_then(|found| found.modified()).ok();
        let all = |directory: &str| -> Vec<SystemTime> {
            source::files(&data_dir.join(directory), "")
                .unwrap_or_default()
                .iter()
                .filter_map(modified)
                .collect()
        };
        let database = all("db");
        Some(Self {
            identity: modified(&data_dir.join("identity"))?,
            oldest_database_file: *database.iter().min()?,
            newest_database_file: *database.iter().max()?,
            newest_etcd_file: all("member/snap").into_iter().chain(all("member/wal")).max()?,
        })
    }
}

impl<T: Ord> Times<T> {
    /// The database is created before the identity and written after it. A copy that does not
    /// preserve times loses that order, and then the times prove nothing.
    fn is_member_newer(&self) -> bool {
        let are_original =
            self.oldest_database_file < self.identity && self.identity < self.newest_database_file;
        are_original && self.newest_etcd_file > self.identity
    }
}

#[cfg(test)]
mod tests {
    use super::Times;

    #[test]
    fn only_original_times_show_that_etcd_data_are_newer() {
        #[rustfmt::skip]
        let rows = [
            // name                       identity  database  etcd  is newer
            ("leftover of a migration",   5,        (4, 9),   3,    false),
            ("restored later",            5,        (4, 9),   10,   true),
            ("etcd ran in between",       5,        (4, 9),   7,    true),
            ("copied, identity first",    1,        (2, 3),   4,    false),
            ("copied, database first",    3,        (1, 2),   4,    false),
        ];
        for (name, identity, (oldest_database_file, newest_database_file), newest_etcd_file, want) in rows {
            let times = Times { identity, oldest_database_file, newest_database_file, newest_etcd_file };
            assert_eq!(times.is_member_newer(), want, "{name}");
        }
    }
}
