//! Three members: closed from the start, closed while they run, and from one key to the next.

use std::process::Output;
use std::time::Duration;

use proa_test_support::etcd::wait_for;
use proa_test_support::namespaces::alone;
use proa_test_support::place::{Place, Process, said, text, write_meanwhile};

const MEMBERS: &str = "m1=http://10.99.0.1:2380,m2=http://10.99.0.2:2380,m3=http://10.99.0.3:2380";
/// Computers beside the three machines.
const STRANGER: usize = 4;

fn start(place: &Place, number: usize, key: Option<&str>) -> Process {
    let data = text(&place.path(&format!("m{number}")));
    let words = [
        "etcd".to_owned(),
        format!("--name=m{number}"),
        format!("--data-dir={data}"),
        format!("--initial-cluster={MEMBERS}"),
        format!("--initial-advertise-peer-urls=http://10.99.0.{number}:2380"),
        "--listen-peer-urls=http://0.0.0.0:2380".to_owned(),
        "--listen-client-urls=http://0.0.0.0:2379".to_owned(),
    ];
    place.start(number, key, &words.each_ref().map(String::as_str))
}

fn wait_ready(place: &Place, number: usize, key: Option<&str>) {
    wait_for("a member that serves", || {
        place.ask(number, key, &["etcdctl", "get", "ready"]).status.success().then_some(())
    });
}

#[test]
fn who_has_a_file_publishes_updates_from_his_own_computer() {
    alone(|| {
        let place = Place::new(2);
        place.new_key("key");
        let flags =
            ["--listen-client-urls=http://0.0.0.0:2379", "--advertise-client-urls=http://10.99.0.1:2379"];
        let data = format!("--data-dir={}", text(&place.path("m1")));
        let _machine = place.start(1, Some("key"), &[&["etcd", &data], &flags[..]].concat());
        wait_ready(&place, 1, Some("key"));
        let packages = format!("--packages={}", text(&place.path("packages")));
        let words = ["omahad", "--endpoints=https://10.99.0.1:2379", &packages];
        let anna = place.person("key", "anna", "operator", "1");
        let _server = place.start_as(2, &anna, &words);
        let add = ["omahactl", "group", "add", "canary", "channel=beta"];
        wait_for("the update server", || place.ask(2, None, &add).status.success().then_some(()));
        let kept = place.ask(1, Some("key"), &["etcdctl", "get", "--prefix", "/proa/omaha/", "--keys-only"]);
        assert!(said(&kept).contains("canary"), "{}", said(&kept));
    });
}

#[test]
fn an_update_server_asks_for_no_file_where_the_store_is_open() {
    alone(|| {
        let place = Place::new(1);
        let data = format!("--data-dir={}", text(&place.path("m1")));
        let _store = place.start(1, None, &["etcd", &data]);
        wait_ready(&place, 1, None);
        let packages = format!("--packages={}", text(&place.path("packages")));
        let _server = place.start_as(1, &place.path("no file"), &["omahad", &packages]);
        let add = ["omahactl", "group", "add", "canary", "channel=beta"];
        wait_for("the update server", || place.ask(1, None, &add).status.success().then_some(()));
    });
}

