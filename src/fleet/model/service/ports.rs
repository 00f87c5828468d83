//! The allocation of published ports and routes, each of which belongs to one service in the whole cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;

use super::catalog::Catalog;
use super::name::Name;
use super::network::{Network, Protocol, PublishedPort};
use super::route::{PROXY_PORTS, Route};
use super::spec::Stack;

/// Ports that the cluster chooses from: Swarm's range, below the kernel's ephemeral ports.
pub(super) const DYNAMIC: RangeInclusive<u16> = 30_000..=32_767;
const SSH_PORT: u16 = 22;

/// The default ports of the store, fleetd, netd, proad and podman's resolver. Forwarding them would break the cluster.
fn is_reserved(port: &PublishedPort) -> bool {
    match port.protocol {
        Protocol::Tcp => matches!(port.published, 2379 | 2380 | 2386..=2388 | 4001 | 20053 | 49153),
        Protocol::Udp => matches!(port.published, 2382..=2386 | 20053),
    }
}

type Owner<'a> = (&'a Name, Option<IpAddr>);

pub(super) struct Ports<'a> {
    catalog: &'a Catalog,
    owners: BTreeMap<(u16, Protocol), Vec<Owner<'a>>>,
    /// The owners of routes, by URL.
    routes: BTreeMap<String, &'a Name>,
    /// Ports that the submitted services have or ask for, which are not chosen dynamically.
    requested: BTreeSet<u16>,
}

impl<'a> Ports<'a> {
    /// The ports of the services that a submission neither replaces nor removes.
    pub fn of(catalog: &'a Catalog, stack: &Stack, removed: &[&Name]) -> Self {
        let mut ports =
            Self::except(catalog, |name| stack.services.contains_key(name) || removed.contains(&name));
        let current = stack.services.keys().filter_map(|name| Some(&catalog.services.get(name)?.network));
        let networks = stack.services.values().map(|it| &it.spec.network).chain(current);
        ports.requested = networks.flat_map(|network| &network.ports).map(|port| port.published).collect();
        ports
    }

    /// The ports of all other services, including those that a rollback would need again.
    pub fn except(catalog: &'a Catalog, is_excepted: impl Fn(&Name) -> bool) -> Self {
        let mut owners: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let mut routes = BTreeMap::new();
        for (name, service) in catalog.services.iter().filter(|(name, _)| !is_excepted(name)) {
            let numbers = service.stable.into_iter().chain([service.target]);
            for network in numbers.filter_map(|it| Some(&catalog.version(name, it)?.spec.network)) {
                for port in &network.ports {
                    owners.entry((port.published, port.protocol)).or_default().push((name, port.address));
                }
                routes.extend(network.routes.iter().map(|route| (route.url(), name)));
            }
        }
        Self { catalog, owners, routes, requested: BTreeSet::new() }
    }

    /// Gives a service its ports and routes, and chooses the ports that are 0. The error is for users.
    pub fn claim(&mut self, service: &'a Name, network: &mut Network) -> Result<(), String> {
        for port in &mut network.ports {
            if port.published == 0 {
                port.published = self.choose(service, port).ok_or("no free port is left to publish")?;
            }
            let key = (port.published, port.protocol);
            if is_reserved(port) || self.takes_ssh(service, port) {
                return Err(format!(
                    "port {} is used by the machines themselves; publish another one",
                    key.0
                ));
            }
            let specific = |address: Option<IpAddr>| address.filter(|address| !address.is_unspecified());
            let collides = |(owner, address): &&Owner| {
                *owner != service
                    && specific(*address).zip(specific(port.address)).is_none_or(|(a, b)| a == b)
            };
            let owners = self.owners.entry(key).or_default();
            if let Some((owner, _)) = owners.iter().find(collides) {
                return Err(format!("port {} is already published by {owner}; publish another one", key.0));
            }
            owners.push((service, port.address));
        }
        self.claim_routes(service, &network.routes)
    }

    /// sshd listens only while a user has a key, so the machines may not notice the conflict in time. A service
    /// that an earlier release has given the port keeps it.
    fn takes_ssh(&self, service: &Name, port: &PublishedPort) -> bool {
        let is_ssh = |port: &PublishedPort| (port.published, port.protocol) == (SSH_PORT, Protocol::Tcp);
        let current = self.catalog.services.get(service);
        is_ssh(port) && !current.is_some_and(|it| it.network.ports.iter().any(is_ssh))
    }

    fn claim_routes(&mut self, service: &'a Name, routes: &[Route]) -> Result<(), String> {
        for route in routes {
            if let Some(owner) = self.routes.insert(route.url(), service) {
                return Err(format!("{} is already routed to {owner}", route.url()));
            }
        }
        let publisher = |port| Some((port, self.owners.get(&(port, Protocol::Tcp))?.first()?.0));
        match PROXY_PORTS.into_iter().find_map(publisher).zip(self.routes.values().next()) {
            Some(((port, owner), routed)) => Err(format!(
                "{owner} publishes port {port}, which the routes of {routed} need; give {owner} a route or another port"
            )),
            None => Ok(()),
        }
    }

    fn choose(&self, service: &Name, port: &PublishedPort) -> Option<u16> {
        let current = self.catalog.services.get(service).into_iter().flat_map(|it| &it.network.ports);
        let kept =
            current.filter(|old| PublishedPort { published: 0, ..**old } == *port).map(|old| old.published);
        let fresh = DYNAMIC.filter(|number| !self.requested.contains(number));
        let mut candidates = kept.filter(|number| DYNAMIC.contains(number)).chain(fresh);
        candidates.find(|number| !self.owners.contains_key(&(*number, port.protocol)))
    }
}
