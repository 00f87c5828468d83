//! netd's records in the store, as JSON under [`PREFIX`].
//!
//! | Key | Value | Writer |
//! |---|---|---|
//! | `subnets/<network address>` | [`Machine`] | that machine |
//! | `endpoints/<machine>/<unit>` | [`Endpoint`] | that machine |
//! | `addresses/<service>` | the offset of the service address in the range | any machine |
//!
//! No record has a lease: an outage of the store or of netd must not remove a route.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use proa_fleet_model::service::{name::Name, network::Network, records::replica_key};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    range::{Range, Subnet},
    rotation::Listener,
};

/// The prefix of all of netd's keys.
pub const PREFIX: &str = "/proa/network/";

/// The owner of a subnet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Machine {
    /// The machine ID.
    pub id: String,
    /// The outer address of its tunnels.
    pub address: IpAddr,
    /// Its `network.range`.
    pub range: Range,
    /// Its WireGuard public key in base64, which is new after each boot.
    pub public_key: Option<String>,
    /// Whether it exchanges unencrypted traffic.
    pub allows_cleartext: bool,
    /// One HMAC of its ID and public key for each cluster key that it has.
    pub tags: Vec<String>,
    /// Its `network.floating-ip`, if that is on one of its networks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub floating_ip: Option<Ipv4Addr>,
    /// The published ports that it does not forward, because one of its programs listens on them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ports_in_use: BTreeSet<Listener>,
    /// Always true. Version 0.2 probes all machines if one lacks it.
    #[serde(default)]
    pub supports_sparse: bool,
}

/// The part of fleetd's service record that netd reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// The stack.
    pub stack: Name,
    /// Networks, names and ports.
    #[serde(default)]
    pub network: Network,
}

/// The part of fleetd's service record that describes its deployment.
#[derive(Deserialize)]
struct Deployment {
    target: u32,
    stable: Option<u32>,
    replicas: Option<u32>,
    global: Option<bool>,
    #[serde(default)]
    replaced: BTreeSet<u32>,
}

/// A replica's health.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// Starting, or failing its health check.
    Unhealthy,
    /// Passing its health check.
    Healthy,
    /// About to stop.
    Draining,
}

/// An attached replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredEndpoint", into = "StoredEndpoint")]
pub struct Endpoint {
    /// Its address; that of its machine if it has no networks.
    pub address: Ipv4Addr,
    /// Its health.
    pub health: Health,
    /// The result of its readiness check, if it has one. [`crate::state::State::readiness`] may be newer.
    pub readiness: Option<bool>,
    /// Its slot, if its service is stateful.
    pub slot: Option<u32>,
    /// Its container's host name.
    pub hostname: Option<String>,
    /// Its service.
    pub service: Name,
    /// The configuration of the version that it runs.
    pub definition: Service,
}

/// The stored form of an [`Endpoint`]. Releases without readiness checks read only `health`, and `draining` is
/// the one value for which they never send traffic.
#[derive(Serialize, Deserialize)]
struct StoredEndpoint {
    address: Ipv4Addr,
    health: Health,
    service: Name,
    definition: Service,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    readiness: Option<StoredReadiness>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    slot: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    hostname: Option<String>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct StoredReadiness {
    ready: bool,
    /// The actual health.
    health: Health,
}

impl From<Endpoint> for StoredEndpoint {
    fn from(Endpoint { address, health, readiness, slot, hostname, service, definition }: Endpoint) -> Self {
        Self {
            address,
            health: if readiness == Some(false) { Health::Draining } else { health },
            service,
            definition,
            readiness: readiness.map(|ready| StoredReadiness { ready, health }),
            slot,
            hostname,
        }
    }
}

impl From<StoredEndpoint> for Endpoint {
    fn from(
        StoredEndpoint { address, health, service, definition, readiness, slot, hostname }: StoredEndpoint,
    ) -> Self {
        let health = readiness.map_or(health, |it| it.health);
        Self { address, health, readiness: readiness.map(|it| it.ready), slot, hostname, service, definition }
    }
}

/// The endpoints of one machine, by unit name.
pub type Endpoints = BTreeMap<String, Endpoint>;

/// A copy of the records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// The store revision up to which all changes under [`PREFIX`] are included.
    pub revision: i64,
    /// The revision of the latest known change under [`PREFIX`]. Every machine's `revision` will reach it.
    pub last_change: i64,
    /// The owners of the subnets.
    pub subnets: BTreeMap<Subnet, Machine>,
    /// The endpoints by machine ID.
    pub endpoints: BTreeMap<String, Endpoints>,
    /// The offsets of the service addresses.
    pub addresses: BTreeMap<Name, u32>,
    /// fleetd's services.
    pub services: BTreeMap<Name, Service>,
    /// The services whose current version has not completed its deployment.
    #[serde(default)]
    pub deploying: BTreeSet<Name>,
    /// The services that are known to have one replica, except during its replacement.
    #[serde(default)]
    pub single: BTreeSet<Name>,
    /// The instance numbers of each service that were replaced while their machines may not have heard it.
    #[serde(default)]
    pub replaced: BTreeMap<Name, BTreeSet<u32>>,
}

