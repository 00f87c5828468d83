//! The effect that a draining machine's reboot would have on the units that are still there.
//!
//! locksmithd decides with this report; see `proa_update_model::reboot::disruption`.

use std::collections::{BTreeMap, BTreeSet};

use proa_base::ids::MachineId;
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::cordon::Remaining;
use crate::registry::DesiredState;
use crate::service::observation::{Health, Observation};
use crate::service::records::{Phase, unit_name};
use crate::service::{name::Name, stateful};
use crate::unit_name::UnitName;

/// The report on one machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Disruption {
    /// The size of the cluster, including cordoned machines that are down.
    pub machines: usize,
    /// Whether every remaining unit is stuck, and is either bound to the machine or redundant.
    pub is_settled: bool,
    /// The workloads that are healthy here and also scheduled elsewhere.
    pub workloads: Vec<Workload>,
    /// The other replicas of the stateful services that run here.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<Peer>,
}

/// A replica of a stateful service that also has one on the draining machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Peer {
    /// Its name, such as `shop-db-2`.
    pub name: String,
    /// Its machine's ID; empty if it has none.
    pub machine: String,
    /// Whether the shutdown must wait until it is healthy.
    pub is_awaited: bool,
    /// Whether the healthy replicas on other machines are a majority of the service.
    pub has_majority: bool,
}

/// A service, a global unit, or the instances of a template.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Workload {
    /// Its name.
    pub name: String,
    /// Whether it is a service.
    pub is_service: bool,
    /// The number of other machines that it is scheduled on.
    pub peers: usize,
    /// The number of those on which it is healthy.
    pub healthy: usize,
    /// The cordoned ones, and whether it is healthy there.
    pub cordoned: BTreeMap<String, bool>,
}

/// The report on `machine`, whose drain still waits for `remaining`.
pub fn disruption(cluster: &Cluster, machine: MachineId, remaining: &[Remaining]) -> Disruption {
    let (mut is_settled, mut workloads) = (true, BTreeMap::new());
    for unit in cluster.schedule().get(&machine).into_iter().flat_map(BTreeMap::keys) {
        let (workload, is_healthy_here) =
            workloads.entry(family(unit)).or_insert_with(|| (workload(cluster, unit, machine), false));
        *is_healthy_here |= is_healthy(cluster, unit, machine);
        if let Some(waiting) = remaining.iter().find(|it| it.name == unit.as_str()) {
            is_settled &= !waiting.reason.is_empty() && may_stop(cluster, unit, workload);
        }
    }
    let down = cluster.cordons().keys().filter(|id| !cluster.machines().contains_key(id));
    let affected = workloads.into_values().filter(|(it, is_healthy_here)| *is_healthy_here && it.peers > 0);
    let machines = cluster.machines().len() + down.count();
    let replicas = cluster.catalog().replicas_on.get(&machine).into_iter().flatten();
    let services: BTreeSet<&Name> = replicas.map(|(service, _)| service).collect();
    let peers = services.into_iter().flat_map(|service| peers(cluster, service, machine)).collect();
    Disruption { machines, is_settled, workloads: affected.map(|(it, _)| it).collect(), peers }
}

/// A working replica waits for all its peers. One that is down loses nothing, unless it is down only until a peer
/// has started.
fn peers(cluster: &Cluster, service: &Name, machine: MachineId) -> Vec<Peer> {
    let (own, others): (Vec<_>, Vec<_>) =
        stateful::members(cluster, service).into_iter().partition(|it| it.machine == Some(machine));
    let Some(own) = own.first() else { return Vec::new() };
    let has_majority = 2 * others.iter().filter(|it| it.is_available).count() > others.len() + 1;
    let peer = |it: stateful::Member| Peer {
        has_majority,
        name: stateful::replica_name(service, it.slot),
        machine: it.machine.map(|id| id.to_string()).unwrap_or_default(),
        is_awaited: match own.health {
            Health::Healthy => !it.is_available,
            Health::Unhealthy => {
                matches!(it.health, Health::Pending | Health::Starting)
                    && it.machine.is_some_and(|id| cluster.machines().contains_key(&id))
            }
            _ => false,
        },
    };
    others.into_iter().map(peer).collect()
}

fn family(unit: &UnitName) -> UnitName {
    unit.template().unwrap_or_else(|| unit.clone())
}

fn is_healthy(cluster: &Cluster, unit: &UnitName, machine: MachineId) -> bool {
    Observation::of(cluster, unit, machine).health == Health::Healthy
}

/// Whether a stuck unit need not wait for another machine to come back. Of a template's instances, only those
/// that are spread out, and their sidekicks, are assumed to stand in for each other.
fn may_stop(cluster: &Cluster, unit: &UnitName, workload: &Workload) -> bool {
    if workload.is_service {
        return workload.healthy > 0;
    }
    cluster.units().get(unit).and_then(|it| it.requirements.as_ref().ok()).is_some_and(|it| {
        it.machine_id.is_some()
            || (workload.healthy > 0 && !(it.conflicts.is_empty() && it.machine_of.is_empty()))
    })
}

fn workload(cluster: &Cluster, unit: &UnitName, machine: MachineId) -> Workload {
    let mut peers: BTreeMap<MachineId, bool> = BTreeMap::new();
    for (sibling, id) in placements(cluster, unit).into_iter().filter(|(_, id)| *id != machine) {
        *peers.entry(id).or_default() |= is_healthy(cluster, &sibling, id);
    }
    let service = cluster.catalog().replica(unit).map(|(service, _)| service);
    let cordoned = peers.iter().filter(|(id, _)| cluster.cordons().contains_key(id));
    Workload {
        name: service.map_or_else(|| family(unit).to_string(), ToString::to_string),
        is_service: service.is_some(),
        peers: peers.len(),
        healthy: peers.values().filter(|is_healthy| **is_healthy).count(),
        cordoned: cordoned.map(|(id, is_healthy)| (id.to_string(), *is_healthy)).collect(),
    }
}

/// The units of `unit`'s workload that should run, with their machines.
fn placements(cluster: &Cluster, unit: &UnitName) -> Vec<(UnitName, MachineId)> {
    let catalog = cluster.catalog();
    if let Some((service, _)) = catalog.replica(unit) {
        // A global service keeps its replicas on retired machines.
        let is_global = catalog.target(service).is_some_and(|version| version.spec.global);
        let counts =
            |id| !is_global || cluster.machines().contains_key(&id) || cluster.cordons().contains_key(&id);
        let live =
            catalog.replicas_of(service).filter(|(_, it)| it.phase <= Phase::Running && counts(it.machine));
        return live.map(|(number, replica)| (unit_name(service, number), replica.machine)).collect();
    }
    let is_sibling = |other: &UnitName| {
        other.prefix() == unit.prefix()
            && family(other) == family(unit)
            && cluster.known_unit(other).is_some_and(|it| it.record.desired == DesiredState::Launched)
    };
    let all = cluster.schedule().iter().flat_map(|(id, units)| units.keys().map(move |other| (other, *id)));
    all.filter(|(other, _)| is_sibling(other)).map(|(other, id)| (other.clone(), id)).collect()
}
