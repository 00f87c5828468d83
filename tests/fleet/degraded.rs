//! A machine whose systemd does not answer takes no units, and says so.

use std::fs;

use proa_test_support::fleet::{Machine, Store, can_run_machines, wait_until};

#[test]
fn units_avoid_a_machine_without_systemd() {
    if !can_run_machines() {
        return;
    }
    let root = tempfile::tempdir().unwrap();
    let store = Store::start(root.path());
    let healthy = Machine::with_systemd(root.path(), 2, &store);
    let machines = || String::from_utf8_lossy(&healthy.fleetctl(&["list-machines"]).stdout).into_owned();
    wait_until("the healthy machine is listed", || machines().contains("10.77.0.2"));
    // It has the lower ID, so it gets the first unit unless its fault is known by then.
    let _faulty = Machine::without_systemd(root.path(), 1, &store);
    wait_until("the faulty machine is listed", || machines().contains("10.77.0.1"));
    let file = root.path().join("job@.service");
    fs::write(&file, "[Service]\nExecStart=/bin/sleep 1000\n").unwrap();
    healthy.fleetctl_ok(&["submit", file.to_str().unwrap()]);

    healthy.fleetctl_ok(&["start", "--block-attempts=120", "job@early.service"]);
    assert!(machines().contains("degraded\tsystemd is not responding"), "{}", machines());
    healthy.fleetctl_ok(&["start", "--block-attempts=120", "job@late.service"]);
    let listed = healthy.fleetctl_ok(&["list-units", "--no-legend", "--fields=machine"]);
    assert_eq!(listed, "00000002.../10.77.0.2\n".repeat(2));
}
