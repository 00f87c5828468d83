//! etcd's `member` directory after a migration: never stale where backups look, never ignored.

use std::fs;
use std::path::Path;
use std::process::Command;

use proa_test_support::etcd::{Member, proa, wait_for};

use super::upstream::{Upstream, copy, files, program};
use super::{member, refusal, start};

/// Runs etcd 3.5 on the member's data directory and sets the key `state`.
fn write_with_etcd(ours: &Member, value: &str) {
    let mut etcd = Upstream::start("3.5", ours, &[]);
    assert_eq!(etcd.ready("3.5").put(None, "state", value), 200);
    etcd.end("-TERM");
}

/// Starts Proa, optionally sets the key `state`, and returns its earlier value.
fn swap_with_proa(ours: &mut Member, value: Option<&str>) -> String {
    let api = start(ours).unwrap();
    let found = api.get(None, "state").unwrap_or_default();
    assert!(value.is_none_or(|value| api.put(None, "state", value) == 200));
    ours.kill();
    found
}

/// The layout that earlier versions leave: `member` in place, and no record of it.
fn unarchive(data_dir: &Path) {
    fs::remove_file(data_dir.join("member")).unwrap();
    fs::rename(data_dir.join("member.before-proa"), data_dir.join("member")).unwrap();
    fs::remove_file(data_dir.join("no-etcd-data")).unwrap();
}

#[test]
fn etcds_files_are_archived_and_a_return_to_them_is_noticed() {
    let folder = tempfile::tempdir().unwrap();
    let mut ours = member(folder.path());
    let data_dir = ours.data_dir.clone();
    write_with_etcd(&ours, "old");
    let original = files(&data_dir.join("member"));
    assert_eq!(swap_with_proa(&mut ours, Some("new")), "old");
    assert!(!data_dir.join("member/snap/db").exists());
    assert!(files(&data_dir.join("member.before-proa")) == original);
    for version in ["3.4", "3.5"] {
        let mut etcd = Upstream::start(version, &ours, &[]);
        wait_for("etcd to exit instead of serving an empty store", || etcd.has_exited().then_some(()));
    }
    assert_eq!(swap_with_proa(&mut ours, None), "new");

    fs::rename(data_dir.join("identity"), folder.path().join("identity")).unwrap();
    assert!(refusal(&mut ours).contains("Proa's data are missing"));
    fs::rename(folder.path().join("identity"), data_dir.join("identity")).unwrap();

    let note = fs::read_to_string(data_dir.join("member")).unwrap();
    let (_, command) = note.trim_end().rsplit_once(": ").unwrap();
    assert!(Command::new("sh").args(["-c", command]).current_dir(&data_dir).status().unwrap().success());
    write_with_etcd(&ours, "etcd again");
    assert!(refusal(&mut ours).contains("m1/member holds etcd data that were restored or changed"));
}

#[test]
fn a_member_directory_from_a_restore_is_not_ignored() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name);
    let mut ours = member(folder.path());
    let api = start(&mut ours).unwrap();
    assert_eq!(
        [api.put(None, "state", "good"), api.v2(None, "PUT", "keys/k?value=v2", "").status],
        [200, 201]
    );
    let save = ["etcdctl", "--endpoints", &ours.client_url, "snapshot", "save", "s.db"];
    assert!(Command::new(proa()).args(save).current_dir(at("")).output().unwrap().status.success());
    assert_eq!(api.put(None, "state", "damaged"), 200);
    ours.kill();
    let restore =
        ["snapshot", "restore", "s.db", "--data-dir=restored", "--bump-revision=1000", "--mark-compacted"];
    let restored =
        Command::new(program("3.5", "etcdutl")).args(restore).current_dir(at("")).output().unwrap();
    assert!(restored.status.success(), "{restored:?}");
    fs::rename(at("restored/member"), at("m1/member")).unwrap();
    assert!(refusal(&mut ours).contains("m1/member holds etcd data"));

    // Both remedies that the error names.
    fs::rename(at("m1/member"), at("restored/member")).unwrap();
    assert_eq!(swap_with_proa(&mut ours, None), "damaged");
    ours.add_flags(&[&format!("--data-dir={}", at("restored").display())]);
    let api = start(&mut ours).unwrap();
    assert_eq!(api.get(None, "state").unwrap(), "good");
    assert_eq!(api.v2(None, "GET", "keys/k", "").body["node"]["value"], "v2");
    assert_eq!(api.v3(None, "maintenance/status", &serde_json::json!({})).body["header"]["revision"], "1002");
}

#[test]
fn a_directory_that_an_earlier_version_migrated_opens_unless_etcd_has_run_since() {
    let folder = tempfile::tempdir().unwrap();
    let mut ours = member(folder.path());
    let (data_dir, backup) = (ours.data_dir.clone(), folder.path().join("backup"));
    write_with_etcd(&ours, "old");
    swap_with_proa(&mut ours, Some("new"));
    unarchive(&data_dir);
    assert_eq!(swap_with_proa(&mut ours, None), "new");
    assert!(
        !data_dir.join("member/snap/db").exists() && data_dir.join("member.before-proa/snap/db").exists()
    );

    // A copy without the original modification times.
    unarchive(&data_dir);
    fs::rename(&data_dir, &backup).unwrap();
    copy(&backup, &data_dir);
    assert_eq!(swap_with_proa(&mut ours, None), "new");

    fs::remove_dir_all(&data_dir).unwrap();
    fs::rename(&backup, &data_dir).unwrap();
    write_with_etcd(&ours, "etcd again");
    assert!(refusal(&mut ours).contains("m1/member holds etcd data"));
}

#[test]
fn an_interrupted_migration_starts_again_and_a_wal_directory_stays_in_use() {
    for wal_dir in ["wal", "m1/member/own-wal"] {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        let mut ours = member(folder.path());
        ours.add_flags(&[&format!("--wal-dir={}", at(wal_dir).display())]);
        write_with_etcd(&ours, "old");
        copy(&at("m1/member/snap"), &at("snap"));
        assert_eq!(swap_with_proa(&mut ours, None), "old");
        assert!(
            !at("m1/member/snap/db").exists() && fs::read_dir(at(wal_dir).join("log")).unwrap().count() > 0
        );

        // The state before the migration's last step.
        fs::remove_file(at("m1/member/snap")).or_else(|_| fs::remove_file(at("m1/member"))).unwrap();
        ["m1/member", "m1/taken-over"].iter().for_each(|name| fs::create_dir_all(at(name)).unwrap());
        fs::rename(at("snap"), at("m1/member/snap")).unwrap();
        fs::rename(at("m1/identity"), at("m1/taken-over/identity")).unwrap();
        assert_eq!(swap_with_proa(&mut ours, Some("new")), "old");
        assert_eq!(swap_with_proa(&mut ours, None), "new");
    }
}
