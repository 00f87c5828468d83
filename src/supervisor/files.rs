//! File operations in a replica's runtime directory.

use std::{fs, path::Path};

pub use proa_volume_executor::files::{create_private_directory, install, read_optional, remove};

use crate::Error;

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
