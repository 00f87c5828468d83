//! The files into which `proa-key` is redirected.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use proa_test_support::etcd::proa;

#[test]
fn a_redirected_secret_is_its_owners_alone() {
    let folder = tempfile::tempdir().unwrap();
    let line = "umask 022; \"$PROA\" proa-key generate >key && PROA_KEY_FILE=key \"$PROA\" proa-key issue --name anna --role viewer >anna.key && PROA_KEY_FILE=key \"$PROA\" proa-key ca >ca.pem";
    let proa = fs::canonicalize(proa()).unwrap();
    let made = Command::new("sh").args(["-c", line]).env("PROA", proa).current_dir(&folder).output().unwrap();
    assert!(made.status.success(), "{made:?}");
    for (name, want) in [("key", 0o600), ("anna.key", 0o600), ("ca.pem", 0o644)] {
        let mode = fs::metadata(folder.path().join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, want, "{name}");
    }
}

#[test]
fn a_file_that_would_open_nothing_is_not_made() {
    let folder = tempfile::tempdir().unwrap();
    let key = folder.path().join("key");
    fs::write(&key, Command::new(proa()).args(["proa-key", "new"]).output().unwrap().stdout).unwrap();
    let person = |days: &str| {
        let words = ["proa-key", "person", "--name=anna", "--role=viewer", &format!("--days={days}")];
        Command::new(proa()).args(words).env("PROA_KEY_FILE", &key).output().unwrap()
    };
    assert!(person("1").status.success());
    for days in ["0", "-1", "90d"] {
        let refused = person(days);
        let said = String::from_utf8(refused.stderr).unwrap();
        assert_eq!((refused.status.code(), refused.stdout.len()), (Some(1), 0), "{days}: {said}");
        assert!(said.contains("expected a whole number of days, at least 1"), "{days}: {said}");
    }
}
