//! File operations whose errors name the path.

use std::{fs, path::Path};

use crate::Error;

pub fn read_trimmed(path: impl AsRef<Path>) -> Result<String, Error> {
    Ok(fs::read_to_string(&path).map_err(Error::file("read", &path))?.trim().to_owned())
}

pub fn write(path: &Path, text: &str) -> Result<(), Error> {
    fs::write(path, text).map_err(Error::file("write", path))
}

pub fn remove(path: &Path) -> Result<(), Error> {
    proa_base::file::remove(path).map_err(Error::file("remove", path))
}

pub fn create_private_directory(path: &Path) -> Result<(), Error> {
    proa_base::file::create_private_directory(path).map_err(Error::file("create", path))
}
