//! Containers that fill the store leave room for machines and operators.

use std::fs::File;
use std::time::{Duration, Instant};

use proa_test_support::etcd::wait_for;
use proa_test_support::namespaces::alone;
use proa_test_support::place::{said, text};
use serde_json::Value;

use crate::cluster::{Cluster, machine_id, ok};

const QUOTA_BYTES: usize = 32 << 20;
const QUOTA: &str = "--quota-backend-bytes=33554432";
const NO_SPACE: &str = "database space exceeded";

/// One write of a container on `machine`, by v2 or v3: the response.
fn write(cluster: &Cluster, machine: usize, is_v2: bool, key: &str, bytes: usize) -> String {
    let file = cluster.place.path(key);
    std::fs::write(&file, "x".repeat(bytes)).unwrap();
    let output = if is_v2 {
        let (url, value) = (format!("http://127.0.0.1:2379/v2/keys/{key}"), format!("value@{}", text(&file)));
        let mut curl = cluster.place.network.command(machine, "curl".as_ref());
        curl.args(["-s", "-m", "30", "-X", "PUT", &url, "--data-urlencode", &value]).output()
    } else {
        let mut etcdctl =
            cluster.place.command(machine, None, &["etcdctl", "--command-timeout=30s", "put", key]);
        etcdctl.stdin(File::open(&file).unwrap()).output()
    };
    std::fs::remove_file(file).unwrap();
    said(&output.unwrap())
}

/// Writes new keys until that is refused; the bytes that were accepted.
fn fill(cluster: &Cluster, machine: usize, is_v2: bool, name: &str, bytes: usize) -> usize {
    let is_refused =
        |n: &usize| write(cluster, machine, is_v2, &format!("{name}-{n}"), bytes).contains(NO_SPACE);
    (0..200).find(is_refused).expect("the store refuses at some point") * bytes
}

#[test]
fn a_store_that_containers_have_filled_still_serves_operators_and_machines() {
    alone(|| {
        let cluster = Cluster::start(3, &[QUOTA]);
        let _fleetd = cluster.fleetd(1, "key");
        let [anna, shop] = [("anna", "operator"), ("shop", "app")]
            .map(|(name, role)| cluster.place.person("key", name, role, "1"));
        let unit = cluster.place.path("web.service");
        std::fs::write(&unit, "[Service]\nExecStart=/bin/sleep 1000\n").unwrap();
        ok(cluster.user(&anna, &["fleetctl", "start", "--no-block", &text(&unit)]));
        ok(cluster.user(&shop, &["etcdctl", "put", "a", "1"]));

        let written: usize = std::thread::scope(|scope| {
            let cluster = &cluster;
            let writer = |n: usize| {
                scope.spawn(move || fill(cluster, n % 3 + 1, n < 2, &format!("big{n}"), 1_000_000))
            };
            (0..9).map(writer).collect::<Vec<_>>().into_iter().map(|writer| writer.join().unwrap()).sum()
        });
        assert!(written > QUOTA_BYTES / 2, "only {written} bytes were accepted");
        fill(&cluster, 1, false, "medium", 200_000);
        fill(&cluster, 1, false, "small", 20_000);
        let refusal = said(&cluster.user(&shop, &["etcdctl", "put", "a", &"x".repeat(100_000)]));
        assert!(refusal.contains(NO_SPACE), "{refusal}");

        let begun = Instant::now();
        ok(cluster.user(&anna, &["fleetctl", "stop", "--no-block", "web.service"]));
        assert!(begun.elapsed() < Duration::from_secs(5), "{:?}", begun.elapsed());
        let units =
            ok(cluster.user(&anna, &["fleetctl", "list-unit-files", "--fields=dstate", "--no-legend"]));
        assert_eq!(units.trim(), "loaded");
        ok(cluster.root(&["proa-key", "shut-out", "shop"]));
        wait_for("the revocation", || {
            (!cluster.user(&shop, &["etcdctl", "get", "a"]).status.success()).then_some(())
        });
        let _joined = cluster.fleetd(2, "key");
        ok(cluster.place.ask(2, Some("key"), &["locksmithctl", "lock", &machine_id(2)]));
        assert!(!cluster.log("etcd").contains("NOSPACE"), "{}", cluster.log("etcd"));
    });
}

#[test]
fn a_container_gets_no_lease_in_a_full_store_and_writes_again_after_deleting() {
    alone(|| {
        let cluster = Cluster::start(1, &[QUOTA]);
        assert!(fill(&cluster, 1, false, "big", 1_000_000) > QUOTA_BYTES / 10 * 7);
        // The reserve is root's to use.
        for n in 0..20 {
            ok(cluster.root(&["etcdctl", "put", &format!("big-root{n}"), &"x".repeat(100_000)]));
        }
        let refusal = said(&cluster.container(&["etcdctl", "lease", "grant", "60"]));
        assert!(refusal.contains(NO_SPACE), "{refusal}");
        let deleted = ok(cluster.container(&["etcdctl", "del", "--prefix", "big", "-w", "json"]));
        let revision = serde_json::from_str::<Value>(&deleted).unwrap()["header"]["revision"].to_string();
        ok(cluster.root(&["etcdctl", "compact", &revision]));
        wait_for("room", || write(&cluster, 1, false, "again", 1_000_000).starts_with("OK").then_some(()));
    });
}

#[test]
fn deletions_that_exceed_the_quota_do_not_block_operators() {
    alone(|| {
        let cluster = Cluster::start(1, &["--quota-backend-bytes=8388608", "--auto-compaction-retention=0"]);
        let _fleetd = cluster.fleetd(1, "key");
        let unit = cluster.place.path("web.service");
        std::fs::write(&unit, "[Service]\nExecStart=/bin/sleep 1000\n").unwrap();
        let anna = cluster.place.person("key", "anna", "operator", "1");
        ok(cluster.user(&anna, &["fleetctl", "start", "--no-block", &text(&unit)]));
        // A deletion stores the key again, so long keys make it as large as the put.
        let put = |n: usize| {
            said(&cluster.container(&["etcdctl", "put", &format!("k{n}{}", "x".repeat(100_000)), ""]))
        };
        (0..200).find(|n| put(*n).contains(NO_SPACE)).expect("the store refuses at some point");
        ok(cluster.container(&["etcdctl", "del", "--prefix", "k"]));
        wait_for("the alarm", || {
            ok(cluster.root(&["etcdctl", "alarm", "list"])).contains("NOSPACE").then_some(())
        });

        assert!(said(&cluster.root(&["etcdctl", "put", "other", "1"])).contains(NO_SPACE));
        assert!(said(&cluster.container(&["etcdctl", "lease", "grant", "60"])).contains(NO_SPACE));
        ok(cluster.user(&anna, &["fleetctl", "stop", "--no-block", "web.service"]));
        ok(cluster.root(&["locksmithctl", "lock", &machine_id(1)]));
        ok(cluster.root(&["proa-key", "shut-out", "anna"]));
    });
}

#[test]
fn a_container_that_overwrites_one_key_is_never_refused() {
    alone(|| {
        let cluster = Cluster::start(1, &[QUOTA]);
        for n in 0..60 {
            let answer = write(&cluster, 1, false, "one", 1_000_000);
            assert!(answer.starts_with("OK"), "write {n}: {answer}");
        }
    });
}
