//! Commands of the manual, typed in a shell of this computer.

use std::{
    fs,
    os::unix::fs::symlink,
    path::Path,
    process::{Command, Stdio},
};

use super::etcd::proa;
pub use super::page::script;

/// Runs a script until one of its commands fails, and gives what they printed. The shell finds
/// our commands by their names, which are links in `folder`, and whatever else is there before
/// what the computer has. It knows this environment and no other.
///
/// # Panics
/// If a command fails.
pub fn run(folder: &Path, script: &str, environment: &[(&str, &str)]) -> String {
    for path in fs::read_to_string("symlinks.txt").unwrap().lines() {
        let link = folder.join(Path::new(path).file_name().unwrap());
        // An earlier script may have made it.
        if !link.exists() {
            symlink(proa(), link).unwrap();
        }
    }
    let output = Command::new("timeout")
        .args(["120", "bash", "-euc", script])
        .env_clear()
        .env("PATH", format!("{}:/usr/bin:/bin", folder.display()))
        .envs(environment.iter().copied())
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (out, error) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{script}\n{out}{error}");
    out
}
