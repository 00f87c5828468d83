//! A store that a snapshot brought back on one machine, and the others that join it.

use proa_test_support::etcd::{proa, wait_for};
use proa_test_support::namespaces::alone;
use proa_test_support::place::{Place, Process, said, text};

/// A machine of a cluster that finds itself, with an id of its own.
fn start(place: &Place, number: usize) -> Process {
    let id = place.path(&format!("id{number}"));
    std::fs::write(&id, format!("{number:032x}\n")).unwrap();
    let mut command = place.network.command(number, "unshare".as_ref());
    command.args(["--mount", "sh", "-ec", "mount --bind \"$0\" /etc/machine-id; exec \"$@\""]);
    command.arg(&id).arg(proa()).args(["etcd", "--discovery=lan://restored?size=3"]);
    command.arg(format!("--data-dir={}", text(&place.path(&format!("m{number}")))));
    place.spawn(command.env("PROA_KEY_FILE", place.path("key")), &format!("m{number}"))
}

fn wait_for_three(place: &Place) {
    wait_for("three members with a vote", || {
        let list = said(&place.ask(1, Some("key"), &["etcdctl", "member", "list"]));
        let is_whole = |line: &str| line.contains("started") && line.ends_with("false");
        (list.lines().filter(|line| is_whole(line)).count() == 3).then_some(())
    });
}

#[test]
fn machines_join_the_one_on_which_a_snapshot_was_restored() {
    alone(|| {
        let place = Place::new(3);
        place.new_key("key");
        let ask = |computer, words: &[&str]| said(&place.ask(computer, Some("key"), words));
        let members = [1, 2, 3].map(|number| start(&place, number));
        wait_for_three(&place);
        assert_eq!(ask(2, &["etcdctl", "put", "a", "1"]), "OK\n");
        let backup = text(&place.path("backup.db"));
        let saved = ask(1, &["etcdctl", "snapshot", "save", &backup]);
        assert!(saved.contains("Snapshot saved"), "{saved}");
        members.into_iter().for_each(Process::stop);
        for number in 1..=3 {
            let data = place.path(&format!("m{number}"));
            std::fs::rename(&data, data.with_extension("old")).unwrap();
        }
        let data = format!("--data-dir={}", text(&place.path("m1")));
        let restored = place.ask(1, Some("key"), &["etcdctl", "snapshot", "restore", &backup, &data]);
        assert!(restored.status.success(), "{}", said(&restored));
        let _first = start(&place, 1);
        wait_for("the restored store", || (ask(1, &["etcdctl", "get", "a"]) == "a\n1\n").then_some(()));
        let _others = [2, 3].map(|number| start(&place, number));
        wait_for_three(&place);
        for number in 1..=3 {
            assert_eq!(ask(number, &["etcdctl", "get", "a"]), "a\n1\n", "on machine {number}");
        }
    });
}
