//! Gives a replica its data: checks that the copy is current, creates it at its first use, and seeds it.

use std::fs;
use std::path::{Path, PathBuf};

use proa_volume_model::marker::{Marker, Refusal};
use proa_volume_model::source::{Backing, STACKS_DIRECTORY};

use crate::markers::{self, Lock};
use crate::place::Place;
pub use crate::seed::Tree;
use crate::{Claim, Error, Result, files, job, mounts, podman, random_id, seed, users};

/// Mounts what `/etc/fstab` or a mount unit puts at or above some paths.
///
/// # Errors
/// [`Error::Unmounted`] if that fails.
pub fn disks(paths: Vec<PathBuf>) -> Result {
    mounts::check(paths)
}

/// Prepares a named volume. Without `options`, it is external and must exist.
///
/// # Errors
/// The replica would see empty or old data.
pub fn volume(
    stack: &str,
    name: &str,
    options: Option<&[String]>,
    image_path: Option<&str>,
) -> Result<Claim> {
    let (lock, mut place) = (markers::lock()?, Place::of(name)?);
    // A volume that has no data on the machine is simply created again.
    let mut marker =
        if Backing::of(options) == Backing::None { Marker::new(name) } else { admit(&lock, &place)? };
    let driver = |all: &[String]| -> std::collections::BTreeSet<String> {
        all.iter().filter(|it| it.starts_with("--opt=")).cloned().collect()
    };
    match (options, place.options.as_deref()) {
        (None, None) => return Err(Error::NoVolume(name.to_owned())),
        (Some(new), Some(old)) if driver(new) != driver(old) => {
            let is_empty = place.backing() == Backing::None || !place.found().has_content;
            match is_empty && podman::remove(name).is_ok() {
                true => podman::create(name, new)?,
                false => eprintln!(
                    "warning: the volume {name} has data or is in use, and keeps its earlier driver_opts"
                ),
            }
        }
        (Some(new), old) if old.is_none() || !place.path.exists() => podman::create(name, new)?,
        (_, Some(_)) | (Some(_), None) => {}
    }
    place = Place::of(name)?;
    marker.identity.image_path = image_path.map(str::to_owned);
    if place.backing() != Backing::None && place.path.exists() {
        record(&lock, stack, &place, marker)?;
    }
    users::claim(&lock, name)
}

/// Checks that a named volume is new or a stack's own, and is not a mount of something else.
///
/// # Errors
/// It is not.
pub fn check_owner(stack: &str, name: &str) -> Result {
    let stacks = markers::read(name)?.identity.stacks;
    let is_device = matches!(Place::of(name)?.backing(), Backing::Directory(_) | Backing::Device(_));
    match (stacks.is_empty() || stacks.contains(stack)) && !is_device {
        true => Ok(()),
        false => Err(Error::Invalid(format!(
            "the volume {name} belongs to another project; declare it as external"
        ))),
    }
}

/// Whether a named volume has a path. One on another file system looks empty until podman mounts it.
pub fn has_subpath(name: &str, subpath: &str) -> bool {
    Place::of(name).is_ok_and(|it| it.path.join(subpath.trim_start_matches('/')).exists())
}

/// Prepares a data directory, and copies the client's files into it.
///
/// # Errors
/// The replica would see empty or old data.
pub fn directory(stack: &str, source: &str, tree: &Tree) -> Result<Claim> {
    let (lock, place, path) = (markers::lock()?, Place::with(source, None), Path::new(source));
    if path.starts_with(STACKS_DIRECTORY) && path.is_symlink() {
        return Err(Error::Invalid(format!("{source} is a symbolic link")));
    }
    let mut marker = admit(&lock, &place)?;
    if path.is_dir() || !path.try_exists().map_err(Error::file("read", path))? {
        let (root, below) = path
            .strip_prefix(STACKS_DIRECTORY)
            .map_or((path, "".as_ref()), |it| (STACKS_DIRECTORY.as_ref(), it));
        if root != path {
            // Seeded files are confidential whatever their mode.
            files::create_private_directory(root)?;
        }
        fs::create_dir_all(root).map_err(Error::file("create", path))?;
        marker = seed::apply(&lock, root, below, &marker, tree)?;
        // Some file systems cannot sync a directory.
        let _ = files::sync(path);
    }
    record(&lock, stack, &place, marker)?;
    users::claim(&lock, source)
}

/// Creates a directory that holds no data of this replica, as Docker does for a bind mount.
///
/// # Errors
/// It would stand in for another service's data that is missing.
pub fn mount_point(source: &str) -> Result {
    if Path::new(source).exists() {
        return Ok(());
    }
    admit(&markers::lock()?, &Place::with(source, None))?;
    let created = match Path::new(source).strip_prefix(STACKS_DIRECTORY) {
        Ok(below) => {
            files::create_private_directory(STACKS_DIRECTORY.as_ref())?;
            files::create_below(STACKS_DIRECTORY.as_ref(), below).map(drop)
        }
        Err(_) => fs::create_dir_all(source),
    };
    created.map_err(Error::file("create", source))
}

fn admit(lock: &Lock, place: &Place) -> Result<Marker> {
    if job::is_locked(lock, &place.source)? {
        return Err(Refusal::Locked(place.source.clone()).into());
    }
    let marker = markers::read(&place.source)?;
    marker.admit(&place.found())?;
    Ok(marker)
}

fn record(lock: &Lock, stack: &str, place: &Place, mut marker: Marker) -> Result {
    let old = markers::read(&place.source)?;
    marker.adopt(&place.found(), &random_id()?);
    marker.identity.stacks.insert(stack.to_owned());
    marker.identity.options.clone_from(&place.options);
    match (marker != old).then(|| markers::write(lock, &marker)) {
        // A full disk must not keep a service from data that it has used before.
        Some(Err(error)) if old.vacant || old.seeded != marker.seeded => Err(error),
        Some(_) | None => Ok(()),
    }
}
