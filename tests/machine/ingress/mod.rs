//! The floating IP and the routes, as a client outside the cluster sees them.

mod balancer;
mod benchmark;
mod certificates;
mod differential;
mod echo;
mod failover;
mod health;
mod https;
mod options;
mod qemu;
mod server;

use std::time::{Duration, Instant};

use proa_test_support::{etcd::wait_for, traffic, userland::Machine};

pub const COMPOSE: &str = include_str!("compose.yaml");
/// The value of the secret `page`, which is the template of the application's response.
pub const PAGE: &str = "confidential page, version %[env(VERSION)], client %[src], replica %[dst]";
pub const DAEMONS: &str = "etcd fleetd netd netd-dns netd-proxy locksmithd";

fn deploy(machine: &Machine, variables: &str) {
    machine.write("/shop/compose.yaml", COMPOSE);
    machine.ask(&format!(
        "echo '{PAGE}' | fleetctl secret set page && {variables} fleetctl up --timeout 3m /shop/compose.yaml"
    ));
}

pub fn wait_for_pages(addresses: &[&str]) {
    addresses.iter().for_each(|address| drop(wait_for(address, || traffic::get(address).ok())));
}

/// Cuts a machine's power, and asserts that requests fail only if they start within `bound` of that.
fn survive_power_cut(addresses: &[&str], bound: Duration, cut: impl FnOnce()) {
    let start = Instant::now();
    let ((), samples) = traffic::record(addresses, || {
        cut();
        std::thread::sleep(bound * 2);
    });
    let last = |matches: &dyn Fn(&traffic::Sample) -> bool| {
        samples.iter().filter(|it| matches(it)).map(|it| it.started - start).max().unwrap_or_default()
    };
    let (failed, delayed) =
        (last(&|it| it.result.is_err()), last(&|it| it.latency >= Duration::from_secs(1)));
    let count = samples.iter().filter(|it| it.result.is_err()).count();
    println!(
        "power cut: {count} of {} requests failed, the last at {failed:.2?}; the last slow one started at {delayed:.2?}",
        samples.len()
    );
    assert!(failed < bound);
}
