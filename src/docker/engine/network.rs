//! The firewall rules and sysctls through which containers reach the store.

use std::{fs, process::Command};

use proa_podman_executor::Error;
use proa_system::command::{self, QUERY_TIMEOUT};
use serde_json::Value;

const SCRIPT: &str = "/usr/lib/proa/container-network";
const NETD: &str = "/usr/bin/netd";
const NETWORKS: &str = "/var/lib/containers/networks";

/// Creates the default network, and has netd install the firewall rules. It can be repeated.
pub fn set_up() -> Result<(), Error> {
    // The rules come first: without them, the bridge would expose loopback to containers.
    apply_firewall()?;
    run(SCRIPT, &[])?;
    allow_store_access();
    Ok(())
}

fn apply_firewall() -> Result<(), Error> {
    run(NETD, &["apply-firewall"])
}

fn run(program: &'static str, arguments: &[&str]) -> Result<(), Error> {
    Ok(command::output(Command::new(program).args(arguments), QUERY_TIMEOUT).map(drop)?)
}

/// Lets the bridges of podman's networks route to the store on loopback. A bridge exists only while it
/// has containers. Setting `route_localnet` for all interfaces would expose loopback to the LAN whenever
/// the firewall rules are flushed.
pub fn allow_store_access() {
    let files = fs::read_dir(NETWORKS).into_iter().flatten().flatten();
    let mut has_named_bridge = false;
    for network in files.filter_map(|file| serde_json::from_slice::<Value>(&fs::read(file.path()).ok()?).ok())
    {
        let Some(bridge) = network["network_interface"].as_str() else { continue };
        let Ok(ports) = fs::read_dir(format!("/sys/class/net/{bridge}/brif")) else { continue };
        let has_only_containers =
            ports.flatten().all(|port| port.file_name().to_string_lossy().starts_with("veth"));
        let is_plain = bridge.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        has_named_bridge |=
            has_only_containers && !["podman", "proa-"].iter().any(|it| bridge.starts_with(it));
        if network["driver"] != "bridge" || network["internal"] == true || !has_only_containers || !is_plain {
            continue;
        }
        // The bridge may be gone by now.
        let _ = fs::write(format!("/proc/sys/net/ipv4/conf/{bridge}/route_localnet"), "1");
    }
    if has_named_bridge {
        // The firewall finds such a bridge by itself, but the container's first packets would not wait for that.
        let _ = apply_firewall();
    }
}
