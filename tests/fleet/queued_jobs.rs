//! Units whose start or stop is queued in systemd behind another unit.

use std::fs;

use proa_test_support::fleet::{Machine, Store, can_run_machines, wait_until};

#[test]
fn stopping_a_unit_cancels_its_queued_start() {
    if !can_run_machines() {
        return;
    }
    let root = tempfile::tempdir().unwrap();
    let path = |name: &str| root.path().join(name).display().to_string();
    let store = Store::start(root.path());
    let machine = Machine::with_systemd(root.path(), 1, &store);
    wait_until("the machine is listed", || {
        !machine.fleetctl(&["list-machines", "--no-legend"]).stdout.is_empty()
    });
    let start = |name: &str, after: &str, script: &str| {
        let unit = format!("{name}.service");
        let service = format!("Type=oneshot\nRemainAfterExit=yes\nExecStart=/bin/sh -c '{script}'");
        fs::write(path(&unit), format!("[Unit]\nAfter={after}\n[Service]\n{service}\n")).unwrap();
        machine.fleetctl_ok(&["start", "--no-block", &path(&unit)]);
        wait_until("systemd has the job", || machine.log().contains(&format!("Start({unit},")));
    };
    start("slow", "basic.target", &format!("until [ -e {} ]; do sleep 0.1; done", path("release")));
    start("app", "slow.service", &format!("touch {}", path("app.ran")));
    start("last", "slow.service app.service", &format!("touch {}", path("last.ran")));

    machine.fleetctl_ok(&["stop", "app.service"]);
    fs::write(path("release"), "").unwrap();
    wait_until("the last unit has run", || root.path().join("last.ran").exists());
    assert!(!root.path().join("app.ran").exists(), "a stopped unit ran:\n{}", machine.log());
}
