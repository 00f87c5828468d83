//! The blobs of images on this machine, outside podman's storage, so that no `docker system prune` deletes them.
//!
//! | path | content |
//! |---|---|
//! | `blobs/sha256/DIGEST` | a blob, which appears only when it is complete and on disk |
//! | `roots/DIGEST` | nothing; its modification time is the last use of that image |
//! | `work/` | temporary directories, each locked by its process |
//!
//! There is no lock between writers and the garbage collection: that spares recent files, and writers [`touch`] the
//! blobs that they rely on.
//!
//! Layers are uncompressed: the image's configuration names that form, and podman can reproduce no other.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use digest_io::IoWrapper;
use proa_fleet_model::images::{Chain, Digest, MAX_DOCUMENT_BYTES};
use proa_fleet_model::runtime::image::document_path;
use proa_podman_executor::{STORAGE, podman};
use sha2::{Digest as _, Sha256};

use crate::{Error, files};

/// The top directory.
pub const DIRECTORY: &str = "/var/lib/proa/images";
const BLOBS: &str = "/var/lib/proa/images/blobs/sha256";
const ROOTS: &str = "/var/lib/proa/images/roots";
const WORK: &str = "/var/lib/proa/images/work";

/// A temporary directory on the blobs' file system. It is deleted when it is dropped.
pub struct Scratch(pub PathBuf, #[expect(dead_code, reason = "it holds the lock")] File);

impl Scratch {
    /// Creates one.
    ///
    /// # Errors
    /// The file system's.
    pub fn new() -> Result<Self, Error> {
        let name = proa_base::random::random().map(u64::from_ne_bytes).map_err(Error::io("choose a name"))?;
        let path = Path::new(WORK).join(format!("{name:016x}"));
        [BLOBS.as_ref(), path.as_path()].into_iter().try_for_each(files::create_private_directory)?;
        let lock = File::open(&path)
            .and_then(|file| file.lock().map(|()| file))
            .map_err(Error::file("lock", &path))?;
        Ok(Self(path, lock))
    }

    /// Deletes those of processes that have died.
    ///
    /// # Errors
    /// The file system's.
    pub fn remove_abandoned() -> Result<(), Error> {
        // One that is still empty may be about to be locked.
        let is_abandoned = |path: &PathBuf| {
            fs::read_dir(path).is_ok_and(|mut it| it.next().is_some())
                && File::open(path).is_ok_and(|it| it.try_lock().is_ok())
        };
        let all = fs::read_dir(WORK).into_iter().flatten().flatten().map(|it| it.path());
        all.filter(is_abandoned).try_for_each(|it| files::remove(&it))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // Otherwise the garbage collection deletes it.
        let _ = files::remove(&self.0);
    }
}

/// The file of a blob.
pub fn path(digest: &Digest) -> PathBuf {
    Path::new(BLOBS).join(digest.as_str())
}

/// Protects a blob from the next garbage collections. Returns whether it exists.
pub fn touch(digest: &Digest) -> bool {
    File::open(path(digest)).and_then(|file| file.set_modified(SystemTime::now())).is_ok()
}

/// Records a use of an image.
///
/// # Errors
/// The file system's.
pub fn mark(root: &Digest) -> Result<(), Error> {
    files::create_private_directory(ROOTS.as_ref())?;
    let path = Path::new(ROOTS).join(root.as_str());
    File::create(&path)
        .and_then(|file| file.set_modified(SystemTime::now()))
        .map_err(Error::file("write", &path))
}

/// Makes a blob of a file in a [`Scratch`] that is on disk and has this digest.
///
/// # Errors
/// The file system's.
pub fn adopt(file: &Path, digest: &Digest) -> Result<(), Error> {
    fs::rename(file, path(digest)).map_err(Error::file("move", file))?;
    touch(digest);
    sync()
}

pub(super) fn sync() -> Result<(), Error> {
    File::open(BLOBS).and_then(|it| it.sync_all()).map_err(Error::file("sync", BLOBS))
}

/// Stores a small blob.
///
/// # Errors
/// The file system's.
pub fn write(bytes: &[u8]) -> Result<(), Error> {
    let digest = Digest::of(bytes);
    if stored_document(&digest).is_some() && touch(&digest) {
        return Ok(());
    }
    let scratch = Scratch::new()?;
    let file = scratch.0.join("blob");
    proa_base::file::replace_secret(&file, bytes).map_err(Error::file("write", &file))?;
    adopt(&file, &digest)
}

fn read_verified(path: &Path, digest: &Digest) -> Option<Vec<u8>> {
    fs::metadata(path).ok().filter(|it| it.len() <= MAX_DOCUMENT_BYTES)?;
    fs::read(path).ok().filter(|bytes| Digest::of(bytes) == *digest)
}

fn stored_document(digest: &Digest) -> Option<Vec<u8>> {
    read_verified(&path(digest), digest)
}

/// A manifest or a configuration, from the blobs or from podman.
pub fn document(digest: &Digest) -> Option<Vec<u8>> {
    stored_document(digest).or_else(|| {
        let names = [format!("sha256:{digest}"), format!("manifest-sha256:{digest}")];
        podman::images().iter().find_map(|image| {
            let name = names.iter().find(|name| !image["big-data-digests"][name].is_null())?;
            read_verified(&Path::new(STORAGE).join(document_path(image["id"].as_str()?, name)), digest)
        })
    })
}

/// The chain of an image, if this machine has its documents.
pub fn chain(root: &Digest) -> Option<Chain> {
    let (mut chain, mut next) = (Chain::default(), Some(root.clone()));
    while let Some(digest) = next {
        next = chain.push(&document(&digest)?).ok()?;
    }
    Some(chain)
}

/// Copies the documents that only podman has to the blobs.
///
/// # Errors
/// The file system's.
pub fn keep_documents(chain: &Chain) -> Result<(), Error> {
    chain.documents.iter().filter_map(document).try_for_each(|bytes| write(&bytes))
}

/// Deletes a blob whose content does not match its digest, so that it is fetched again.
///
/// # Errors
/// The file system's.
pub fn remove_if_damaged(digest: &Digest) -> Result<(), Error> {
    let Ok(mut file) = File::open(path(digest)) else { return Ok(()) };
    let mut hash = IoWrapper(Sha256::new());
    if io::copy(&mut file, &mut hash).is_ok() && Digest::from(hash.0) == *digest {
        return Ok(());
    }
    eprintln!("warning: deleting the damaged blob {digest}");
    remove(digest)
}

fn ages(directory: &str) -> BTreeMap<Digest, u64> {
    let age = |entry: fs::DirEntry| {
        let age_s = entry.metadata().ok()?.modified().ok()?.elapsed().unwrap_or_default().as_secs();
        Some((entry.file_name().to_str()?.parse().ok()?, age_s))
    };
    fs::read_dir(directory).into_iter().flatten().flatten().filter_map(age).collect()
}

/// The seconds since the last use of each blob.
pub fn all() -> BTreeMap<Digest, u64> {
    ages(BLOBS)
}

/// The seconds since the last use of each image.
pub fn marks() -> BTreeMap<Digest, u64> {
    ages(ROOTS)
}

/// Deletes a blob.
///
/// # Errors
/// The file system's.
pub fn remove(digest: &Digest) -> Result<(), Error> {
    files::remove(&path(digest))
}

/// Forgets the uses of an image.
///
/// # Errors
/// The file system's.
pub fn unmark(root: &Digest) -> Result<(), Error> {
    files::remove(&Path::new(ROOTS).join(root.as_str()))
}
