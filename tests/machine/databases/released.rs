//! A cluster of the last release reboots into this build, one machine at a time, with the PostgreSQL example and with
//! services that rely on that release's defaults.

use std::collections::BTreeSet;
use std::fs;

use proa_test_support::userland::{Cluster, Machine};
use proa_test_support::{debian_image::Image, place::Place, prerequisites::has_image, released};
use proa_test_support::{namespaces::run, prerequisites::image_dir, publisher::Publisher};

use super::namespaces::reboot;
use super::postgres::{Database, EXAMPLE};
use crate::services::expect;

/// `writer` logs each key that the store has acknowledged.
const COMPOSE: &str = r#"
x-base: &base {image: bb, pull_policy: never, init: true, command: sleep 9999, deploy: {update_config: {monitor: 1s}}}
services:
  writer:
    <<: *base
    command:
      - sh
      - -c
      - >-
        while sleep 0.5; do key=$$(cat /proc/sys/kernel/random/uuid);
        wget -qO /dev/null -T 5 --post-data value=$$key 172.17.42.1:2379/v2/keys/queue && echo $$key >>/log/stored; done
    volumes: ['/var/log:/log', '/usr/bin/etcdctl:/bin/etcdctl:ro']
    deploy: {mode: global, update_config: {parallelism: 0, monitor: 1s}}
  relative:
    <<: *base
    volumes: ['./notes:/notes']
  absolute:
    <<: *base
    volumes: ['/srv/notes:/notes']
    deploy: {update_config: {monitor: 1s}, placement: {constraints: [node.hostname == proa-00000001]}}
"#;
/// A stack's default quota is then 2 MiB.
const PARAMETERS: &str = "update.lock-interval=2s etcd.quota-backend-bytes=67108864";
/// The changelog's step for a relative file, which the last release keeps only in memory.
const SAVE: &str = "fleetctl cp old-relative:/notes /old/notes && fleetctl up /old";
/// With this build's client.
const PUBLISH: &str = "/root/proactl update publish --dry-run /root/1000.0.1";
const LARGE_KEYS: &str = "fleetctl exec old-writer sh -c 'for key in 1 2 3; do \
    printf %01000000d 0 | etcdctl --endpoints=172.17.42.1:2379 --command-timeout=30s put /large/$RANDOM$key || exit; done'";

fn append(machine: &Machine, service: &str, word: &str) {
    machine.wait_for(&format!("fleetctl exec old-{service} sh -c 'echo {word} >>/notes'"));
}

fn notes(machine: &Machine, service: &str) -> String {
    machine.wait_for(&format!("fleetctl exec old-{service} cat /notes")).replace('\n', " ")
}

/// Waits until each machine's writer has stored more keys, and returns all that were acknowledged.
fn acknowledged(cluster: &Cluster) -> BTreeSet<String> {
    let logs = cluster.machines.iter().map(|machine| {
        let count = machine.wait_for("wc -l </var/log/stored");
        machine
            .wait_for(&format!("[ $(wc -l </var/log/stored) -gt {} ] && cat /var/log/stored", count.trim()))
    });
    logs.collect::<String>().lines().map(str::to_owned).collect()
}

#[test]
#[ignore = "long: make prove STAGES=upgrades"]
fn services_that_rely_on_earlier_defaults_keep_running_and_keep_their_writes() {
    let Some(image) = has_image().then(|| Image::of_example(EXAMPLE)) else { return };
    let Some(release) = released::in_namespaces(released::LATEST) else { return };
    let place = Place::new(4);
    let binaries = [1, 2, 3].map(|number| place.path(&format!("machine{number}/proa")));
    for binary in &binaries {
        fs::create_dir_all(binary.parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(release.path().join("init"), binary).unwrap();
    }
    let database = &mut Database::deploy(Cluster::start_in(place, 3, PARAMETERS), image, "");
    let versions =
        |cluster: &Cluster| Vec::from_iter(cluster.machines.iter().map(|it| it.ask("proa --version")));
    assert!(versions(&database.machines).iter().all(|it| it.contains(released::LATEST_VERSION)));

    database.machines.machines.iter().for_each(|it| it.import_busybox("bb"));
    let machine = &database.machines.machines[0];
    machine.write("/old/compose.yaml", COMPOSE);
    ["/old/notes", "/srv/notes"].iter().for_each(|path| machine.write(path, "seed\n"));
    expect(machine, "fleetctl up /old", 0, &["writes to it are lost"]);
    ["relative", "absolute"].iter().for_each(|service| append(machine, service, "before"));
    fs::copy(proa_test_support::etcd::proa(), machine.host_path("/root/proactl")).unwrap();
    Publisher::start(release.path()).make(&image_dir(), "1000.0.1", None);
    run(&format!("cp -r {}/1000.0.1 {}", release.path().display(), machine.host_path("/root").display()));
    expect(machine, PUBLISH, 1, &["would discard what these replicas have written", "old-relative"]);
    expect(machine, SAVE, 0, &[]);
    expect(machine, PUBLISH, 0, &["Publish 1000.0.1"]);
    let before = acknowledged(&database.machines).len();

    binaries.iter().for_each(|binary| fs::remove_file(binary).unwrap());
    let pause_s = database.measure("update of all machines", |it| reboot(it, &[0, 1, 2]));
    assert!(pause_s <= 30.0, "{pause_s}");
    let (cluster, machine) = (&database.machines, &database.machines.machines[0]);
    assert!(versions(cluster).iter().all(|it| !it.contains(released::LATEST_VERSION)));

    let (keys, stored) = (acknowledged(cluster), machine.ask("ETCDCTL_API=2 etcdctl -o json ls /queue"));
    let lost = keys.iter().filter(|key| !stored.contains(*key)).count();
    println!("{lost} of {} acknowledged keys lost, {before} of them from before the update", keys.len());
    assert_eq!(lost, 0);
    expect(machine, LARGE_KEYS, 0, &[]);
    for service in ["relative", "absolute"] {
        append(machine, service, "after");
        assert_eq!(notes(machine, service), "seed before after ", "{service}");
    }
    machine.wait_for("proactl doctor | grep 'unsafe-default.*reach the store.*old-writer'");
    machine.wait_for("proactl doctor | grep 'unsafe-default.*mounted file.*: old-relative$'");

    expect(machine, PUBLISH, 1, &["old-relative"]);

    // Doctor's remedies.
    let safe = COMPOSE.replace("./notes:/notes", "./notes:/notes:rw");
    machine
        .write("/old/compose.yaml", safe.replace("  relative:", "    x-proa: {access: store}\n  relative:"));
    expect(machine, SAVE, 0, &[]);
    append(machine, "relative", "kept");
    expect(machine, "fleetctl restart old-relative", 0, &[]);
    assert_eq!(notes(machine, "relative"), "seed before after kept ");
    expect(machine, LARGE_KEYS, 1, &["raise x-proa.store_quota"]);
    machine.wait_for("! proactl doctor | grep 'unsafe-default.*old-'");
}
