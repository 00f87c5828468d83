//! Two machines of one copied, used disk: each unit runs once, and the store has no member twice.
//!
//! `PROA_IMAGE_DIR` and `PROA_BIN` as in cluster.rs.

use std::{collections::BTreeSet, fs, process::Command, thread, time::Duration};

use proa_qemu::Outside;
use proa_test_support::{emulated::Emulated, etcd::proa, prerequisites::has_image};

const UNIT: &str = "once.service";

fn etcdctl(bench: &Emulated, machine: usize, line: &str) -> Result<String, String> {
    let endpoint = bench.cluster.machines[machine].etcd_endpoint();
    let mut command = Command::new(proa());
    command.arg("etcdctl").env("ETCDCTL_API", "3").args(["--endpoints", &endpoint]).args(line.split(' '));
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() { Ok(text) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

/// How often the unit was started, by the store that `machine` asks.
fn starts(bench: &Emulated, machine: usize) -> Result<usize, String> {
    let keys = etcdctl(bench, machine, "get --prefix starts/ --keys-only")?;
    Ok(keys.lines().filter(|line| !line.is_empty()).count())
}

fn wait_for_starts(bench: &Emulated, machine: usize, wanted: usize) {
    bench.wait_for(&format!("start {wanted} of the unit"), || {
        match (starts(bench, machine)?, bench.fleet(machine).unit(UNIT)?) {
            (count, Some(line)) if count == wanted && line.contains("running") => Ok(()),
            found => Err(format!("{found:?}")),
        }
    });
}

/// Runs a unit on a machine, copies its disk to another one, and starts both by `start`.
fn copy(start: impl FnOnce(&mut Emulated)) {
    let mut bench =
        Emulated::new(tempfile::tempdir().unwrap(), 2, "etcd.discovery=lan://demo?size=1", Outside::Closed);

    bench.cluster.machines[0].power_on().unwrap();
    let unit = bench.dir().join(UNIT);
    // Each start leaves a key of its own in the store.
    let text = "[Service]\nExecStart=/bin/sh -c 'etcdctl put starts/$(cat /proc/sys/kernel/random/uuid) x; exec sleep 100000'\n";
    fs::write(&unit, text).unwrap();
    bench.wait_for("the unit is handed over", || {
        bench.fleet(0).ask(&["start", "--no-block", &unit.display().to_string()])
    });
    wait_for_starts(&bench, 0, 1);
    // Time for the disk: the power goes without a warning.
    thread::sleep(Duration::from_secs(8));
    let disks = [0, 1].map(|number: usize| bench.cluster.machines[number].disk());
    bench.cluster.machines[0].power_off();
    fs::copy(&disks[0], &disks[1]).unwrap();

    start(&mut bench);
    let machines = bench.wait_for("two machines are listed", || {
        let lines = bench.fleet(0).machines()?;
        if lines.len() == 2 { Ok(lines) } else { Err(format!("{lines:?}")) }
    });
    let ids: BTreeSet<&str> = machines.iter().filter_map(|line| line.split_whitespace().next()).collect();
    assert_eq!(ids.len(), 2, "{machines:?}");
    wait_for_starts(&bench, 0, 2);
    // Both see the same store, in which nobody is twice.
    for machine in [0, 1] {
        let members = bench.wait_for("the members are listed", || etcdctl(&bench, machine, "member list"));
        let ids: Vec<&str> = members.lines().filter_map(|line| line.split(',').next()).collect();
        let different: BTreeSet<&&str> = ids.iter().collect();
        assert!(different.len() == ids.len() && (1..=2).contains(&ids.len()), "{members}");
        assert_eq!(starts(&bench, machine), Ok(2), "the unit was started once on each boot of one machine");
    }
    // The new machine takes units, and shows what they say.
    let unit = bench.dir().join("other.service");
    let text = format!(
        "[Service]\nExecStart=/bin/sh -c 'echo I am here; exec sleep 100000'\n[X-Fleet]\nConflicts={UNIT}\n"
    );
    fs::write(&unit, text).unwrap();
    bench.fleet(0).ask(&["start", "--no-block", &unit.display().to_string()]).unwrap();
    bench.wait_for("the other machine runs a unit", || {
        let text = bench.fleet(0).ask(&["journal", "other.service"])?;
        if text.contains("I am here") { Ok(()) } else { Err(text) }
    });
}

#[test]
#[ignore = "long: make prove"]
fn a_copied_disk_makes_another_machine() {
    if !has_image() {
        return;
    }
    copy(|bench| bench.cluster.power_on().unwrap());
}

#[test]
#[ignore = "long: make prove"]
fn an_original_that_returns_leaves_the_place_to_its_copy() {
    if !has_image() {
        return;
    }
    copy(|bench| {
        bench.cluster.machines[1].power_on().unwrap();
        wait_for_starts(bench, 1, 2);
        bench.cluster.machines[0].power_on().unwrap();
    });
}
