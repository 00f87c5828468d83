//! The path of a source's data, and moves between it and private directories on the same file system.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use proa_volume_model::marker::Found;
use proa_volume_model::source::{self, Backing, STACKS_DIRECTORY};
use walkdir::os::unix::MetadataExt as _;
use walkdir::{DirEntry, Metadata, WalkDir};

use crate::{Error, Result, child, devices, files, markers, mounts, podman};

/// The start of the names of private directories. A volume that is a whole disk contains them, but they are not its data.
pub const PRIVATE_PREFIX: &str = ".proa-volume-";
/// Their whole names, for tar and rsync.
pub const PRIVATE_PATTERN: &str = ".proa-volume-????????????";
/// The parent of the private directories on the system disk.
pub const PRIVATE_PARENT: &str = "/var/lib/proa/volume-data";
/// The entry of a private directory that has the data.
pub const DATA: &str = "data";
/// Source: the kernel's `include/uapi/linux/fs.h`. Its result is a length and 16 bytes.
const FS_IOC_GETFSUUID: libc::c_ulong = 0x8011_1500;

/// A source on this machine.
#[derive(Clone)]
pub struct Place {
    pub source: String,
    /// The options of a named volume.
    pub options: Option<Vec<String>>,
    /// The data's path, with links resolved as far as it exists.
    pub path: PathBuf,
}

/// Whether a top-level entry belongs to the application.
pub fn is_data(path: &Path) -> bool {
    match path.file_name().and_then(OsStr::to_str).unwrap_or_default() {
        "lost+found" => fs::read_dir(path).map_or(true, |mut it| it.next().is_some()),
        name => !(name.starts_with(PRIVATE_PREFIX) && name.len() == PRIVATE_PATTERN.len()),
    }
}

pub fn has_content(path: &Path) -> bool {
    match fs::read_dir(path) {
        Ok(mut entries) => entries.any(|it| it.map_or(true, |it| is_data(&it.path()))),
        Err(_) => path.exists(),
    }
}

/// All files at a path. No link is followed, and files that vanish meanwhile are skipped.
pub fn walk(path: &Path) -> impl Iterator<Item = DirEntry> {
    // A container chooses the depth, and each open level takes a file descriptor.
    let entries = WalkDir::new(path).follow_root_links(false).max_open(32).into_iter();
    entries.filter_entry(|it| it.depth() != 1 || is_data(it.path())).flatten()
}

/// The disk usage of a path. Each of a file's hard links counts for a share.
pub fn measure(path: &Path) -> u64 {
    count(path).0
}

/// The result of [`measure`], and the number of entries.
pub fn count(path: &Path) -> (u64, u64) {
    let bytes = |it: Metadata| it.blocks() * 512 / if it.is_dir() { 1 } else { it.nlink().max(1) };
    walk(path)
        .flat_map(|it| it.metadata())
        .map(bytes)
        .fold((0, 0), |(sum, count), bytes| (sum + bytes, count + 1))
}

/// The magic number of a file's file system.
pub fn filesystem_type(file: &File) -> libc::c_long {
    // SAFETY: all zeros is a valid statfs, and it stays so if the call fails.
    unsafe {
        let mut stat: libc::statfs = std::mem::zeroed();
        libc::fstatfs(file.as_raw_fd(), &raw mut stat);
        stat.f_type
    }
}

/// The UUID, or else the type, of the file system that a path is or would be on; `None` for the system disk.
pub fn filesystem(path: &Path) -> Option<String> {
    let directory = File::open(path.ancestors().find(|it| it.is_dir())?).ok()?;
    let (device, kind, mut uuid) =
        (directory.metadata().ok()?.dev(), filesystem_type(&directory), [0_u8; 17]);
    if ["/", "/var"].iter().any(|it| fs::metadata(it).is_ok_and(|it| it.dev() == device)) {
        return None;
    }
    // SAFETY: the buffer has the size that the request number encodes.
    let has_uuid = kind != libc::TMPFS_MAGIC
        && unsafe { libc::ioctl(directory.as_raw_fd(), FS_IOC_GETFSUUID, &raw mut uuid) } == 0;
    Some(if has_uuid {
        uuid[1..].iter().map(|byte| format!("{byte:02x}")).collect()
    } else {
        format!("{kind:x}")
    })
}

fn resolve(path: &Path) -> PathBuf {
    let beside = || Some(resolve(path.parent()?).join(path.file_name()?));
    path.canonicalize().ok().or_else(beside).unwrap_or_else(|| path.to_owned())
}

impl Place {
    /// The place that a source has now.
    pub fn of(source: &str) -> Result<Self> {
        Ok(Self::with(source, if source.starts_with('/') { None } else { podman::options(source)? }))
    }

