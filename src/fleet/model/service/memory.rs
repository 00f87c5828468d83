//! The service planner's timers. A new leader starts without them, which only makes it wait longer.

use std::collections::{BTreeMap, BTreeSet};

use proa_base::ids::MachineId;

use super::name::Name;
use super::observation::{Health, Observation};
use super::records::Phase;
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
    pub(super) replicas: BTreeMap<Name, BTreeMap<u32, Timers>>,
    /// The time since which each machine has accepted new units.
    pub(super) schedulable_since: BTreeMap<MachineId, Millis>,
    /// The time when each service's last replacement became ready.
    pub(super) replaced_at: BTreeMap<Name, Millis>,
    /// The time since which each machine with replicas of a service has been down.
    pub(super) down_since: BTreeMap<Name, BTreeMap<MachineId, Millis>>,
    backoffs: BTreeMap<(Name, u32, MachineId), Backoff>,
}

/// The recent history of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Timers {
    /// The phase, whether the image is being pulled, and whether the machine is alive.
    stage: (Phase, bool, bool),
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
    /// The services that exist or are remembered.
    pub(super) fn services(&self, cluster: &Cluster) -> BTreeSet<Name> {
        let catalog = cluster.catalog();
        let remembered =
            self.replicas.keys().chain(self.replaced_at.keys()).chain(self.backoffs.keys().map(|key| &key.0));
        catalog.services.keys().chain(remembered).cloned().collect()
    }

    /// Updates a service's timers, and forgets what no longer exists. Returns when a replica becomes stable.
    pub(super) fn observe(
        &mut self,
        cluster: &Cluster,
        service: &Name,
        observations: &BTreeMap<u32, Observation>,
        now: Millis,
    ) -> Option<Millis> {
        let catalog = cluster.catalog();
        self.backoffs
            .retain(|(name, version, _), _| name != service || catalog.version(name, *version).is_some());
        let known = self.down_since.remove(service).unwrap_or_default();
        let down = catalog.replicas_of(service).map(|(_, it)| it.machine).filter(|id| cluster.is_down(*id));
        let down = BTreeMap::from_iter(down.map(|id| (id, known.get(&id).copied().unwrap_or(now))));
        self.down_since.extend((!down.is_empty()).then(|| (service.clone(), down)));
        if !catalog.services.contains_key(service) {
            self.replaced_at.remove(service);
            self.replicas.remove(service);
            return None;
        }
        let all = self.replicas.entry(service.clone()).or_default();
        all.retain(|number, _| observations.contains_key(number));
        let mut stable_at = Vec::new();
        for (number, replica) in catalog.replicas_of(service) {
            let (seen, is_alive) = (observations[&number], cluster.machines().contains_key(&replica.machine));
            let stage = (replica.phase, seen.health == Health::Pulling, is_alive);
            let condition = (seen.health, seen.restarts());
            let settled_restarts = if replica.phase < Phase::Running { 0 } else { seen.restarts() };
            let first = Timers { stage, condition, stage_since: now, health_since: now, settled_restarts };
            let timers = all.entry(number).or_insert(first);
            if timers.stage != stage || !is_alive {
                (timers.stage, timers.stage_since) = (stage, now);
            }
            if timers.condition != condition {
                (timers.condition, timers.health_since) = (condition, now);
            }
            let is_stable = seen.health.is_ready() && now.0 - timers.health_since.0 >= STABLE_MS;
            // A reboot resets the count.
            if is_stable || (seen.state.is_some() && seen.restarts() < timers.settled_restarts) {
                timers.settled_restarts = seen.restarts();
            } else if seen.health.is_ready() && seen.restarts() != timers.settled_restarts {
                stable_at.push(Millis(timers.health_since.0 + STABLE_MS));
            }
        }
        stable_at.into_iter().min()
    }

    /// Records whether a machine accepts new units.
    pub(super) fn observe_machine(&mut self, cluster: &Cluster, id: MachineId, now: Millis) {
        if cluster.machines().contains_key(&id)
            && !cluster.cordons().contains_key(&id)
            && cluster.degradation(id).is_none()
            && !cluster.is_unreachable(id)
        {
            self.schedulable_since.entry(id).or_insert(now);
        } else {
            self.schedulable_since.remove(&id);
        }
    }

    /// The machines that are alive or remembered.
    pub(super) fn machines(&self, cluster: &Cluster) -> BTreeSet<MachineId> {
        cluster.machines().keys().chain(self.schedulable_since.keys()).copied().collect()
    }

    /// Whether a service avoids any machine.
    pub(super) fn is_backing_off(&self, service: &Name, now: Millis) -> bool {
        self.backoffs
            .iter()
            .any(|(key, it)| key.0 == *service && it.until.0.max(it.since.0 + FIRST_BACKOFF_MS) > now.0)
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
