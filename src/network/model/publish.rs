//! The writes that bring the store up to date with this machine.

use std::collections::BTreeSet;

use serde::Serialize;

use crate::{
    range::{Range, Subnet},
    records::{Cluster, Endpoints, Machine},
};

/// Writes of one kind per transaction. Three kinds stay below the store's default limit of 128.
const BATCH: usize = 40;

/// The records that this machine should have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Desired {
    /// The machine.
    pub machine: Machine,
    /// The subnet that it already uses.
    pub subnet: Option<Subnet>,
    /// Its endpoints.
    pub endpoints: Endpoints,
}

/// A transaction. Its keys are relative to [`crate::records::PREFIX`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transaction {
    /// Prefixes under which no key may have been written after [`Cluster::revision`].
    pub unchanged: Vec<String>,
    /// Keys of fleetd's registry, without its prefix, that must not exist.
    pub unregistered: Vec<String>,
    /// Keys and their new values; `None` deletes.
    pub writes: Vec<(String, Option<String>)>,
}

impl Transaction {
    fn put(&mut self, key: String, value: &impl Serialize) {
        self.writes.push((key, Some(serde_json::to_string(value).expect("records have string keys"))));
    }
}

impl Desired {
    /// The subnet that the store has assigned to this machine, once the endpoints of an earlier boot are gone.
    pub fn assigned_subnet(&self, cluster: &Cluster) -> Option<Subnet> {
        let (subnet, _) = cluster.subnets.iter().find(|(_, machine)| **machine == self.machine)?;
        let is_current = |unit| self.endpoints.contains_key(unit);
        cluster.endpoints_of(&self.machine.id).keys().all(is_current).then_some(*subnet)
    }
}

/// The next transaction. It has no writes if the store is up to date.
pub fn plan(desired: &Desired, cluster: &Cluster) -> Transaction {
    let mut transaction = Transaction::default();
    plan_subnet(desired, cluster, &mut transaction);
    plan_addresses(desired, cluster, &mut transaction);
    let stored = cluster.endpoints_of(&desired.machine.id);
    let units: BTreeSet<_> = desired.endpoints.keys().chain(stored.keys()).collect();
    for unit in units.into_iter().filter(|unit| stored.get(*unit) != desired.endpoints.get(*unit)).take(BATCH)
    {
        let key = format!("endpoints/{}/{unit}", desired.machine.id);
        match desired.endpoints.get(unit) {
            Some(endpoint) => transaction.put(key, endpoint),
            None => transaction.writes.push((key, None)),
        }
    }
    transaction
}

fn plan_subnet(desired: &Desired, cluster: &Cluster, transaction: &mut Transaction) {
    let own = &desired.machine;
    let stored = cluster.subnets.iter().find(|(_, machine)| machine.id == own.id);
    let mut candidates = desired.subnet.into_iter().chain(own.range.subnets(&own.id));
    let free = || candidates.find(|subnet| !cluster.subnets.contains_key(subnet));
    let Some(subnet) = stored.map(|(subnet, _)| *subnet).or_else(free) else { return };
    let key = format!("subnets/{}", subnet.0);
    match stored {
        Some((_, machine)) if machine == own => return,
        Some((_, machine)) if machine.range != own.range => transaction.writes.push((key.clone(), None)),
        Some(_) | None => transaction.put(key.clone(), own),
    }
    transaction.unchanged.push(key);
}

fn plan_addresses(desired: &Desired, cluster: &Cluster, transaction: &mut Transaction) {
    let endpoints = cluster.endpoints.values().flatten().chain(&desired.endpoints);
    let mut needed: BTreeSet<_> = endpoints.map(|(_, endpoint)| &endpoint.service).collect();
    let attached = cluster.services.iter().filter(|(_, service)| service.network.needs_netd());
    needed.extend(attached.map(|(name, _)| name));
    let before = transaction.writes.len();

    let mut used: BTreeSet<u32> = cluster.addresses.values().copied().collect();
    for service in needed.iter().filter(|name| !cluster.addresses.contains_key(name)).take(BATCH) {
        if let Some(offset) = Range::service_offsets(service.as_str()).find(|offset| used.insert(*offset)) {
            transaction.put(format!("addresses/{service}"), &offset);
        }
    }
    let is_unused = |name: &&_| !needed.contains(name) && !cluster.services.contains_key(*name);
    for service in cluster.addresses.keys().filter(is_unused).take(BATCH) {
        // Services arrive through another watch, which may lag.
        transaction.unregistered.push(format!("services/{service}"));
        transaction.writes.push((format!("addresses/{service}"), None));
    }
    if transaction.writes.len() > before {
        transaction.unchanged.push("addresses/".to_owned());
    }
}

/// The records of an unreachable machine that have expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// Its endpoints. It publishes them again if it returns.
    Endpoints,
    /// Its subnet as well.
    Subnet,
}

/// Deletes expired records, provided that fleetd has lost the machine too.
pub fn plan_expiry(subnet: Subnet, expiry: Expiry, cluster: &Cluster) -> Transaction {
    let Some(Machine { id, .. }) = cluster.subnets.get(&subnet) else { return Transaction::default() };
    let key = format!("subnets/{}", subnet.0);
    let units = cluster.endpoints_of(id).keys().take(BATCH);
    let mut writes: Vec<_> = units.map(|unit| (format!("endpoints/{id}/{unit}"), None)).collect();
    if writes.is_empty() && expiry == Expiry::Subnet {
        writes.push((key.clone(), None));
    }
    Transaction { unchanged: vec![key], unregistered: vec![format!("machines/{id}")], writes }
}
