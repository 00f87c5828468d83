//! File operations, including writes into directories that a container can modify.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use proa_fleet_model::runtime::volume::stays_inside;
use proa_fleet_model::service::container::{Permissions, ShippedFile};

use crate::Error;

/// The name of a file until it is complete.
const PARTIAL: &str = ".proa-partial";

fn unless<T>(expected: ErrorKind, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == expected => Ok(None),
        result => result.map(Some),
    }
}

pub fn read_optional(path: &Path) -> Result<Option<Vec<u8>>, Error> {
    unless(ErrorKind::NotFound, fs::read(path)).map_err(Error::file("read", path))
}

pub fn read_trimmed(path: impl AsRef<Path>) -> Result<String, Error> {
    Ok(fs::read_to_string(&path).map_err(Error::file("read", &path))?.trim().to_owned())
}

pub fn read_pid(path: &Path) -> Result<libc::pid_t, Error> {
    read_trimmed(path)?
        .parse()
        .ok()
        .filter(|pid| *pid > 1)
        .ok_or_else(|| Error::invalid(path, "expected a PID"))
}

pub fn write(path: &Path, text: &str) -> Result<(), Error> {
    fs::write(path, text).map_err(Error::file("write", path))
}

pub fn create_private_directory(path: &Path) -> Result<(), Error> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(Error::file("create", path))
}

/// Removes a file or a directory tree, if it exists.
pub fn remove(path: &Path) -> Result<(), Error> {
    let result = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    unless(ErrorKind::NotFound, result).map(drop).map_err(Error::file("remove", path))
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
pub fn create_below(root: &Path, relative: &Path) -> io::Result<File> {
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
pub fn entry(directory: &File, name: impl AsRef<Path>) -> PathBuf {
    Path::new("/proc/self/fd").join(directory.as_raw_fd().to_string()).join(name)
}

fn set_permissions(file: &File, permissions: Permissions) -> io::Result<()> {
    fchown(file, Some(permissions.uid), Some(permissions.gid))?;
    file.set_permissions(fs::Permissions::from_mode(permissions.mode))
}
