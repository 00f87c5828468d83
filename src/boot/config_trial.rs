//! The undo record of a configuration change that has not been confirmed.
//!
//! The record is saved before any file changes. `proad` reverts the change at its deadline. In case the change
//! keeps `proad` from running, `config-deadline.timer` reboots the machine and `/init` reverts it: a change
//! gets only one boot.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown, lchown, symlink};
use std::path::{Path, PathBuf};

use proa_base::file;
use proa_config::change::{File, FileType, Plan, TrialState};
use serde::{Deserialize, Serialize};

use crate::{boot_partition, encryption};

/// Exists while unconfirmed settings are in effect, and contains the uptime at which they were activated.
pub const ACTIVE_MARKER: &str = "/run/proa/config-trial";
const CHECKED_MARKER: &str = "/run/proa/config-checked";
const RECORD: &str = "/var/lib/proa/config/trial.json";

/// Files by absolute path; `None` is one that does not exist.
pub type Files = BTreeMap<String, Option<File>>;

/// An unconfirmed change. The `root` of all functions is the machine's root directory.
#[derive(Serialize, Deserialize)]
pub struct Trial {
    /// The ID that confirms it.
    pub id: String,
    /// Its state.
    pub state: TrialState,
    /// The time from its activation to its deadline.
    pub timeout_s: u64,
    /// The way in which it takes effect.
    pub plan: Plan,
    /// The files before the change, including `cmdline.txt`.
    pub previous: Files,
}

impl Trial {
    /// The saved record.
    pub fn load(root: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(below(root, RECORD)).ok()?).ok()
    }

    /// Saves the record with a new state.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn enter(&mut self, root: &Path, state: TrialState) -> io::Result<()> {
        if state == TrialState::Active {
            fs::write(ACTIVE_MARKER, proa_base::machine::uptime_s().to_string())?;
        }
        self.state = state;
        file::replace_secret(&below(root, RECORD), &serde_json::to_vec(self)?)
    }

    /// Restores the previous files.
    ///
    /// # Errors
    /// The first file that cannot be written. The others are restored even so.
    pub fn revert(&mut self, root: &Path) -> io::Result<()> {
        // A full `/var` must not prevent the restore of `cmdline.txt`.
        let _ = self.enter(root, TrialState::Reverting);
        let results: Vec<_> =
            in_order(&self.previous).map(|(path, file)| write_file(root, path, file.as_ref())).collect();
        results.into_iter().collect::<io::Result<()>>()?;
        self.previous.clear();
        self.enter(root, TrialState::Reverted)
    }

    /// Makes the change permanent.
    ///
    /// # Errors
    /// The record cannot be removed.
    pub fn confirm(self, root: &Path) -> io::Result<()> {
        write_file(root, RECORD, None)?;
        write_file(root, ACTIVE_MARKER, None)
    }
}

/// Activates or reverts the change, once in each boot. Returns whether the machine must reboot.
///
/// # Errors
/// A file cannot be written.
pub fn check_boot(root: &Path) -> io::Result<bool> {
    if Path::new(CHECKED_MARKER).exists() {
        return Ok(false);
    }
    let must_reboot = match Trial::load(root).as_mut().map(|trial| (trial.state, trial)) {
        None | Some((TrialState::Reverted, _)) => false,
        Some((TrialState::Staged, trial)) => trial.enter(root, TrialState::Active).map(|()| false)?,
        Some((TrialState::Active | TrialState::Reverting, trial)) => trial.revert(root).map(|()| true)?,
    };
    fs::write(CHECKED_MARKER, "").map(|()| must_reboot)
}

/// Writes or removes each file with [`write_file`].
///
/// # Errors
/// The first file that cannot be written.
pub fn write_files(root: &Path, files: &Files) -> io::Result<()> {
    in_order(files).try_for_each(|(path, file)| write_file(root, path, file.as_ref()))
}

/// Removals from the leaves up, then new files from the root down, then hard links.
fn in_order(files: &Files) -> impl Iterator<Item = (&String, &Option<File>)> {
    let of_class = |class| {
        files
            .iter()
            .filter(move |(_, file)| file.as_ref().map(|it| it.file_type == FileType::HardLink) == class)
    };
    of_class(None).rev().chain(of_class(Some(false))).chain(of_class(Some(true)))
}

