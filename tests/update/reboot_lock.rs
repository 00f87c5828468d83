//! The reboot lock as its users meet it: clients of the original, locksmithctl,
//! FleetLock, machines that die, and a reboot through the whole gate.

mod machine;
mod scaling;

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Output};
use std::sync::atomic::Ordering;

use machine::Machine;
use proa_etcd_client::Client;
use proa_etcd_client::api::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, StatusRequest};
use proa_etcd_client::api::mvccpb::KeyValue;
use proa_test_support::etcd;
use proa_test_support::etcd::{Cluster, Member, free_url, proa, wait_for};
use proa_test_support::guarded_store::GuardedStore;
use proa_test_support::typed;

/// The original's key. Source: locksmith 0.6.2.
const KEY: &str = "/v2/keys/coreos.com/updateengine/rebootlock/semaphore";

/// One HTTP request without any library: status and body.
fn http(url: &str, method: &str, path: &str, headers: &str, body: &str) -> (u16, String) {
    let authority = url.trim_start_matches("http://");
    let mut stream = TcpStream::connect(authority).unwrap();
    let length = body.len();
    write!(
        stream,
        "{method} {path} HTTP/1.1\r\nHost: {authority}\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
    )
    .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

/// The lock's value as the v2 API has it, byte for byte.
fn value(url: &str, path: &str) -> String {
    let (status, body) = http(url, "GET", path, "", "");
    assert_eq!(status, 200, "{body}");
    let json: serde_json::Value = serde_json::from_str(&body).unwrap();
    json["node"]["value"].as_str().unwrap().to_owned()
}

/// A write as the original's client makes it: form encoded, guarded by index.
fn swap(url: &str, value: &str, guard: &str) -> u16 {
    let form: String = value.bytes().map(|byte| format!("%{byte:02X}")).collect();
    let kind = "Content-Type: application/x-www-form-urlencoded\r\n";
    http(url, "PUT", &format!("{KEY}?{guard}"), kind, &format!("value={form}")).0
}

fn locksmithctl(endpoints: &[String], words: &[&str]) -> Output {
    Command::new(proa())
        .arg("locksmithctl")
        .args(words)
        .env_clear()
        .env("LOCKSMITHCTL_ENDPOINT", endpoints.join(","))
        .output()
        .unwrap()
}

fn prints(endpoints: &[String], words: &[&str]) -> String {
    let output = locksmithctl(endpoints, words);
    assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn refuses(endpoints: &[String], words: &[&str]) -> String {
    let output = locksmithctl(endpoints, words);
    assert_eq!(output.status.code(), Some(1), "{words:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn the_lock_is_the_originals() {
    let cluster = Cluster::start(3, &[]);
    let at = cluster.endpoints();
    assert_eq!(prints(&at, &["status"]), "Available: 1\nMax: 1\n");
    assert_eq!(prints(&at, &["lock", "b1"]), "");
    assert_eq!(value(&at[2], KEY), r#"{"semaphore":0,"max":1,"holders":["b1"]}"#);
    assert_eq!(refuses(&at, &["lock", "a1"]), "Error locking: semaphore is at 0\n");
    assert_eq!(prints(&at, &["set-max", "2"]), "Old-Max: 1\nMax: 2\n");
    assert_eq!(refuses(&at, &["lock", "b1"]), "Error locking: holder exists\n");
    assert_eq!(prints(&at, &["lock", "a1"]), "");
    let text = prints(&at, &["status"]);
    assert!(text.starts_with("Available: 0\nMax: 2\n\nMACHINE ID\na1\nb1\n"), "{text}");
    assert!(text.contains("a1\tlocked manually"), "{text}");
    assert_eq!(value(&at[1], KEY), r#"{"semaphore":0,"max":2,"holders":["a1","b1"]}"#);

    // A client of the original gives a slot back.
    let (_, body) = http(&at[0], "GET", KEY, "", "");
    let json: serde_json::Value = serde_json::from_str(&body).unwrap();
    let index = &json["node"]["modifiedIndex"];
    let free = r#"{"semaphore":1,"max":2,"holders":["b1"]}"#;
    assert_eq!(swap(&at[0], free, &format!("prevIndex={index}")), 200);
    assert_eq!(swap(&at[0], free, &format!("prevIndex={index}")), 412);
    assert_eq!(refuses(&at, &["unlock", "a1"]), "Error unlocking: holder does not exist\n");
    assert_eq!(prints(&at, &["unlock", "b1"]), "");
    assert_eq!(value(&at[0], KEY), r#"{"semaphore":2,"max":2,"holders":[]}"#);

    // Groups have locks of their own.
    assert_eq!(prints(&at, &["-group=web 1", "lock", "x"]), "");
    let group = "/v2/keys/coreos.com/updateengine/rebootlock/groups/web+1/semaphore".replace('+', "%2B");
    assert_eq!(value(&at[0], &group), r#"{"semaphore":0,"max":1,"holders":["x"]}"#);
    assert_eq!(prints(&at, &["status"]), "Available: 2\nMax: 2\n");
    assert!(refuses(&at, &["set-max", "many"]).contains("Invalid maximum value: many"));
    assert!(refuses(&["http://127.0.0.1:9".to_owned()], &["status"]).starts_with("Error getting value: "));
}

/// A stopped member behind a port forwarder accepts connections and closes them.
#[test]
fn a_write_goes_to_the_endpoint_that_served_the_read() {
    let cluster = Cluster::start(1, &[]);
    let forwarder = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let at = [format!("http://{}", forwarder.local_addr().unwrap()), cluster.endpoints()[0].clone()];
    std::thread::spawn(move || forwarder.incoming().for_each(drop));
    assert_eq!(prints(&at, &["set-max", "2"]), "Old-Max: 1\nMax: 2\n");
}

#[test]
fn of_many_at_once_as_many_as_allowed_get_the_lock() {
    let cluster = Cluster::start(3, &[]);
    let at = cluster.endpoints();
    prints(&at, &["set-max", "2"]);
    let lock = |number: usize| {
        let endpoint = at[number % 3].clone();
        std::thread::spawn(move || locksmithctl(&[endpoint], &["lock", &format!("m{number}")]))
    };
    let all: Vec<_> = (0..6).map(lock).collect();
    let won = all.into_iter().filter_map(|one| one.join().unwrap().status.success().then_some(())).count();
    assert_eq!(won, 2);
    assert!(value(&at[0], KEY).starts_with(r#"{"semaphore":0,"max":2,"#), "{}", value(&at[0], KEY));
}

#[test]
fn fleetlock_clients_share_the_lock() {
    let cluster = Cluster::start(1, &[]);
    let at = cluster.endpoints();
    let folder = tempfile::tempdir().unwrap();
    let machine = Machine::new(folder.path(), "server", &at[0]);
    let url = free_url();
    let listen = format!("--fleetlock-listen={}", url.trim_start_matches("http://"));
    let _daemon = machine.locksmithd(&[&listen, "--lock-lease=10s"]);
    wait_for("FleetLock", || TcpStream::connect(url.trim_start_matches("http://")).ok());

    let ask = |path: &str, id: &str| {
        let body = format!(r#"{{"client_params":{{"id":"{id}","group":"default"}}}}"#);
        http(&url, "POST", path, "fleet-lock-protocol: true\r\n", &body)
    };
    assert_eq!(ask("/v1/pre-reboot", "n1"), (200, String::new()));
    assert_eq!(ask("/v1/pre-reboot", "n1"), (200, String::new()));
    assert_eq!(value(&at[0], KEY), r#"{"semaphore":0,"max":1,"holders":["n1"]}"#);
    let full = r#"{"kind":"failed_lock_semaphore_full","value":"all 1 lock slots are held by n1"}"#;
    assert_eq!(ask("/v1/pre-reboot", "n2"), (409, full.to_owned()));
    assert_eq!(ask("/v1/steady-state", "n2"), (200, String::new()));
    assert_eq!(ask("/v1/steady-state", "n1"), (200, String::new()));
    assert_eq!(value(&at[0], KEY), r#"{"semaphore":1,"max":1,"holders":[]}"#);

    assert_eq!(http(&url, "POST", "/v1/pre-reboot", "", "{}").0, 400);
    assert_eq!(http(&url, "GET", "/v1/pre-reboot", "fleet-lock-protocol: true\r\n", "").0, 405);
    assert_eq!(ask("/v1/elsewhere", "n1").0, 404);
    let huge = "x".repeat(4000);
    assert_eq!(ask("/v1/pre-reboot", &huge).0, 400);

    // Nobody proves who it is: what a person or a machine of ours has is not given away.
    prints(&at, &["lock", "n1"]);
    let (status, text) = ask("/v1/steady-state", "n1");
    assert!(status == 409 && text.contains("the lock of n1 was acquired manually"), "{status} {text}");
    assert_eq!(ask("/v1/pre-reboot", "n1").0, 409);
    let runtime = etcd::runtime();
    let live = r#"{"phase":"held","boot":"x","by":"locksmithd"}"#;
    for (key, value) in [("intents", live), ("holders", "n1")] {
        runtime.block_on(put(&cluster.client(), &format!("/proa/reboot/{key}/n1"), value));
    }
    let (status, text) = ask("/v1/steady-state", "n1");
    assert!(status == 409 && text.contains("n1 is a machine whose lock is managed by locksmithd"), "{text}");
    assert_eq!(value(&at[0], KEY), r#"{"semaphore":0,"max":1,"holders":["n1"]}"#);
    prints(&at, &["unlock", "n1"]);

    // One that never comes back has its slot until a person frees it, whatever its name. A machine
    // of ours, which is looked at after it, loses its own. Earlier releases gave both a lease.
    assert_eq!(ask("/v1/pre-reboot", "rack/7").0, 200);
    let key = "/proa/reboot/holders/rack/7";
    assert_eq!(runtime.block_on(find(&cluster.client(), key)).unwrap().lease, 0, "no lease ends it");
    prints(&at, &["set-max", "2"]);
    prints(&at, &["lock", "vanished"]);
    runtime.block_on(put(&cluster.client(), "/proa/reboot/intents/vanished", &intent("rebooting", "x")));
    for holder in ["rack/7", "vanished"] {
        let request =
            DeleteRangeRequest { key: format!("/proa/reboot/holders/{holder}").into(), ..Default::default() };
        runtime.block_on(cluster.client().delete_range(request)).unwrap();
    }
    let held = r#"{"semaphore":1,"max":2,"holders":["rack/7"]}"#;
    wait_for("the other's slot", || (!value(&at[0], KEY).contains("vanished")).then_some(()));
    assert_eq!(value(&at[0], KEY), held);
    prints(&at, &["set-max", "1"]);
    let status = prints(&at, &["status"]);
    let want = "locked until it is back (FleetLock) or you run locksmithctl unlock rack/7";
    assert!(status.contains("rack/7\trebooting for ") && status.contains(want), "{status}");
    assert_eq!(ask("/v1/pre-reboot", "n2").0, 409);
    prints(&at, &["unlock", "rack/7"]);
    assert_eq!(runtime.block_on(get(&cluster.client(), "/proa/reboot/intents/rack/7")), None);
    assert_eq!(ask("/v1/pre-reboot", "n2").0, 200);
}

/// What a machine wrote before it vanished.
fn intent(phase: &str, boot: &str) -> String {
    format!(r#"{{"phase":"{phase}","version":"9.1.0","boot":"{boot}","by":"locksmithd","since_unix_s":1}}"#)
}

async fn put(client: &Client, key: &str, value: &str) {
    let put = PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() };
    client.put(put).await.unwrap();
}

async fn get(client: &Client, key: &str) -> Option<String> {
    find(client, key).await.map(|kv| String::from_utf8(kv.value.to_vec()).unwrap())
}

async fn find(client: &Client, key: &str) -> Option<KeyValue> {
    let range = RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() };
    client.range(range).await.unwrap().kvs.pop()
}

/// What a machine wrote before it went down says another boot from now on.
async fn boots(client: &Client, id: &str) {
    let key = format!("/proa/reboot/intents/{id}");
    let mut record: serde_json::Value = serde_json::from_str(&get(client, &key).await.unwrap()).unwrap();
    record["boot"] = "another".into();
    put(client, &key, &record.to_string()).await;
}

#[test]
fn a_machine_that_vanished_frees_the_lock_and_leaves_a_suspicion() {
    let cluster = Cluster::start(1, &[]);
    let at = cluster.endpoints();
    let runtime = etcd::runtime();
    let client = cluster.client();
    let folder = tempfile::tempdir().unwrap();
    prints(&at, &["set-max", "2"]);
    prints(&at, &["lock", "person"]);
    // As an old client takes it.
    let both = r#"{"semaphore":0,"max":2,"holders":["ghost","person"]}"#;
    assert_eq!(swap(&at[0], both, "prevExist=true"), 200);
    runtime.block_on(put(&client, "/proa/reboot/intents/ghost", &intent("rebooting", "x")));
    assert!(prints(&at, &["status"]).contains("ghost\treboots into release 9.1.0"));

    let machine = Machine::new(folder.path(), "watcher", &at[0]);
    let _daemon = machine.locksmithd(&[]);
    // What a person holds is left alone.
    let want = r#"{"semaphore":1,"max":2,"holders":["person"]}"#;
    wait_for("the lock to be free", || (value(&at[0], KEY) == want).then_some(()));
    let text = prints(&at, &["status"]);
    assert!(
        text.contains("\nSUSPECT RELEASE\tWHY\n9.1.0\tmachine ghost rebooted into it and did not"),
        "{text}"
    );
    let fenced = runtime.block_on(get(&client, "/proa/reboot/intents/ghost")).unwrap();
    assert!(fenced.contains(r#""phase":"given-up""#), "{fenced}");
    assert_eq!(prints(&at, &["clear", "9.1.0"]), "Cleared release 9.1.0\n");
    assert!(!prints(&at, &["status"]).contains("SUSPECT"));
    assert!(refuses(&at, &["clear", "9.1.0"]).contains("is not marked as failed or suspect"));
}

#[test]
fn a_reboot_goes_through_the_gate_and_the_lock_comes_back_after_it() {
    let mut cluster = Cluster::start(3, &[]);
    let at = cluster.endpoints();
    let runtime = etcd::runtime();
    let folder = tempfile::tempdir().unwrap();
    let leads = |url: &String| {
        let client = Client::connect(std::slice::from_ref(url)).unwrap();
        let status = runtime.block_on(client.status(StatusRequest {})).ok()?;
        Some(status.leader == status.header?.member_id)
    };
    let first = at.iter().position(|url| leads(url) == Some(true)).unwrap();
    let others: Vec<usize> = (0..3).filter(|number| *number != first).collect();
    let [second, third] = others.as_slice() else { unreachable!() };

    // With a member down nobody may reboot.
    cluster.members[*third].kill();
    let machine = Machine::new(folder.path(), "m1", &at[first]);
    let reboot = machine.spawn(&["locksmithctl", "reboot"]);
    wait_for("the quorum to be counted", || {
        machine
            .log("locksmithctl")
            .contains("the store would have only 1 of 3 members, but its quorum is 2")
            .then_some(())
    });
    assert_eq!(machine.went_down(), None);
    // Nor does a machine that cannot tell which member is its own take that for none.
    let lost = Machine::new(folder.path(), "m0", &format!("http://127.0.0.1:9,{}", at[first]));
    let unsure = lost.spawn(&["locksmithctl", "reboot"]);
    wait_for("the own member to be missed", || {
        let line = "cannot identify this machine's store member: the first endpoint is not responding";
        lost.log("locksmithctl").contains(line).then_some(())
    });
    drop(unsure);
    assert_eq!(lost.went_down(), None);
    cluster.members[*third].start();
    cluster.wait_ready();
    wait_for("the machine to go down", || machine.went_down());
    assert_eq!(machine.went_down().unwrap(), "--no-block reboot\n");
    drop(reboot);
    assert_ne!(leads(&at[first]), Some(true), "the store is led by a machine that goes down");
    assert_eq!(value(&at[*second], KEY), r#"{"semaphore":0,"max":1,"holders":["m1"]}"#);
    assert!(prints(&at, &["status"]).contains("m1\treboots, for "));

    // Meanwhile another one waits for its turn.
    let other = Machine::new(folder.path(), "m2", &at[*second]);
    let waiting = other.spawn(&["locksmithctl", "reboot"]);
    wait_for("the other one to wait", || {
        let log = other.log("locksmithctl");
        (log.contains("the lock is held by m1") || log.contains("the store would have")).then_some(())
    });
    assert_eq!(other.went_down(), None);

    let client = cluster.client();
    runtime.block_on(boots(&client, "m1"));
    let _daemon = machine.locksmithd(&[]);
    wait_for("the other one's turn", || other.went_down());
    assert_eq!(value(&at[first], KEY), r#"{"semaphore":0,"max":1,"holders":["m2"]}"#);
    assert_eq!(runtime.block_on(get(&client, "/proa/reboot/intents/m1")), None);
    drop(waiting);
}

#[test]
fn a_reboot_goes_through_a_store_that_wants_certificates() {
    let folder = tempfile::tempdir().unwrap();
    let store = GuardedStore::start(folder.path(), 3);
    let at = store.cluster.endpoints();
    let machine = Machine::new(folder.path(), "n1", &store.urls);
    let flags = store.flags.each_ref().map(String::as_str);
    let reboot = machine.spawn(&[&["locksmithctl", "reboot"], &flags[..]].concat());
    wait_for("the machine to go down", || machine.went_down());
    drop(reboot);
    assert_eq!(value(&at[0], KEY), r#"{"semaphore":0,"max":1,"holders":["n1"]}"#);

    etcd::runtime().block_on(boots(&store.cluster.client(), "n1"));
    let _daemon = machine.locksmithd(&flags);
    let free = r#"{"semaphore":1,"max":1,"holders":[]}"#;
    wait_for("the lock to come back", || (value(&at[0], KEY) == free).then_some(()));
}

#[test]
fn a_reboot_goes_through_a_store_on_a_socket() {
    let folder = tempfile::tempdir().unwrap();
    let peer = free_url();
    let mut member = Member::new(folder.path(), "m0", &peer, &format!("m0={peer}"), &[]);
    let url = format!("unix://{}/etcd.sock", folder.path().display());
    let listen = format!("--listen-client-urls={},{url}", member.client_url);
    member.add_flags(&[&listen, &format!("--advertise-client-urls={url}")]);
    let cluster = Cluster::start_these(vec![member]);
    let machine = Machine::new(folder.path(), "n1", &url);
    let _reboot = machine.spawn(&["locksmithctl", "reboot"]);
    wait_for("the machine to go down", || machine.went_down());
    let held = r#"{"semaphore":0,"max":1,"holders":["n1"]}"#;
    assert_eq!(value(&cluster.endpoints()[0], KEY), held);
}

#[test]
fn a_machine_reboots_and_loses_the_lock_by_the_commands_of_the_manual() {
    let cluster = Cluster::start(1, &[]);
    let at = cluster.endpoints();
    let folder = tempfile::tempdir().unwrap();
    let machine = Machine::new(folder.path(), "m1", &at[0]);
    let script = typed::script("docs/updates.md", "locksmithctl set-max 2", &[("ID", "m1")]);
    let (on_the_machine, on_another) = script.split_once('\n').unwrap();
    machine.types(on_the_machine);
    assert_eq!(machine.went_down().unwrap(), "--no-block reboot\n");
    assert_eq!(value(&at[0], KEY), r#"{"semaphore":0,"max":1,"holders":["m1"]}"#);
    let other = Machine::new(folder.path(), "m2", &at[0]);
    assert_eq!(other.types(on_another), "Old-Max: 1\nMax: 2\n");
    assert_eq!(value(&at[0], KEY), r#"{"semaphore":2,"max":2,"holders":[]}"#);
}

#[test]
fn without_a_word_from_the_cluster_init_nobody_reboots() {
    let cluster = Cluster::start(1, &[]);
    let at = cluster.endpoints();
    let folder = tempfile::tempdir().unwrap();
    let machine = Machine::new(folder.path(), "m1", &at[0]);
    let socket = machine.folder.join("fleet.sock");
    fs::rename(&socket, machine.folder.join("away.sock")).unwrap();
    let _reboot = machine.spawn(&["locksmithctl", "reboot"]);
    wait_for("the socket to be missed", || {
        machine.log("locksmithctl").contains("fleet.sock does not exist").then_some(())
    });
    assert_eq!(machine.went_down(), None);
    fs::rename(machine.folder.join("away.sock"), &socket).unwrap();
    wait_for("the machine to go down", || machine.went_down());
}

#[test]
fn the_lock_comes_back_after_a_boot_whatever_strategy_and_cluster_init_do() {
    let cluster = Cluster::start(1, &[]);
    let at = cluster.endpoints();
    let client = cluster.client();
    let runtime = etcd::runtime();
    let folder = tempfile::tempdir().unwrap();
    for (id, strategy, is_broken) in [("m1", "reboot", false), ("m2", "off", true)] {
        prints(&at, &["lock", id]);
        let key = format!("/proa/reboot/intents/{id}");
        runtime.block_on(put(&client, &key, r#"{"phase":"rebooting","boot":"x","by":"locksmithctl"}"#));
        let machine = Machine::new(folder.path(), id, &at[0]);
        machine.is_fleet_broken.store(is_broken, Ordering::Relaxed);
        let _daemon = machine.locksmithd(&[&format!("--reboot-strategy={strategy}")]);
        let free = r#"{"semaphore":1,"max":1,"holders":[]}"#;
        wait_for("the lock to come back", || (value(&at[0], KEY) == free).then_some(()));
        wait_for("the intent to go", || runtime.block_on(get(&client, &key)).is_none().then_some(()));
    }
}

#[test]
fn commands_use_the_machines_lock_group_and_escape_holders() {
    let cluster = Cluster::start(1, &[]);
    let endpoints = cluster.endpoints();
    let on_worker = |words: &[&str]| {
        let mut command = Command::new(proa());
        command.args(["locksmithctl", "--endpoint", &endpoints.join(",")]).args(words).env_clear();
        let output = command.env("UPDATE_ENGINE_LOCK_GROUP", "worker").output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    on_worker(&["set-max", "3"]);
    on_worker(&["lock", "m1"]);
    let status = on_worker(&["status"]);
    assert!(
        status.starts_with("Available: 2\nMax: 3\n") && status.contains("\nLOCK GROUP\nworker\n"),
        "{status}"
    );
    on_worker(&["unlock", "m1"]);
    assert!(prints(&endpoints, &["status", "--group=worker"]).starts_with("Available: 3\n"));

    // Other clients of the cluster's lock can write any holder.
    let holder = "a\nb\x1b[2J\u{9b}";
    let lock = serde_json::json!({"semaphore": 0, "max": 1, "holders": [holder]});
    assert_eq!(swap(&endpoints[0], &lock.to_string(), "prevExist=false"), 201);
    let status = on_worker(&["status", "--group="]);
    assert!(status.starts_with("Available: 0\nMax: 1\n\nMACHINE ID\na\\nb\\u001b[2J\\u009b\n"), "{status}");
    let json = on_worker(&["status", "--group=", "--json"]);
    assert!(!status.contains('\x1b') && !json.contains('\u{9b}'));
    assert_eq!(serde_json::from_str::<serde_json::Value>(&json).unwrap()["holders"][0]["id"], holder);
}
