//! Everything that one machine's network configuration is computed from.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use proa_fleet_model::service::{
    name::Name,
    network::{Protocol, PublishedPort},
};
use serde::{Deserialize, Serialize};

use crate::{
    DNS_PORT, WIREGUARD_PORT,
    floating::Floating,
    ports::Ports,
    protocol::AttachOptions,
    range::{REPLICA_HOSTS, Subnet},
    readiness::{Announcement, ReplicaId},
    records::{Cluster, Endpoint, Endpoints, Health, Machine, Service},
};

/// The state of netd. A copy in `/run` lets it restart without the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// This machine.
    pub machine: Machine,
    /// Its subnet.
    pub subnet: Subnet,
    /// Its endpoints, which may be newer than their records.
    pub endpoints: Endpoints,
    /// The last known records.
    pub cluster: Cluster,
    /// The other machines.
    pub peers: BTreeMap<Subnet, Tunnel>,
    /// Whether the machine's address in the cluster is on none of its interfaces, as with 1:1 NAT.
    #[serde(default)]
    pub is_behind_nat: bool,
    /// The published ports.
    #[serde(default)]
    pub ports: Ports,
    /// The machines that do not respond to probes.
    pub unreachable: BTreeSet<Subnet>,
    /// Those of them that have been unreachable for too long to wait for.
    #[serde(default)]
    pub lost: BTreeSet<Subnet>,
    /// The machines that lose packets or keep failing.
    #[serde(default)]
    pub unreliable: BTreeSet<Subnet>,
    /// The ready replicas of other machines, where that is newer than their records.
    #[serde(default)]
    pub announcements: BTreeMap<Subnet, Announcement>,
    /// The election for the floating IP.
    #[serde(default)]
    pub floating: Floating,
}

/// The transport to another machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Tunnel {
    /// VXLAN inside WireGuard, with the peer's address and public key.
    WireGuard(IpAddr, String),
    /// Plain VXLAN.
    Cleartext(Ipv4Addr),
    /// None, with the reason.
    Blocked(String),
}

impl Tunnel {
    /// Chooses the transport between two machines. Both come to the same result.
    pub fn choose(own: &Machine, peer: &Machine) -> Self {
        if own.range != peer.range {
            return Self::Blocked(format!("its network.range is {}; expected {}", peer.range, own.range));
        }
        if let (Some(_), Some(key)) = (&own.public_key, &peer.public_key) {
            return Self::WireGuard(peer.address, key.clone());
        }
        if !own.allows_cleartext || !peer.allows_cleartext {
            let which = if own.public_key.is_none() { "this" } else { "that" };
            return Self::Blocked(format!(
                "a cluster with a key requires WireGuard, which is missing or disabled on {which} machine; \
                 to allow unencrypted traffic, set network.encryption=off on all machines"
            ));
        }
        match (own.address, peer.address) {
            (IpAddr::V4(_), IpAddr::V4(address)) => Self::Cleartext(address),
            _ => Self::Blocked("a tunnel over IPv6 requires WireGuard".to_owned()),
        }
    }

    /// Whether to set a WireGuard peer's endpoint from its record. Otherwise the kernel keeps the address and port
    /// of the peer's last packet, which NAT may have changed. `applied` is this process's previous tunnel to it.
    pub fn resets_endpoint(&self, applied: Option<&Self>, is_reachable: bool) -> bool {
        !is_reachable || applied.is_some_and(|applied| applied != self)
    }

    /// The destination of VXLAN packets for the peer that owns `subnet`.
    pub fn destination(&self, subnet: Subnet) -> Option<Ipv4Addr> {
        match self {
            Self::WireGuard(..) => Some(subnet.wireguard()),
            Self::Cleartext(address) => Some(*address),
            Self::Blocked(_) => None,
        }
    }
}

impl State {
    /// The state of a machine without replicas.
    pub fn new(machine: Machine, subnet: Subnet, cluster: Cluster) -> Self {
        let (endpoints, peers, unreachable, announcements, floating) = Default::default();
        let (is_behind_nat, ports, lost, unreliable) = Default::default();
        Self {
            machine,
            subnet,
            endpoints,
            cluster,
            peers,
            is_behind_nat,
            ports,
            unreachable,
            lost,
            unreliable,
            announcements,
            floating,
        }
    }

    /// The subnets of this range that belong to a machine.
    pub fn allocated_subnets(&self) -> impl Iterator<Item = Subnet> {
        let others = self.peers.keys().filter(|subnet| self.machine.range.network().contains(&subnet.0));
        others.copied().chain([self.subnet])
    }

    /// Whether there is a tunnel to a machine.
    pub fn is_connected(&self, subnet: Subnet) -> bool {
        self.peers.get(&subnet).is_some_and(|tunnel| tunnel.destination(subnet).is_some())
    }

    /// The other machines to which there is a tunnel.
    pub fn connected(&self) -> impl Iterator<Item = Subnet> {
        self.peers.iter().filter_map(|(subnet, tunnel)| tunnel.destination(*subnet).map(|_| *subnet))
    }

    /// The connected machines that respond to probes.
    pub fn reachable(&self) -> impl Iterator<Item = Subnet> {
        self.connected().filter(|subnet| !self.unreachable.contains(subnet))
    }

    /// The endpoints of this machine and of the connected ones, with their unit names.
    pub fn all_endpoints(&self) -> impl Iterator<Item = (&String, &Endpoint)> {
        let remote = self.connected().filter_map(|subnet| {
            let endpoints = self.cluster.endpoints_of(&self.cluster.subnets.get(&subnet)?.id);
            Some(endpoints.iter().filter(move |(_, endpoint)| Subnet::of(endpoint.address) == subnet))
        });
        self.endpoints.iter().chain(remote.flatten())
    }

