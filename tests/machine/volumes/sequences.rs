//! Random commands of two operators at once, some of them killed, with reboots and a missing disk in between.
//!
//! The service increments a counter in each volume and logs it outside the volume. The logs of all machines must
//! form one unbroken sequence with one writer at a time.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use proa_test_support::operator::Operator;

use crate::site::Site;

const COMPOSE: &str = r#"
name: shop
services:
  db:
    image: demo.proa.test/busybox
    init: true
    environment: [EDIT=0]
    command: >-
      sh -ec 'id=$$RANDOM$$RANDOM; while :; do for it in data disk; do
        n=0; [ ! -e /$$it/n ] || read n </$$it/n; echo $$((n + 1)) >/$$it/new; mv /$$it/new /$$it/n;
        read now rest </proc/uptime; echo $$now $$it $$id $$((n + 1)) >>/log/writes; done; sleep 0.3; done'
    volumes: [data:/data, /srv/disk:/disk, /var/log:/log]
    deploy: {replicas: 1, update_config: {monitor: 1s}}
volumes: {data: }
"#;
const ADD_DISK: &str = r"set -e; mkdir /var/disk /srv/disk; touch /var/log/writes
    echo '/var/disk /srv/disk none bind,nofail,x-systemd.requires=disk.service' >>/etc/fstab
    printf '[Unit]\nDefaultDependencies=no\n[Service]\nType=oneshot\nExecStart=test ! -e /var/detached\n' >/etc/systemd/system/disk.service
    systemctl daemon-reload";
const UP: &str = "fleetctl up --remove-orphans --timeout 10s";
/// An imported counter is a multiple of this.
const IMPORTED: u64 = 1_000_000;
/// The commands that run beside another one. `$N` is the command's number, and `$TO` a machine.
const COMMANDS: [&str; 14] = [
    UP,
    UP,
    "sed -i s/EDIT=[0-9]*/EDIT=$N/ compose.yaml; $UP",
    "sed -i 's/^  db:/  pg:/; t; s/^  pg:/  db:/' compose.yaml; $UP",
    "fleetctl scale --no-block $SERVICE=0; fleetctl scale --no-block $SERVICE=1",
    "fleetctl rollback --no-block $SERVICE",
    "fleetctl down",
    "fleetctl down --volumes",
    "fleetctl drain $TO; fleetctl uncordon $TO",
    "proactl volume move -y shop:/srv/disk --to $TO",
    "proactl volume move -y $SERVICE --to $TO",
    "proactl volume move -y $SERVICE --to $TO",
    "mkdir $N; echo ${N}000000 >$N/n; proactl volume import -y --volume shop_data $N",
    "proactl backup save -y --volumes $N; ln -sfn $N backup",
];

fn variable(name: &str) -> Option<u64> {
    Some(std::env::var(name).ok()?.parse().expect(name))
}

fn uptime() -> f64 {
    std::fs::read_to_string("/proc/uptime").unwrap().split(' ').next().unwrap().parse().unwrap()
}

fn run(operator: &Operator, command: &str, number: u64, mut random: Rng) {
    let (to, limit) = (random.u8(1..=3), if random.u8(..4) == 0 { 0.1 + 2.0 * random.f64() } else { 200.0 });
    operator.write(&format!("{number}.sh"), command);
    let (succeeded, output) = operator.attempt(&format!(
        "SERVICE=$(fleetctl list-services --no-legend | cut -f1 | head -n 1) N={number} TO=0000000{to} UP='{UP}' \
         USER=operator{} timeout -s KILL {limit} bash -e {number}.sh", number % 2));
    println!(
        "{:.2} #{number} {command} (TO={to}, {limit:.1} s): {succeeded}: {}",
        uptime(),
        output.lines().last().unwrap_or("")
    );
}

/// Waits until no operation is left, and every service runs or says why not.
fn settle(operator: &Operator) {
    operator.wait_for(
        "proactl volume status >all && fleetctl list-services --no-legend >>all && echo unsettled=$(
           grep -cvE '^ID|done$|undone|running|stopped$|\\(.*\\)' all; grep 'in progress\\|has yet to' all).; cat all",
        &["unsettled=0."],
    );
}

