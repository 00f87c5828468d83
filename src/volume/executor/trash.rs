//! The trash. An entry is recorded before its data is renamed, so no data is ever without a record.

use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use proa_volume_model::source::{self, Backing};
use proa_volume_model::trash::{DELETED, Entry};

use crate::markers::{self, Lock};
use crate::place::{self, DATA, Place};
use crate::{Error, Result, files, job, now_unix_s, podman, random_id, users};

const DIRECTORY: &str = "/var/lib/proa/trash";

fn path(id: &str) -> PathBuf {
    Path::new(DIRECTORY).join(id)
}

/// All entries.
///
/// # Errors
/// They cannot be read.
pub fn list() -> Result<Vec<Entry>> {
    files::load_all(DIRECTORY)
}

/// The names of the entries that lie in a source, because it is a whole disk.
pub fn inside(source: &str) -> Vec<String> {
    let Ok((entries, place)) = list().and_then(|it| Ok((it, Place::of(source)?))) else { return Vec::new() };
    let paths = entries
        .iter()
        .map(|it| Path::new(&it.directory))
        .filter(|it| it.parent() == Some(&place.path) && it.is_dir());
    paths.filter_map(|it| Some(it.file_name()?.to_str()?.to_owned())).collect()
}

pub(crate) fn find(id: &str) -> Result<Entry> {
    list()?
        .into_iter()
        .find(|it| it.id == id)
        .ok_or_else(|| Error::Invalid(format!("the trash has no entry {id:?}")))
}

/// Moves data to the entry `id`, unless there is none. It can be repeated after an interruption.
pub(crate) fn add(_: &Lock, place: &Place, id: &str, reason: &str) -> Result<Option<PathBuf>> {
    if !place.found().has_content {
        return Ok(None);
    }
    let directory = place.private_directory(id)?;
    let entry = Entry {
        id: id.to_owned(),
        source: place.source.clone(),
        reason: reason.to_owned(),
        removed_unix_s: now_unix_s(),
        directory: directory.display().to_string(),
        markers: markers::below(&place.source)?,
        ..Entry::default()
    };
    files::save(&path(id), &entry)?;
    place.move_to(&directory)?;
    Ok(Some(directory))
}

/// Deletes the record of an entry whose data has left it.
pub(crate) fn forget(_: &Lock, id: &str) -> Result {
    files::remove(&path(id))
}

/// Moves a source's data to the trash, and removes its volume. As in Docker, the device of a volume keeps its files.
pub(crate) fn discard(lock: &Lock, source: &str, reason: &str) -> Result {
    let (place, id, mut moved) = (Place::of(source)?, random_id()?, None);
    users::check_unused(lock, &place)?;
    if place.backing() == Backing::Local {
        place.check_replaceable()?;
        moved = add(lock, &place, &id, reason)?;
    }
    if source.starts_with('/') {
        // This fails unless an empty directory is left.
        let _ = fs::remove_dir(&place.path);
    } else if let Err(error) = podman::remove(source) {
        // A stopped container still refers to it.
        moved.iter().try_for_each(|it| place.move_from(it).and_then(|()| files::remove(it)))?;
        return forget(lock, &id).and(Err(error));
    }
    Ok(())
}

/// Moves a stack's volume or directory to the trash, so that its next use starts empty. It may be absent.
///
/// # Errors
/// It is in use, or does not belong to a stack.
pub fn delete(source: &str) -> Result {
    if source::is_host_path(source) || source::check(source).is_err() {
        let expected = format!("a volume name or a directory under {}", source::STACKS_DIRECTORY);
        return Err(Error::Invalid(format!("refusing to remove {source:?}: expected {expected}")));
    }
    // The disk may be full.
    proa_podman_executor::admit(&["volume".to_owned(), "rm".to_owned()]);
    let lock = markers::lock()?;
    discard(&lock, source, DELETED)?;
    markers::remove_below(&lock, source)
}

/// Destroys an entry.
///
/// # Errors
/// It does not exist, or is being restored.
pub fn purge(id: &str) -> Result {
    let (lock, entry) = (markers::lock()?, find(id)?);
    if job::is_restoring(&lock, id)? {
        return Err(Error::Invalid(format!("the entry {id} is being restored")));
    }
    // Half of the data must not be restorable. A container may have replaced the directory with a link.
    if let Ok(directory) =
        File::options().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(&entry.directory)
    {
        let _ = fs::rename(files::entry(&directory, DATA), files::entry(&directory, "purged"));
    }
    drop(lock);
    files::remove(entry.directory.as_ref())?;
    forget(&markers::lock()?, id)
}

fn update<T>(id: &str, change: impl FnOnce(&mut Entry) -> T) -> Result<T> {
    let (_lock, mut entry) = (markers::lock()?, find(id)?);
    let result = change(&mut entry);
    files::save(&path(id), &entry).map(|()| result)
}

/// Records the sizes of new entries.
///
/// # Errors
/// A record cannot be written.
pub fn measure() -> Result {
    let unmeasured = |entries: Vec<Entry>| entries.into_iter().filter(|it| it.size_bytes.is_none());
    for entry in unmeasured(list()?) {
        // Waits until its data has arrived.
        markers::lock()?;
        let size_bytes = place::measure(&Path::new(&entry.directory).join(DATA));
        update(&entry.id, |it| it.size_bytes = Some(size_bytes))?;
    }
    Ok(())
}

/// Ages all entries by one interval, and destroys those that have expired. Returns the outcome for each of these.
///
/// # Errors
/// The entries cannot be read.
pub fn expire(interval_s: u64, retention_s: u64) -> Result<Vec<(Entry, Result)>> {
    let is_reachable =
        |it: &Entry| Path::new(&it.directory).exists() || it.markers.iter().all(|it| it.filesystem.is_none());
    let has_expired = |it: &Entry| {
        update(&it.id, |it| it.advance(interval_s, retention_s)).unwrap_or(it.age_s >= retention_s)
    };
    Ok(list()?
        .into_iter()
        .filter(is_reachable)
        .filter(has_expired)
        .map(|it| (it.clone(), purge(&it.id)))
        .collect())
}