    /// Those that may get new connections: they are not about to stop, and the scheduler has not replaced them.
    pub fn live_endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        let is_live = |(unit, it): &(&String, &Endpoint)| {
            it.health != Health::Draining && !self.cluster.is_replaced(unit, it)
        };
        self.all_endpoints().filter(is_live).map(|it| it.1)
    }

    /// Each service's current configuration, and those that its replicas run.
    pub fn definitions(&self) -> impl Iterator<Item = (&Name, &Service)> {
        let running = self.all_endpoints().map(|(_, endpoint)| (&endpoint.service, &endpoint.definition));
        self.cluster.services.iter().chain(running)
    }

    /// Whether the machine that owns `address` responds to probes.
    pub fn is_reachable(&self, address: Ipv4Addr) -> bool {
        !self.unreachable.contains(&Subnet::of(address))
    }

    /// The latest known result of an endpoint's readiness check, if it has one.
    pub fn readiness(&self, endpoint: &Endpoint) -> Option<bool> {
        let announced = self.announcements.get(&Subnet::of(endpoint.address));
        endpoint.readiness.map(|stored| announced.map_or(stored, |it| it.contains(&ReplicaId::of(endpoint))))
    }

    /// The address of a service.
    pub fn service_address(&self, service: &Name) -> Option<Ipv4Addr> {
        self.machine.range.service_address(*self.cluster.addresses.get(service)?)
    }

    /// Adds an endpoint that is not yet healthy. A unit keeps the address that the store has for it, so
    /// other machines still reach a replica that restarts while the store is down. A stateful replica also
    /// keeps the address of its predecessor on this machine.
    ///
    /// # Errors
    /// If a port cannot be published, a route has no port, or the subnet is full.
    pub fn attach(
        &mut self,
        unit: &str,
        service: Name,
        definition: Service,
        AttachOptions { slot, has_readiness_check, hostname }: AttachOptions,
    ) -> Result<Ipv4Addr, String> {
        definition.network.ports.iter().try_for_each(check_port)?;
        if let Some(route) =
            definition.network.routes.iter().find(|route| route.is_proxied() && route.port.is_none())
        {
            return Err(format!("the route {} needs a port, because the image exposes none", route.url()));
        }
        let address = if definition.network.networks.is_empty() {
            self.subnet.gateway()
        } else {
            self.choose_address(unit, &service, slot)?
        };
        let (health, readiness) = (Health::Unhealthy, has_readiness_check.then_some(false));
        self.endpoints.insert(
            unit.to_owned(),
            Endpoint { address, health, readiness, slot, hostname, service, definition },
        );
        Ok(address)
    }

    fn choose_address(&self, unit: &str, service: &Name, slot: Option<u32>) -> Result<Ipv4Addr, String> {
        let stored = self.cluster.endpoints_of(&self.machine.id);
        let is_predecessor = |name: &String, it: &Endpoint| {
            slot.is_some() && (&it.service, it.slot) == (service, slot) && !self.endpoints.contains_key(name)
        };
        let (same, others): (Vec<_>, Vec<_>) = self
            .endpoints
            .iter()
            .chain(stored)
            .partition(|(name, it)| *name == unit || is_predecessor(name, it));
        let identity = slot.map_or(unit.to_owned(), |slot| format!("{service}/{slot}"));
        let previous = same.iter().map(|(_, endpoint)| endpoint.address);
        previous
            .filter(|address| Subnet::of(*address) == self.subnet && *address != self.subnet.gateway())
            .chain(self.subnet.replica_addresses(&identity))
            .find(|address| others.iter().all(|(_, endpoint)| endpoint.address != *address))
            .ok_or_else(|| format!("this machine has reached its limit of {} replicas", REPLICA_HOSTS.len()))
    }

    /// Changes an endpoint's health. Draining is final, so that a late health check cannot undo it.
    ///
    /// # Errors
    /// If the unit is not attached.
    pub fn set_health(&mut self, unit: &str, health: Health) -> Result<(), String> {
        let endpoint = self.endpoint(unit)?;
        if endpoint.health != Health::Draining {
            endpoint.health = health;
        }
        Ok(())
    }

    /// Records the result of an endpoint's readiness check.
    ///
    /// # Errors
    /// If the unit is not attached.
    pub fn set_readiness(&mut self, unit: &str, is_ready: bool) -> Result<(), String> {
        self.endpoint(unit).map(|endpoint| endpoint.readiness = Some(is_ready))
    }

    fn endpoint(&mut self, unit: &str) -> Result<&mut Endpoint, String> {
        self.endpoints.get_mut(unit).ok_or_else(|| format!("{unit} is not attached to the service network"))
    }

    /// Whether the store has the unit's current endpoint.
    pub fn is_published(&self, unit: &str) -> bool {
        self.endpoints.get(unit) == self.cluster.endpoints_of(&self.machine.id).get(unit)
    }
}

fn check_port(port: &PublishedPort) -> Result<(), String> {
    let reason = match (port.published, port.protocol, port.address) {
        (WIREGUARD_PORT..=DNS_PORT, Protocol::Udp, _) | (DNS_PORT, Protocol::Tcp, _) => {
            "the service network uses it"
        }
        (_, _, Some(IpAddr::V6(address))) if !address.is_unspecified() && !address.is_loopback() => {
            "expected an IPv4 address"
        }
        _ => return Ok(()),
    };
    Err(format!("cannot publish port {}: {reason}", port.published))
}