/// Checks the logs, and returns the number of writes. A deletion excuses the break after it, for the named volume.
fn check(site: &Site, deletions: &[f64]) -> usize {
    let text: String = site.machines.iter().map(|it| it.ask("cat /var/log/writes")).collect();
    let mut lines = Vec::from_iter(
        text.lines()
            .map(|line| Vec::from_iter(line.split(' ')))
            .map(|it| (it[0].parse::<f64>().unwrap(), it)),
    );
    lines.sort_by(|a, b| a.0.total_cmp(&b.0));
    let (mut last, mut writers, mut imports) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
    for (time, line) in &lines {
        let (volume, writer, value) = (line[1], line[2], line[3].parse::<u64>().unwrap());
        let (old_writer, old_value, since) = last.get(volume).copied().unwrap_or(("", 0, 0.0));
        let is_new = writers.insert((volume, writer));
        assert!(is_new || writer == old_writer, "two writers: {line:?}");
        let is_imported = value > IMPORTED && value % IMPORTED <= 2 && imports.insert(value / IMPORTED);
        let is_discarded =
            volume == "data" && (is_imported || deletions.iter().any(|it| (since..*time).contains(it)));
        // A container can be killed between a write and its log entry.
        assert!(
            value == old_value + 1 || (is_new && (value == old_value + 2 || is_discarded)),
            "{line:?} follows {old_value}"
        );
        last.insert(volume, (writer, value, if is_new { *time - 5.0 } else { since }));
    }
    lines.len()
}

#[test]
fn no_command_loses_a_write_or_abandons_the_service() {
    let Some(mut site) = Site::authenticated() else { return };
    let (seed, count) = (variable("PROA_SEED").unwrap_or(1), variable("PROA_COMMANDS").unwrap_or(30));
    println!("PROA_SEED={seed}");
    let (mut random, mut deletions, mut number) = (Rng::with_seed(seed), Vec::new(), 0);
    site.machines.iter().for_each(|it| drop(it.ask(ADD_DISK)));
    site.operator.write("compose.yaml", COMPOSE);
    site.operator.run("fleetctl up; proactl backup save -y --volumes 0; ln -s 0 backup");
    while number < count {
        let (Site { operator, machines, place, .. }, event, index) =
            (&mut site, random.u8(..12), random.usize(..3));
        std::thread::scope(|scope| {
            for _ in 0..2 {
                let (operator, command, random) =
                    (&*operator, random.choice(COMMANDS).unwrap(), random.fork());
                deletions.extend(command.ends_with("down --volumes").then(uptime));
                number += 1;
                scope.spawn(move || run(operator, command, number, random));
            }
            if event < 2 {
                println!("{:.2} power cut of machine {}; disk missing: {}", uptime(), index + 1, event == 0);
                machines[index]
                    .ask(&format!("[ {event} != 0 ] || touch /var/detached; sleep {}", 2.0 * random.f64()));
                machines[index].power_cut();
                machines[index].boot(&place.network);
                machines[index].wait_for("proactl status | grep -c ' healthy$' | grep 3");
            }
        });
        if event == 2 {
            operator
                .attempt(&format!("timeout -s KILL {} proactl restore -y backup", 0.1 + 4.0 * random.f64()));
            operator.wait_for("proactl restore -y backup", &["is restored"]);
        }
        settle(operator);
        // These machines cannot erase their disks, so the test does.
        if event == 3 && operator.attempt(&format!("proactl retire --dry-run -m 0000000{}", index + 1)).0 {
            machines[index].ask("rm -f /var/disk/n /var/lib/containers/storage/volumes/*/_data/n");
        }
        machines[index].ask("rm -f /var/detached");
        operator.attempt(&format!(
            "fleetctl uncordon 00000001 00000002 00000003; fleetctl exec shop-db true || {UP}"
        ));
        check(&site, &deletions);
    }
    site.operator.wait_for(&format!("{UP} && echo deployed"), &["deployed"]);
    let writes = check(&site, &deletions);
    println!("{writes} writes in {count} commands");
    assert!(writes > count as usize);
}
