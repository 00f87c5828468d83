//! One machine of three has a faulty disk or a stopped daemon: the others take the new units, and it
//! recovers when the cause is gone. The machines run in namespaces.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use proa_test_support::{
    namespaces::Network,
    prerequisites::{as_root_in_namespaces, has_image},
    userland::Machine,
};

const WORDS: &str = "proa.open etcd.discovery=lan://degraded?size=3";
const TEMPLATE: &str = "[Service]\\nExecStartPre=/usr/bin/dd if=/dev/zero of=/var/tmp/%%n count=8\\nExecStart=/usr/bin/sleep 9999\\n";

/// Three machines, each running one unit. The third one's `/var` is a small ext4 file system.
struct Bench {
    healthy: [Machine; 2],
    faulty: Option<Machine>,
    network: Network,
    dir: tempfile::TempDir,
}

/// Runs a shell command on the host, with `$0` set to `path`.
fn host(line: &str, path: &Path) {
    assert!(Command::new("sh").args(["-ec", line]).arg(path).status().unwrap().success(), "{line}");
}

impl Bench {
    /// `None` if the test is skipped, or has run in a child process.
    fn start() -> Option<Self> {
        if !has_image() || !as_root_in_namespaces() {
            return None;
        }
        let (dir, network) = (tempfile::tempdir().unwrap(), Network::new(3));
        let start = |number| Machine::start(&network, number, dir.path(), WORDS, None);
        // Before the mount, which their namespaces would keep alive.
        let healthy = [1, 2].map(start);
        let var = dir.path().join("machine3/var");
        fs::create_dir_all(&var).unwrap();
        host(r#"truncate -s 400M "$0.img"; mkfs.ext4 -q "$0.img"; mount -o loop "$0.img" "$0""#, &var);
        let faulty = Some(start(3));
        let bench = Self { healthy, faulty, network, dir };
        bench
            .first()
            .wait_for("[ $(fleetctl list-machines --no-legend --fields=state | grep -c ready) = 3 ]");
        bench
            .first()
            .ask(&format!("cd /run; printf '{TEMPLATE}' >job@.service; fleetctl submit job@.service"));
        assert_eq!(bench.start_units("old", 3), "123");
        Some(bench)
    }

    fn first(&self) -> &Machine {
        &self.healthy[0]
    }

    fn faulty(&self) -> &Machine {
        self.faulty.as_ref().unwrap()
    }

    fn var(&self) -> PathBuf {
        self.dir.path().join("machine3/var")
    }

    /// Starts units and waits until all of them run. Returns the numbers of their machines, sorted.
    fn start_units(&self, name: &str, count: usize) -> String {
        let units: Vec<String> = (1..=count).map(|number| format!("job@{name}{number}.service")).collect();
        self.first().wait_for(&format!("fleetctl start --no-block {}", units.join(" ")));
        let running =
            format!("fleetctl list-units --fields=machine,unit,sub | grep '@{name}.*running' | sort");
        let listed =
            format!("lines=$({running}); [ $(echo \"$lines\" | grep -c .) = {count} ] && echo \"$lines\"");
        self.first().wait_for(&listed).lines().map(|line| &line[7..8]).collect()
    }

    /// Waits until `list-machines` shows `reason`, and checks that no new unit goes to that machine.
    fn expect_degraded(&self, reason: &str) {
        self.first().wait_for(&format!("fleetctl list-machines | grep '^00000003.*degraded.*{reason}'"));
        let machines = self.start_units("during", 3);
        assert!(!machines.contains('3'), "{machines}");
        self.first().ask("fleetctl list-units | grep '@old.*00000003.*running'");
    }

    /// Waits until the machine, which has the fewest units by now, takes one again.
    fn expect_recovery(&self) {
        self.first().wait_for("fleetctl list-machines --fields=machine,state | grep '^00000003.*ready'");
        assert_eq!(self.start_units("after", 1), "3");
        self.faulty().wait_for("systemctl is-active etcd && etcdctl put recovered yes");
    }
}

impl Drop for Bench {
    fn drop(&mut self) {
        // Processes that wait for a frozen file system cannot be killed. It may not be frozen.
        let _ = Command::new("fsfreeze").arg("--unfreeze").arg(self.var()).output();
        let _ = Command::new("umount").arg("--lazy").arg(self.var()).output();
    }
}

#[test]
fn a_machine_with_a_full_disk_takes_no_units() {
    let Some(bench) = Bench::start() else { return };
    bench.faulty().wait_for("grep ' /var .*resuid=' /proc/mounts");
    // With a container's privileges: root, but without this capability.
    host(r#"! setpriv --bounding-set=-sys_resource cat /dev/zero >"$0/filler""#, &bench.var());
    bench.expect_degraded("/var is full");
    bench
        .faulty()
        .ask("systemd-run --wait -p SupplementaryGroups=reserve dd if=/dev/zero of=/var/more bs=1M count=4");
    fs::remove_file(bench.var().join("filler")).unwrap();
    bench.expect_recovery();
}

#[test]
fn a_machine_with_a_read_only_disk_takes_no_units() {
    let Some(mut bench) = Bench::start() else { return };
    // What ext4 does after an I/O error. Only a new mount ends it.
    host(r#"mount -o remount,abort "$0""#, &bench.var());
    let machines = bench.start_units("early", 3);
    assert!(!machines.contains('3'), "units placed before the fault was known: {machines}");
    bench.expect_degraded("/var is");
    bench.faulty = None;
    // The file system stays alive until the last process of the machine has gone.
    let remount = r#"device=$(findmnt -no SOURCE "$0"); umount "$0"
        timeout 60 sh -c 'while [ -e "/sys/fs/ext4/$0" ]; do sleep 0.1; done' "${device#/dev/}"
        mount -o loop "$0.img" "$0""#;
    host(remount, &bench.var());
    bench.faulty = Some(Machine::start(&bench.network, 3, bench.dir.path(), WORDS, None));
    bench.expect_recovery();
}

#[test]
fn systemd_restarts_stopped_daemons_and_no_unit_moves() {
    let Some(bench) = Bench::start() else { return };
    let unit = bench.faulty().ask("systemctl show -p Id,MainPID 'job@old*'");
    bench.faulty().ask("kill -STOP $(systemctl show -P MainPID etcd)");
    bench.start_units("during", 3);
    bench.faulty().ask("kill -STOP $(systemctl show -P MainPID fleetd)");
    bench.start_units("later", 3);
    for daemon in ["fleetd", "etcd"] {
        bench.faulty().wait_for(&format!("[ $(systemctl show -P NRestarts {daemon}) = 1 ]"));
    }
    bench.faulty().wait_for("etcdctl put recovered yes");
    assert_eq!(bench.faulty().ask("systemctl show -p Id,MainPID 'job@old*'"), unit);
    for machine in &bench.healthy {
        assert_eq!(machine.ask("systemctl show -P NRestarts etcd fleetd | xargs"), "0 0\n");
    }
}

#[test]
#[ignore = "long: make prove"]
fn a_machine_with_a_hung_disk_takes_no_units() {
    let Some(bench) = Bench::start() else { return };
    host(r#"fsfreeze --freeze "$0""#, &bench.var());
    let machines = bench.start_units("early", 3);
    assert!(!machines.contains('3'), "units placed before the fault was known: {machines}");
    bench.expect_degraded("/var does not complete writes");
    host(r#"fsfreeze --unfreeze "$0""#, &bench.var());
    bench.expect_recovery();
}

#[test]
#[ignore = "long: make prove"]
fn a_machine_whose_systemd_is_stopped_takes_no_units() {
    let Some(bench) = Bench::start() else { return };
    bench.faulty().signal_systemd("STOP");
    let machines = bench.start_units("early", 3);
    assert!(!machines.contains('3'), "units placed before the fault was known: {machines}");
    bench.expect_degraded("systemd is not responding");
    bench.faulty().signal_systemd("CONT");
    bench.expect_recovery();
}

#[test]
#[ignore = "long: make prove"]
fn an_outage_of_the_store_is_no_hang_of_fleetd() {
    let Some(bench) = Bench::start() else { return };
    for machine in bench.healthy.iter().chain(&bench.faulty) {
        machine.ask("systemctl stop etcd");
    }
    let last_ping = "systemctl show -P WatchdogTimestampMonotonic fleetd";
    let begun: u64 = bench.first().ask(last_ping).trim().parse().unwrap();
    // Twice `WatchdogSec=`.
    bench.first().wait_for(&format!("[ $({last_ping}) -gt {} ]", begun + 30_000_000));
    assert_eq!(bench.first().ask("systemctl show -P NRestarts fleetd"), "0\n");
}
