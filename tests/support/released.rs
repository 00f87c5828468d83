//! The images of earlier releases, with the keys that sign their updates.
//!
//! `PROA_RELEASED` is a directory with `COMMIT/image.tar.zst` for each release.

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::prerequisites::{as_root_in_namespaces, has_image, skip};

/// The most recent release.
pub const LATEST: &str = "8045fc4";
/// The version of its image.
pub const LATEST_VERSION: &str = "0.2.0";
/// The first release with services and volumes, whose records and disks must keep opening.
pub const FIRST_WITH_SERVICES: &str = "e98032c";

/// Unpacks a release's image. Without it the test is skipped, in CI too: the repository has no images.
pub fn unpack(commit: &str) -> Option<TempDir> {
    let archive = sample(commit, "image.tar.zst")?;
    let directory = has_image().then(|| tempfile::tempdir().unwrap())?;
    let mut tar = Command::new("tar");
    tar.args(["-I", "zstd --long=28", "--no-same-owner", "-xf"])
        .arg(&archive)
        .arg("-C")
        .arg(directory.path());
    assert!(tar.status().unwrap().success(), "cannot unpack {}", archive.display());
    Some(directory)
}

/// Enters the test's namespaces, and unpacks a release with its binary as `init`.
pub fn in_namespaces(commit: &str) -> Option<TempDir> {
    let image = (has_image() && as_root_in_namespaces()).then(|| unpack(commit))??;
    extract_binary(image.path());
    Some(image)
}

/// Extracts the binary from the initrd of an unpacked release, and returns its path.
pub fn extract_binary(image: &Path) -> PathBuf {
    // The microcode's archive may come first.
    let extract = "{ cpio -i --quiet init; [ -e init ] || cpio -i --quiet init; } <initrd; test -x init";
    crate::namespaces::run(&format!("cd '{}'; {extract}", image.display()));
    image.join("init")
}

/// The absolute path of one of a release's files; `None` if the test is skipped.
pub fn sample(commit: &str, name: &str) -> Option<PathBuf> {
    let path = Path::new(&std::env::var_os("PROA_RELEASED").unwrap_or_default()).join(commit).join(name);
    path.canonicalize().inspect_err(|_| skip(&format!("{commit}/{name} in the directory PROA_RELEASED"))).ok()
}
