//! Two machines of one copied, used disk: each unit runs once, and the store has no member twice.
//!
//! `PROA_IMAGE_DIR` and `PROA_BIN` as in cluster.rs.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::{Duration, Instant},
};

use proa_qemu::{Accel, Cluster, Fleet, Image, Outside};
use proa_test_support::prerequisites::{has_image, image_dir};

/// Longer than any step takes under emulation on a busy host.
const PATIENCE: Duration = Duration::from_secs(300);

const UNIT: &str = "once.service";

struct Bench {
    cluster: Cluster,
    proa: PathBuf,
    start: Instant,
}

impl Bench {
    fn wait_for<T>(&self, what: &str, mut ask: impl FnMut() -> Result<T, String>) -> T {
        let begun = Instant::now();
        loop {
            match ask() {
                Ok(answer) => {
                    println!("{:6.1} s  {what}", self.start.elapsed().as_secs_f64());
                    return answer;
                }
                Err(why) if begun.elapsed() > PATIENCE => {
                    let consoles = self.cluster.machines.iter().map(|machine| machine.serial_text());
                    panic!("waited for: {what}: {why}\n{}", consoles.collect::<String>());
                }
                Err(_) => thread::sleep(Duration::from_millis(500)),
            }
        }
    }

    fn fleet(&self, machine: usize) -> Fleet {
        Fleet {
            proa: self.proa.clone(),
            endpoint: self.cluster.machines[machine].fleet_endpoint(),
            identity: None,
        }
    }

    fn etcdctl(&self, machine: usize, line: &str) -> Result<String, String> {
        let endpoint = self.cluster.machines[machine].etcd_endpoint();
        let mut command = Command::new(&self.proa);
        command.arg("etcdctl").env("ETCDCTL_API", "3").args(["--endpoints", &endpoint]).args(line.split(' '));
        let output = command.output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() {
            Ok(text)
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into_owned())
        }
    }

    /// How often the unit was started, by the store that `machine` asks.
    fn starts(&self, machine: usize) -> Result<usize, String> {
        let keys = self.etcdctl(machine, "get --prefix starts/ --keys-only")?;
        Ok(keys.lines().filter(|line| !line.is_empty()).count())
    }

    fn wait_for_starts(&self, machine: usize, wanted: usize) {
        self.wait_for(&format!("start {wanted} of the unit"), || {
            match (self.starts(machine)?, self.fleet(machine).unit(UNIT)?) {
                (count, Some(line)) if count == wanted && line.contains("running") => Ok(()),
                found => Err(format!("{found:?}")),
            }
        });
    }
}

/// Runs a unit on a machine, copies its disk to another one, and starts both by `start`.
fn copy(start: impl FnOnce(&mut Bench)) {
    let dir = tempfile::tempdir().unwrap();
    let image_dir = image_dir();
    let image = Image::open(Path::new(&image_dir)).unwrap();
    let proa = proa_test_support::etcd::proa();
    let accel = Accel::find(&image, dir.path()).unwrap();
    let words = "etcd.discovery=lan://demo?size=1";
    let cluster = Cluster::new(&image, accel, 2, words, Outside::Closed, dir.path()).unwrap();
    let mut bench = Bench { cluster, proa, start: Instant::now() };

    bench.cluster.machines[0].power_on().unwrap();
    let unit = dir.path().join(UNIT);
    // Each start leaves a key of its own in the store.
    let text = "[Service]\nExecStart=/bin/sh -c 'etcdctl put starts/$(cat /proc/sys/kernel/random/uuid) x; exec sleep 100000'\n";
    fs::write(&unit, text).unwrap();
    bench.wait_for("the unit is handed over", || {
        bench.fleet(0).ask(&["start", "--no-block", &unit.display().to_string()])
    });
    bench.wait_for_starts(0, 1);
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
    bench.wait_for_starts(0, 2);
    // Both see the same store, in which nobody is twice.
    for machine in [0, 1] {
        let members = bench.wait_for("the members are listed", || bench.etcdctl(machine, "member list"));
        let ids: Vec<&str> = members.lines().filter_map(|line| line.split(',').next()).collect();
        let different: BTreeSet<&&str> = ids.iter().collect();
        assert!(different.len() == ids.len() && (1..=2).contains(&ids.len()), "{members}");
        assert_eq!(bench.starts(machine), Ok(2), "the unit was started once on each boot of one machine");
    }
    // The new machine takes units, and shows what they say.
    let unit = dir.path().join("other.service");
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
        bench.wait_for_starts(1, 2);
        bench.cluster.machines[0].power_on().unwrap();
    });
}
