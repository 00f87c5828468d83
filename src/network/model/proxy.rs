//! The proxy's routing table.
//!
//! HAProxy never reloads: its configuration is constant, and routes are entries of a map. An entry leads to a
//! port of the service address, from which the kernel balances connections like any others.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddrV4},
};

use proa_fleet_model::service::{name::Name, route::Route};
use sha1::{Digest, Sha1};

use crate::{
    rotation::{Candidates, Tier, tier},
    state::State,
};

/// The user and group ID of the proxy, as in the image's `/etc/passwd`.
pub const PROXY_ID: u32 = 193;

/// HAProxy's configuration. Its buffers can take about a quarter of the machine's memory.
pub fn configuration(memory_mib: u64, max_open_files: u64) -> String {
    let connections = (memory_mib * 2).clamp(1024, 65_536).min(max_open_files / 3);
    let presets = format!(
        "global\n    setenv MAX_CONNECTIONS {connections}\n    setenv BUSY_CONNECTIONS {}\n",
        connections / 2
    );
    presets + include_str!("haproxy.cfg")
}

/// The routes of one machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routes {
    /// The entries of HAProxy's map; `haproxy.cfg` describes their values.
    pub map: BTreeMap<String, String>,
    /// The replicas behind each address that the proxy connects to.
    pub backends: BTreeMap<SocketAddrV4, BTreeSet<SocketAddrV4>>,
    /// The host names that need a certificate.
    pub hosts: BTreeSet<String>,
}

/// A service's offer to serve a URL.
struct Claim<'a> {
    service: &'a Name,
    route: &'a Route,
    replicas: BTreeSet<SocketAddrV4>,
}

/// Each URL's service. During a deployment that moves a URL, that is the old one until the new one is healthy.
fn claims(state: &State) -> BTreeMap<String, Claim<'_>> {
    let mut candidates = Candidates::new();
    for (_, endpoint) in state.all_endpoints() {
        for route in &endpoint.definition.network.routes {
            let Some((tier, port)) = tier(state, endpoint).zip(route.port) else { continue };
            let tiers = candidates.entry((route.url(), &endpoint.service, route.strip_prefix)).or_default();
            tiers.entry(tier).or_default().insert(SocketAddrV4::new(endpoint.address, port));
        }
    }
    let mut offers = Vec::new();
    for (service, definition) in state.definitions() {
        for route in &definition.network.routes {
            let best = candidates
                .remove(&(route.url(), service, route.strip_prefix))
                .and_then(|mut it| it.pop_first());
            let (tier, replicas): (Option<Tier>, _) = best.unzip();
            offers.push((
                (tier.is_none(), tier),
                Claim { service, route, replicas: replicas.unwrap_or_default() },
            ));
        }
    }
    // The sort is stable and current definitions come first. Of equal keys, the map keeps the last.
    offers.sort_by_key(|(preference, _)| *preference);
    offers.into_iter().rev().map(|(_, claim)| (claim.route.url(), claim)).collect()
}

impl Routes {
    /// Computes the table.
    pub fn plan(state: &State) -> Self {
        let mut routes = Self::default();
        for (url, claim) in claims(state) {
            let route = claim.route;
            routes.hosts.extend(route.tls_host().map(str::to_owned));
            if route.tls {
                routes
                    .map
                    .entry(format!("http://{}", route.location))
                    .or_insert_with(|| "redirect".to_owned());
            }
            let value = match state.service_address(claim.service).filter(|_| !claim.replicas.is_empty()) {
                Some(address) => routes.add_backends(address, claim, state.subnet.gateway()),
                None => "unavailable".to_owned(),
            };
            routes.map.insert(url, value);
        }
        routes
    }

    fn add_backends(&mut self, address: Ipv4Addr, claim: Claim, gateway: Ipv4Addr) -> String {
        let Claim { route, mut replicas, .. } = claim;
        let (pool, count) = (format!("{:.8x}", Sha1::digest(format!("{replicas:?}"))), replicas.len());
        // A unit's port may be podman's DNAT rule, and one machine translates a connection only once.
        let local = replicas.iter().copied().find(|replica| *replica.ip() == gateway);
        replicas.retain(|replica| *replica.ip() != gateway);
        let count = if replicas.is_empty() { 1 } else { count };
        let digest = Sha1::digest(route.url());
        let ports = (u16::from_be_bytes([digest[0], digest[1]]).max(1)..=u16::MAX).chain(1..=u16::MAX);
        let mut free = ports.filter(|port| !self.backends.contains_key(&SocketAddrV4::new(address, *port)));
        let port = free.next().unwrap_or(u16::MAX);
        self.backends.extend((!replicas.is_empty()).then_some((SocketAddrV4::new(address, port), replicas)));
        let stripped = if route.strip_prefix { route.location.path().trim_end_matches('/').len() } else { 0 };
        format!("{pool}:{address}:{port}:{count}:{}:{stripped}", local.map_or(0, |it| it.port()))
    }
}
