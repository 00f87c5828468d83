//! How a drained unit changes machines without a gap: the new machine is given
//! the unit first, and the old one lets go of it when it is up there, however long
//! that takes: what runs well is not ended for what does not run.
//!
//! That a handover is under way is in the registry: the unit is scheduled on a
//! machine that is drained and on another one, both alive. Only since when it is up is
//! remembered, and a new engine counts anew. A cordon that is lifted in between
//! leaves an ordinary duplicate, of which the older one stays.
//!
//! A unit moves at once, the old machine first, when nobody misses it meanwhile
//! (it is not launched, or does not run), and when it must never run twice: it is a
//! timer, has a lock or a pin, or conflicts with its own name.
//! (`Conflicts=` keeps units off one
//! *machine*, so a pattern that also matches the unit itself, as the usual
//! `web@*.service` does, is about the other instances.)

use std::collections::BTreeMap;

use proa_base::ids::MachineId;

use crate::cluster::Cluster;
use crate::loss::Policy;
use crate::registry::{DesiredState, Millis, Revision, StateRecord};
use crate::unit_name::{UnitName, UnitType};

/// One unit on its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Handover {
    pub(crate) pair: Pair,
    /// When it was first seen to be up on the new one, if it still is.
    up_since: Option<Millis>,
    /// Whether the old machine may let go of it.
    pub(crate) is_done: bool,
}

/// The two machines of a handover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pair {
    /// Drained.
    pub(crate) from: MachineId,
    /// Where the unit is to stay.
    pub(crate) to: MachineId,
}

/// The units that are being handed over, by what the registry says.
pub(crate) fn pairs(cluster: &Cluster) -> BTreeMap<&UnitName, Pair> {
    let mut found = BTreeMap::new();
    let is_alive = |machine: &MachineId| cluster.machines().contains_key(machine);
    let drained = cluster
        .cordons()
        .iter()
        .filter(|(id, cordon)| (cordon.drain || !cordon.evict.is_empty()) && is_alive(id));
    for name in drained.flat_map(|(id, _)| cluster.units_on(*id)) {
        if found.contains_key(name) || !takes_part(cluster, name) {
            continue;
        }
        let came = |machine: &MachineId| came_at(cluster, name, *machine);
        let mut machines: Vec<MachineId> = cluster.machines_of(name).filter(is_alive).collect();
        machines.sort_by_key(|machine| (came(machine), *machine));
        let stays = machines.iter().find(|machine| !cluster.is_evicted(name, **machine)).or(machines.last());
        let Some(&to) = stays else { continue };
        let leaves = machines.iter().find(|machine| **machine != to && cluster.is_evicted(name, **machine));
        if let Some(&from) = leaves {
            found.insert(name, Pair { from, to });
        }
    }
    found
}

fn takes_part(cluster: &Cluster, name: &UnitName) -> bool {
    let Some(unit) = cluster.units().get(name) else { return false };
    let is_wanted = unit.known.is_some_and(|known| known.record.desired != DesiredState::Inactive);
    is_wanted && unit.requirements.as_ref().is_ok_and(|asks| !asks.global)
}

fn came_at(cluster: &Cluster, name: &UnitName, machine: MachineId) -> Option<Revision> {
    Some(cluster.schedule().get(&machine)?.get(name)?.create_revision)
}

/// Whether a unit stays on the machine it leaves until another one has it up.
pub(crate) fn keeps_running(cluster: &Cluster, name: &UnitName, from: MachineId) -> bool {
    let Some(unit) = cluster.units().get(name) else { return false };
    let is_launched = unit.known.is_some_and(|known| known.record.desired == DesiredState::Launched);
    let is_exclusive = name.unit_type() == UnitType::Timer
        || unit.requirements.as_ref().is_ok_and(|asks| {
            asks.lock.is_some()
                || asks.pin
                || asks.conflicts.iter().any(|conflict| conflict.is_exactly(name.as_str()))
        });
    let is_alive = cluster.machines().contains_key(&from);
    is_launched && is_alive && !is_exclusive && may_run(cluster.state(name, from))
}

/// What has not been reported may well run. What is being started is so wherever it is.
fn may_run(state: Option<&StateRecord>) -> bool {
    state.is_none_or(is_active)
}

fn is_active(state: &StateRecord) -> bool {
    matches!(state.active.as_str(), "active" | "reloading")
}

/// Where a unit does not come up that is to leave a machine for there.
pub(crate) fn fails_on(cluster: &Cluster, name: &UnitName, pair: Pair) -> Option<MachineId> {
    let fails = |state: &&StateRecord| state.active == "failed" || state.sub == "auto-restart";
    cluster.state(name, pair.to).filter(fails).map(|_| pair.to)
}

/// Whether a unit is between two runs where it was, and has failed for good where it is to go.
fn is_only_hope(cluster: &Cluster, name: &UnitName, pair: Pair) -> bool {
    let is = |machine, wanted: &[&str]| {
        cluster.state(name, machine).is_some_and(|state| wanted.contains(&state.active.as_str()))
    };
    is(pair.from, &["activating", "deactivating"]) && is(pair.to, &["failed"])
}

/// Takes note of how far every handover is, and asks to be woken for the next
/// moment at which one ends without any event.
pub(crate) fn look(
    cluster: &Cluster,
    before: &BTreeMap<UnitName, Handover>,
    policy: &Policy,
    now: Millis,
    wake: &mut dyn FnMut(u64),
) -> BTreeMap<UnitName, Handover> {
    let mut after = BTreeMap::new();
    for (name, pair) in pairs(cluster) {
        let old = before.get(name).filter(|old| old.pair == pair);
        let is_up = is_up(cluster, name, pair.to);
        let up_since = is_up.then(|| old.and_then(|old| old.up_since).unwrap_or(now));
        let end = up_since.map(|up| up.0.saturating_add(policy.up_ms));
        let stays = keeps_running(cluster, name, pair.from) || is_only_hope(cluster, name, pair);
        let is_done = end.is_some_and(|end| end <= now.0) || !stays;
        if let Some(end) = end.filter(|_| !is_done) {
            wake(end);
        }
        after.insert(name.clone(), Handover { pair, up_since, is_done });
    }
    after
}

fn is_up(cluster: &Cluster, name: &UnitName, machine: MachineId) -> bool {
    let hash = cluster.known_unit(name).map(|known| known.record.hash);
    cluster.state(name, machine).is_some_and(|state| {
        Some(state.hash) == hash && state.reached == DesiredState::Launched && is_active(state)
    })
}
