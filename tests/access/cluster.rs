//! A cluster with a key for the tests of roles, and its clients.

use std::path::Path;
use std::process::{Command, Output};

use proa_test_support::etcd::wait_for;
use proa_test_support::place::{Place, Process, said, text};
use proa_test_support::requests::{ask, certificate};
use serde_json::Value;

/// Members on the first computers of a network, and one more computer for users.
pub struct Cluster {
    _members: Vec<Process>,
    pub place: Place,
    /// The users' computer.
    pub laptop: usize,
}

/// Panics unless the command succeeded; what it printed.
#[track_caller]
pub fn ok(output: Output) -> String {
    assert!(output.status.success(), "{}", said(&output));
    said(&output)
}

pub fn machine_id(number: usize) -> String {
    format!("{number:x}").repeat(32)
}

/// Computers, and a key in the file `key`. Call it inside of `alone`.
pub fn place(computers: usize) -> Place {
    // fleetd must not find the host's systemd.
    ok(Command::new("mount").args(["-t", "tmpfs", "none", "/run"]).output().unwrap());
    let place = Place::new(computers);
    place.new_key("key");
    place
}

impl Cluster {
    pub fn start(size: usize, flags: &[&str]) -> Self {
        Self::start_in(place(size + 1), size, flags)
    }

    pub fn start_in(place: Place, size: usize, flags: &[&str]) -> Self {
        let peers: Vec<String> = (1..=size).map(|n| format!("m{n}=http://10.99.0.{n}:2380")).collect();
        let member = |n: usize| {
            let own = [
                "etcd".to_owned(),
                format!("--name=m{n}"),
                format!("--data-dir={}", text(&place.path(&format!("m{n}")))),
                format!("--initial-cluster={}", peers.join(",")),
                format!("--initial-advertise-peer-urls=http://10.99.0.{n}:2380"),
                "--listen-peer-urls=http://0.0.0.0:2380".to_owned(),
                "--listen-client-urls=http://0.0.0.0:2379".to_owned(),
                format!("--advertise-client-urls=http://10.99.0.{n}:2379"),
                "--bcrypt-cost=4".to_owned(),
            ];
            let words: Vec<&str> = own.iter().map(String::as_str).chain(flags.iter().copied()).collect();
            place.start(n, Some("key"), &words)
        };
        let members = (1..=size).map(member).collect();
        for n in 1..=size {
            wait_for("a member", || {
                place.ask(n, Some("key"), &["etcdctl", "get", "a"]).status.success().then_some(())
            });
        }
        Self { _members: members, place, laptop: size + 1 }
    }

    /// Starts fleetd with the key file `key` and the first member as its store; waits until it has joined.
    pub fn fleetd(&self, number: usize, key: &str) -> Process {
        let own = |flag: &str| format!("--{flag}={}", text(&self.place.path(&format!("{flag}{number}"))));
        let id = machine_id(number);
        let words = [
            "fleetd",
            &format!("--machine-id={id}"),
            "--listen=0.0.0.0:49153",
            "--etcd-servers=http://10.99.0.1:2379",
            &own("socket"),
            &own("units-directory"),
        ];
        let fleetd = self.place.start(number, Some(key), &words);
        let list =
            ["fleetctl", &format!("--endpoint=https://10.99.0.{number}:49153"), "list-machines", "--full"];
        wait_for("the machine to join", || said(&self.root(&list)).contains(&id).then_some(()));
        fleetd
    }

    /// A command of root on the first machine.
    pub fn root(&self, words: &[&str]) -> Output {
        self.place.ask(1, Some("key"), words)
    }

    /// A command of a container there, which has no identity.
    pub fn container(&self, words: &[&str]) -> Output {
        self.place.ask(1, None, words)
    }

    /// etcdctl or fleetctl on the users' computer, for the first machine.
    pub fn user(&self, identity: &Path, words: &[&str]) -> Output {
        let endpoint = match words[0] {
            "fleetctl" => "--endpoint=https://10.99.0.1:49153",
            _ => "--endpoints=https://10.99.0.1:2379",
        };
        let words = [&[words[0], endpoint], &words[1..]].concat();
        self.place.command(self.laptop, None, &words).env("PROA_IDENTITY", identity).output().unwrap()
    }

    /// An HTTP request to the first member, of a user or else of a container: the status and the body.
    pub fn http(&self, identity: Option<&Path>, method: &str, path: &str, body: Option<&Value>) -> String {
        let (from, by, url) = match identity {
            Some(file) => (self.laptop, certificate(file), "https://10.99.0.1:2379"),
            None => (1, Vec::new(), "http://127.0.0.1:2379"),
        };
        ask(&self.place, from, &by, method, &format!("{url}{path}"), body)
    }

    pub fn log(&self, daemon: &str) -> String {
        std::fs::read_to_string(self.place.path(&format!("{daemon}.log"))).unwrap()
    }
}