/// Replaces or removes a file atomically and durably. A directory that has gained content is not removed.
///
/// # Errors
/// The cause, with the path.
pub fn write_file(root: &Path, path: &str, file: Option<&File>) -> io::Result<()> {
    let target = below(root, path);
    let directory = target.parent().unwrap_or(root);
    let is_fat = path.starts_with("/boot/");
    let write = || {
        match (file, target.symlink_metadata().ok()) {
            (None, None) => return Ok(()),
            (None, Some(old)) if !old.is_dir() => fs::remove_file(&target)?,
            (None, Some(_)) if fs::read_dir(&target)?.next().is_some() => return Ok(()),
            (None, Some(_)) => fs::remove_dir(&target)?,
            (Some(file), _) if is_fat => replace_on_fat(directory, &target, &file.content.0)?,
            (Some(file), old) => {
                fs::create_dir_all(directory).and_then(|()| replace(root, &target, file, old))?
            }
        }
        fs::File::open(directory)?.sync_all()
    };
    let write_fat = || boot_partition::while_writable(&root.join("boot"), write);
    let result = match path.strip_prefix("/boot/") {
        Some(boot_partition::WORDS_FILE) => {
            let text = file.map_or(&[][..], |it| &it.content.0);
            encryption::with_parameters(root, text, write_fat).map_err(io::Error::other).flatten()
        }
        Some(_) => write_fat(),
        None => write(),
    };
    result.map_err(|error| io::Error::new(error.kind(), format!("cannot write {path}: {error}")))
}

fn replace(root: &Path, target: &Path, file: &File, old: Option<fs::Metadata>) -> io::Result<()> {
    let (uid, gid) = file.owner.or(old.as_ref().map(|it| (it.uid(), it.gid()))).unzip();
    let set_attributes = |new: fs::File| {
        fchown(&new, uid, gid)?;
        new.set_permissions(fs::Permissions::from_mode(file.mode)).and_then(|()| new.sync_all())
    };
    let open = |path: &Path| {
        fs::File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_DIRECTORY).open(path)
    };
    match (old.map(|it| it.is_dir()), file.file_type == FileType::Directory) {
        (Some(true), true) => return set_attributes(open(target)?),
        (Some(true), false) => fs::remove_dir(target)?,
        (Some(false), true) => fs::remove_file(target)?,
        (Some(false), false) | (None, _) => {}
    }
    let temporary = target.with_file_name(".proa-new");
    let clear = || drop(fs::remove_file(&temporary).or_else(|_| fs::remove_dir(&temporary)));
    let link_target = || String::from_utf8_lossy(&file.content.0);
    clear();
    match file.file_type {
        FileType::Regular => set_attributes(create(&temporary, &file.content.0)?)?,
        FileType::Directory => fs::create_dir(&temporary).and_then(|()| set_attributes(open(&temporary)?))?,
        FileType::Symlink => {
            symlink(&*link_target(), &temporary).and_then(|()| lchown(&temporary, uid, gid))?
        }
        FileType::HardLink => fs::hard_link(below(root, &link_target()), &temporary)?,
    }
    // A rename between two links to the same file leaves both.
    fs::rename(&temporary, target).map(|()| clear())
}

/// FAT has no journal, so the order of the writes must keep `target` valid at every moment.
///
/// The old file stays open until the rename is on disk, which delays the release of its clusters. A temporary
/// file that a power cut has left may share clusters with `target`, so it is never reused or removed.
fn replace_on_fat(directory: &Path, target: &Path, content: &[u8]) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    let mut names = (0..10_000).map(|number| directory.join(format!("PROA{number}.TMP")));
    let temporary = names.find(|path| !path.exists()).ok_or(io::ErrorKind::StorageFull)?;
    let (new, _old) = (create(&temporary, content)?, fs::File::open(target));
    new.sync_all()?;
    fs::rename(temporary, target)?;
    new.sync_all()?;
    fs::File::open(directory)?.sync_all()
}

fn create(path: &Path, content: &[u8]) -> io::Result<fs::File> {
    let mut file = fs::File::options().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(content).map(|()| file)
}

fn below(root: &Path, path: &str) -> PathBuf {
    root.join(path.trim_start_matches('/'))
}
