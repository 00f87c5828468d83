//! `etcdutl`, offline defragmentation, and restores into a directory that exists.

use std::fs;
use std::path::Path;
use std::process::Command;

use proa_test_support::etcd::{Cluster, proa, put_surely, runtime};
use proa_test_support::prerequisites::may_mount;

/// Runs a command line of the binary in `folder`; its standard output, or its standard error.
fn run(folder: &Path, line: &str) -> Result<String, String> {
    let output = Command::new(proa()).args(line.split(' ')).env_clear().current_dir(folder).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// Starts the member `m0` in `folder`, writes one key and saves the snapshot `s.db`.
fn saved(folder: &Path) -> (Cluster, String) {
    let cluster = Cluster::start_in(folder, 1, &[]);
    runtime().block_on(put_surely(&cluster.client(), "key", "value"));
    let etcdctl = format!("etcdctl --endpoints={}", cluster.members[0].client_url);
    run(folder, &format!("{etcdctl} snapshot save s.db")).unwrap();
    (cluster, etcdctl)
}

fn serves_key(cluster: &mut Cluster, folder: &Path, flags: &[&str]) {
    let member = &mut cluster.members[0];
    member.kill();
    member.add_flags(flags);
    member.start();
    let get = format!("etcdctl --endpoints={} get key --print-value-only", member.client_url);
    cluster.wait_ready();
    assert_eq!(run(folder, &get).unwrap(), "value\n", "{flags:?}");
}

#[test]
fn etcdutl_checks_restores_and_copies() {
    let folder = tempfile::tempdir().unwrap();
    let (folder, (mut cluster, _)) = (folder.path(), saved(folder.path()));
    let status = run(folder, "etcdutl --write-out=json snapshot status s.db").unwrap();
    assert!(status.contains("\"revision\":2"), "{status}");
    assert_eq!(run(folder, "etcdctl snapshot status s.db -w json").unwrap(), status);
    assert!(run(folder, "etcdutl version").unwrap().starts_with("etcdutl version: 3.5."));
    cluster.members[0].kill();
    run(folder, "etcdutl --data-dir restored snapshot restore s.db").unwrap();
    run(folder, "etcdutl backup --data-dir m0 --backup-dir copied").unwrap();
    for name in ["restored", "copied"] {
        serves_key(
            &mut cluster,
            folder,
            &[&format!("--data-dir={}", folder.join(name).display()), "--force-new-cluster"],
        );
    }
    #[rustfmt::skip]
    let rows = [
        ("etcdutl snapshot stauts s.db",   "did you mean status?"),
        ("etcdutl get key",                "unknown command \"get\" for \"etcdutl\""),
        ("etcdutl snapshot status",        "expects one argument"),
        ("etcdutl defrag",                 "requires --data-dir"),
        ("etcdutl defrag m0",              "expects no arguments"),
        ("etcdutl defrag --data-dir none", "none is not an etcd data directory"),
    ];
    for (line, want) in rows {
        let error = run(folder, line).unwrap_err();
        assert!(error.contains(want) && error.lines().count() == 1, "{line}: {error}");
    }
}

#[test]
fn a_stopped_member_is_defragmented() {
    const VALUES: usize = 20;
    const VALUE_BYTES: usize = 100_000;
    let folder = tempfile::tempdir().unwrap();
    let (folder, (mut cluster, etcdctl)) = (folder.path(), saved(folder.path()));
    let (runtime, client) = (runtime(), cluster.client());
    (0..VALUES).for_each(|_| _ = runtime.block_on(put_surely(&client, "large", &"x".repeat(VALUE_BYTES))));
    assert!(run(folder, "etcdctl defrag --data-dir m0").unwrap_err().contains("stop it first"));
    // This restore compacts the history, but leaves its removal to the member.
    run(folder, &format!("{etcdctl} snapshot save large.db")).unwrap();
    run(folder, "etcdutl snapshot restore large.db --data-dir large").unwrap();
    let table_bytes = || -> u64 {
        let files = fs::read_dir(folder.join("large/db")).unwrap().map(|entry| entry.unwrap().path());
        let tables =
            files.filter(|path| path.extension().is_some_and(|suffix| suffix == "sst" || suffix == "blob"));
        tables.map(|path| path.metadata().unwrap().len()).sum()
    };
    assert!(table_bytes() > (VALUES * VALUE_BYTES) as u64);
    run(folder, "etcdutl defrag --data-dir large").unwrap();
    assert!(table_bytes() < 3 * VALUE_BYTES as u64, "{} bytes are left", table_bytes());

    cluster.members[0].kill();
    run(folder, "etcdctl defrag --data-dir m0").unwrap();
    serves_key(&mut cluster, folder, &[]);
    serves_key(&mut cluster, folder, &[&format!("--data-dir={}", folder.join("large").display())]);
}

#[test]
fn a_restore_fills_a_mount_point_and_removes_nothing_foreign() {
    if !may_mount() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let (folder, (mut cluster, _)) = (folder.path(), saved(folder.path()));
    for directory in ["volume/lost+found", "mounted", "other.part"] {
        fs::create_dir_all(folder.join(directory)).unwrap();
    }
    let succeeds = |command: &mut Command| assert!(command.current_dir(folder).status().unwrap().success());
    succeeds(Command::new("mount").args(["--bind", "volume", "mounted"]));
    run(folder, "etcdctl snapshot restore s.db --data-dir mounted").unwrap();
    succeeds(Command::new("umount").arg("mounted"));
    assert!(!folder.join("volume/restore.part").exists());
    serves_key(&mut cluster, folder, &[&format!("--data-dir={}", folder.join("volume").display())]);

    fs::write(folder.join("other.part/notes.txt"), "the user's own").unwrap();
    let error = run(folder, "etcdctl snapshot restore s.db --data-dir other").unwrap_err();
    assert!(error.contains("other.part exists") && folder.join("other.part/notes.txt").exists(), "{error}");
    fs::rename(folder.join("other.part/notes.txt"), folder.join("other.part/identity.part")).unwrap();
    run(folder, "etcdctl snapshot restore s.db --data-dir other").unwrap();
}
