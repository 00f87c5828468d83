//! The undo record of a configuration change that has not been confirmed.
//!
//! The record is saved before any file changes. `proad` reverts the change at its deadline. In case the change
//! keeps `proad` from running, `config-deadline.timer` reboots the machine and `/init` reverts it: a change
//! gets only one boot.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use proa_admin_model::config::{File, Plan, TrialState};
use proa_base::file;
use serde::{Deserialize, Serialize};

use crate::boot_partition;

/// Exists while unconfirmed settings are in effect, and contains the uptime at which they were activated.
pub const ACTIVE_MARKER: &str = "/run/proa/config-trial";
const CHECKED_MARKER: &str = "/run/proa/config-checked";
const RECORD: &str = "/var/lib/proa/config/trial.json";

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
    pub previous: BTreeMap<String, Option<File>>,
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
            fs::write(ACTIVE_MARKER, uptime_s().to_string())?;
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
            self.previous.iter().map(|(path, file)| write_file(root, path, file.as_ref())).collect();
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

/// The time since the boot.
pub fn uptime_s() -> u64 {
    let text = fs::read_to_string("/proc/uptime").unwrap_or_default();
    text.split('.').next().and_then(|seconds| seconds.parse().ok()).unwrap_or(0)
}

/// Replaces or removes a file atomically and durably. A replaced file keeps its owner.
///
/// # Errors
/// The cause, with the path.
pub fn write_file(root: &Path, path: &str, file: Option<&File>) -> io::Result<()> {
    let target = below(root, path);
    let directory = target.parent().unwrap_or(root);
    let is_fat = path.starts_with("/boot/");
    let write = || {
        match file {
            None if !target.exists() => return Ok(()),
            None => fs::remove_file(&target)?,
            Some(file) => {
                fs::create_dir_all(directory)?;
                let temporary = directory.join(".proa-new");
                let _ = fs::remove_file(&temporary);
                let mut new =
                    fs::File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
                new.write_all(&file.content.0)?;
                if !is_fat {
                    let old = fs::metadata(&target).ok();
                    fchown(&new, old.as_ref().map(MetadataExt::uid), old.as_ref().map(MetadataExt::gid))?;
                    new.set_permissions(fs::Permissions::from_mode(file.mode))?;
                }
                new.sync_all()?;
                fs::rename(temporary, &target)?;
            }
        }
        fs::File::open(directory)?.sync_all()
    };
    let result = if is_fat { boot_partition::while_writable(&root.join("boot"), write) } else { write() };
    result.map_err(|error| io::Error::new(error.kind(), format!("cannot write {path}: {error}")))
}

fn below(root: &Path, path: &str) -> PathBuf {
    root.join(path.trim_start_matches('/'))
}
