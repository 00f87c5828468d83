//! The firewall rules and sysctls through which containers reach the store.

use crate::error::Error;
use serde_json::Value;
use std::{fs, process::Command};

const SCRIPT: &str = "/usr/lib/proa/container-network";
const NETWORKS: &str = "/var/lib/containers/networks";

/// Creates the default network and Proa's firewall rules. It can be repeated.
pub fn set_up() -> Result<(), Error> {
    let output = Command::new(SCRIPT).output().map_err(|source| Error::Start { program: SCRIPT, source })?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ");
        return Err(Error::Failed { line: SCRIPT.to_owned(), said });
    }
    allow_store_access();
    Ok(())
}

/// Lets the bridges of podman's networks route to the store on loopback. A bridge exists only while it
/// has containers. Setting `route_localnet` for all interfaces would expose loopback to the LAN whenever
/// the firewall rules are flushed.
pub fn allow_store_access() {
    let files = fs::read_dir(NETWORKS).into_iter().flatten().flatten();
    for network in files.filter_map(|file| serde_json::from_slice::<Value>(&fs::read(file.path()).ok()?).ok())
    {
        let Some(bridge) = network["network_interface"].as_str() else { continue };
        let Ok(ports) = fs::read_dir(format!("/sys/class/net/{bridge}/brif")) else { continue };
        let has_only_containers =
            ports.flatten().all(|port| port.file_name().to_string_lossy().starts_with("veth"));
        let is_plain = bridge.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        if network["driver"] != "bridge" || network["internal"] == true || !has_only_containers || !is_plain {
            continue;
        }
        // The bridge may be gone by now.
        let _ = fs::write(format!("/proc/sys/net/ipv4/conf/{bridge}/route_localnet"), "1");
        if !bridge.starts_with("podman") {
            let _ =
                Command::new("nft").arg(format!("add element inet proa bridges {{ \"{bridge}\" }}")).output();
        }
    }
}
