//! Bind mounts of paths that a container could replace with a symbolic link.
//!
//! podman resolves a mount's source some time after it was checked. A container with the parent directory could put a
//! link to the machine's files there in between. So the source is opened without following links, and podman gets a
//! bind mount of that descriptor.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_bind_recursive, mount_change, unmount};

use crate::{Error, Result, files};

/// It has a directory for each owner. Nothing here is ever removed recursively, because it may still be mounted.
const DIRECTORY: &str = "/run/proa-volumes/binds";
/// The extension of the link beside a mount point that names its source.
const SOURCE: &str = "source";

/// Mounts `root/relative` until [`release`], and returns the mount point.
///
/// # Errors
/// The path is absent, or has a symbolic link below `root`.
pub fn create(owner: &str, root: &Path, relative: &Path) -> Result<PathBuf> {
    let (source, directory) = (root.join(relative), Path::new(DIRECTORY).join(owner));
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    let root = File::open(root).map_err(Error::file("mount", root))?;
    let opened = match openat2(
        root,
        Path::new(".").join(relative),
        OFlags::PATH | OFlags::CLOEXEC,
        Mode::empty(),
        resolve,
    ) {
        Err(rustix::io::Errno::LOOP) => {
            return Err(Error::Invalid(format!("{} is a symbolic link", source.display())));
        }
        result => File::from(result.map_err(|it| Error::file("mount", &source)(it.into()))?),
    };
    files::create_private_directory(&directory)?;
    let target = directory.join(files::names(&directory)?.len().to_string());
    let mount = || -> io::Result<()> {
        symlink(&source, target.with_extension(SOURCE))?;
        if opened.metadata()?.is_dir() { fs::create_dir(&target) } else { File::create(&target).map(drop) }?;
        mount_bind_recursive(format!("/proc/self/fd/{}", opened.as_raw_fd()), &target)?;
        // Otherwise unmounting it would also unmount a disk inside the source.
        Ok(mount_change(&target, MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?)
    };
    mount().map_err(Error::file("mount", &source)).map(|()| target)
}

/// Removes the mounts of an owner, if it has any.
///
/// # Errors
/// One of them stays.
pub fn release(owner: &str) -> Result {
    let directory = Path::new(DIRECTORY).join(owner);
    for path in files::names(&directory)?.into_iter().map(|it| directory.join(it)) {
        // A link is not a mount point, and the removal fails for one that is still mounted.
        let _ = unmount(&path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
        fs::remove_file(&path).or_else(|_| fs::remove_dir(&path)).map_err(Error::file("remove", &path))?;
    }
    if directory.exists() {
        fs::remove_dir(&directory).map_err(Error::file("remove", &directory))
    } else {
        Ok(())
    }
}

/// The path that a container's mount stands for.
pub(crate) fn source_of(path: &Path) -> PathBuf {
    let source = path.starts_with(DIRECTORY).then(|| fs::read_link(path.with_extension(SOURCE)).ok());
    source.flatten().unwrap_or_else(|| path.to_owned())
}
