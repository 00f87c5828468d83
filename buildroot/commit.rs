//! Build script that gives release binaries their commit, as `PROA_COMMIT`, for `--version`.
//!
//! Debug builds have none: cargo would recompile every integration test after each commit.

use std::{env, process::Command};

/// Paths whose uncommitted changes mark the commit as dirty, relative to the repository.
const SOURCES: [&str; 6] = ["applets", "qemu", "release", "src", "Cargo.lock", "Cargo.toml"];

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn commit() -> Option<String> {
    let root = git(&["rev-parse", "--show-toplevel"])?;
    let sources = SOURCES.map(|path| format!("{root}/{path}"));
    // The reflog grows with every commit and checkout.
    let log = git(&["rev-parse", "--path-format=absolute", "--git-path", "logs/HEAD"])?;
    sources.iter().chain([&log]).for_each(|path| println!("cargo:rerun-if-changed={path}"));
    let status = [&["status", "--porcelain", "--"][..], &sources.each_ref().map(String::as_str)].concat();
    let dirty = if git(&status)?.is_empty() { "" } else { "-dirty" };
    Some(git(&["rev-parse", "--short=12", "HEAD"])? + dirty)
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
