//! The images of earlier releases, with the keys that sign their updates.
//!
//! `PROA_RELEASED` is a directory with `COMMIT/image.tar.zst` for each release.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::prerequisites::{has_image, skip};

/// The most recent release.
pub const LATEST: &str = "e98032c";

/// Unpacks a release's image. Without it the test is skipped, in CI too: the repository has no images.
pub fn unpack(commit: &str) -> Option<TempDir> {
    let releases = std::env::var_os("PROA_RELEASED").unwrap_or_default();
    let archive = Path::new(&releases).join(commit).join("image.tar.zst");
    if !archive.exists() {
        skip(&format!("{commit}/image.tar.zst in the directory PROA_RELEASED"));
        return None;
    }
    let directory = has_image().then(|| tempfile::tempdir().unwrap())?;
    let mut tar = Command::new("tar");
    tar.args(["-I", "zstd --long=28", "--no-same-owner", "-xf"])
        .arg(&archive)
        .arg("-C")
        .arg(directory.path());
    assert!(tar.status().unwrap().success(), "cannot unpack {}", archive.display());
    Some(directory)
}