#[test]
fn who_has_a_file_gets_in_from_anywhere_and_nobody_else_does() {
    alone(|| {
        let place = Place::new(4);
        place.new_key("key");
        place.new_key("other");
        let members = [1, 2, 3].map(|number| start(&place, number, Some("key")));
        (1..=3).for_each(|number| wait_ready(&place, number, Some("key")));
        let ask = |computer, key, words: &[&str]| said(&place.ask(computer, key, words));
        // Root on a machine needs no flag, whichever member he asks.
        assert_eq!(ask(1, Some("key"), &["etcdctl", "put", "a", "1"]), "OK\n");
        assert_eq!(
            ask(2, Some("key"), &["etcdctl", "--endpoints=http://10.99.0.3:2379", "get", "a"]),
            "a\n1\n"
        );
        // A program beside it says nothing of itself.
        assert_eq!(ask(3, None, &["etcdctl", "put", "b", "2"]), "OK\n");
        for words in
            [&["etcdctl", "put", "/proa/fleet/x", "1"][..], &["etcdctl", "get", "/proa/", "--prefix"]]
        {
            assert!(ask(3, None, words).contains("permission denied"), "{words:?}");
        }
        // From elsewhere.
        let far = "--endpoints=https://10.99.0.1:2379,https://10.99.0.2:2379";
        let anna = text(&place.person("key", "anna", "operator", "1"));
        let stranger = text(&place.person("other", "eve", "operator", "1"));
        let by = |file: &str, words: &[&str]| {
            let mut command = place.command(STRANGER, None, &["etcdctl", far]);
            said(&command.args(words).env("PROA_IDENTITY", file).output().unwrap())
        };
        assert_eq!(by(&anna, &["get", "a"]), "a\n1\n");
        assert!(by(&stranger, &["get", "a"]).starts_with("Error: "));
        assert!(ask(STRANGER, Some("other"), &["etcdctl", far, "get", "a"]).starts_with("Error: "));
        assert!(
            ask(STRANGER, None, &["etcdctl", "--endpoints=http://10.99.0.1:2379", "get", "a"])
                .starts_with("Error: ")
        );
        let refused = ask(STRANGER, None, &["fleetctl", "--endpoint=http://10.99.0.1:2379", "list-machines"]);
        assert!(refused.contains("client certificate required: use an https:// endpoint"), "{refused}");
        // One that does not shake hands keeps nobody from writing.
        members[1].hang();
        let both = "--endpoints=http://10.99.0.2:2379,http://10.99.0.3:2379";
        assert_eq!(ask(1, Some("key"), &["etcdctl", both, "put", "c", "3"]), "OK\n");
    });
}

/// Writes by the members' own root, whose key is in this file.
fn writes<'a>(place: &'a Place, key: Option<&'a str>) -> impl Fn() -> Output + Sync + 'a {
    let all = "--endpoints=http://10.99.0.1:2379,http://10.99.0.2:2379,http://10.99.0.3:2379";
    move || place.ask(1, key, &["etcdctl", all, "--command-timeout=20s", "put", "w", "1"])
}

#[test]
fn a_running_cluster_is_closed_and_gets_another_key() {
    alone(|| {
        let place = Place::new(4);
        let (key, next) = (place.new_key("key"), place.new_key("next"));
        let files = ["k1", "k2", "k3"];
        // Gives the members another text, one by one, each when the one before lets in who
        // holds `guest`, or does not.
        let set = |text: &str, guest: &str, is_let_in: bool| {
            std::fs::write(place.path("guest"), guest).unwrap();
            for (at, file) in files.iter().enumerate() {
                std::fs::write(place.path(file), text).unwrap();
                // Every listener of a member reads it again within a second.
                std::thread::sleep(Duration::from_millis(1_200));
                let member = format!("--endpoints=http://10.99.0.{}:2379", at + 1);
                let words = ["etcdctl", &member, "get", "w"];
                let key = (!guest.is_empty()).then_some("guest");
                wait_for("a member that has read its key", || {
                    (place.ask(STRANGER, key, &words).status.success() == is_let_in).then_some(())
                });
            }
        };
        let mut members = [1, 2, 3].map(|number| Some(start(&place, number, None)));
        (1..=3).for_each(|number| wait_ready(&place, number, None));
        std::fs::write(place.path("writer"), format!("{key}\nopen")).unwrap();
        write_meanwhile(writes(&place, Some("writer")), || {
            for (at, file) in files.iter().enumerate() {
                std::fs::write(place.path(file), format!("{key}\nopen")).unwrap();
                members[at].take().unwrap().stop();
                members[at] = Some(start(&place, at + 1, Some(file)));
                wait_ready(&place, at + 1, Some(file));
            }
        });
        let far = ["etcdctl", "--endpoints=http://10.99.0.1:2379", "get", "w"];
        assert!(place.ask(4, None, &far).status.success(), "it is open until all have the key");
        std::fs::write(place.path("writer"), format!("{key},{next}")).unwrap();
        write_meanwhile(writes(&place, Some("writer")), || {
            set(&key, "", false);
            let refused = said(&place.ask(4, None, &far));
            assert!(refused.contains("client certificate required"), "{refused}");
            set(&format!("{key},{next}"), &format!("{next},{key}"), true);
            set(&format!("{next},{key}"), &next, true);
        });
        std::fs::write(place.path("writer"), &next).unwrap();
        write_meanwhile(writes(&place, Some("writer")), || set(&next, &format!("{key},{next}"), false));
        assert!(!place.ask(4, Some("key"), &far).status.success(), "the old key opens nothing");
        assert!(place.ask(4, Some("next"), &far).status.success());
    });
}
