//! Automatic concurrency with the real daemons.

use proa_test_support::message_bus::{Bus, client};
use proa_test_support::namespaces::{alone, run};
use proa_test_support::updater::{self, Publisher, Server, Wish, system};

use super::*;

#[test]
fn a_successful_reboot_adds_a_slot_unless_the_maximum_is_set() {
    alone(|| {
        let folder = tempfile::tempdir().unwrap();
        let os_release = folder.path().join("os-release");
        fs::write(&os_release, "IMAGE_VERSION=2.0.0\n").unwrap();
        run(&format!("ip link set lo up; mount --bind {} /usr/lib/os-release", os_release.display()));
        let (cluster, runtime) = (Cluster::start(1, &[]), etcd::runtime());
        let (at, store) = (cluster.endpoints(), cluster.client());

        // The first of a hundred machines is back.
        let intent = r#"{"phase":"rebooting","version":"2.0.0","boot":"x","is_shared":true,"machines":100}"#;
        runtime.block_on(put(&store, "/proa/reboot/intents/first", intent));
        let first = Machine::new(folder.path(), "first", &at[0]);
        let _first = first.locksmithd(&[]);
        wait_for("its success", || runtime.block_on(get(&store, "/proa/reboot/progress")));

        // One updater tells three locksmithd that the release is installed.
        let (publisher, bus) = (Publisher::new(&folder.path().join("keys")), Bus::start(folder.path()));
        let server = Server::honest(publisher.release(&system(1 << 20, 2), None, &Wish::default()));
        let disk = updater::Machine::new(&folder.path().join("disk"), 4, &publisher, &system(1 << 20, 1));
        let mut engine = disk.start(&server, &[&bus.flag()]);
        engine.wait_for("the update", |_| client(&bus, &["-status"]).1.contains("NEED_REBOOT"));

        prints(&at, &["set-max", "1"]);
        let machines = ["a", "b", "c"].map(|id| Machine::new(folder.path(), id, &at[0]));
        let mut daemons = Vec::new();
        for (machine, line) in machines.iter().zip(["acquired the", "held by a\n", "held by a\n"]) {
            daemons.push(machine.locksmithd(&[&bus.flag(), "--reboot-strategy=etcd-lock"]));
            wait_for(line, || machine.log("locksmithd").contains(line).then_some(()));
        }
        assert_eq!(prints(&at, &["set-max", "auto"]), "Old-Max: 1\nMax: auto\n");
        drop(daemons.remove(0));
        prints(&at, &["unlock", "a"]);
        for machine in &machines[1..] {
            wait_for("a reboot", || machine.log("locksmithd").contains("rebooting into").then_some(()));
        }
        assert_eq!(value(&at[0], KEY), r#"{"semaphore":-1,"max":1,"holders":["b","c"]}"#);
        assert!(prints(&at, &["status"]).starts_with("Available: 0\nMax: 2\n"));
    });
}

#[test]
fn a_suspect_release_is_seen_behind_the_records_of_five_thousand_machines() {
    let (cluster, runtime) = (Cluster::start(1, &[]), etcd::runtime());
    let store = cluster.client();
    let keys: Vec<String> = (0..5000).map(|number| format!("/proa/reboot/holders/{number}")).collect();
    for keys in keys.chunks(100) {
        runtime.block_on(futures_util::future::join_all(keys.iter().map(|key| put(&store, key, ""))));
    }
    let suspect = r#"{"version":"2","machine":"m","reason":"it hangs"}"#;
    runtime.block_on(put(&store, "/proa/reboot/suspects/2", suspect));
    assert!(prints(&cluster.endpoints(), &["status"]).contains("it hangs"));
}
