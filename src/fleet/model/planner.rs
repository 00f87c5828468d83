//! The engine's incremental planner, whose cost follows the change and not the size of the cluster.
//!
//! It makes the same decisions as [`crate::engine::plan`] and [`crate::service::plan::plan`], which examine
//! everything. A property test compares them.
//!
//! A rule that reads a new input must also be invalidated by it.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use crate::cluster::Cluster;
use crate::engine::{self, Decision, Memory, Obstacle, Policy, Why, incremental::Scheduler};
use crate::registry::{Event, Key, LeaseId, Millis, PendingRecord, Revision};
use crate::service::records::{CatalogKey, unit_name};
use crate::service::{incremental::Services, plan::Step, volumes::pinned_unit};
use crate::txn::{Guard, MAX_TXN_OPS, Op, Txn, delete, json, merge, put};
use crate::unit_name::UnitName;

/// Most bytes of a published reason, which may quote a unit file. 128 of them fit into one request.
const MAX_REASON_BYTES: usize = 1024;

/// The timers and indexes of one engine. Every change of its cluster must go through [`Planner::apply`].
#[derive(Clone, Debug, Default)]
pub struct Planner {
    memory: Memory,
    wake_at: Option<Millis>,
    scheduler: Scheduler,
    services: Services,
    /// The units whose [`PendingRecord`] may be out of date.
    unpublished: BTreeSet<UnitName>,
    examined: usize,
}

/// The result of [`Planner::plan_units`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnitPlan {
    /// The changes of the schedule, in order.
    pub decisions: Vec<(Decision, Why)>,
    /// The records to write or, for `None`, to delete.
    pub pending: Vec<(UnitName, Option<PendingRecord>)>,
}

impl UnitPlan {
    /// The transactions to commit, in order, for the engine with this term and lease.
    pub fn transactions(&self, term: Revision, lease: LeaseId) -> Vec<Txn> {
        let write = |(name, record): &(UnitName, Option<PendingRecord>)| -> Op {
            let key = Key::Pending(name.clone());
            record.as_ref().map_or_else(|| delete(&key), |record| put(&key, json(record), Some(lease)))
        };
        let guards = vec![Guard::CreateRevision(Key::Leader.to_string(), term)];
        let pending = self
            .pending
            .chunks(MAX_TXN_OPS)
            .map(|chunk| Txn { guards: guards.clone(), ops: chunk.iter().map(write).collect() });
        let mut decisions = engine::commit(term, &self.decisions).into_iter();
        let mut txns = merge(pending.chain(decisions.next()));
        txns.extend(decisions);
        txns
    }
}

/// The units that the pin of a follower may hold on its machine, depending on this key.
fn held_units(cluster: &Cluster, key: &Key) -> Vec<UnitName> {
    let units: Vec<UnitName> = match key {
        Key::Unit(unit) => vec![unit.clone()],
        Key::Body(hash) => cluster.users_of(*hash).cloned().collect(),
        Key::Catalog(CatalogKey::Volume(id)) => pinned_unit(id).into_iter().collect(),
        _ => Vec::new(),
    };
    units.iter().flat_map(|unit| cluster.peers_of(unit)).cloned().collect()
}

impl Planner {
    /// Starts over with a cluster that was read in full. The timers keep running.
    pub fn reset(&mut self, cluster: &Cluster) {
        self.scheduler = Scheduler::default();
        self.scheduler.dirty_units = cluster.unit_names();
        self.scheduler.dirty_machines = cluster.machines().keys().copied().collect();
        self.unpublished = cluster.pending().keys().cloned().collect();
        self.services.reset(cluster);
    }

