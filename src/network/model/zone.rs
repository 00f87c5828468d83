//! The names that the replicas of one machine can resolve.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use proa_fleet_model::service::{name::Name, network::Network};
use serde::{Deserialize, Serialize};

use crate::{
    records::{Endpoint, Service},
    state::State,
};

/// The DNS server's data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Zone {
    clients: BTreeMap<Ipv4Addr, Service>,
    /// The clients for which their own service's names resolve to themselves.
    own_names: BTreeMap<Ipv4Addr, OwnName>,
    /// Addresses by network, lower-case name and stack.
    networks: BTreeMap<String, BTreeMap<String, Stacks>>,
    /// The first three octets of the subnets, reversed as in `in-addr.arpa`.
    reverse: BTreeSet<String>,
}

/// As under Compose, a server can bind its service's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct OwnName {
    service_address: Ipv4Addr,
    /// Without siblings, the service address is left out, because some servers bind every address of a name.
    has_siblings: bool,
}

/// Stands for the slot in the name of an absent replica. That name has no address, and is not forwarded: an
/// upstream server could delay the response, or know another host of that name.
const ANY_SLOT: &str = "#";

type Stacks = BTreeMap<String, BTreeSet<Ipv4Addr>>;

/// The result of a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resolution {
    /// The name exists and has these addresses.
    Addresses(BTreeSet<Ipv4Addr>),
    /// The name is the client's own. It has the client's address, which must come first, and these.
    Own(Ipv4Addr, BTreeSet<Ipv4Addr>),
    /// The name does not exist.
    Unknown,
    /// The query goes to these servers, or to the machine's if there are none.
    Forward(Vec<IpAddr>),
    /// The client is not a replica.
    Refused,
}

/// The newest endpoint of each stateful service's slots. A lost machine's record outlasts the start of a replacement.
fn slots(state: &State) -> BTreeMap<(&Name, u32), &Endpoint> {
    let mut stateful: Vec<_> = state.all_endpoints().filter(|(_, it)| it.slot.is_some()).collect();
    // The units of a service differ only in their numbers. Of equal keys, the map keeps the last.
    stateful.sort_by_key(|(unit, _)| (unit.len(), *unit));
    stateful.into_iter().filter_map(|(_, it)| Some(((&it.service, it.slot?), it))).collect()
}

/// The name with [`ANY_SLOT`] in place of the number that ends its first label.
fn without_slot(name: &str) -> Option<String> {
    let (label, domain) = name.split_at(name.find('.').unwrap_or(name.len()));
    let (service, _) = label.rsplit_once('-').filter(|(_, slot)| slot.parse::<u32>().is_ok())?;
    Some(format!("{service}-{ANY_SLOT}{domain}"))
}

impl Zone {
    /// The zone of one machine.
    pub fn plan(state: &State) -> Self {
        let mut zone = Self::default();
        for endpoint in state.endpoints.values() {
            zone.clients.insert(endpoint.address, endpoint.definition.clone());
            let names = endpoint.definition.network.networks.keys();
            zone.networks.extend(names.map(|name| (name.clone(), BTreeMap::new())));
            // With a readiness check, the name must lead to a ready replica, such as a database's primary.
            if let (Some(service_address), None) =
                (state.service_address(&endpoint.service), endpoint.readiness)
            {
                let has_siblings = !state.cluster.single.contains(&endpoint.service);
                zone.own_names.insert(endpoint.address, OwnName { service_address, has_siblings });
            }
        }
        for (name, definition) in state.definitions() {
            zone.add("", definition, state.service_address(name));
            zone.add("tasks.", definition, None);
            zone.add_replica(definition, ANY_SLOT, None);
        }
        // Includes unhealthy replicas: members of a clustered application become healthy by finding each other.
        for endpoint in state.live_endpoints() {
            if state.is_reachable(endpoint.address) {
                zone.add("tasks.", &endpoint.definition, Some(endpoint.address));
                if endpoint.slot.is_none() {
                    zone.add_hostname(endpoint);
                }
            }
        }
        for ((_, slot), endpoint) in slots(state) {
            zone.add_replica(&endpoint.definition, &slot.to_string(), Some(endpoint.address));
            zone.add_hostname(endpoint);
        }
        let subnets = state.cluster.subnets.keys().map(|subnet| subnet.0.octets());
        zone.reverse = subnets.map(|[a, b, c, _]| format!("{c}.{b}.{a}.in-addr.arpa")).collect();
        zone
    }

    fn add(&mut self, prefix: &str, service: &Service, address: Option<Ipv4Addr>) {
        for (network, attachment) in &service.network.networks {
            for name in &attachment.names {
                self.insert(network, &format!("{prefix}{name}"), service, address);
            }
        }
    }

    fn add_replica(&mut self, service: &Service, slot: &str, address: Option<Ipv4Addr>) {
        for network in service.network.networks.keys() {
            for name in &service.network.replica_names {
                self.insert(network, &format!("{name}-{slot}"), service, address);
            }
        }
    }

    /// A host name that all replicas share is among the service's names already.
    fn add_hostname(&mut self, Endpoint { address, hostname, definition, .. }: &Endpoint) {
        let Some(name) = hostname.as_deref().map(str::to_ascii_lowercase) else { return };
        for (network, _) in definition.network.networks.iter().filter(|(_, it)| !it.names.contains(&name)) {
            self.insert(network, &name, definition, Some(*address));
        }
    }

    fn insert(
        &mut self,
        network: &str,
        name: &str,
        Service { stack, .. }: &Service,
        address: Option<Ipv4Addr>,
    ) {
        let Some(names) = self.networks.get_mut(network) else { return };
        for name in [name.to_owned(), format!("{name}.{stack}.internal")] {
            let stacks = names.entry(name.to_ascii_lowercase()).or_default();
            stacks.entry(stack.to_string()).or_default().extend(address);
        }
    }

    /// Looks up a lower-case name without a final dot. On a shared network, the client's own stack takes
    /// precedence, because many stacks have a `db`.
    pub fn resolve(&self, client: Ipv4Addr, name: &str) -> Resolution {
        let Some(Service { stack, network: Network { networks, dns, .. } }) = self.clients.get(&client)
        else {
            return Resolution::Refused;
        };
        let absent = without_slot(name);
        let found = [Some(name), absent.as_deref()].into_iter().flatten().flat_map(|name| {
            networks.keys().filter_map(move |network| self.networks.get(network)?.get(name)).flatten()
        });
        let (own, others): (Vec<_>, Vec<_>) = found.partition(|(owner, _)| *owner == stack.as_str());
        let found = if own.is_empty() { others } else { own };
        if !found.is_empty() {
            let mut addresses: BTreeSet<_> =
                found.into_iter().flat_map(|(_, addresses)| addresses).copied().collect();
            if let Some(own) =
                self.own_names.get(&client).filter(|it| addresses.contains(&it.service_address))
            {
                addresses.retain(|address| own.has_siblings || *address != own.service_address);
                return Resolution::Own(client, addresses);
            }
            return Resolution::Addresses(addresses);
        }
        // Servers look up their clients, and would wait for an upstream server that cannot know them.
        let is_reverse = name.split_once('.').is_some_and(|(_, parent)| self.reverse.contains(parent));
        if is_reverse || networks.values().all(|network| network.internal) {
            return Resolution::Unknown;
        }
        Resolution::Forward(dns.clone())
    }
}
