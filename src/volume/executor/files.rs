//! File operations, including writes into directories that a container can modify.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use proa_volume_model::seed::{Permissions, ShippedFile};
use proa_volume_model::source::stays_inside;
use serde::{Serialize, de::DeserializeOwned};

use crate::Error;

/// The name of a file until it is complete.
const PARTIAL: &str = ".proa-partial";

fn unless<T>(expected: ErrorKind, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == expected => Ok(None),
        result => result.map(Some),
    }
}

/// A file's content, if it exists.
pub fn read_optional(path: &Path) -> Result<Option<Vec<u8>>, Error> {
    unless(ErrorKind::NotFound, fs::read(path)).map_err(Error::file("read", path))
}

/// The sorted entries of a directory, which need not exist.
pub(crate) fn names(directory: &Path) -> Result<Vec<OsString>, Error> {
    let entries = fs::read_dir(directory).and_then(|it| it.map(|it| Ok(it?.file_name())).collect());
    let mut names: Vec<OsString> =
        unless(ErrorKind::NotFound, entries).map_err(Error::file("read", directory))?.unwrap_or_default();
    names.sort();
    Ok(names)
}

pub(crate) fn paths(directory: &str, extension: Option<&str>) -> Result<Vec<PathBuf>, Error> {
    let paths = names(directory.as_ref())?.into_iter().map(|it| Path::new(directory).join(it));
    Ok(paths.filter(|it| it.extension() == extension.map(AsRef::as_ref)).collect())
}

/// A JSON record, unless it is absent or damaged.
pub(crate) fn load<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, Error> {
    Ok(read_optional(path)?.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
}

/// The records in a directory. One that is being written has an extension.
pub(crate) fn load_all<T: DeserializeOwned>(directory: &str) -> Result<Vec<T>, Error> {
    paths(directory, None)?.iter().filter_map(|it| load(it).transpose()).collect()
}

pub(crate) fn save(path: &Path, record: &impl Serialize) -> Result<(), Error> {
    let json = serde_json::to_vec(record).map_err(io::Error::from);
    json.and_then(|it| proa_base::file::replace_secret(path, &it)).map_err(Error::file("write", path))
}

pub(crate) fn sync(directory: &Path) -> Result<(), Error> {
    File::open(directory).and_then(|file| file.sync_all()).map_err(Error::file("sync", directory))
}

pub(crate) fn sync_filesystem(path: &Path) -> Result<(), Error> {
    // SAFETY: the descriptor is open during the call.
    let sync = |file: File| {
        if unsafe { libc::syncfs(file.as_raw_fd()) } == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    };
    File::options()
        .read(true)
        .custom_flags(libc::O_NONBLOCK)
        .open(path)
        .and_then(sync)
        .map_err(Error::file("sync", path))
}

/// Creates a directory that only root can enter, and its parents.
pub fn create_private_directory(path: &Path) -> Result<(), Error> {
    proa_base::file::create_private_directory(path).map_err(Error::file("create", path))
}

/// Removes a file or a directory tree, if it exists.
pub fn remove(path: &Path) -> Result<(), Error> {
    proa_base::file::remove(path).map_err(Error::file("remove", path))
}

/// Durably creates or replaces `root/relative`.
///
/// No symbolic link below `root` is followed: a container could have pointed it at the machine's files.
pub fn install(root: &Path, relative: &Path, file: &ShippedFile) -> Result<(), Error> {
    let install = || {
        let Some(content) = &file.content else {
            return set_permissions(&create_below(root, relative)?, file.permissions);
        };
        let (parent, name) = relative.parent().zip(relative.file_name()).ok_or(ErrorKind::IsADirectory)?;
        let parent = create_below(root, parent)?;
        let partial = entry(&parent, PARTIAL);
        unless(ErrorKind::NotFound, fs::remove_file(&partial))?;
        let mut output = File::options().write(true).create_new(true).mode(0o600).open(&partial)?;
        output.write_all(&content.0)?;
        set_permissions(&output, file.permissions)?;
        output.sync_all()?;
        fs::rename(partial, entry(&parent, name))?;
        parent.sync_all()
    };
    install().map_err(Error::file("write", root.join(relative)))
}

/// Opens the directory `root/relative`, creating it if necessary, without following links below `root`.
pub(crate) fn create_below(root: &Path, relative: &Path) -> io::Result<File> {
    if !stays_inside(relative) {
        return Err(io::Error::other("expected a relative path without '..'"));
    }
    relative.components().try_fold(File::open(root)?, |parent, name| {
        let path = entry(&parent, name);
        if unless(ErrorKind::AlreadyExists, fs::create_dir(&path))?.is_some() {
            parent.sync_all()?;
        }
        File::options().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(path)
    })
}

/// The path of an entry of an open directory, which stays valid if the directory is renamed or replaced.
pub(crate) fn entry(directory: &File, name: impl AsRef<Path>) -> PathBuf {
    Path::new("/proc/self/fd").join(directory.as_raw_fd().to_string()).join(name)
}

fn set_permissions(file: &File, permissions: Permissions) -> io::Result<()> {
    fchown(file, Some(permissions.uid), Some(permissions.gid))?;
    file.set_permissions(fs::Permissions::from_mode(permissions.mode))
}