    /// The place that it would have with these options.
    pub fn with(source: &str, options: Option<Vec<String>>) -> Self {
        let path = match Backing::of(options.as_deref()) {
            _ if source.starts_with('/') => source.into(),
            Backing::Directory(path) => path.into(),
            Backing::Device(_) if devices::is_held(source) => podman::directory(source).join("_data"),
            // The directory itself may be the mount of a server that does not respond.
            Backing::None | Backing::Device(_) => podman::directory(source),
            Backing::Local => podman::directory(source).join("_data"),
        };
        Self { source: source.to_owned(), path: resolve(&path), options }
    }

    /// The place of data that is about to be read, which must be the current copy.
    pub fn current(source: &str) -> Result<Self> {
        let place = Self::of(source)?;
        place.check()?;
        markers::read(source)?.admit(&place.found())?;
        fs::metadata(&place.path).map_err(Error::file("read", source))?;
        Ok(place)
    }

    pub fn backing(&self) -> Backing<'_> {
        Backing::of(self.options.as_deref())
    }

    pub fn found(&self) -> Found {
        Found {
            exists: self.path.exists(),
            has_content: has_content(&self.path),
            filesystem: filesystem(&self.path),
        }
    }

    /// Checks that the path holds application data, and that its disk is mounted.
    pub fn check(&self) -> Result {
        let Self { source, path, .. } = self;
        source::check(source).map_err(Error::Invalid)?;
        match (self.backing(), Path::new(source).strip_prefix(STACKS_DIRECTORY)) {
            (Backing::Device(_), _) if devices::is_held(source) => Ok(()),
            (Backing::Device(_) | Backing::None, _) => {
                Err(format!("{source} is another file system; copy that directly"))
            }
            // A container may have replaced a directory with a link.
            (_, Ok(rest)) if *path != resolve(STACKS_DIRECTORY.as_ref()).join(rest) => {
                Err(format!("{source} is a symbolic link"))
            }
            (Backing::Local, _) if !source::is_host_path(source) => Ok(()),
            (Backing::Local | Backing::Directory(_), _) => source::check(&path.to_string_lossy()),
        }
        .map_err(Error::Invalid)?;
        mounts::check(vec![path.clone()])
    }

    /// Like [`Self::check`]. A file system that is mounted inside would move to the trash too.
    pub fn check_replaceable(&self) -> Result {
        self.check()?;
        match mounts::mounted()?
            .iter()
            .find(|it| it.starts_with(&self.path) && (**it != self.path || !it.is_dir()))
        {
            Some(inner) => Err(Error::Invalid(format!(
                "{} contains the mount point {}; unmount that first",
                self.source,
                inner.display()
            ))),
            None => Ok(()),
        }
    }

    pub fn is_mount_point(&self) -> Result<bool> {
        Ok(mounts::mounted()?.contains(&self.path))
    }

    /// The path of a private directory from which a rename reaches this place.
    pub fn private_directory(&self, id: &str) -> Result<PathBuf> {
        let mounted = mounts::mounted()?;
        let [own, system] = [&self.path, Path::new(PRIVATE_PARENT)]
            .map(|path| path.ancestors().find(|it| mounted.contains(*it)));
        Ok(own
            .filter(|_| own != system)
            .unwrap_or(PRIVATE_PARENT.as_ref())
            .join(format!("{PRIVATE_PREFIX}{id}")))
    }

    /// Moves the data into a private directory. It can be repeated after an interruption.
    pub fn move_to(&self, directory: &Path) -> Result {
        files::create_private_directory(directory)?;
        self.rename(&self.path, &directory.join(DATA))
    }

    /// The inverse of [`Self::move_to`]. This place must be empty.
    pub fn move_from(&self, directory: &Path) -> Result {
        files::create_private_directory(STACKS_DIRECTORY.as_ref())?;
        self.path.parent().map_or(Ok(()), fs::create_dir_all).map_err(Error::file("create", &self.path))?;
        if directory.join(DATA).exists() { self.rename(&directory.join(DATA), &self.path) } else { Ok(()) }
    }

    fn rename(&self, from: &Path, to: &Path) -> Result {
        if self.is_mount_point()? {
            let attributes = ["--dirs", "-pgoAX", "--numeric-ids", "--exclude=*"];
            child::output(Command::new("rsync").args(attributes).args([from.join(""), to.join("")]))?;
            for name in files::names(from)?.into_iter().filter(|it| is_data(&from.join(it))) {
                fs::rename(from.join(&name), to.join(&name))
                    .map_err(Error::file("move", from.join(&name)))?;
            }
        } else {
            // These fail unless the directories are empty.
            let _ = (fs::remove_dir(to.join("lost+found")), fs::remove_dir(to));
            fs::rename(from, to).map_err(Error::file("move", from))?;
        }
        files::sync_filesystem(to)
    }
}
