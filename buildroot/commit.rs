//! Build script that gives release binaries their commit, as `PROA_COMMIT`, for `--version`.
//!
//! Debug builds have none: cargo would recompile every integration test after each commit.

use std::{env, process::Command};

const SOURCES: &str = include_str!("sources.txt");

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn commit() -> Option<String> {
    let root = git(&["rev-parse", "--show-toplevel"])?;
    let paths = SOURCES.lines().filter(|line| !line.starts_with('#'));
    let sources: Vec<String> = paths.map(|path| format!("{root}/{path}")).collect();
    // The reflog grows with every commit and checkout.
    let log = git(&["rev-parse", "--path-format=absolute", "--git-path", "logs/HEAD"])?;
    sources.iter().chain([&log]).for_each(|path| println!("cargo:rerun-if-changed={path}"));
    let sources: Vec<&str> = sources.iter().map(String::as_str).collect();
    let for_sources = |arguments: &[&str]| git(&[arguments, &["--"], &sources].concat());
    let dirty = if for_sources(&["status", "--porcelain"])?.is_empty() { "" } else { "-dirty" };
    let commit = for_sources(&["log", "-1", "--abbrev=12", "--format=%h"])?;
    (!commit.is_empty()).then(|| commit + dirty)
}

/// Sets `PROA_COMMIT`, unless the environment has it, as it must for a build without Git.
pub fn main() {
    if env::var("PROFILE").is_ok_and(|profile| profile == "release") {
        println!("cargo:rerun-if-env-changed=PROA_COMMIT");
        let commit = env::var("PROA_COMMIT").ok().or_else(commit);
        println!("cargo:rustc-env=PROA_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
    } else {
        println!("cargo:rerun-if-env-changed=PROFILE");
    }
}
