//! Containers behave as with Docker: the scenarios of `containers/docker.sh`, on one namespace machine.
//!
//! `PROA_SCENARIO` selects the scenarios whose names contain it.

use proa_test_support::place::said;
use proa_test_support::registry::{self, Registry};
use proa_test_support::userland::{Cluster, Machine};
use std::time::Instant;

const SCRIPT: &str = include_str!("containers/docker.sh");

/// Runs each shell function whose name starts with `phase`. Returns the names of those that fail.
fn run_phase(machine: &Machine, phase: &str) -> Vec<&'static str> {
    let filter = std::env::var("PROA_SCENARIO").unwrap_or_default();
    let functions = SCRIPT.lines().filter_map(|line| line.strip_suffix("() {"));
    let names: Vec<&str> = functions.filter(|name| name.starts_with(phase)).collect();
    assert!(!names.is_empty(), "no scenario starts with {phase}");
    let fails = |name: &&str| {
        use registry::{ADDRESS, PASSWORD, USER};
        let started = Instant::now();
        let output = machine.run(&format!(
            "registry={ADDRESS} user={USER} password={PASSWORD} timeout 300 bash /opt/docker.sh {name} >/run/{name} 2>&1"
        ));
        println!("{name}: {} after {:.1?}", output.status, started.elapsed());
        if !output.status.success() {
            println!("{}", said(&machine.run(&format!("tail -n 20 /run/{name}; journalctl -o cat -n 15"))));
        }
        !output.status.success()
    };
    names.into_iter().filter(|name| name.contains(&filter)).filter(fails).collect()
}

#[test]
fn containers_behave_as_with_docker() {
    let Some(mut cluster) = Cluster::start(1, "") else { return };
    let _registry = Registry::start_with_password();
    let (machine, network) = (&mut cluster.machines[0], &cluster.place.network);
    machine.import_busybox("bb");
    machine.write("/opt/docker.sh", SCRIPT);
    let mut failed = run_phase(machine, "test_");
    failed.extend(run_phase(machine, "before_"));
    machine.reboot(network);
    failed.extend(run_phase(machine, "after_"));
    machine.power_cut();
    machine.boot(network);
    failed.extend(run_phase(machine, "after_"));
    assert!(failed.is_empty(), "{failed:#?}");
}
