//! Connection limits and refusals: no client locks out the cluster, and each is told why it is out.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use proa_test_support::etcd::{proa, wait_for};
use proa_test_support::namespaces::alone;
use proa_test_support::place::{Place, Process, said, text};

const KEY: Option<&str> = Some("key");
const STORE: &str = "--endpoints=http://10.99.0.1:2379";
const FLEET: &str = "--endpoint=https://10.99.0.1:49153";
const WATCH: &str = "GET /v2/keys/app?wait=true HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n";
/// The daemons' limit of open files. Connection limits shrink to it, so a small flood fills them.
const OPEN_FILES: usize = 512;

/// Starts a daemon with [`OPEN_FILES`].
fn daemon(place: &Place, computer: usize, key: Option<&str>, words: &[&str]) -> Process {
    let mut command = place.network.command(computer, "sh".as_ref());
    command.args(["-c", &format!("ulimit -n {OPEN_FILES} && exec \"$@\""), "sh"]).arg(proa()).args(words);
    place.spawn(command.env("PROA_KEY_FILE", place.path(key.unwrap_or("no key"))), words[0])
}

/// Repeats a command until it succeeds, and returns its output.
fn eventually(place: &Place, computer: usize, key: Option<&str>, words: &[&str]) -> String {
    wait_for(&words.join(" "), || {
        let output = place.ask(computer, key, words);
        output.status.success().then(|| said(&output))
    })
}

fn succeeds(place: &Place, computer: usize, key: Option<&str>, words: &[&str]) -> String {
    let output = place.ask(computer, key, words);
    assert!(output.status.success(), "{words:?}: {}", said(&output));
    said(&output)
}

fn member(place: &Place, number: usize, key: Option<&str>, more: &[&str]) -> Process {
    let words = [
        "etcd",
        &format!("--name=m{number}"),
        &format!("--data-dir={}", text(&place.path(&format!("m{number}")))),
        "--listen-client-urls=http://0.0.0.0:2379",
        &format!("--advertise-client-urls=http://10.99.0.{number}:2379"),
        "--listen-peer-urls=http://0.0.0.0:2380",
        &format!("--initial-advertise-peer-urls=http://10.99.0.{number}:2380"),
    ];
    let member = daemon(place, number, key, &[&words, more].concat());
    eventually(place, number, key, &["etcdctl", "get", "ready", "--consistency=s"]);
    member
}

fn first_member(place: &Place, key: Option<&str>) -> Process {
    member(place, 1, key, &["--initial-cluster=m1=http://10.99.0.1:2380"])
}

fn machine_id(number: usize) -> String {
    format!("--machine-id={}", number.to_string().repeat(32))
}

/// Starts fleetd and waits until the machine has joined.
fn fleetd(place: &Place, number: usize) -> Process {
    let socket = text(&place.path(&format!("fleet{number}.sock")));
    let words = [
        "fleetd",
        &machine_id(number),
        &format!("--public-ip=10.99.0.{number}"),
        "--etcd-servers=http://10.99.0.1:2379",
        "--listen=0.0.0.0:49153",
        &format!("--socket={socket}"),
        &format!("--units-directory={}", text(&place.path(&format!("units{number}")))),
    ];
    let fleetd = daemon(place, number, KEY, &words);
    wait_for("the machine to join", || {
        let listed = said(&place.ask(1, KEY, &["fleetctl", FLEET, "list-machines"]));
        listed.contains(&number.to_string().repeat(8)).then_some(())
    });
    fleetd
}

/// A program that holds more connections than a daemon has file descriptors.
struct Flood(Child);

