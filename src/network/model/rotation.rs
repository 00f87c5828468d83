//! The replicas that receive new connections, and the tracked connections that a change invalidates.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddrV4},
};

use proa_fleet_model::service::network::{Protocol, PublishedPort};
use serde::{Deserialize, Serialize};

use crate::{
    proxy::Routes,
    range::{Range, Subnet},
    records::{Endpoint, Health},
    state::State,
};

/// A published port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Listener {
    /// The machine's address, or `None` for all of them.
    pub address: Option<Ipv4Addr>,
    /// The transport protocol.
    pub protocol: Protocol,
    /// The port number.
    pub port: u16,
}

impl Listener {
    /// The machines' side of a published port.
    pub fn of(port: &PublishedPort) -> Self {
        let address = match port.address.filter(|address| !address.is_unspecified()) {
            None => None,
            Some(IpAddr::V4(address)) => Some(address),
            // `State::attach` refuses all but `::1`.
            Some(IpAddr::V6(_)) => Some(Ipv4Addr::LOCALHOST),
        };
        Self { address, protocol: port.protocol, port: port.published }
    }
}

impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let address = self.address.map(|address| format!("{address}:")).unwrap_or_default();
        let protocol = match self.protocol {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
        };
        write!(f, "{address}{}/{protocol}", self.port)
    }
}

/// The backends of each service address and published port on one machine. No set is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// The backends by service address.
    pub services: BTreeMap<Ipv4Addr, BTreeSet<Ipv4Addr>>,
    /// The backends by published port.
    pub ports: BTreeMap<Listener, BTreeSet<SocketAddrV4>>,
    /// The backends of the proxy.
    pub routes: Routes,
    /// Each endpoint's address, and whether its machine is reachable.
    endpoints: BTreeMap<Ipv4Addr, bool>,
    /// The replicas that must lose their established connections.
    evicted: BTreeSet<Ipv4Addr>,
    /// See [`State::lost`].
    lost: BTreeSet<Subnet>,
    range: Range,
}

/// An entry of the kernel's connection tracking table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flow {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The client.
    pub source: SocketAddrV4,
    /// The address that the client used.
    pub destination: SocketAddrV4,
    /// The destination after NAT.
    pub backend: SocketAddrV4,
    /// Whether the backend has sent a packet.
    pub has_reply: bool,
    /// Whether it is a TCP connection that neither side has closed completely.
    pub is_open: bool,
}

/// Only the replicas of the first tier that has any receive traffic.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tier {
    Healthy,
    /// Healthy, on a machine that loses packets or keeps failing.
    Unreliable,
    Unhealthy,
    /// Better than a refusal: the client's retransmissions outlast a short network failure.
    Unreachable,
}

pub(crate) type Candidates<K, B> = BTreeMap<K, BTreeMap<Tier, BTreeSet<B>>>;

pub(crate) fn tier(state: &State, endpoint: &Endpoint) -> Option<Tier> {
    let readiness = state.readiness(endpoint);
    match (endpoint.health, state.is_reachable(endpoint.address)) {
        (Health::Draining, _) => None,
        (_, true) if readiness == Some(false) => None,
        (_, false) if readiness.is_some() => None,
        (Health::Healthy, true) if state.unreliable.contains(&Subnet::of(endpoint.address)) => {
            Some(Tier::Unreliable)
        }
        (Health::Healthy, true) => Some(Tier::Healthy),
        (Health::Unhealthy, true) => Some(Tier::Unhealthy),
        (Health::Healthy | Health::Unhealthy, false) => Some(Tier::Unreachable),
    }
}

/// A database's clients must not stay with a former primary, or wait for one whose machine is lost. A stateless
/// replica that is not ready may only be busy, so it finishes its requests.
fn is_evicted(state: &State, endpoint: &Endpoint) -> bool {
    let has_address = !endpoint.definition.network.networks.is_empty();
    state.readiness(endpoint).is_some_and(|is_ready| {
        has_address && (!state.is_reachable(endpoint.address) || (!is_ready && endpoint.slot.is_some()))
    })
}

