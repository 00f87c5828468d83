//! The transaction of one service's plan. A replica's record and its unit always change together.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::Rollout;
use crate::registry::{DesiredState, Key, Launch, UnitRecord};
use crate::service::plan::Step;
use crate::service::records::{CatalogKey, Cause, Phase, Replica, unit_name};
use crate::service::submit::MAX_VOLUMES;
use crate::service::template;
use crate::suspicion::Standing;
use crate::txn::{Guard, MAX_TXN_OPS, Txn, delete, json, put, unchanged};

/// No decision begins beyond this many operations. One adds at most six, and a record for each volume; the
/// service and its history add a few more.
const OPS_BUDGET: usize = MAX_TXN_OPS - MAX_VOLUMES - 16;
/// The same for bytes. The store accepts 1.5 MiB, and a unit file has at most 256 KiB.
const BYTES_BUDGET: usize = 512 << 10;

/// The length of a service's list of replaced replicas, which every machine receives.
const MAX_REPLACED: usize = 200;

#[derive(Default)]
pub(super) struct Writes {
    /// `None` deletes the key.
    values: BTreeMap<Key, Option<Vec<u8>>>,
    /// The guards, and writes to other keys.
    txn: Txn,
    events: Vec<String>,
    rewritten: BTreeSet<u32>,
    /// The size of all values that were written.
    size_bytes: usize,
}

impl Writes {
    pub fn put(&mut self, key: impl Into<Key>, record: &impl Serialize) {
        self.put_bytes(key.into(), json(record));
    }

    fn put_bytes(&mut self, key: Key, value: Vec<u8>) {
        self.size_bytes += value.len();
        self.values.insert(key, Some(value));
    }

    pub fn delete(&mut self, key: impl Into<Key>) {
        self.values.insert(key.into(), None);
    }

    pub fn guard(&mut self, guard: Guard) {
        if !self.txn.guards.contains(&guard) {
            self.txn.guards.push(guard);
        }
    }

    pub fn append(&mut self, txn: Txn) {
        self.txn.append(txn);
    }

    /// Whether further decisions must wait for the next plan.
    pub fn is_full(&self) -> bool {
        self.values.len() + self.txn.ops.len() >= OPS_BUDGET || self.size_bytes >= BYTES_BUDGET
    }

    /// Whether this plan changes a replica's unit, which makes its reported state obsolete.
    pub fn has_rewritten(&self, number: u32) -> bool {
        self.rewritten.contains(&number)
    }
}

impl Rollout<'_, '_> {
    pub(super) fn log(&mut self, event: String) {
        self.writes.events.push(format!("service {}: {event}", self.name));
    }

    pub(super) fn desired_state(&self, replica: &Replica) -> DesiredState {
        match replica.phase {
            Phase::Preparing if template::image(&self.version(replica.version).spec).is_none() => {
                DesiredState::Loaded
            }
            Phase::Preparing | Phase::Starting | Phase::Running => DesiredState::Launched,
            Phase::Completed | Phase::Stopping => DesiredState::Loaded,
        }
    }

    pub(super) fn create(&mut self, replica: Replica, reason: &str) {
        let cluster = self.context.cluster;
        let is_free = |number: &u32| {
            let unit = unit_name(self.name, *number);
            !cluster.units().contains_key(&unit) && !cluster.states().contains_key(&unit)
        };
        let number = (self.record.last_instance + 1..).find(is_free).expect("the range has no end");
        self.record.last_instance = number;
        self.context.machines.add(replica.machine, self.version(replica.version).spec.placement.reserve);
        self.replicas.insert(number, replica);
        self.set_phase(number, replica.phase);
        self.pin_volumes(&self.spec_of(&replica), replica.machine);
        let (unit, machine) = (unit_name(self.name, number), replica.machine.short());
        let slot = format!("slot {} (version {})", replica.slot, replica.version);
        self.log(format!("creating {unit} on machine {machine} for {slot}: {reason}"));
    }

    pub(super) fn stop(&mut self, number: u32, reason: &str) {
        if !self.writes.is_full() {
            let (cluster, machine) = (self.context.cluster, self.replicas[&number].machine);
            if cluster.is_down(machine) || cluster.standing(machine) != Standing::Stable {
                self.record.replaced.insert(number);
                if self.record.replaced.len() > MAX_REPLACED {
                    self.record.replaced.pop_first();
                }
            }
            self.set_phase(number, Phase::Stopping);
            self.log(format!("stopping {}: {reason}", unit_name(self.name, number)));
        }
    }

    pub(super) fn set_phase(&mut self, number: u32, phase: Phase) {
        let replica = Replica { phase, ..self.replicas[&number] };
        self.replicas.insert(number, replica);
        self.writes.put(CatalogKey::Replica(self.name.clone(), number), &replica);
        if phase == Phase::Running {
            return;
        }
        let unit = unit_name(self.name, number);
        let known = self.context.cluster.known_unit(&unit).map(|known| known.record);
        let hash = known.filter(|_| phase > Phase::Running).map(|record| record.hash).unwrap_or_else(|| {
            let file = template::unit(&self.record.stack, self.name, self.version(replica.version), &replica);
            let hash = file.hash();
            self.writes.put_bytes(Key::Body(hash), file.render().into_bytes());
            hash
        });
        // Each request has a new number, which the agent's confirmation repeats.
        let stored = self.catalog.replicas.get(&(self.name.clone(), number)).map(|stored| stored.revision);
        let floor = u64::try_from(stored.unwrap_or(self.stored.revision).0).unwrap_or(0);
        let launch = Launch(known.map_or(0, |record| record.launch.0).max(floor) + 1);
        let record = UnitRecord { hash, desired: self.desired_state(&replica), launch, anew: launch };
        self.writes.put(Key::Unit(unit), &record);
        self.writes.rewritten.insert(number);
    }

    pub(super) fn delete(&mut self, number: u32) {
        let Some(Replica { version, .. }) = self.replicas.remove(&number) else { return };
        self.writes.delete(CatalogKey::Replica(self.name.clone(), number));
        self.writes.delete(Key::Unit(unit_name(self.name, number)));
        // A check that found the same image would push real versions out of the history.
        let is_discarded = self.version(version).cause == Cause::Pull
            && version > self.record.target
            && self.record.failure.is_none()
            && self.replicas.values().all(|other| other.version != version);
        if is_discarded {
            self.writes.delete(CatalogKey::Version(self.name.clone(), version));
        }
    }

    pub(super) fn finish(mut self) -> Step {
        let key = Key::from(CatalogKey::Service(self.name.clone()));
        self.writes.guard(unchanged(&key, Some(self.stored.revision)));
        // Those that no release has are deleted afterwards.
        let versions = self.catalog.versions_of(self.name).filter(|_| !self.record.keeps_versions);
        let versions: Vec<u32> = versions.map(|(number, _)| number).collect();
        if self.record.removing && self.replicas.is_empty() && versions.len() < OPS_BUDGET {
            versions
                .into_iter()
                .for_each(|it| self.writes.delete(CatalogKey::Version(self.name.clone(), it)));
            self.writes.delete(key);
            self.log("removed".to_owned());
        } else if self.record != self.stored.record || !self.writes.values.is_empty() {
            // Always written, so that its revision guards the versions and replicas too.
            self.writes.put(key, &self.record);
        }
        let Writes { values, mut txn, events, .. } = self.writes;
        let ops = values.into_iter().map(|(key, value)| value.map_or(delete(&key), |it| put(&key, it, None)));
        txn.ops.extend(ops);
        Step { txn, events }
    }
}
