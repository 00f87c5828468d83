//! Whether the workloads that are still on a machine can tolerate its reboot.
//!
//! fleetd's report is read after the reboot records, and the decision is guarded by `turn`. Any machine that
//! decided earlier is therefore both cordoned in the report and rebooting in the records.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::lease::{Phase, Record};

/// With automatic concurrency, at most one in this many of a workload's machines reboots, and at least one.
/// That keeps the majority of an application with its own quorum.
const MACHINES_PER_REBOOT: usize = 4;

/// fleetd's report on a draining machine. Source: `src/fleet/model/disruption.rs`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Disruption {
    /// The size of the cluster.
    pub machines: u32,
    /// Whether the remaining units gain nothing from a longer drain.
    pub is_settled: bool,
    /// The workloads that are healthy here and also scheduled elsewhere.
    pub workloads: Vec<Workload>,
    /// The other replicas of the stateful services that run here.
    pub peers: Vec<Peer>,
}

/// A replica of a stateful service that also has one on the draining machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Peer {
    /// Its name.
    pub name: String,
    /// Its machine's ID; empty if it has none.
    pub machine: String,
    /// Whether the reboot must wait until it is healthy.
    pub is_awaited: bool,
    /// Whether the healthy replicas on other machines are a majority of the service.
    pub has_majority: bool,
}

impl Peer {
    /// Whether its machine has decided to reboot. The report may still call it healthy.
    pub fn is_rebooting(&self, records: &BTreeMap<String, Record>) -> bool {
        let intent = records.get(&self.machine).and_then(|record| record.intent.as_ref());
        intent.is_some_and(|it| it.phase == Phase::Rebooting)
    }
}

/// A service, a global unit, or the instances of a template.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Workload {
    /// Its name.
    pub name: String,
    /// Whether it is a service, whose replicas are interchangeable.
    pub is_service: bool,
    /// The number of other machines that it is scheduled on.
    pub peers: usize,
    /// The number of those on which it is healthy.
    pub healthy: usize,
    /// The cordoned ones, and whether it is healthy there.
    pub cordoned: BTreeMap<String, bool>,
}

impl Workload {
    /// Its reported health on each machine that has decided to reboot.
    fn rebooting(&self, records: &BTreeMap<String, Record>) -> impl Iterator<Item = bool> {
        let phase = |machine: &String| Some(records.get(machine)?.intent.as_ref()?.phase);
        self.cordoned.iter().filter(move |(id, _)| phase(id) == Some(Phase::Rebooting)).map(|(_, it)| *it)
    }

    /// Whether it is a service that would have no healthy replica without this machine.
    pub fn is_last_replica(&self, records: &BTreeMap<String, Record>) -> bool {
        self.is_service && self.healthy <= self.rebooting(records).filter(|is_healthy| *is_healthy).count()
    }

    /// Whether as many of its machines are rebooting as it can tolerate.
    pub fn is_at_budget(&self, records: &BTreeMap<String, Record>) -> bool {
        self.rebooting(records).count() >= ((self.peers + 1) / MACHINES_PER_REBOOT).max(1)
    }
}
