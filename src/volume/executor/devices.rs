//! Volumes on block devices. podman mounts one only while something uses it, and counts the users.

use std::path::Path;

use proa_volume_model::source::Backing;

use crate::place::Place;
use crate::{RUNTIME_DIRECTORY, Result, files, podman};

/// A file for each volume that this machine's backups have mounted. Like podman's count, it ends with the boot.
fn records() -> String {
    format!("{RUNTIME_DIRECTORY}/mounted")
}

/// Keeps a source mounted until [`release_all`], if it is such a volume.
pub(crate) fn hold(source: &str) -> Result {
    let record = Path::new(&records()).join(source);
    if matches!(Place::of(source)?.backing(), Backing::Device(_)) && !record.exists() {
        podman::volume(&["mount", "--", source])?;
        files::save(&record, &source)?;
    }
    Ok(())
}

/// Whether [`hold`] has mounted a volume.
pub(crate) fn is_held(source: &str) -> bool {
    !source.starts_with('/') && Path::new(&records()).join(source).exists()
}

pub(crate) fn release_all() -> Result {
    for name in files::names(records().as_ref())? {
        // A second release would unmount it under its container.
        files::remove(&Path::new(&records()).join(&name))?;
        podman::volume(&["unmount", "--", &name.to_string_lossy()])?;
    }
    Ok(())
}
