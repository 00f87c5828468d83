//! The kernel's command line as this boot has it: everybody may read it, so the cluster's key
//! is not in it.

use crate::{
    cluster_key,
    mounts::{self, MountError, RUN_FOLDER, told},
    sys,
};
use proa_base::cmdline::{self, Word};
use std::{fs, path::Path};

const COMMAND_LINE: &str = "/proc/cmdline";

/// The kernel's command line as this boot has it.
pub fn command_line() -> Vec<Word> {
    cmdline::parse(&fs::read_to_string(COMMAND_LINE).unwrap_or_default())
}

/// The line that the kernel was started with, including a cluster key.
pub fn original() -> Result<String, MountError> {
    let directory = Path::new("/original-proc");
    let read = || {
        fs::create_dir_all(directory)?;
        sys::mount(Path::new("proc"), directory, "proc", 0, "")?;
        let line = fs::read_to_string(directory.join("cmdline"));
        sys::unmount(directory).and(line)
    };
    told(read(), "read", Path::new(COMMAND_LINE))
}

/// Covers `/proc/cmdline` with what `change` makes of its line, so that every program
/// later reads the same.
pub fn put_over_command_line(change: impl FnOnce(&str) -> String) -> Result<(), MountError> {
    let path = Path::new(COMMAND_LINE);
    let line = told(fs::read_to_string(path), "read", path)?;
    let file = Path::new(RUN_FOLDER).join("cmdline");
    let is_covered = file.exists();
    let write = || {
        fs::create_dir_all(RUN_FOLDER)?;
        fs::write(&file, cluster_key::take_out(&change(line.trim()))? + "\n")
    };
    told(write(), "write", &file)?;
    if is_covered { Ok(()) } else { mounts::cover(&file, path) }
}

/// Takes the key out of the command line that the first stage has left, or that firmware gave.
///
/// # Errors
/// The command line cannot be covered.
pub fn hide_key() -> Result<(), MountError> {
    if command_line().iter().any(cluster_key::holds_key) {
        put_over_command_line(str::to_owned)?;
    }
    Ok(())
}
