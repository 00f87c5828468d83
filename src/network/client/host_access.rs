//! Installs and removes the rules of a replica that uses its machine's network.

use std::io;
use std::process::Command;

use proa_fleet_model::service::network::Network;
use proa_network_model::ruleset::host_access;
use proa_system::command::{self, QUERY_TIMEOUT};

/// Refuses the connections from `cgroup` to the protected destinations that `network` does not list.
///
/// # Errors
/// nft fails.
pub fn restrict(unit: &str, cgroup: &str, network: &Network) -> io::Result<()> {
    load(&host_access::render(unit, cgroup, network))
}

/// Removes a unit's rules.
///
/// # Errors
/// nft fails.
pub fn release(unit: &str) -> io::Result<()> {
    load(&host_access::removal(unit))
}

fn load(script: &str) -> io::Result<()> {
    command::pipe(Command::new("nft").args(["-f", "-"]), script.as_bytes(), QUERY_TIMEOUT).map(drop)
}
