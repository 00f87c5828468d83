//! Operations that add images (pull, build, import, load, commit), made safe against power failures.
//!
//! podman records an image before its files are on disk. Each operation therefore writes a marker
//! that lists the existing layers, and removes it after a sync. A marker's name starts with the
//! boot id, and its process holds a lock on it, which gives three cases:
//!
//! * locked: the operation is running;
//! * unlocked, of this boot: the process was killed but no write was lost, so a sync is enough;
//! * of another boot: writes may be lost, and `recovery::repair` verifies the newer images.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    process,
    sync::atomic::{AtomicU64, Ordering},
};

use proa_base::file;

use crate::podman::{self, STORAGE};
use crate::{Error, prune::make_room, recovery};

/// The directory of the markers. Its lock serializes their creation and recovery.
const MARKERS: &str = "/var/lib/containers/bringing";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// A running operation. Dropping it leaves the marker: only [`Bringing::end`] syncs.
pub struct Bringing {
    marker: PathBuf,
    _lock: File,
}

impl Bringing {
    /// Recovers from interrupted operations, frees space if necessary, and writes the marker.
    ///
    /// # Errors
    /// When the marker cannot be written or recovery fails.
    pub fn begin() -> Result<Self, Error> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        make_room();
        let _directory = recover()?;
        let layers = podman::records("overlay-layers", "layers.json");
        let ids: Vec<&str> = layers.iter().filter_map(|layer| layer["id"].as_str()).collect();
        let name = format!("{}-{}-{}", boot_id()?, process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let marker = Path::new(MARKERS).join(name);
        file::replace(&marker, ids.join("\n").as_bytes()).map_err(Error::file("write", &marker))?;
        Ok(Self { _lock: lock(&marker)?, marker })
    }

    /// Waits until everything is on disk, and removes the marker.
    ///
    /// # Errors
    /// When the sync fails; the marker stays.
    pub fn end(self) -> Result<(), Error> {
        sync()?;
        fs::remove_file(&self.marker).map_err(Error::file("remove", &self.marker))
    }
}

/// Runs the engine with `words` to bring images; `quiet` keeps their ids from standard
/// output. Once more if the disk was too full.
///
/// # Errors
/// When the engine cannot be started, or the disk fails.
pub fn bring(words: &[String], quiet: bool) -> Result<process::ExitStatus, Error> {
    let bringing = Bringing::begin()?;
    let once = || {
        let mut command = podman::podman();
        // The steps of a build are containers, whose resource limits need the capability.
        if words.first().is_none_or(|command| command != "build") {
            crate::reserve::exclude(&mut command);
        }
        if quiet {
            command.stdout(process::Stdio::null());
        }
        command.args(words).status().map_err(|source| Error::Start { program: podman::PODMAN, source })
    };
    let mut status = once()?;
    if !status.success() && make_room() {
        status = once()?;
    }
    bringing.end()?;
    Ok(status)
}

/// Resolves the markers of interrupted operations. No operation starts until the result is dropped.
///
/// Every operation calls this first, so none of this boot runs while a marker of another exists.
///
/// # Errors
/// When podman cannot be started, or the markers cannot be locked or removed.
pub fn recover() -> Result<File, Error> {
    fs::create_dir_all(MARKERS).map_err(Error::file("create", MARKERS))?;
    let directory = lock(Path::new(MARKERS))?;
    let entries = fs::read_dir(MARKERS).map_err(Error::file("read", MARKERS))?;
    // An operation removes its marker before it releases the lock.
    let is_interrupted =
        |marker: &PathBuf| File::open(marker).is_ok_and(|file| file.try_lock().is_ok()) && marker.exists();
    let interrupted: Vec<PathBuf> =
        entries.flatten().map(|entry| entry.path()).filter(is_interrupted).collect();
    if interrupted.is_empty() {
        return Ok(directory);
    }
    let this_boot = format!("{MARKERS}/{}-", boot_id()?);
    let of_other_boots =
        interrupted.iter().filter(|marker| !marker.to_string_lossy().starts_with(&this_boot));
    let lists: Vec<String> =
        of_other_boots.map(|marker| fs::read_to_string(marker).unwrap_or_default()).collect();
    let layers = lists.iter().map(|list| list.lines().collect::<BTreeSet<&str>>());
    if let Some(synced) = layers.reduce(|synced, layers| &synced & &layers) {
        recovery::repair(&synced)?;
    }
    sync()?;
    for marker in interrupted {
        fs::remove_file(&marker).map_err(Error::file("remove", &marker))?;
    }
    Ok(directory)
}

/// Removes the working containers of builds that were killed, unless an operation is running.
///
/// # Errors
/// When podman cannot be started, or recovery fails.
pub fn remove_build_containers() -> Result<(), Error> {
    let _directory = recover()?;
    if fs::read_dir(MARKERS).map_err(Error::file("read", MARKERS))?.next().is_some() {
        return Ok(());
    }
    for container in podman::records("overlay-containers", "containers.json") {
        let id = container["id"].as_str().unwrap_or_default();
        if podman::directory(id).join("buildah.json").exists() {
            podman::ask(&["rm", "--force", "--", id])?;
        }
    }
    Ok(())
}

fn boot_id() -> Result<String, Error> {
    Ok(fs::read_to_string(BOOT_ID).map_err(Error::file("read", BOOT_ID))?.trim().to_owned())
}

fn lock(path: &Path) -> Result<File, Error> {
    File::open(path).and_then(|file| file.lock().map(|()| file)).map_err(Error::file("lock", path))
}

/// Syncs the file system of the container storage.
fn sync() -> Result<(), Error> {
    let synced = File::open(MARKERS).and_then(|directory| {
        // SAFETY: the descriptor is open as long as `directory` is.
        match unsafe { libc::syncfs(directory.as_raw_fd()) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    });
    synced.map_err(Error::file("write", STORAGE))
}