impl Cluster {
    /// Records a put, or a delete if `value` is `None`. `key` has no prefix. Unknown keys are ignored,
    /// because a later release may add some.
    ///
    /// # Errors
    /// If the record is invalid. It then counts as absent.
    pub fn update(&mut self, key: &str, value: Option<&[u8]>) -> serde_json::Result<()> {
        match key.split('/').collect::<Vec<_>>()[..] {
            ["subnets", subnet] => set(&mut self.subnets, subnet, value),
            ["addresses", service] => set(&mut self.addresses, service, value),
            ["services", service] => {
                let name: Name = serde_json::from_value(service.into())?;
                self.deploying.remove(&name);
                self.single.remove(&name);
                self.replaced.remove(&name);
                if let Some(it) = value.and_then(|value| serde_json::from_slice::<Deployment>(value).ok()) {
                    self.deploying.extend((it.stable != Some(it.target)).then(|| name.clone()));
                    self.replaced.extend((!it.replaced.is_empty()).then(|| (name.clone(), it.replaced)));
                    self.single.extend((it.replicas == Some(1) && it.global == Some(false)).then_some(name));
                }
                set(&mut self.services, service, value)
            }
            ["endpoints", machine, unit] => {
                let endpoints = self.endpoints.entry(machine.to_owned()).or_default();
                let result = set(endpoints, unit, value);
                if endpoints.is_empty() {
                    self.endpoints.remove(machine);
                }
                result
            }
            _ => Ok(()),
        }
    }

    /// The endpoints whose names must resolve after a reboot without the store. None of them gets a service's
    /// traffic, unless its machine announces that it is ready.
    pub fn stateful_endpoints(&self) -> BTreeMap<String, Endpoints> {
        let mut kept = BTreeMap::<_, Endpoints>::new();
        for (machine, endpoints) in &self.endpoints {
            for (unit, endpoint) in endpoints.iter().filter(|(_, it)| it.slot.is_some()) {
                let health = if endpoint.readiness.is_some() { Health::Unhealthy } else { Health::Draining };
                let endpoint =
                    Endpoint { health, readiness: endpoint.readiness.map(|_| false), ..endpoint.clone() };
                kept.entry(machine.clone()).or_default().insert(unit.clone(), endpoint);
            }
        }
        kept
    }

    /// Whether the scheduler has replaced a unit, whatever its machine has published.
    pub fn is_replaced(&self, unit: &str, endpoint: &Endpoint) -> bool {
        self.replaced.get(&endpoint.service).is_some_and(|numbers| {
            let number = unit.parse().ok().and_then(|it| replica_key(&it));
            number.is_some_and(|(_, it)| numbers.contains(&it))
        })
    }

    /// The stored endpoints of a machine.
    pub fn endpoints_of(&self, machine: &str) -> &Endpoints {
        static NONE: Endpoints = Endpoints::new();
        self.endpoints.get(machine).unwrap_or(&NONE)
    }
}

fn set<K: Ord + DeserializeOwned, V: DeserializeOwned>(
    map: &mut BTreeMap<K, V>,
    key: &str,
    value: Option<&[u8]>,
) -> serde_json::Result<()> {
    let key = serde_json::from_value(key.into())?;
    map.remove(&key);
    if let Some(value) = value {
        map.insert(key, serde_json::from_slice(value)?);
    }
    Ok(())
}
