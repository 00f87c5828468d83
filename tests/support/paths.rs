//! The locations of the repository and of Cargo's output.
//!
//! They are found at run time. With `env!`, every new clone would have to compile the tests again.

use std::env;
use std::path::PathBuf;

use tempfile::TempDir;

/// A file of the repository. Tests start in the directory of their package.
pub fn in_repository(path: &str) -> PathBuf {
    let start = env::current_dir().unwrap();
    start.ancestors().find(|directory| directory.join("Cargo.lock").is_file()).unwrap().join(path)
}

/// The directory of Cargo's profile. Test binaries are below it, in `build/PACKAGE/HASH/out`.
fn profile_directory() -> PathBuf {
    env::current_exe().unwrap().ancestors().nth(5).unwrap().to_owned()
}

/// The `proa` binary that Cargo built along with this test.
pub fn built_binary() -> PathBuf {
    profile_directory().join("proa")
}

/// A temporary directory on the file system of Cargo's output, for hard links and large files.
pub fn tempdir_in_target() -> TempDir {
    let parent = profile_directory().with_file_name("tmp");
    std::fs::create_dir_all(&parent).unwrap();
    tempfile::tempdir_in(parent).unwrap()
}
