//! Private directories for the temporary data of backups, and the space that they must leave.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use proa_volume_model::backup::{reserve_bytes, reserve_inodes};
use proa_volume_model::inventory::size;

use crate::place::{self, DATA, PRIVATE_PREFIX, Place};
use crate::{Error, Result, files, job, markers, now_unix_s, random_id};

/// A record for each directory, so that none survives a crash.
const RECORDS: &str = "/var/lib/proa/volume-snapshots";
/// With its suffix, the name of a replaced file stays within 255 bytes.
const MAX_STEM_BYTES: usize = 230;

/// Creates a directory on the disk of `place`, or else on the system disk. It exists until [`sweep`].
pub(crate) fn create(place: Option<&Place>) -> Result<PathBuf> {
    let id = random_id()?;
    let directory = match place {
        Some(place) => place.private_directory(&id)?,
        None => Path::new(place::PRIVATE_PARENT).join(format!("{PRIVATE_PREFIX}{id}")),
    };
    files::save(&Path::new(RECORDS).join(id), &directory)?;
    files::create_private_directory(&directory)?;
    directory.canonicalize().map_err(Error::file("read", &directory))
}

/// Creates a directory on a source's disk if this machine has it, and otherwise on the system disk.
///
/// # Errors
/// The disk cannot be written.
pub fn create_near(source: &str) -> Result<PathBuf> {
    crate::devices::hold(source)?;
    create(Place::current(source).ok().as_ref())
}

/// Deletes all of these directories.
///
/// # Errors
/// One cannot be removed yet.
pub fn sweep() -> Result {
    for record in files::paths(RECORDS, None)? {
        if let Some(directory) = files::load::<PathBuf>(&record)? {
            crate::mounts::check(vec![directory.clone()])?;
            files::remove(&directory)?;
        }
        files::remove(&record)?;
    }
    crate::devices::release_all()
}

/// Checks that a file system keeps its reserve after more bytes and inodes are used.
///
/// # Errors
/// It does not.
pub fn check_reserve(directory: &Path, needed_bytes: u64, needed_inodes: u64) -> Result {
    let usage = proa_base::disk::usage(directory).map_err(Error::file("measure", directory))?;
    let (bytes, inodes) = (reserve_bytes(usage.size_bytes), reserve_inodes(usage.inodes));
    let (needed, reserve) = if usage.available_bytes < needed_bytes + bytes {
        ((needed_bytes > 0).then(|| size(Some(needed_bytes))), size(Some(bytes)))
    } else if usage.free_inodes.is_some_and(|free| free < needed_inodes + inodes) {
        ((needed_inodes > 0).then(|| format!("{needed_inodes} files")), format!("{inodes} inodes"))
    } else {
        return Ok(());
    };
    Err(Error::Invalid(format!(
        "{} would leave less than {reserve} of the disk free; free space, or see live and exclude in x-proa.backup",
        needed.map_or("the backup".to_owned(), |needed| format!("a temporary copy of {needed}"))
    )))
}

/// The path of an entry in the restored data of a directory.
///
/// # Errors
/// It is absent, or a link leads out of the data.
fn resolve(directory: &Path, relative: &str) -> Result<String> {
    let data = directory.join(DATA);
    let path = Path::new(relative).iter().fold(data.clone(), |path, name| path.join(name)).canonicalize();
    let path = path.ok().filter(|path| path.starts_with(&data));
    path.map(|path| path.display().to_string())
        .ok_or_else(|| Error::Invalid(format!("the backup has no /{relative}")))
}

/// A mount point for an entry in the restored data of a directory; see [`crate::binds`].
///
/// # Errors
/// It is absent, or a link leads out of the data.
pub fn bind(owner: &str, directory: &Path, relative: &str) -> Result<String> {
    let path = PathBuf::from(resolve(directory, relative)?);
    let below = path.strip_prefix(directory).expect("it has been checked");
    Ok(crate::binds::create(owner, directory, below)?.display().to_string())
}

/// Moves an entry from the restored data of a directory to the same place in a volume. What is there stays beside it,
/// under the name that is returned.
///
/// # Errors
/// The data has no such entry, or an operation is replacing the volume.
pub fn put_back(directory: &Path, source: &str, relative: &str) -> Result<Option<String>> {
    let missing = || Error::Invalid(format!("the backup has no /{relative}"));
    files::sync_filesystem(directory)?;
    let (place, lock) = (Place::current(source)?, markers::lock()?);
    if job::is_locked(&lock, source)? {
        return Err(Error::Invalid(format!(
            "a volume operation is using {source}; see proactl volume status"
        )));
    }
    // Directories that are gone come back with it, and so keep their owners and modes.
    let is_gone = |path: &&Path| place.path.join(path).symlink_metadata().is_err();
    let top = Path::new(relative).ancestors().take_while(is_gone).last().unwrap_or(relative.as_ref());
    let (parent, name) = top.parent().zip(top.file_name()).ok_or_else(missing)?;
    let from = Path::new(&resolve(directory, &parent.to_string_lossy())?).join(name);
    directory.join(DATA).join(relative).symlink_metadata().or(Err(missing()))?;
    let name_text = name.to_string_lossy();
    let stem =
        name_text.char_indices().take_while(|(index, _)| *index < MAX_STEM_BYTES).map(|(_, letter)| letter);
    let aside = format!("{}.replaced-{}", String::from_iter(stem), now_unix_s());
    let put = || {
        let parent: File = files::create_below(&place.path, parent)?;
        let to = files::entry(&parent, name);
        let exists = to.symlink_metadata().is_ok();
        if exists {
            rustix::fs::renameat_with(&parent, name, &parent, &aside, rustix::fs::RenameFlags::NOREPLACE)?;
        }
        fs::rename(&from, &to)?;
        parent.sync_all().map(|()| exists)
    };
    Ok(put().map_err(Error::file("restore", relative))?.then_some(aside))
}
