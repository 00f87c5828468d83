//! The service planner's timers. A new leader starts without them, which only makes it wait longer.

use std::collections::BTreeMap;

use proa_base::ids::MachineId;

use super::name::Name;
use super::observation::{Health, Observation};
use super::records::{Phase, unit_name};
use crate::cluster::Cluster;
use crate::registry::Millis;

/// A replica that has been healthy for this long is no longer crash-looping.
const STABLE_MS: u64 = 60_000;
/// The time for which a version avoids a machine after its first failure there.
const FIRST_BACKOFF_MS: u64 = 30_000;
/// Each further failure doubles the backoff, up to 30 s × 2^6 = 32 minutes.
const MAX_DOUBLINGS: u32 = 6;

/// The state that one plan passes to the next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    pub(super) replicas: BTreeMap<(Name, u32), Timers>,
    /// The time since which each machine has accepted new units.
    pub(super) schedulable_since: BTreeMap<MachineId, Millis>,
    /// The time when each service's last replacement became ready.
    pub(super) replaced_at: BTreeMap<Name, Millis>,
    backoffs: BTreeMap<(Name, u32, MachineId), Backoff>,
}

/// The recent history of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Timers {
    stage: (Phase, bool),
    condition: (Health, u32),
    /// The start of the current phase, or the start or end of an image pull in it.
    pub stage_since: Millis,
    /// The last change of health or of the restart count.
    pub health_since: Millis,
    /// The restart count when the replica was last known to be stable.
    pub settled_restarts: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Backoff {
    since: Millis,
    until: Millis,
    failures: u32,
}

impl Memory {
    /// Updates the timers from the cluster, and forgets what no longer exists.
    pub(super) fn observe(&mut self, cluster: &Cluster, now: Millis) {
        let catalog = cluster.catalog();
        self.replicas.retain(|key, _| catalog.replicas.contains_key(key));
        self.replaced_at.retain(|name, _| catalog.services.contains_key(name));
        self.backoffs.retain(|(name, version, _), _| catalog.version(name, *version).is_some());
        for (key, replica) in &catalog.replicas {
            let seen = Observation::of(cluster, &unit_name(&key.0, key.1), replica.machine);
            let stage = (replica.phase, seen.health == Health::Pulling);
            let condition = (seen.health, seen.restarts());
            let settled_restarts = if replica.phase < Phase::Running { 0 } else { seen.restarts() };
            let first = Timers { stage, condition, stage_since: now, health_since: now, settled_restarts };
            let timers = self.replicas.entry(key.clone()).or_insert(first);
            if timers.stage != stage || !cluster.machines().contains_key(&replica.machine) {
                (timers.stage, timers.stage_since) = (stage, now);
            }
            if timers.condition != condition {
                (timers.condition, timers.health_since) = (condition, now);
            }
            let is_stable = seen.health.is_ready() && now.0 - timers.health_since.0 >= STABLE_MS;
            // A reboot resets the count.
            if is_stable || (seen.state.is_some() && seen.restarts() < timers.settled_restarts) {
                timers.settled_restarts = seen.restarts();
            }
        }
        let is_open =
            |id: &&MachineId| !cluster.cordons().contains_key(id) && cluster.degradation(**id).is_none();
        let since = |id: &MachineId| (*id, self.schedulable_since.get(id).copied().unwrap_or(now));
        self.schedulable_since = cluster.machines().keys().filter(is_open).map(since).collect();
    }

    /// Keeps new replicas of a version off a machine for a while.
    pub(super) fn back_off(&mut self, service: &Name, version: u32, machine: MachineId, now: Millis) {
        let backoff = self.backoffs.entry((service.clone(), version, machine)).or_default();
        backoff.since = now;
        if backoff.until <= now {
            backoff.until = Millis(now.0 + (FIRST_BACKOFF_MS << backoff.failures.min(MAX_DOUBLINGS)));
            backoff.failures += 1;
        }
    }

    /// The machines on which a version has recently failed.
    pub(super) fn avoided(&self, service: &Name, version: u32, need: Need, now: Millis) -> Vec<MachineId> {
        let lasts = |backoff: &Backoff| match need {
            Need::Optional => backoff.until > now,
            Need::Required => backoff.since.0 + FIRST_BACKOFF_MS > now.0,
        };
        let current =
            self.backoffs.iter().filter(|(key, it)| (&key.0, key.1) == (service, version) && lasts(it));
        current.map(|(key, _)| key.2).collect()
    }
}

/// The urgency of a new replica. While a dependency is down, replicas fail everywhere; the long backoff that
/// results must not delay a failover or a drain afterwards.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    Required,
    Optional,
}