impl Flood {
    /// Returns when all connections to `HOST/PORT` are open and have sent `request`.
    fn start(place: &Place, computer: usize, to: &str, request: &str) -> Self {
        let script = r#"trap '' PIPE; for _ in $(seq "$1"); do exec {fd}<>"/dev/tcp/$2" || exit; printf %s "$3" >&$fd; done
            echo held; read -r"#;
        let mut bash = place.network.command(computer, "bash".as_ref());
        bash.args(["-c", script, "bash", &(OPEN_FILES + 50).to_string(), to, request]);
        let mut child = bash.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let flood = Self(child);
        assert_eq!(line, "held\n", "the flood of {to} did not get its connections");
        flood
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_program_that_holds_all_connections_locks_out_no_operator_and_no_machine() {
    alone(|| {
        let place = Place::new(2);
        place.new_key("key");
        let _first = (first_member(&place, KEY), fleetd(&place, 1));
        let unit = place.path("leak.service");
        fs::write(&unit, "[Service]\nExecStart=/bin/sleep 1000\n").unwrap();
        succeeds(&place, 1, KEY, &["fleetctl", FLEET, "start", "--no-block", &text(&unit)]);
        let anna = format!("--identity={}", text(&place.person("key", "anna", "operator", "1")));

        // Two addresses of the machine look like two containers.
        let _floods = [
            ("127.0.0.1/2379", WATCH),
            ("10.99.0.1/2379", WATCH),
            ("127.0.0.1/2379", ""),
            ("127.0.0.1/2380", ""),
            ("127.0.0.1/49153", ""),
        ]
        .map(|(to, request)| Flood::start(&place, 1, to, request));
        // Waits until the member has read the floods; they stay.
        eventually(&place, 1, KEY, &["etcdctl", "put", "/proa/x", "1"]);
        let begun = Instant::now();
        succeeds(&place, 2, None, &["fleetctl", &anna, FLEET, "stop", "--no-block", "leak.service"]);
        assert!(begun.elapsed() < Duration::from_secs(5), "the stop took {:?}", begun.elapsed());
        let files = succeeds(&place, 1, KEY, &["fleetctl", FLEET, "list-unit-files", "--fields=unit,dstate"]);
        assert!(files.contains("loaded"), "{files}");

        let _second = fleetd(&place, 2);
        succeeds(
            &place,
            2,
            KEY,
            &["locksmithctl", "--endpoint=http://10.99.0.1:2379", "lock", &"2".repeat(32)],
        );
        let add = ["etcdctl", STORE, "member", "add", "m2", "--peer-urls=http://10.99.0.2:2380"];
        succeeds(&place, 2, KEY, &add);
        let both = "--initial-cluster=m1=http://10.99.0.1:2380,m2=http://10.99.0.2:2380";
        let _member = member(&place, 2, KEY, &[both, "--initial-cluster-state=existing"]);
        assert_eq!(eventually(&place, 2, KEY, &["etcdctl", "get", "/proa/x"]), "/proa/x\n1\n");
        let log = fs::read_to_string(place.path("etcd.log")).unwrap();
        assert!(log.contains("too many") && !log.contains("Too many open files"), "{log}");
    });
}

#[test]
fn without_a_key_a_leak_does_not_lock_out_its_own_address() {
    alone(|| {
        let place = Place::new(2);
        let _member = first_member(&place, None);
        let _flood = Flood::start(&place, 1, "127.0.0.1/2379", WATCH);
        eventually(&place, 1, None, &["etcdctl", "put", "a", "1"]);
        succeeds(&place, 2, None, &["etcdctl", STORE, "put", "a", "2"]);
    });
}

#[test]
fn a_machine_that_proxies_serves_its_root_during_a_flood() {
    alone(|| {
        let place = Place::new(2);
        place.new_key("key");
        let _member = first_member(&place, KEY);
        let words = [
            "etcd",
            "--proxy=on",
            "--initial-cluster=m1=http://10.99.0.1:2380",
            "--listen-client-urls=http://0.0.0.0:2379",
            &format!("--data-dir={}", text(&place.path("proxy"))),
        ];
        let _proxy = daemon(&place, 2, KEY, &words);
        eventually(&place, 2, KEY, &["etcdctl", "put", "/proa/x", "1"]);
        let _floods =
            [Flood::start(&place, 2, "127.0.0.1/2379", WATCH), Flood::start(&place, 1, "10.99.0.2/2379", "")];
        let begun = Instant::now();
        eventually(&place, 2, KEY, &["etcdctl", "put", "/proa/x", "2"]);
        assert!(begun.elapsed() < Duration::from_secs(9), "root waited for the flood's handshake timeout");
    });
}

#[test]
fn a_proxy_on_a_machine_does_not_make_the_network_its_programs() {
    alone(|| {
        let place = Place::new(2);
        place.new_key("key");
        let _member = first_member(&place, KEY);
        let anna = format!("--identity={}", text(&place.person("key", "anna", "operator", "1")));
        let rows = [
            ("gateway", "127.0.0.1", 23790),
            ("gateway", "10.99.0.1", 23791),
            ("grpc-proxy", "localhost", 23792),
        ];
        for (kind, host, port) in rows {
            let (listen, to) = (format!("--listen-addr=0.0.0.0:{port}"), format!("--endpoints={host}:2379"));
            let _proxy = daemon(&place, 1, KEY, &["etcd", kind, "start", &listen, &to]);
            let through = format!("--endpoints=10.99.0.1:{port}");
            eventually(&place, 1, None, &["etcdctl", &through, "put", "app/x", "local"]);
            let refused = said(&place.ask(
                2,
                None,
                &["etcdctl", &through, "--command-timeout=1s", "put", "app/x", "remote"],
            ));
            assert!(refused.contains("client certificate required"), "{kind}: {refused}");
            if kind == "gateway" {
                assert_eq!(
                    succeeds(&place, 2, None, &["etcdctl", &anna, &through, "get", "app/x"]),
                    "app/x\nlocal\n"
                );
            }
        }
    });
}

#[test]
fn a_refused_identity_is_told_the_cause() {
    alone(|| {
        let place = Place::new(2);
        place.new_key("key");
        place.new_key("old");
        let _daemons = (first_member(&place, KEY), fleetd(&place, 1));
        let revoked = format!("--identity={}", text(&place.person("key", "vera", "viewer", "1")));
        let old = format!("--identity={}", text(&place.person("old", "olga", "operator", "1")));
        succeeds(&place, 1, KEY, &["proa-key", "shut-out", "vera"]);
        for (identity, cause) in [(&revoked, "vera was revoked"), (&old, "issued under an old key")] {
            let commands: [&[&str]; 2] = [
                &["fleetctl", identity, FLEET, "list-machines"],
                &["etcdctl", identity, STORE, "--command-timeout=1s", "get", "a"],
            ];
            for words in commands {
                let refused = wait_for("a refusal", || {
                    Some(place.ask(2, None, words)).filter(|ran| !ran.status.success())
                });
                assert!(said(&refused).contains(cause), "{words:?}: {}", said(&refused));
            }
        }
    });
}

#[test]
fn a_viewers_journals_do_not_lock_out_an_operator() {
    alone(|| {
        let place = Place::new(1);
        place.new_key("key");
        let _daemons = (first_member(&place, KEY), fleetd(&place, 1));
        fs::write(place.path("units1/web.service"), "[Service]\nExecStart=/bin/true\n").unwrap();
        let follow = |name: &str, role: &str| {
            let file = text(&place.person("key", name, role, "1"));
            let mut curl = place.network.command(1, "curl".as_ref());
            curl.args(["-sk", "-m", "60", "-D", "-", "--cert", &file, "--key", &file]);
            curl.arg("https://10.99.0.1:49153/fleet/v1/units/web.service/journal?follow=true");
            let mut follower = Flood(curl.stdout(Stdio::piped()).spawn().unwrap());
            let mut status = String::new();
            BufReader::new(follower.0.stdout.as_mut().unwrap()).read_line(&mut status).unwrap();
            status.contains(" 200 ").then_some(follower)
        };
        let held: Vec<Flood> = (0..40).map_while(|_| follow("vera", "viewer")).collect();
        assert_eq!(held.len(), 16);
        assert!(follow("anna", "operator").is_some());
        assert!(follow("victor", "viewer").is_some());
    });
}
