//! Applies the image's default sysctls, so that systemd-sysctl runs only on machines that have their own.

use crate::mounts::{MountError, in_new_root, told};
use std::{fs, path::Path};

const DEFAULTS: &str = "usr/lib/sysctl.d/50-default.conf";
/// A file of the same name replaces the defaults; see sysctl.d(5).
const REPLACEMENT: &str = "etc/sysctl.d/50-default.conf";

/// Writes every default value.
///
/// # Errors
/// The first value that the kernel refused.
pub fn apply_defaults() -> Result<(), MountError> {
    if fs::symlink_metadata(in_new_root(REPLACEMENT)).is_ok() {
        return Ok(());
    }
    let path = in_new_root(DEFAULTS);
    let text = told(fs::read_to_string(&path), "read", &path)?;
    let mut result = Ok(());
    for (key, value) in
        text.lines().filter(|line| !line.starts_with('#')).filter_map(|it| it.split_once(" = "))
    {
        let path = Path::new("/proc/sys").join(key.replace('.', "/"));
        result = result.and(told(fs::write(&path, value), "write", &path));
    }
    result
}