    /// Applies an event to the cluster, and records what must be planned again.
    pub fn apply(&mut self, cluster: &mut Cluster, event: Event) {
        let Ok(key) = event.key().parse::<Key>() else { return cluster.apply(event) };
        let exists = |cluster: &Cluster| {
            matches!(&key, Key::Body(hash) if cluster.body(*hash).is_some())
                || matches!(&key, Key::State(unit, machine) if cluster.state(unit, *machine).is_some())
        };
        let existed = exists(cluster);
        self.services.invalidate(cluster, &key);
        self.scheduler.dirty_units.extend(held_units(cluster, &key));
        let judged = |cluster: &Cluster| {
            if let Key::Machine(id) = key { cluster.judged_by(id).collect() } else { Vec::new() }
        };
        self.scheduler.dirty_machines.extend(judged(cluster));
        cluster.apply_parsed(Ok(key.clone()), &event);
        self.scheduler.dirty_machines.extend(judged(cluster));
        self.scheduler.dirty_units.extend(held_units(cluster, &key));
        self.services.invalidate(cluster, &key);
        let came_or_went = existed != exists(cluster);
        let Scheduler { dirty_units, dirty_machines, .. } = &mut self.scheduler;
        match key {
            Key::Unit(unit) | Key::Schedule(_, unit) => dirty_units.extend([unit]),
            Key::Machine(id) | Key::Metadata(id) | Key::Cordon(id) => dirty_machines.extend([id]),
            Key::Body(hash) if came_or_went => {
                for unit in cluster.users_of(hash) {
                    dirty_units.insert(unit.clone());
                    self.services.invalidate_upkeep();
                }
            }
            Key::State(unit, _) if self.memory.handovers().contains_key(&unit) => dirty_units.extend([unit]),
            Key::State(unit, _) if came_or_went => self.unpublished.extend([unit]),
            Key::Pending(unit) => self.unpublished.extend([unit]),
            Key::Catalog(CatalogKey::Replica(service, number)) => {
                dirty_units.extend([unit_name(&service, number)])
            }
            Key::Catalog(CatalogKey::Volume(id)) => dirty_units.extend(pinned_unit(&id)),
            Key::Body(_) | Key::State(..) | Key::Catalog(_) | Key::Leader => {}
        }
    }

    /// Whether an event calls for a plan. Plan periodically too: cleanup and backoffs rely on that.
    pub fn has_work(&self) -> bool {
        !self.scheduler.dirty_units.is_empty()
            || !self.scheduler.dirty_machines.is_empty()
            || !self.unpublished.is_empty()
            || self.services.has_work()
    }

    /// The next expiry of a timer.
    pub fn wake_at(&self) -> Option<Millis> {
        self.wake_at.into_iter().chain(self.services.wake_at()).min()
    }

    /// Plans the schedule. The cluster must be current, and include all earlier commits.
    pub fn plan_units(&mut self, cluster: &Cluster, policy: &Policy, now: Millis) -> UnitPlan {
        let (memory, wake_at) = self.memory.look(cluster, policy, now);
        for machine in memory.differences(&self.memory) {
            self.scheduler.dirty_machines.insert(machine);
            self.services.invalidate(cluster, &Key::Machine(machine));
        }
        (self.memory, self.wake_at) = (memory, wake_at);
        let (decisions, examined) = self.scheduler.plan(cluster, &self.memory);
        self.examined += examined.len();
        self.unpublished.extend(examined);
        let mut pending = Vec::new();
        for name in take(&mut self.unpublished) {
            let mut record = self.scheduler.pending(cluster, &self.memory, &name);
            if let Some(PendingRecord { reason, .. }) = &mut record {
                let end = reason.char_indices().find(|(index, _)| *index >= MAX_REASON_BYTES);
                reason.truncate(end.map_or(reason.len(), |(index, _)| index));
            }
            if record.as_ref() != cluster.pending().get(&name) {
                self.unpublished.insert(name.clone());
                pending.push((name, record));
            }
        }
        UnitPlan { decisions, pending }
    }

    /// Plans the next step of each service that may have one.
    pub fn plan_services(&mut self, cluster: &Cluster, term: Revision, now: Millis) -> Vec<Step> {
        let is_lost = |id| self.memory.lost_since(id).is_some() && !cluster.machines().contains_key(&id);
        let (steps, examined) = self.services.plan(cluster, &is_lost, term, now);
        self.examined += examined;
        steps
    }

    /// Plans the moves that even out the load, at a slow pace. Call it when the services have no steps.
    pub fn plan_balance(&mut self, cluster: &Cluster, term: Revision, now: Millis) -> Vec<Step> {
        self.services.balance(cluster, term, now)
    }

    /// The units that are not where they should be, and why.
    pub fn stuck(&self) -> &BTreeMap<UnitName, Obstacle> {
        &self.scheduler.stuck
    }

    /// The number of units and services that were examined since the last call.
    pub fn take_examined(&mut self) -> usize {
        take(&mut self.examined)
    }
}
