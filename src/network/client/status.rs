//! `netd status`: this machine's view of the service network.

use std::{fs, io, net::Ipv4Addr};

use proa_network_model::{
    fitness::{Report, UNRELIABLE},
    floating::Role,
    records::Health,
    state::{State, Tunnel},
};

use crate::{Error, HEALTH_FILE, STATE_FILE};

/// The state that netd has last applied.
///
/// # Errors
/// This machine has not joined the service network.
pub fn read_state() -> io::Result<State> {
    Ok(serde_json::from_slice(&fs::read(STATE_FILE)?)?)
}

/// The latest results of netd's probes of this machine.
///
/// # Errors
/// netd has not run since the boot.
pub fn read_health() -> io::Result<Report> {
    Ok(serde_json::from_slice(&fs::read(HEALTH_FILE)?)?)
}

/// Tables of the machines and the replicas.
///
/// # Errors
/// If the machine has not joined the service network.
pub fn report() -> Result<String, Error> {
    let state = read_state().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Error::Refused(
            "this machine has not joined the service network; if a service exists, see `journalctl -u netd`"
                .into(),
        ),
        _ => Error::System("read netd's state", error),
    })?;
    let machines = state.cluster.subnets.iter().map(|(subnet, machine)| {
        let tunnel = match state.peers.get(subnet) {
            None => "local".to_owned(),
            Some(Tunnel::Blocked(reason)) => format!("blocked: {reason}"),
            Some(_) if state.unreachable.contains(subnet) => "unreachable".to_owned(),
            Some(_) if state.unreliable.contains(subnet) => "unreliable".to_owned(),
            Some(Tunnel::WireGuard(..)) => "encrypted".to_owned(),
            Some(Tunnel::Cleartext(_)) => "unencrypted".to_owned(),
        };
        [format!("{:.8}", machine.id), machine.address.to_string(), subnet.network().to_string(), tunnel]
    });
    let replicas = state.all_endpoints().map(|(unit, endpoint)| {
        let health = match endpoint.health {
            _ if !state.is_reachable(endpoint.address) => "unreachable",
            _ if state.cluster.is_replaced(unit, endpoint) => "replaced",
            Health::Healthy | Health::Unhealthy if state.readiness(endpoint) == Some(false) => "not ready",
            Health::Healthy if endpoint.readiness.is_some() => "ready",
            Health::Healthy => "healthy",
            Health::Unhealthy => "unready",
            Health::Draining => "draining",
        };
        let service =
            state.service_address(&endpoint.service).map_or("-".to_owned(), |address| address.to_string());
        [unit.clone(), endpoint.address.to_string(), service, health.to_owned()]
    });
    let machines = table(["MACHINE", "IP", "SUBNET", "TUNNEL"], machines.collect());
    let floating =
        state.machine.floating_ip.map(|address| format!("\n{}\n", floating_ip(address, state.floating.role)));
    let floating = floating.unwrap_or_default();
    let fitness = read_health().unwrap_or_default().fitness;
    let faults = fitness.local_faults().chain(fitness.is_unreliable.then_some(UNRELIABLE));
    let faults: String = faults.map(|fault| format!("\ncannot serve traffic: {fault}\n")).collect();
    Ok(format!(
        "{machines}\n{}{faults}{floating}",
        table(["UNIT", "ADDRESS", "SERVICE ADDRESS", "STATE"], replicas.collect())
    ))
}

/// The line about the floating IP in `netd status`.
pub fn floating_ip(address: Ipv4Addr, role: Role) -> String {
    let role = match role {
        Role::Standby => "standby",
        Role::Holder => "on this machine",
        Role::Leaving => "handed over",
    };
    format!("floating IP {address}: {role}")
}

fn table(header: [&str; 4], mut rows: Vec<[String; 4]>) -> String {
    rows.sort();
    rows.insert(0, header.map(str::to_owned));
    let [x, y, z] = [0, 1, 2].map(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or(0));
    rows.iter().map(|[a, b, c, d]| format!("{a:x$}  {b:y$}  {c:z$}  {d}\n")).collect()
}

/// The reason why the firewall's rules are not as configured.
pub fn firewall_problem() -> Option<String> {
    fs::read_to_string(crate::PROBLEM_FILE).ok().filter(|text| !text.is_empty())
}

/// Exists while [`has_public_peer_ports`].
const PUBLIC_PEER_PORTS_FILE: &str = "/run/proa/firewall/public-peer-ports";

/// Whether the ports between machines are open on a public address, although the operator has not chosen that.
pub fn has_public_peer_ports() -> bool {
    fs::exists(PUBLIC_PEER_PORTS_FILE).unwrap_or(false)
}

/// Records the result of [`has_public_peer_ports`]. The rules do not depend on it, so a failure is ignored.
pub fn set_public_peer_ports(is_public: bool) {
    let _ = if is_public {
        fs::write(PUBLIC_PEER_PORTS_FILE, "")
    } else {
        fs::remove_file(PUBLIC_PEER_PORTS_FILE)
    };
}
