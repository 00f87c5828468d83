//! A replica's membership in the service network. Replicas outside it never contact netd.

use std::net::Ipv4Addr;

use proa_base::cli::chain;
use proa_fleet_model::runtime::readiness::Check;
use proa_fleet_model::service::container::STATUS_HEALTHY;
use proa_fleet_model::unit_name::UnitName;
use proa_network_client::{client, host_access};

use crate::replica::{self, Replica};
use crate::{Error, files};

/// Exists in the directory of a replica that has rules in the machine's network.
const HOST_RULES_MARKER: &str = "host-rules";

fn member(replica: &Replica) -> Option<&str> {
    replica.instance.network.needs_netd().then(|| replica.unit.as_str())
}

/// Returns the container's address and podman's options. `exposed_port` is the default for routes.
pub fn attach(
    replica: &Replica,
    exposed_port: Option<u16>,
    readiness: Option<&Check>,
    hostname: Option<String>,
) -> Result<(Option<Ipv4Addr>, Vec<String>), Error> {
    let Some(unit) = member(replica) else { return Ok((None, Vec::new())) };
    let mut instance = replica.instance.clone();
    instance.network.routes.iter_mut().for_each(|route| route.port = route.port.or(exposed_port));
    // A unit that version 0.1 has stored lacks this flag.
    instance.container.has_readiness_check = readiness.is_some();
    let attached = client::attach(unit, &instance, hostname)?;
    Ok(((!instance.network.networks.is_empty()).then_some(attached.address), attached.options))
}

/// Keeps a replica in the machine's network from the destinations that its service has not asked for.
pub fn restrict_host_access(replica: &Replica, cgroup: &str) -> Result<(), Error> {
    if !replica.instance.network.restricts_host_access() {
        return Ok(());
    }
    files::write(&replica::directory(&replica.unit).join(HOST_RULES_MARKER), "")?;
    host_access::restrict(replica.unit.as_str(), cgroup, &replica.instance.network)
        .map_err(Error::io("restrict the container's access to the machine"))
}

/// Puts the replica into rotation or takes it out, according to its status text.
pub fn set_health(replica: &Replica, status: &str) -> Result<(), Error> {
    let set = if status == STATUS_HEALTHY { client::set_healthy } else { client::set_unhealthy };
    Ok(member(replica).map_or(Ok(()), set)?)
}

/// Reports the result of the readiness check.
pub fn set_readiness(replica: &Replica, is_ready: bool) -> Result<(), Error> {
    Ok(member(replica).map_or(Ok(()), |unit| client::set_readiness(unit, is_ready))?)
}

/// Leaves rotation and waits for open requests. A failure must not prevent the stop.
pub fn drain(replica: &Replica) {
    if let Some(Err(error)) = member(replica).map(client::drain) {
        eprintln!("warning: cannot drain connections: {}", chain(&error));
    }
}

/// Releases the unit's address or rules, if it has any.
pub fn detach(unit: &UnitName) {
    if replica::directory(unit).join(HOST_RULES_MARKER).exists()
        && let Err(error) = host_access::release(unit.as_str())
    {
        eprintln!("warning: cannot remove the container's rules: {error}");
    }
    if let Err(error) = client::detach(unit.as_str()) {
        eprintln!("warning: {}", chain(&error));
    }
}
