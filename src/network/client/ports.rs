//! Compares the published ports with the sockets that listen on this machine.

use std::{io, net::IpAddr, path::Path};

use proa_fleet_model::service::{network::Protocol, route::PROXY_PORTS};
use proa_network_model::{
    ports::{Sockets, published},
    state::State,
};

use crate::netlink::sockets;

/// Exists until the proxy has exited, which may be a while after the last route is gone.
const PROXY_CGROUP: &str = "/sys/fs/cgroup/system.slice/netd-proxy.service";

fn observe(state: &State) -> io::Result<Sockets> {
    let mut listeners = sockets::listeners()?;
    // A deployment may replace a service's routes by the same ports.
    if state.definitions().any(|(_, it)| !it.network.routes.is_empty()) || Path::new(PROXY_CGROUP).exists() {
        listeners.retain(|it| it.protocol != Protocol::Tcp || !PROXY_PORTS.contains(&it.port));
    }
    let addresses = proa_base::net::locals()?.into_iter().filter_map(|local| match local.address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    });
    Ok(Sockets { listeners, addresses: addresses.chain(state.machine.floating_ip).collect() })
}

/// Claims the published ports that are free. Returns whether anything has changed.
pub fn update(state: &mut State) -> io::Result<bool> {
    let published = published(state);
    let sockets =
        if published.is_subset(&state.ports.claimed) { Sockets::default() } else { observe(state)? };
    let ports = state.ports.update(published, &sockets);
    for port in ports.in_use.difference(&state.ports.in_use) {
        tracing::error!(
            "not forwarding the published port {port}, because a program on this machine listens on it"
        );
    }
    state.machine.ports_in_use = ports.in_use.clone();
    Ok(std::mem::replace(&mut state.ports, ports) != state.ports)
}

/// The published ports on which a program has begun to listen later, and so gets no traffic.
///
/// # Errors
/// If the sockets cannot be listed.
pub fn shadowed(state: &State) -> io::Result<Vec<String>> {
    let sockets = observe(state)?;
    Ok(state
        .ports
        .claimed
        .iter()
        .filter(|port| sockets.conflicts_with(port))
        .map(ToString::to_string)
        .collect())
}
