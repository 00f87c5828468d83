//! The data directory: its owner's alone, and never emptied of what is not a leftover.

use std::fs;
use std::path::Path;
use std::process::Command;

use proa_test_support::etcd::wait_for;
use proa_test_support::namespaces::alone;
use proa_test_support::place::{Place, Process, said, text};

use crate::cluster::ok;

fn start(place: &Place, flags: &[&str]) -> Process {
    let member = place.start(1, None, &[&["etcd"], flags].concat());
    wait_for("a write", || place.ask(1, None, &["etcdctl", "put", "a", "1"]).status.success().then_some(()));
    member
}

/// The files and directories below `path` to which a group or others have any access.
fn exposed(path: &Path) -> String {
    ok(Command::new("find").arg("-L").arg(path).args(["-perm", "/077"]).output().unwrap())
}

#[test]
fn new_restored_and_older_files_are_their_owners_alone() {
    alone(|| {
        let place = Place::new(1);
        let [data, wal, restored, snapshot] =
            ["data", "wal", "restored", "snapshot"].map(|name| place.path(name));
        let flags = ["--data-dir", &text(&data), "--wal-dir", &text(&wal)];
        let member = start(&place, &flags);
        ok(place.ask(1, None, &["etcdctl", "snapshot", "save", &text(&snapshot)]));
        member.stop();
        assert_eq!(exposed(&data), "");
        ok(place.ask(
            1,
            None,
            &["etcdctl", "snapshot", "restore", &text(&snapshot), "--data-dir", &text(&restored)],
        ));
        assert_eq!(exposed(&restored), "");

        // As earlier releases left them.
        let widen = || ok(Command::new("chmod").args(["-R", "go+rX"]).args([&data, &wal]).output().unwrap());
        widen();
        start(&place, &flags).stop();
        assert_eq!(exposed(&data), "");

        fs::write(data.join("notes.txt"), "").unwrap();
        widen();
        start(&place, &flags).stop();
        assert_eq!(exposed(&data), format!("{0}\n{0}/notes.txt\n", text(&data)), "a shared directory");
    });
}

#[test]
fn a_new_member_deletes_neither_a_lost_members_data_nor_a_users_files() {
    alone(|| {
        let place = Place::new(1);
        let refuses = |dir: &str| {
            let mut etcd = place.network.command(1, "timeout".as_ref());
            etcd.arg("20")
                .arg(proa_test_support::etcd::proa())
                .args(["etcd", "--data-dir"])
                .arg(place.path(dir));
            let refusal = said(&etcd.env("PROA_KEY_FILE", place.path("none")).output().unwrap());
            assert!(refusal.contains("has no identity file"), "{dir}: {refusal}");
        };
        let flags = ["--data-dir", &text(&place.path("data"))];
        let member = start(&place, &flags);
        ok(place.ask(1, None, &["etcdctl", "put", "kept", "value"]));
        member.stop();
        fs::rename(place.path("data/identity"), place.path("identity")).unwrap();
        refuses("data");
        fs::rename(place.path("identity"), place.path("data/identity")).unwrap();
        let member = start(&place, &flags);
        assert_eq!(ok(place.ask(1, None, &["etcdctl", "get", "kept"])), "kept\nvalue\n");
        member.stop();

        for (dir, file) in [("var", "var/log/messages"), ("srv", "srv/db/users.sqlite")] {
            fs::create_dir_all(place.path(file).parent().unwrap()).unwrap();
            fs::write(place.path(file), "mine").unwrap();
            refuses(dir);
            assert_eq!(fs::read_to_string(place.path(file)).unwrap(), "mine");
        }
    });
}
