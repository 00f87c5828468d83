//! The prerequisite check that precedes every build.

use std::fs;
use std::process::Command;

use proa_test_support::prerequisites::may_mount;

/// The last line that `make run` prints itself on a system with this os-release file and PATH.
fn refusal(os_release: &str, path: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("os-release");
    fs::write(&file, os_release).unwrap();
    let script = r#"mount --bind "$0" /etc/os-release && exec timeout 60 env -i PATH="$1" make run"#;
    let output =
        Command::new("unshare").args(["--mount", "sh", "-c", script]).arg(file).arg(path).output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!((output.status.code(), output.stdout.len()), (Some(2), 0), "{stderr}");
    stderr.lines().rfind(|line| !line.starts_with("make")).unwrap().to_owned()
}

#[test]
fn an_unsupported_system_is_refused_before_anything_is_installed() {
    if !may_mount() {
        return;
    }
    for (os_release, name) in [
        ("ID=fedora\nVERSION_ID=41\nPRETTY_NAME=\"Fedora Linux 41\"\n", "Fedora Linux 41"),
        ("ID=debian\nVERSION_ID=\"11\"\nPRETTY_NAME=\"Debian 11\"\n", "Debian 11"),
    ] {
        let want = format!("setup: building Proa requires Debian 12 or 13; this is {name}");
        let line = refusal(os_release, "/usr/bin:/bin");
        assert!(line.starts_with(&want), "{line}");
    }
}
