//! Where the program finds its files: beside itself where it is installed, else in a checkout.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
};
use tempfile::TempDir;

/// The folder of a package with the image and the demo, as seen from the program.
const INSTALLED: &str = "../share/proa";

/// What a package has in its folder, or nothing in a checkout.
fn installed(name: &str) -> Option<PathBuf> {
    let program = env::current_exe().ok()?;
    let folder = fs::canonicalize(program.parent()?.join(INSTALLED)).ok()?;
    Some(folder.join(name)).filter(|path| path.exists())
}

/// The folder of the image.
pub fn image() -> PathBuf {
    installed("vmlinuz")
        .and_then(|kernel| Some(kernel.parent()?.to_owned()))
        .unwrap_or_else(|| "build".into())
}

/// The directory of the demo's container images.
pub fn demo_images() -> PathBuf {
    installed("demo-images").unwrap_or_else(|| "build/demo-images".into())
}

/// The demo's Compose file.
pub fn demo() -> PathBuf {
    installed("demo/compose.yaml").unwrap_or_else(|| "buildroot/demo/compose.yaml".into())
}

/// A folder for disks and logs, which goes away with the run. `TMPDIR` names where.
///
/// # Errors
/// When it cannot be made.
pub fn folder_of_the_run() -> io::Result<TempDir> {
    // On many systems `/tmp` is memory, and disks are large. Source: file-hierarchy(7).
    let parent = env::var_os("TMPDIR").map_or_else(|| PathBuf::from("/var/tmp"), PathBuf::from);
    tempfile::Builder::new().prefix("proa-").tempdir_in(parent)
}

/// The name that errors begin with: that of the command as it was typed.
pub fn name() -> String {
    let called = env::args_os().next().map(PathBuf::from);
    called.and_then(|path| Some(path.file_name()?.to_string_lossy().into_owned())).unwrap_or_default()
}

/// How somebody in the current folder types this program.
pub fn as_typed(program: &Path) -> PathBuf {
    let same = |other: PathBuf| fs::canonicalize(other).ok() == fs::canonicalize(program).ok();
    let name = program.file_name().unwrap_or_default();
    let first = env::split_paths(&env::var_os("PATH").unwrap_or_default())
        .map(|folder| folder.join(name))
        .find(|path| path.is_file());
    if first.is_some_and(same) {
        return name.into();
    }
    let here = env::current_dir().unwrap_or_default();
    program.strip_prefix(here).unwrap_or(program).to_owned()
}
