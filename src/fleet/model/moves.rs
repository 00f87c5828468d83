//! The plans of `fleetctl move` and `fleetctl rebalance`.
//!
//! The client carries out a plan with partial drains: cordons that list the units to evict. The engine then
//! chooses the destinations and hands the units over as in any drain.

use std::collections::BTreeSet;

use proa_base::ids::MachineId;
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::handover::keeps_running;
use crate::layout::Layout;
use crate::loss::Memory;
use crate::service::balance::{self, Shift};
use crate::service::{features, records::unit_name, unit_usage::local_data};
use crate::unit_name::UnitName;
use crate::world::{Search, World};

/// Units that leave a machine together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// Their current machine.
    pub from: MachineId,
    /// A unit, followed by those that require it with `MachineOf=`.
    pub units: Vec<UnitName>,
}

/// The move of one unit to any other machine.
///
/// # Errors
/// The reason why it must stay, for users.
pub fn of_unit(cluster: &Cluster, name: &UnitName) -> Result<Move, String> {
    let from = cluster.machines_of(name).next().ok_or("it is not scheduled on any machine")?;
    let (mut layout, units) = (layout(cluster), group(cluster, name, from)?);
    let rank = layout.usable.get(&from).ok_or("its machine is down")?.rank;
    layout.ranking.remove(&rank);
    let destination = World::new(cluster, &mut layout, Search::Exhaustive).choose(name, true);
    destination.map(|_| Move { from, units }).map_err(|_| "no other machine is eligible".to_owned())
}

/// The moves that even out the number of units, as far as that interrupts no unit and reruns no job.
pub fn rebalance(cluster: &Cluster) -> Vec<Move> {
    let (mut layout, mut moves) = (layout(cluster), Vec::new());
    // An older engine would ignore the eviction of a replica.
    let shifts = if features::has_releases(cluster) { balance::all(cluster) } else { Vec::new() };
    for Shift { service, number, from, to } in shifts {
        let unit = unit_name(&service, number);
        layout.remove(&unit, from);
        layout.insert(&unit, &cluster.requirements(&unit).cloned(), to);
        moves.push(Move { from, units: vec![unit] });
    }
    let mut sources: BTreeSet<_> = layout.usable.keys().map(|id| (layout.load(*id), *id)).collect();
    let mut world = World::new(cluster, &mut layout, Search::Exhaustive);
    let mut tried = BTreeSet::new();
    while let Some((_, from)) = sources.pop_last() {
        let is_running = |unit: &UnitName| {
            keeps_running(cluster, unit, from)
                && cluster.state(unit, from).is_some_and(|it| it.sub != "exited")
        };
        let untried = cluster.units_on(from).filter(|name| tried.insert(*name));
        let mut groups = untried.filter_map(|name| group(cluster, name, from).ok());
        if let Some(units) =
            groups.find(|units| units.iter().all(is_running) && shift(&mut world, units, from))
        {
            moves.push(Move { from, units });
            sources.insert((world.layout.load(from), from));
        }
    }
    moves
}

fn layout(cluster: &Cluster) -> Layout {
    let mut layout = Layout::of(cluster, &Memory::default());
    for (machine, units) in cluster.schedule() {
        units.keys().for_each(|name| layout.insert(name, &cluster.requirements(name).cloned(), *machine));
    }
    layout
}

/// Moves a group in `world` if that narrows the difference between two machines.
fn shift(world: &mut World, units: &[UnitName], from: MachineId) -> bool {
    let load = world.layout.load(from);
    let is_better = |layout: &Layout, to| layout.load(to) + units.len() < load;
    // Saves the search in a balanced cluster.
    if world.layout.ranking.first().is_none_or(|emptiest| !is_better(world.layout, emptiest.machine)) {
        return false;
    }
    let Some(to) = world.choose(&units[0], true).ok().filter(|to| is_better(world.layout, *to)) else {
        return false;
    };
    units.iter().for_each(|unit| world.place(unit, to));
    let fits = units.iter().all(|unit| world.objection(unit, to).is_none());
    units.iter().for_each(|unit| world.unplace(unit, if fits { from } else { to }));
    fits
}

/// A unit and its followers, if all of them may leave their machine.
fn group(cluster: &Cluster, name: &UnitName, from: MachineId) -> Result<Vec<UnitName>, String> {
    if cluster.cordons().contains_key(&from) {
        return Err(format!("its machine {} is cordoned; uncordon or drain it", from.short()));
    }
    let peers = |unit: &UnitName| cluster.requirements(unit).into_iter().flat_map(|asks| &asks.machine_of);
    let mut units = vec![name.clone()];
    while let Some(follower) =
        cluster.units_on(from).find(|it| !units.contains(it) && peers(it).any(|peer| units.contains(peer)))
    {
        units.push(follower.clone());
    }
    for unit in &units {
        check_movable(cluster, unit).map_err(|reason| format!("{unit} {reason}"))?;
        if let Some(peer) = peers(unit).find(|peer| !units.contains(peer)) {
            return Err(format!("{unit} must stay with {peer} because of MachineOf="));
        }
    }
    Ok(units)
}

fn check_movable(cluster: &Cluster, unit: &UnitName) -> Result<(), String> {
    let file = cluster.known_unit(unit).and_then(|known| cluster.body(known.record.hash));
    let (asks, file) = cluster.requirements(unit).zip(file).ok_or("is unreadable")?;
    if cluster.catalog().replica(unit).is_some() {
        return Err("is a replica of a service; use fleetctl rebalance".to_owned());
    }
    if let Some(source) = local_data(file) {
        return Err(format!("writes to the volume {source}, which would stay behind"));
    }
    if asks.global || asks.pin || asks.machine_id.is_some() {
        return Err("has Global=, Pin= or MachineID=".to_owned());
    }
    Ok(())
}
