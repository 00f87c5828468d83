//! Collections of Compose projects, and commands that read them.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::{env, fs};

use serde_json::Value;

/// The subdirectories of `$PROA_STACKS` (default: `tests/stacks`), limited to the names in `$PROA_ONLY` if it is set.
pub fn projects() -> Vec<PathBuf> {
    let parent =
        env::var("PROA_STACKS").ok().filter(|it| !it.is_empty()).unwrap_or("tests/stacks".to_owned());
    let only = env::var("PROA_ONLY").unwrap_or_default();
    let is_selected = |path: &Path| only.is_empty() || only.split(',').any(|name| path.ends_with(name));
    let entries = fs::read_dir(fs::canonicalize(&parent).expect(&parent)).unwrap();
    let mut projects: Vec<_> =
        entries.map(|it| it.unwrap().path()).filter(|it| it.is_dir() && is_selected(it)).collect();
    assert!(!projects.is_empty(), "{parent} has no project directories");
    projects.sort();
    projects
}

/// Runs `program` in `directory`, with a fixed environment.
pub fn run_in(directory: &Path, program: &Path, arguments: &str) -> Output {
    let mut command = Command::new(fs::canonicalize(program).unwrap());
    command.args(arguments.split(' ')).current_dir(directory).env_clear().env("HOME", "/nonexistent");
    command.output().unwrap()
}

/// A command's JSON output, or its error output.
pub fn json(output: &Output) -> Result<Value, String> {
    match output.status.success() {
        true => Ok(serde_json::from_slice(&output.stdout).unwrap()),
        false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
    }
}
