//! The time and memory of a backup, beside restic alone on the same files and disk.

use std::time::Instant;

use super::{BASE, Site};

const VOLUME: &str = "/var/lib/containers/storage/volumes/shop_data/_data";
/// Both write through OpenSSH's server, without a network.
const SFTP: &str = "-o sftp.command=/usr/lib/openssh/sftp-server";
/// Prints the sum of the peak memory of a backup's processes in KiB, five times a second.
const SAMPLE: &str = "while sleep 0.2; do
    for pid in $(pgrep -x 'restic|cp|rsync|sftp-server|fleet-container|proad'); do grep VmHWM /proc/$pid/status; done |
        awk '{ sum += $2 } END { print sum }'; done >/run/memory 2>/dev/null";
/// Prints the duration of a write to the store in milliseconds, ten times a second.
const WRITE: &str = "while sleep 0.1; do start=$(date +%s%3N); etcdctl put probe 1 >/dev/null
    echo $(($(date +%s%3N) - start)); done >/run/writes";

#[test]
#[ignore = "benchmark: make bench-backups"]
fn with_500_mib() {
    compare(500, 3);
}

#[test]
#[ignore = "benchmark: make bench-backups"]
fn with_5_gib() {
    compare(5120, 3);
}

/// Each round makes a first backup of incompressible files of 4 MiB.
fn compare(size_mib: u32, rounds: u32) {
    let Some(site) = Site::start(1) else { return };
    let (operator, machine) = (&site.operator, &site.machines[0]);
    let file = format!(
        "name: shop\nservices: {{db: {{<<: {{{BASE}}}, command: sleep 9999, volumes: ['data:/data']}}}}\nvolumes: {{data: }}"
    );
    operator.write("compose.yaml", &file);
    operator.run("fleetctl up");
    machine.ask(&format!("cd {VOLUME}; head -c {size_mib}M /dev/urandom | split -b 4M -a 4; sync"));
    for (name, script) in [("memory", SAMPLE), ("writes", WRITE)] {
        machine.write(&format!("/run/{name}.sh"), script);
    }
    let time = |script: &str| {
        machine
            .ask("sync; for name in memory writes; do systemd-run -q -u sample-$name sh /run/$name.sh; done");
        let start = Instant::now();
        machine.ask(script);
        let seconds = start.elapsed().as_secs_f64();
        machine.ask("systemctl stop sample-memory sample-writes");
        let peak =
            |name| machine.ask(&format!("sort -n /run/{name} | tail -n 1")).trim().parse::<u64>().unwrap();
        (seconds, peak("memory") >> 10, peak("writes"))
    };
    for round in 0..rounds {
        let alone = time(&format!(
            "export RESTIC_PASSWORD=x RESTIC_REPOSITORY=sftp:localhost:/srv/alone TMPDIR=/var/tmp
             restic {SFTP} init && restic {SFTP} backup {VOLUME}"
        ));
        operator.run(&format!(
            "proactl exec -m $M1 rm -r /srv/alone; proactl backup target set $M1:/srv/backups/{round}"
        ));
        operator.wait_for("proactl backup status | grep ' cluster$' | grep -o ago | wc -l", &["2"]);
        let own = time("proactl backup run shop");
        println!(
            "{size_mib} MiB: {:.1} s, restic alone {:.1} s, ratio {:.2}; {} MiB of memory with proad, alone {}; \
             slowest write to the store {} ms, alone {}",
            own.0,
            alone.0,
            own.0 / alone.0,
            own.1,
            alone.1,
            own.2,
            alone.2
        );
        operator.run("proactl backup target remove -y");
        machine.wait_for("! pgrep -x restic && rm -rf /srv/backups");
    }
}

#[test]
#[ignore = "benchmark: make bench-backups"]
fn with_many_idle_files() {
    let Some(site) = Site::start(1) else { return };
    let (operator, machine) = (&site.operator, &site.machines[0]);
    let service = format!(
        "{{{BASE}, command: sh -c 'while sleep 0.1; do date >/data/now; done', volumes: ['data:/data']}}"
    );
    operator.write("compose.yaml", &format!("name: shop\nservices: {{db: {service}}}\nvolumes: {{data: }}"));
    operator.run("proactl backup target set $M1:/srv/backups; fleetctl up");
    for (first, last) in [(1, 400), (401, 1000)] {
        machine.ask(&format!(
            "cd {VOLUME}; for name in $(seq {first} {last}); do mkdir $name; (cd $name; touch $(seq 1000)); done; sync; sleep 3"
        ));
        let (start, output) = (Instant::now(), operator.run("proactl backup run shop"));
        println!("{last},000 files: {:.0} s; {output}", start.elapsed().as_secs_f64());
    }
}
