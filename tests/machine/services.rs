//! Services on machines with the image's systemd and podman.

mod data;
mod failover;
mod fencing;
mod large_cluster;
mod lifecycle;
mod names;
mod secrets;
mod store_prefixes;
mod store_quota;
mod units;

use proa_test_support::userland::Machine;
use serde_json::Value;

/// The replicas of a service, as `list-services` reports them.
fn replicas(machine: &Machine, service: &str) -> Vec<Value> {
    serde_json::from_str(&machine.wait_for(&format!("fleetctl list-services --replicas --json {service}")))
        .unwrap()
}

/// The index in the cluster of the machine whose ID starts `text`.
fn index_of(text: &str) -> usize {
    text[..8].parse::<usize>().unwrap() - 1
}

/// Runs a command that must exit with this status and print these texts.
#[track_caller]
pub fn expect(machine: &Machine, line: &str, status: i32, texts: &[&str]) -> String {
    let output = machine.run(&format!("exec 2>&1; {line}"));
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    println!("$ {line}\n{printed}");
    assert_eq!(output.status.code(), Some(status), "{line}");
    texts.iter().for_each(|text| assert!(printed.contains(text), "{line}: expected {text:?}"));
    printed
}
