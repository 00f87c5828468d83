//! Unit files and `.container` files as services, jobs, and the journal of all replicas.

use proa_test_support::userland::Cluster;

use super::expect;

#[test]
fn unit_files_and_jobs_are_deployed_and_their_journals_are_merged() {
    let Some(cluster) = Cluster::start(1, "") else { return };
    let machine = &cluster.machines[0];
    machine.import_busybox("localhost/box");
    let up = |file: &str, text: &str, status, texts: &[&str]| {
        machine.write(file, text);
        expect(machine, &format!("fleetctl up --timeout 3m {file}"), status, texts);
    };
    let worker =
        |line| format!("[Service]\nExecStart=/bin/sh -c '{line}'\n[X-Fleet]\nReplicas=2\nUpdateMonitor=2s\n");
    up("/worker.service", &worker("echo first; exec sleep 1d"), 0, &["2/2 replicas"]);
    machine
        .ask("systemd-run --property StandardOutput=file:/tmp/log fleetctl journal -f --output cat worker");
    up("/worker.service", &worker("exit 1"), 1, &["rolled back to version 1"]);
    up("/worker.service", &worker("echo second; exec sleep 1d"), 0, &["version 3"]);
    machine.wait_for("[ $(grep -cE '^worker@([12] . first|[45] . second)$' /tmp/log) = 4 ]");

    let quadlet = |word| {
        format!(
            "[Container]\nImage=localhost/box\nVolume=notes:/notes\nRunInit=true\nHealthCmd=true\nHealthInterval=1s\n\
             Exec=sh -c 'echo {word} >>/notes/all; exec sleep 1d'\n[Service]\nRestart=always\n[X-Fleet]\nUpdateMonitor=0s\n"
        )
    };
    up("/notes.container", &quadlet("one"), 0, &[]);
    up("/notes.container", &quadlet("two"), 0, &["update (unit file)"]);
    assert_eq!(machine.ask("fleetctl exec notes cat /notes/all"), "one\ntwo\n");
    expect(machine, "fleetctl scale notes=2", 1, &["it writes to the volume notes"]);
    machine.ask("systemctl kill --signal=KILL notes@2");
    machine.wait_for("fleetctl list-units --fields unit,restarts | grep 'notes@2.service[[:space:]]*1$'");

    // The second phase of enabling authentication, in which machines without a key must read secrets too.
    machine.ask("echo \"$(cat /var/lib/proa/key),open\" | proa-key set");
    cluster.wait_until_ready();
    let stack = "services:
  migrate: {image: localhost/box, command: sh -c 'sleep 1; touch /data/schema', volumes: ['./data:/data']}
  app:
    image: localhost/box
    command: sh -c 'cat /data/schema && exec sleep 1d'
    restart: 'no'
    volumes: ['./data:/data']
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy: {update_config: {monitor: 1s}}\n";
    up(
        "/shop/compose.yaml",
        stack,
        0,
        &["stored unencrypted", "shop-migrate: completed", "shop-app: running"],
    );
}

#[test]
fn a_plain_unit_does_not_start_without_its_disk() {
    let Some(cluster) = Cluster::start(1, "") else { return };
    let machine = &cluster.machines[0];
    machine.import_busybox("bb");
    let disk = |options: &str| {
        let unit = format!("[Mount]\nWhat=tmpfs\nWhere=/srv/disk\nType=tmpfs\nOptions={options}\n");
        machine.write("/etc/systemd/system/srv-disk.mount", unit);
        machine.ask("systemctl daemon-reload");
    };
    disk("size=invalid");
    machine.write(
        "/root/db.service",
        "[Service]\nExecStart=/usr/bin/docker run --rm --init -v /srv/disk/db:/db bb sh -c 'touch /db/rows; sleep 9999'\n",
    );
    machine.ask("fleetctl start --no-block /root/db.service");
    machine.wait_for("journalctl -u db.service | grep 'Dependency failed' || [ -e /srv/disk/db ]");
    machine.ask("[ ! -e /srv/disk/db ]");
    disk("size=1m");
    machine.ask("fleetctl start db.service");
    machine.wait_for("findmnt /srv/disk && [ -e /srv/disk/db/rows ]");
}

#[test]
fn a_version_that_never_listens_replaces_no_replica() {
    let Some(cluster) = Cluster::start(1, "") else { return };
    let machine = &cluster.machines[0];
    machine.import_busybox("bb");
    machine.write(
        "/shop/compose.yaml",
        "services: {web: {image: bb, pull_policy: never, init: true, command: 'httpd -f -h /www -p $PORT', \
         ports: ['8080:80'], deploy: {update_config: {monitor: 1s}}}}",
    );
    machine.ask("PORT=80 fleetctl up /shop && PORT=81 fleetctl up --no-block /shop");
    machine.wait_for("fleetctl logs shop-web | grep 'waiting for the container to listen'");
    expect(machine, "systemctl show -P StatusText shop-web@2 | grep -x starting", 0, &[]);
    machine.ask("curl -f http://127.0.0.1:8080/");
}
