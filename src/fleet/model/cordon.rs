//! Cordons as the HTTP API shows them, with what is still on the machine.

use proa_base::ids::MachineId;
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::disruption::{Disruption, disruption};
use crate::engine::reasons;
use crate::handover;
use crate::registry::CordonRecord;
use crate::service::volumes::stays_in_drain;

/// The longest reason that is taken: a line for people, not a document.
pub const MAX_REASON_BYTES: usize = 512;

/// A machine that is given no more units.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Cordon {
    /// Its 32 digits.
    #[serde(rename = "machineID", skip_serializing_if = "String::is_empty")]
    pub machine_id: String,
    /// What was asked for.
    #[serde(flatten)]
    pub record: CordonRecord,
    /// The units that are still there, except global and pinned ones, and those that a partial drain spares.
    pub remaining: Vec<Remaining>,
    /// The effect of a reboot now; only during a drain, and not in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disruption: Option<Disruption>,
}

/// A unit on a machine that is to be emptied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Remaining {
    /// Its name.
    pub name: String,
    /// Why it does not leave; empty while it is on its way.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

/// One machine's cordon; `None` when it has none.
pub fn cordon(cluster: &Cluster, machine: MachineId) -> Option<Cordon> {
    let cordon = summary(cluster, machine)?;
    let disruption = cordon.record.drain.then(|| disruption(cluster, machine, &cordon.remaining));
    Some(Cordon { disruption, ..cordon })
}

fn summary(cluster: &Cluster, machine: MachineId) -> Option<Cordon> {
    let record = cluster.cordons().get(&machine)?.clone();
    let is_partial = !record.evict.is_empty();
    let stuck = if record.drain || is_partial { reasons(cluster) } else { Default::default() };
    let units = cluster.schedule().get(&machine).into_iter().flatten();
    let is_global = |name| {
        let asks = cluster.units().get(name).and_then(|unit| unit.requirements.as_ref().ok());
        asks.is_some_and(|asks| asks.global)
    };
    let pairs = handover::pairs(cluster);
    let reason = |name| {
        let catalog = cluster.catalog();
        let waiting = || Some(catalog.services.get(catalog.replica(name)?.0)?.waiting.as_ref()?.to_string());
        let stuck = stuck.get(name).map(ToString::to_string).or_else(waiting);
        let fails = || handover::fails_on(cluster, name, *pairs.get(name)?);
        stuck.or_else(|| Some(format!("it fails on its destination machine {}", fails()?)))
    };
    let remaining = units
        .filter(|(name, _)| !is_global(*name) && !stays_in_drain(cluster, name))
        .filter(|(name, _)| !is_partial || cluster.is_evicted(name, machine))
        .map(|(name, _)| Remaining { name: name.to_string(), reason: reason(name).unwrap_or_default() });
    Some(Cordon { machine_id: machine.to_string(), record, remaining: remaining.collect(), disruption: None })
}

/// All cordons, by machine.
pub fn cordons(cluster: &Cluster) -> Vec<Cordon> {
    cluster.cordons().keys().filter_map(|machine| summary(cluster, *machine)).collect()
}

/// What is wrong with a cordon that somebody asks for.
pub fn check(record: &CordonRecord) -> Result<(), String> {
    let is_line = |text: &str| text.len() <= MAX_REASON_BYTES && !text.chars().any(char::is_control);
    match is_line(&record.reason) && is_line(&record.by) {
        true => Ok(()),
        false => Err(format!("the reason must be one line of at most {MAX_REASON_BYTES} bytes")),
    }
}
