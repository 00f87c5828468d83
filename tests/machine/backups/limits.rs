//! Backups of volumes that are busy, on devices, on full disks or on the move, and to a full target.

use super::{BASE, Site};

fn deploy(site: &Site, (command, mount): (&str, &str), backup: &str, volume: &str) {
    let service =
        format!("{{{BASE}, command: {command:?}, volumes: ['{mount}:/data'], x-proa: {{backup: {backup}}}}}");
    let file = format!("name: shop\nservices: {{db: {service}}}\nvolumes: {{data: {volume}}}");
    site.operator.write("compose.yaml", &file);
    site.operator.run("fleetctl up");
}

#[test]
#[ignore = "long: make prove STAGES=backups"]
fn files_may_vanish_and_a_full_target_recovers() {
    let Some(site) = Site::start(1) else { return };
    let (operator, machine) = (&site.operator, &site.machines[0]);
    machine.ask("mkdir /srv/disk; mount -t tmpfs -o size=20m tmpfs /srv/disk");
    operator.run("proactl backup target set $M1:/srv/disk/backups");
    let churn = "sh -c 'cd /data; while :; do mkdir $$(seq 20); for it in [0-9]*; do echo >$$it/part; done; \
                 rm -r [0-9]*; done'";
    for backup in ["{live: true}", "{}"] {
        deploy(&site, (churn, "data"), backup, "");
        operator.run("for round in 1 2 3 4 5; do proactl backup run shop; done");
    }

    operator.run("fleetctl exec shop-db sh -c 'head -c 60000000 /dev/urandom >/data/large'");
    assert!(!operator.attempt("proactl backup run shop").0);
    operator.run("fleetctl exec shop-db rm /data/large; proactl backup prune shop; proactl backup run shop");
    machine.ask("[ $(du -sm /srv/disk | cut -f 1) -lt 5 ]");
}

#[test]
#[ignore = "long: make prove STAGES=backups"]
fn a_copy_leaves_inodes_and_a_device_is_read_at_its_mount_point() {
    let Some(site) = Site::start(1) else { return };
    let (operator, machine) = (&site.operator, &site.machines[0]);
    machine.ask(
        "mkdir /srv/disk; mount -t tmpfs -o size=100m,nr_inodes=5000 tmpfs /srv/disk
         mkdir /srv/disk/mail; cd /srv/disk/mail; touch $(seq 3000)",
    );
    operator.run("proactl backup target set $M1:/srv/backups");
    deploy(&site, ("sleep 9999", "/srv/disk/mail"), "{}", "");
    operator.wait_for("proactl doctor", &["[backup-lacks-space]", "inodes"]);
    operator.expect_error("proactl backup run shop", "inodes of the disk free");
    operator.run("fleetctl down --volumes shop");

    machine.ask(
        "truncate -s 64M /srv/device; mkfs.ext4 -q /srv/device; [ -e /dev/loop-control ] || mknod /dev/loop-control c 10 237
         for number in $(seq 0 63); do [ -e /dev/loop$number ] || mknod /dev/loop$number b 7 $number; done",
    );
    deploy(&site, ("sleep 9999", "data"), "{}", "{driver_opts: {type: ext4, o: loop, device: /srv/device}}");
    let read = "fleetctl exec shop-db sh -c 'echo $(ls -A /data; cat /data/rows)'";
    operator.run("fleetctl exec shop-db sh -c 'echo saved >/data/rows'; proactl backup run shop_data");
    operator.expect("proactl backup verify shop_data", "its service works with it");
    operator.run("fleetctl exec shop-db rm /data/rows; proactl backup restore -y shop_data --path rows");
    assert_eq!(operator.run(read), "lost+found rows saved");
    operator.run("fleetctl scale shop-db=0; proactl backup run shop_data");
    machine.wait_for("! grep shop_data /proc/mounts");
    operator.run("proactl backup restore -y shop_data --volume copy");
    assert_eq!(machine.ask("docker run --rm -v copy:/copy bb cat /copy/rows"), "saved\n");
}

#[test]
#[ignore = "long: make prove STAGES=backups"]
fn backups_follow_a_move_and_reach_back_before_a_replica() {
    let Some(site) = Site::start(3) else { return };
    let operator = &site.operator;
    operator.write(
        "db.service",
        "[Service]\nExecStart=/usr/bin/docker run --rm --init --name db -v rows:/data bb sleep 9999\n\
         ExecStop=/usr/bin/docker stop db\n[X-Fleet]\nPin=true\n",
    );
    operator.run("proactl backup target set $M1:/srv/backups; fleetctl start db.service");
    operator.wait_for("proactl backup run rows", &["Saved rows"]);
    let other = if operator.run("fleetctl list-units").contains("00000002") { "$M3" } else { "$M2" };
    operator.run(&format!("proactl volume move db.service --to {other} --yes"));
    operator.wait_for("proactl backup restore rows --dry-run", &["The backup is from"]);

    let service =
        format!("{{{BASE}, command: sleep 9999, volumes: ['data:/data'], x-proa: {{stateful: true}}}}");
    operator.write("compose.yaml", &format!("name: shop\nservices: {{db: {service}}}\nvolumes: {{data: }}"));
    let write = |replica: &str| format!("fleetctl exec shop-db-{replica} touch /data/{replica}");
    operator.run(&format!("fleetctl up; {}; proactl backup run shop", write("1")));
    let time = site.newest("shop-db");
    operator.run(&format!("fleetctl scale shop-db=2; {}; proactl backup run shop", write("2")));
    let restore = format!("proactl backup restore shop-db --time '{time}'");
    operator.expect_error(&format!("{restore} --yes"), "first run fleetctl scale shop-db=0");
    operator.run("fleetctl scale shop-db=0");
    operator.expect_error(&format!("{restore} --yes --to $M2"), "need different machines");
    operator.run(&format!("{restore} --yes; fleetctl scale shop-db=2"));
    assert_eq!(operator.run("fleetctl exec shop-db-1 ls /data; fleetctl exec shop-db-2 ls /data"), "1");
}