fn best<K: Ord, B>(candidates: Candidates<K, B>) -> BTreeMap<K, BTreeSet<B>> {
    candidates.into_iter().filter_map(|(key, mut tiers)| Some((key, tiers.pop_first()?.1))).collect()
}

impl Rotation {
    /// Chooses the backends.
    pub fn choose(state: &State) -> Self {
        let (mut services, mut ports) = (Candidates::new(), Candidates::new());
        let endpoints =
            state.all_endpoints().map(|(_, it)| (it.address, state.is_reachable(it.address))).collect();
        for endpoint in state.live_endpoints() {
            let Some(tier) = tier(state, endpoint) else { continue };
            let has_address = !endpoint.definition.network.networks.is_empty();
            if let Some(address) = state.service_address(&endpoint.service).filter(|_| has_address) {
                services.entry(address).or_default().entry(tier).or_default().insert(endpoint.address);
            }
            let is_local = Subnet::of(endpoint.address) == state.subnet;
            for port in endpoint.definition.network.ports.iter().filter(|port| is_local || !port.local) {
                let listener = Listener::of(port);
                if state.ports.in_use.contains(&listener) {
                    continue;
                }
                let backend = SocketAddrV4::new(endpoint.address, port.target);
                ports.entry(listener).or_default().entry(tier).or_default().insert(backend);
            }
        }
        let evicted = state.all_endpoints().filter(|(_, it)| is_evicted(state, it));
        Self {
            evicted: evicted.map(|(_, it)| it.address).collect(),
            services: best(services),
            ports: best(ports),
            routes: Routes::plan(state),
            endpoints,
            lost: state.lost.clone(),
            range: state.machine.range,
        }
    }

    /// Whether the client of a stale flow needs a reset, because the replica will not end the connection.
    pub fn is_evicted(&self, flow: &Flow) -> bool {
        let backend = flow.backend.ip();
        let is_gone = !self.endpoints.contains_key(backend) || self.lost.contains(&Subnet::of(*backend));
        flow.destination != flow.backend && (is_gone || self.evicted.contains(backend))
    }

    /// Whether a flow must be deleted, so that its next packet selects a backend again. `local` lists the
    /// machine's addresses.
    ///
    /// An established TCP connection stays for as long as its replica exists, unless it is evicted, or its machine
    /// is lost and another replica can take over. UDP has no end of connection, so a client with a fixed source
    /// port would never leave its first backend.
    pub fn is_stale(&self, flow: &Flow, local: &[IpAddr]) -> bool {
        let (destination, backend) = (*flow.destination.ip(), *flow.backend.ip());
        let listener = |address| Listener { address, protocol: flow.protocol, port: flow.destination.port() };
        let port = self.ports.get(&listener(Some(destination))).or_else(|| self.ports.get(&listener(None)));
        let service = self.services.get(&destination);
        if flow.destination == flow.backend {
            // The flow started while there was no backend or no rule.
            let is_published = port.is_some() && local.contains(&destination.into());
            return !flow.has_reply && (is_published || service.is_some() || destination == self.range.dns());
        }
        if !self.range.network().contains(&backend) || Subnet::of(backend).flannel().contains(&backend) {
            return false;
        }
        let is_in_rotation = service.is_some_and(|backends| backends.contains(&backend))
            || port.is_some_and(|backends| backends.contains(&flow.backend));
        match (flow.protocol, self.endpoints.get(&backend)) {
            (_, None) => true,
            _ if self.evicted.contains(&backend) => true,
            (Protocol::Udp, Some(_)) => !is_in_rotation,
            (Protocol::Tcp, Some(is_reachable)) => {
                !is_in_rotation
                    && !is_reachable
                    && (!flow.has_reply || self.lost.contains(&Subnet::of(backend)))
            }
        }
    }
}
