//! The version and commit that `--version` prints.

use std::sync::OnceLock;

static COMMIT: OnceLock<&'static str> = OnceLock::new();

/// Records the commit of the running binary.
///
/// Each `main` passes it in. Compiling it into this crate would rebuild the workspace after every commit.
pub fn set_commit(commit: Option<&'static str>) {
    if let Some(commit) = commit {
        COMMIT.get_or_init(|| commit);
    }
}

/// The version with its commit, such as `0.2.0 (commit 8045fc4a12bc)`.
pub fn full() -> String {
    match COMMIT.get() {
        Some(commit) => format!("{} (commit {commit})", env!("CARGO_PKG_VERSION")),
        None => format!("{} (development build)", env!("CARGO_PKG_VERSION")),
    }
}

/// The output of `PROGRAM --version`, without a line break.
pub fn line(program: &str) -> String {
    format!("{program} version {}", full())
}
