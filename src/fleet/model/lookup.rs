//! Queries about a few units: the keys that they need, and the API's batch messages.
//!
//! The engine publishes what a unit's own keys do not tell: why it waits, and its machine while that reports no
//! state. These records have the engine's lease, so they end with it.

use std::collections::BTreeSet;

use proa_base::ids::MachineId;
use serde::{Deserialize, Serialize};

use crate::api::{self, Machine, Unit, UnitState};
use crate::cluster::Cluster;
use crate::engine::reasons;
use crate::registry::Key;
use crate::requirements::Requirements;
use crate::service::records::{CatalogKey, replica_key};
use crate::service::{is_default, volumes::pin_id};
use crate::unit_file::{UnitFile, UnitHash};
use crate::unit_name::UnitName;

/// Most units in one batch request. Their changes fit into a few transactions.
pub const MAX_BATCH_UNITS: usize = 250;

/// The form of unit files in a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Files {
    /// All options.
    Whole,
    /// A [`Summary`].
    Summarized,
}

/// The properties of a unit file that lists show.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The file's hash.
    pub hash: UnitHash,
    /// Its `Description=`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub description: Option<String>,
    /// Its `Global=`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub global: bool,
}

impl Summary {
    pub(crate) fn new(file: &UnitFile, hash: UnitHash, global: bool) -> Self {
        Self { hash, description: file.description().map(str::to_owned), global }
    }
}

impl Unit {
    /// The summary of its file, in whichever form the server has sent that.
    pub fn summarize(&self) -> Option<Summary> {
        self.summary.clone().or_else(|| {
            let file = UnitFile::from_options(&self.options).ok()?;
            let asks = self.name.parse().ok().and_then(|name| Requirements::of(&name, &file).ok());
            Some(Summary::new(&file, file.hash(), asks.is_some_and(|asks| asks.global)))
        })
    }

    /// Whether its file has `Global=true`.
    pub fn is_global(&self) -> bool {
        self.summarize().is_some_and(|summary| summary.global)
    }
}

/// One item of the response to `GET /lookup`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnitReport {
    /// The unit, if it exists.
    pub unit: Option<Unit>,
    /// Its states, which outlast it until it has stopped.
    pub states: Vec<UnitState>,
    /// The ID and address of its machine.
    pub machine: Option<Machine>,
}

/// One report for each name.
pub fn reports(cluster: &Cluster, names: &[UnitName], files: Files) -> Vec<UnitReport> {
    let reasons = reasons(cluster);
    let report = |name| {
        let unit = api::describe(cluster, name, reasons.get(name), files);
        let machine = unit.as_ref().and_then(|unit| {
            let primary_ip = cluster.machine_ip(unit.machine_id.parse().ok()?)?.to_string();
            Some(Machine { id: unit.machine_id.clone(), primary_ip, ..Machine::default() })
        });
        UnitReport { unit, states: api::states_of(cluster, name), machine }
    };
    names.iter().map(report).collect()
}

/// The keys that a unit's name determines, besides its states.
pub fn own_keys(name: &UnitName) -> impl Iterator<Item = Key> + use<> {
    let replica = replica_key(name).map(|(service, number)| CatalogKey::Replica(service, number).into());
    [Key::Unit(name.clone()), Key::Pending(name.clone())].into_iter().chain(replica)
}

/// The keys that a unit's known records refer to. Reading them may reveal more.
pub fn referenced_keys(cluster: &Cluster, name: &UnitName) -> Vec<Key> {
    let mut keys = Vec::from_iter(replica_key(name).map(|(service, _)| CatalogKey::Service(service).into()));
    keys.extend(cluster.known_unit(name).map(|known| Key::Body(known.record.hash)));
    if cluster.requirements(name).is_some_and(|asks| asks.pin) {
        keys.push(CatalogKey::Volume(pin_id(name)).into());
    }
    // Any machine can answer for a global unit. Other units are on one or two.
    let has_file = cluster.unit_file(name).is_some();
    let limit =
        if has_file && cluster.requirements(name).is_none_or(|asks| !asks.global) { usize::MAX } else { 2 };
    let reporting = cluster.states().get(name).into_iter().flat_map(|on| on.keys().copied()).take(limit);
    let silent =
        cluster.pending().get(name).into_iter().flat_map(|it| &it.machines).flat_map(|id| id.parse());
    let mut machines: BTreeSet<_> = reporting.chain(silent).collect();
    if let Some((service, replica)) = cluster.catalog().replica(name) {
        machines.insert(replica.machine);
        keys.push(CatalogKey::Version(service.clone(), replica.version).into());
    }
    keys.extend(failed_on(cluster, name).map(Key::Machine));
    for &id in &machines {
        keys.extend([Key::Schedule(id, name.clone()), Key::Machine(id)]);
        keys.extend((machines.len() > 1).then_some(Key::Cordon(id)));
    }
    keys
}

/// The machine of the replica that failed a service's last deployment or run, if `unit` is that replica.
pub fn failed_on(cluster: &Cluster, unit: &UnitName) -> Option<MachineId> {
    let (catalog, name) = (cluster.catalog(), unit.prefix().parse().ok()?);
    // A failed release removes a service that it has added.
    let of_releases = catalog.releases.values().rev().filter_map(|it| Some(&it.failure.as_ref()?.1));
    let mut failures = catalog
        .services
        .get(&name)
        .into_iter()
        .flat_map(|it| it.failure.iter().chain(it.runs.iter().flat_map(|it| &it.failure)))
        .chain(of_releases);
    failures.find_map(|it| it.replica.as_ref().filter(|(failed, _)| failed == unit))?.1.parse().ok()
}
