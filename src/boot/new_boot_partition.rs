//! The boot partition of a disk that the system is installed on: its files, the new machine's
//! words for the kernel command line, and its cluster's key.

use std::{
    fs::{self, File},
    io::Write as _,
    path::Path,
    process::Command,
};

use proa_base::{cmdline, text::decode_any};
use proa_key::Keys;
use proa_system::command::{self, WORK_TIMEOUT};

use crate::boot_partition::{FILE_SYSTEM, FLAGS, WORDS_FILE};
use crate::error::{InstallError, file};
use crate::mounts::{RUN_FOLDER, told};
use crate::{cluster_key, sys};

/// Where this machine's own is.
pub const BOOT: &str = "/boot";

/// The program that makes the file system.
const MKFS: &str = "/usr/sbin/mkfs.fat";

/// How long a cluster is on any disk. A partition of 256 MiB has 32 000 of them, far from the
/// numbers at which some firmware takes a FAT for one of another kind.
const CLUSTER_BYTES: u32 = 8192;

/// Makes the file system on `device`, and copies the files of this machine's boot partition there.
///
/// What is copied byte by byte cannot be read where sectors have another length: neither the
/// kernel nor firmware takes a FAT whose sectors are shorter than those of its disk.
///
/// # Errors
/// [`InstallError`].
pub fn make(device: &Path, sector_bytes: u32) -> Result<(), InstallError> {
    let clusters = (CLUSTER_BYTES / sector_bytes).to_string();
    let mut mkfs = Command::new(MKFS);
    mkfs.args(["-n", "ESP", "-S", &sector_bytes.to_string(), "-s", &clusters]).arg(device);
    command::output(&mut mkfs, WORK_TIMEOUT).map_err(file("create a file system on", device))?;
    with_mounted(device, |folder| copy(Path::new(BOOT), folder))
}

/// Writes what the new machine has for itself: its words, if they are others than those of this
/// one, and its key, or none.
///
/// # Errors
/// [`InstallError`].
pub fn write_own(device: &Path, words: Option<&str>, keys: Option<&Keys>) -> Result<(), InstallError> {
    with_mounted(device, |folder| {
        // An encrypted machine's record of its own name and network.
        let _ = fs::remove_file(folder.join("unlock.json"));
        put(folder, words, keys)
    })
}

pub fn put(folder: &Path, words: Option<&str>, keys: Option<&Keys>) -> Result<(), InstallError> {
    let (path, key) = (folder.join(WORDS_FILE), folder.join(cluster_key::FILE));
    let copied = fs::read(&path).map(|bytes| decode_any(&bytes)).unwrap_or_default();
    // One among the copied words would be stronger than the file.
    let without_key = |line: &str| match cmdline::parse(line).iter().any(cluster_key::holds_key) {
        true => cluster_key::split(line).rest,
        false => line.to_owned(),
    };
    let copied: Vec<String> = copied.lines().map(without_key).collect();
    write(&path, &format!("{}\n", words.map_or_else(|| copied.join("\n"), str::to_owned)))?;
    match keys {
        Some(keys) => write(&key, &keys.render()),
        None if key.exists() => fs::remove_file(&key).map_err(file("remove", &key)),
        None => Ok(()),
    }
}

/// Writes a key to this machine's own boot partition: who is installed from here later gets
/// it, too.
///
/// # Errors
/// [`InstallError`], also where this machine has no boot partition.
pub fn keep_here(keys: &Keys) -> Result<(), InstallError> {
    let folder = Path::new(BOOT);
    let again = |flags| sys::mount(Path::new(""), folder, "", libc::MS_REMOUNT | flags | FLAGS, "");
    told(again(0), "write to", folder)?;
    let written = write(&folder.join(cluster_key::FILE), &keys.render());
    // It is on the disk, whoever else may still write there.
    let _ = again(libc::MS_RDONLY);
    written
}

fn write(path: &Path, text: &str) -> Result<(), InstallError> {
    let write = || {
        let mut file = File::create(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    write().map_err(file("write", path))
}

pub fn with_mounted(
    device: &Path,
    work: impl FnOnce(&Path) -> Result<(), InstallError>,
) -> Result<(), InstallError> {
    let folder = Path::new(RUN_FOLDER).join("installed");
    told(fs::create_dir_all(&folder), "create", &folder)?;
    told(sys::mount(device, &folder, FILE_SYSTEM, 0, ""), "mount", device)?;
    let done = work(&folder);
    told(sys::unmount_now(&folder), "unmount", &folder)?;
    done
}

/// Copies what is in one folder to another.
fn copy(from: &Path, to: &Path) -> Result<(), InstallError> {
    for entry in fs::read_dir(from).map_err(file("read", from))? {
        let from = entry.map_err(file("read", from))?.path();
        let to = to.join(from.file_name().unwrap_or_default());
        if from.is_dir() {
            fs::create_dir(&to).map_err(file("create", &to))?;
            copy(&from, &to)?;
        } else {
            let copied = fs::copy(&from, &to).and_then(|_| File::open(&to)?.sync_all());
            copied.map_err(file("write", &to))?;
        }
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_has_one_key_or_none() {
        let folder = tempfile::tempdir().unwrap();
        let read = |name: &str| fs::read_to_string(folder.path().join(name)).ok();
        let keys = Keys::new(proa_key::ClusterKey::from_random([1; 16]));
        fs::write(folder.path().join(WORDS_FILE), "#  mine\r\na=1 proa.key=old b\r\n").unwrap();
        put(folder.path(), None, Some(&keys)).unwrap();
        assert_eq!(read(WORDS_FILE).as_deref(), Some("#  mine\na=1 b\n"));
        assert_eq!(read(cluster_key::FILE), Some(keys.render()));
        put(folder.path(), Some("c"), None).unwrap();
        assert_eq!((read(WORDS_FILE).as_deref(), read(cluster_key::FILE)), (Some("c\n"), None));
    }

    #[test]
    fn a_folder_is_copied_with_all_below_it() {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::create_dir_all(from.path().join("EFI/BOOT")).unwrap();
        fs::write(from.path().join("EFI/BOOT/BOOTX64.EFI"), "kernel").unwrap();
        fs::write(from.path().join("cmdline.txt"), "words").unwrap();
        copy(from.path(), to.path()).unwrap();
        assert_eq!(fs::read(to.path().join("EFI/BOOT/BOOTX64.EFI")).unwrap(), b"kernel");
        assert_eq!(fs::read(to.path().join("cmdline.txt")).unwrap(), b"words");
        let error = copy(&from.path().join("none"), to.path()).unwrap_err();
        assert!(error.to_string().starts_with("cannot read "), "{error}");
    }
}
