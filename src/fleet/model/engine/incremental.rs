//! The incremental scheduler. It takes the turns of [`super::plan`] in the same order, but skips those in
//! which nothing can happen.
//!
//! A unit needs a turn if its own records or its machine have changed, or if a related unit has arrived on its
//! machine or left it. For a waiting unit, that applies to every machine. A unit with a decision is read from
//! the registry again by the next plan, so a failed transaction needs no special handling.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::ops::Bound::{Excluded, Unbounded};

use proa_base::ids::MachineId;

use super::pass::{Pass, Turn};
use super::waiting::Waiting;
use super::{Decision, MAX_ROUNDS, Memory, Obstacle, Why, absent_pin};
use crate::cluster::Cluster;
use crate::layout::Layout;
use crate::registry::PendingRecord;
use crate::unit_name::UnitName;
use crate::world::Search;

#[derive(Clone, Debug, Default)]
pub(crate) struct Scheduler {
    pub dirty_units: BTreeSet<UnitName>,
    pub dirty_machines: BTreeSet<MachineId>,
    pub stuck: BTreeMap<UnitName, Obstacle>,
    layout: Layout,
    waiting: Waiting,
    /// See [`Pass::following`]. They take part in every round.
    following: BTreeSet<UnitName>,
}

impl Scheduler {
    /// Returns the decisions, and the units that were examined.
    pub fn plan(&mut self, cluster: &Cluster, memory: &Memory) -> (Vec<(Decision, Why)>, Vec<UnitName>) {
        let mut dirty = take(&mut self.dirty_units);
        dirty.extend(take(&mut self.following));
        dirty.extend(memory.handovers().keys().cloned());
        for machine in take(&mut self.dirty_machines) {
            self.layout.refresh(cluster, memory, machine);
            dirty.extend(cluster.units_on(machine).cloned().chain(self.waiting.take_all()));
        }
        let pass = Pass::new(cluster, memory, &mut self.layout, Search::Pruned);
        let mut worklist = Worklist { cluster, pass, waiting: &mut self.waiting, turns: BTreeSet::new() };
        dirty.iter().for_each(|name| worklist.add(name));
        worklist.propagate();
        let is_settled = (0..MAX_ROUNDS).any(|_| !worklist.round());
        let Worklist { mut pass, turns, .. } = worklist;
        if !is_settled {
            self.dirty_units.extend(turns.into_iter().map(|(_, name)| name));
        }
        self.following = take(&mut pass.following);
        let examined: Vec<UnitName> = pass.before.keys().cloned().collect();
        let (decisions, stuck) = pass.finish();
        examined.iter().for_each(|name| drop(self.stuck.remove(name)));
        self.stuck.extend(stuck);
        self.dirty_units.extend(decisions.iter().filter_map(|(decision, _)| decision.unit().cloned()));
        (decisions, examined)
    }

    /// The record that a unit should have once the last plan is committed. A replica's own record names its machine.
    pub fn pending(&self, cluster: &Cluster, memory: &Memory, name: &UnitName) -> Option<PendingRecord> {
        let mut silent: Vec<MachineId> = Vec::new();
        if cluster.requirements(name).is_none_or(|asks| !asks.global) {
            silent.extend(self.layout.machines_of(name).filter(|id| cluster.state(name, *id).is_none()));
        }
        let booting = silent.iter().copied().find(|id| memory.is_booting(*id)).map(Obstacle::Booting);
        let pinned = silent.first().and_then(|_| absent_pin(cluster, name));
        let obstacle = pinned.or_else(|| self.stuck.get(name).cloned()).or(booting);
        silent.retain(|_| cluster.catalog().replica(name).is_none());
        (obstacle.is_some() || !silent.is_empty()).then(|| PendingRecord {
            machines: silent.iter().map(ToString::to_string).collect(),
            reason: obstacle.map(|obstacle| obstacle.to_string()).unwrap_or_default(),
        })
    }
}

struct Worklist<'a> {
    cluster: &'a Cluster,
    pass: Pass<'a>,
    waiting: &'a mut Waiting,
    turns: BTreeSet<Turn>,
}

impl Worklist<'_> {
    fn add(&mut self, name: &UnitName) {
        self.waiting.remove(name);
        self.turns.extend(self.pass.include(name));
    }

    /// Adds the units that the latest movements may affect.
    fn propagate(&mut self) {
        let mut affected = BTreeSet::new();
        for movement in take(&mut self.pass.world.movements) {
            let (unit, asks) = (&movement.unit, movement.asks.as_deref());
            let related =
                self.pass.world.layout.neighbors(unit, asks, movement.machine).filter(|(other, theirs)| {
                    asks.is_some_and(|asks| asks.refers_to(other))
                        || theirs.is_some_and(|theirs| theirs.refers_to(unit))
                });
            affected.extend(related.map(|(other, _)| other.clone()));
            self.waiting.affected_by(&movement).iter().for_each(|name| self.add(name));
        }
        affected.iter().for_each(|name| self.add(name));
    }

    /// Returns whether a unit moved. A unit that is added after its turn has passed waits for the next round.
    fn round(&mut self) -> bool {
        let (mut position, mut has_moved) = (Unbounded, false);
        while let Some(turn) = self.turns.range((position, Unbounded)).next().cloned() {
            let name = &turn.1;
            if self.pass.visit(name) {
                has_moved = true;
                let moved: BTreeSet<UnitName> =
                    self.pass.world.movements.iter().map(|it| it.unit.clone()).collect();
                moved.iter().filter(|other| *other != name).for_each(|other| self.add(other));
                self.propagate();
            } else if !self.pass.following.contains(name) {
                self.turns.remove(&turn);
                let asks = self.cluster.requirements(name);
                if let Some(asks) = asks.filter(|asks| asks.global || self.pass.stuck.contains_key(name)) {
                    self.waiting.insert(name, asks);
                }
            }
            position = Excluded(turn);
        }
        has_moved
    }
}
