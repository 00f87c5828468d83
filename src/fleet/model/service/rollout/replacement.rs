//! The creation of replicas: for empty slots, new versions, drains, failures and rebalancing.

use std::collections::{BTreeMap, BTreeSet};

use proa_base::ids::MachineId;

use super::Rollout;
use crate::service::container::RestartCondition;
use crate::service::memory::Need;
use crate::service::observation::{Health, Observation};
use crate::service::placement::{Request, Unfit};
use crate::service::records::{Phase, Replica, Waiting, unit_name};
use crate::service::spec::Workload;
use crate::service::volumes::{self, Group, operations, site};
use crate::service::{sidecars, tags, template};

/// The machines that try to pull a new image before all wait, so that a large cluster spares its registry.
const MAX_FAILED_PULLS: usize = 3;
/// The reason for a move that `fleetctl rebalance` has asked for.
const REBALANCING: &str = "the cluster is being rebalanced";

/// A slot that needs a new replica.
#[derive(Clone, Copy)]
pub(super) struct Vacancy {
    pub slot: u32,
    /// The instance number of the replica to replace.
    pub old: Option<u32>,
    /// The slot's machine, in a global service.
    pub only: Option<MachineId>,
    pub reason: &'static str,
}

/// The live replicas of the version that new replicas get, by instance number.
struct Wave {
    version: u32,
    in_flight: BTreeSet<u32>,
    ready: BTreeSet<u32>,
}

impl Rollout<'_, '_> {
    /// The newest live replica of each slot.
    fn slots(&self) -> BTreeMap<u32, u32> {
        self.replicas
            .iter()
            .filter(|(_, it)| it.phase != Phase::Stopping)
            .map(|(number, it)| (it.slot, *number))
            .collect()
    }

    pub(super) fn count_by_machine(
        &self,
        numbers: impl IntoIterator<Item = u32>,
    ) -> BTreeMap<MachineId, u32> {
        let mut counts = BTreeMap::new();
        numbers
            .into_iter()
            .for_each(|number| *counts.entry(self.replicas[&number].machine).or_default() += 1);
        counts
    }

    pub(super) fn is_alive(&self, machine: MachineId) -> bool {
        self.context.cluster.machines().contains_key(&machine)
    }

    /// Whether a replica is replaced before its machine's lease has expired. It may still be running, so this
    /// excludes all replicas that must not overlap with their successors.
    fn is_unreachable(&self, replica: &Replica) -> bool {
        let (cluster, spec) = (self.context.cluster, &self.version(replica.version).spec);
        cluster.is_unreachable(replica.machine)
            && spec.may_overlap()
            && self.target().spec.may_overlap()
            && !sidecars::is_held(cluster, spec, replica.machine)
            && !self.awaits_machine(replica)
    }

    /// Whether a replica's machine is down, and its failover delay has not passed. A drain ends the wait.
    fn awaits_machine(&self, replica: &Replica) -> bool {
        let since = self.context.memory.down_since.get(self.name).and_then(|it| it.get(&replica.machine));
        replica.phase == Phase::Running
            && !self.context.cluster.is_draining(replica.machine)
            && since.is_some_and(|it| !self.context.has_elapsed(*it, self.target().spec.failover_delay_ms))
    }

    fn needs_failover(&self, replica: &Replica) -> bool {
        (self.context.is_lost)(replica.machine) || self.is_unreachable(replica)
    }

    /// Stops surplus replicas and creates the next new ones. Returns whether all run the target version.
    pub(super) fn fill_and_replace(&mut self) -> bool {
        let may_roll = self.may_roll();
        let is_global = self.target().spec.global && !self.must_resolve();
        let missing: Vec<(Option<MachineId>, u32)> = if self.is_stateful() {
            self.resize_stateful(may_roll).into_iter().map(|slot| (None, slot)).collect()
        } else {
            let missing = if is_global { self.resize_global(may_roll) } else { self.resize() };
            let slots = self.slots();
            missing.into_iter().zip((1..).filter(|slot| !slots.contains_key(slot))).collect()
        };
        let mut slots = self.slots();
        let empty = |(only, slot)| Vacancy { slot, old: None, only, reason: "a replica is missing" };
        let mut vacancies: Vec<Vacancy> = missing.into_iter().map(empty).collect();
        slots.retain(|_, number| !is_global || self.is_alive(self.replicas[number].machine));
        let last_slot = if self.is_stateful() { self.slot_count() } else { u32::MAX };
        let is_done = |it: Replica| it.version == self.record.target && it.phase >= Phase::Running;
        let is_complete = vacancies.is_empty()
            && self.record.waiting.is_none()
            && slots.values().all(|number| is_done(self.replicas[number]));
        // A stateful service stops its surplus slots one at a time.
        for (&slot, &number) in slots.iter().filter(|(slot, _)| **slot <= last_slot) {
            let only = is_global.then_some(self.replicas[&number].machine);
            let reason = self.reason_to_replace(number, may_roll);
            vacancies.extend(reason.map(|reason| Vacancy { slot, old: Some(number), only, reason }));
        }
        // Replicas that serve nobody are replaced first, and those that get the traffic last.
        let rank = |old: u32| (self.has_traffic(old), self.observe(old).health.is_ready());
        vacancies.sort_by_cached_key(|it| it.old.map(rank).unwrap_or_default());
        if is_complete && vacancies.is_empty() && !self.record.is_deploying() {
            self.rebalance(&slots);
        }
        let version =
            if may_roll { Some(self.record.target) } else { self.record.stable.filter(|_| !self.is_idle()) };
        if let Some(version) = version.filter(|_| !vacancies.is_empty()) {
            self.fill(vacancies, self.wave(version));
        }
        is_complete
    }

    fn fill(&mut self, vacancies: Vec<Vacancy>, mut wave: Wave) {
        // Vacancies that have no machine of their own fail alike, so one search stands for all of them.
        let mut refusals: BTreeMap<(u32, Option<u32>), String> = BTreeMap::new();
        for vacancy in vacancies {
            if self.writes.is_full() {
                break;
            }
            let is_stateful = self.is_stateful();
            let version = match is_stateful {
                true => Some(wave.version)
                    .filter(|it| self.takes_turn((vacancy.slot, vacancy.old), *it, &wave.in_flight)),
                false => self.version_for(vacancy, &wave),
            };
            let Some(version) = version else { continue };
            let old = vacancy.old.map(|number| self.replicas[&number]);
            let is_unbound = !is_stateful
                && vacancy.only.is_none()
                && old.is_none_or(|old| (self.context.is_lost)(old.machine));
            let kind = is_unbound.then_some((version, old.map(|old| old.version)));
            let known = kind.and_then(|kind| refusals.get(&kind)).cloned();
            match known.map_or_else(|| self.place(vacancy, version), Err) {
                Ok(replica) => {
                    self.create(replica, vacancy.reason);
                    wave.in_flight.extend((version == wave.version).then_some(self.record.last_instance));
                }
                Err(reason) => {
                    refusals.extend(kind.map(|kind| (kind, reason.clone())));
                    self.record.waiting =
                        Some(Waiting::Placement(self.subject(vacancy.slot).explain(reason)));
                }
            }
        }
    }

    /// Stops the slots beyond the replica count. Returns one entry for each missing slot.
    fn resize(&mut self) -> Vec<Option<MachineId>> {
        // A rollback may return to a version that cannot have the current count.
        let mut versions = self.record.stable.into_iter().chain([self.record.target]);
        let has_one_writer = versions.any(|version| volumes::has_one_writer(&self.version(version).spec));
        let limit = if self.is_idle() {
            0
        } else if has_one_writer {
            1
        } else {
            u32::MAX
        };
        let wanted = if self.must_resolve() { 1 } else { self.record.replicas.min(limit) as usize };
        while self.slots().len() > wanted && !self.writes.is_full() {
            let slots = self.slots();
            let counts = self.count_by_machine(slots.values().copied());
            let ready = self.live().into_iter().filter(|number| self.serves(*number));
            let ready: BTreeSet<u32> = ready.map(|number| self.replicas[&number].slot).collect();
            let surplus = slots
                .iter()
                .map(|(slot, number)| (!ready.contains(slot), counts[&self.replicas[number].machine], *slot));
            let (.., slot) = surplus.max().expect("there are more slots than wanted");
            for number in self.live() {
                if self.replicas[&number].slot == slot {
                    self.stop(number, "the service was scaled down");
                }
            }
        }
        vec![None; wanted.saturating_sub(self.slots().len())]
    }

    fn serves(&self, number: u32) -> bool {
        self.replicas[&number].phase == Phase::Running && self.observe(number).health.is_ready()
    }

    /// Stops the replicas on ineligible machines. Returns the eligible machines without one.
    fn resize_global(&mut self, may_roll: bool) -> Vec<Option<MachineId>> {
        if self.is_idle() {
            self.live().into_iter().for_each(|number| self.stop(number, "the service is stopped"));
            return Vec::new();
        }
        let target = &self.target().spec.placement.constraints;
        for number in self.live() {
            let Replica { machine, version, .. } = self.replicas[&number];
            // A machine that may only be partitioned keeps its replica until that is outdated.
            let is_unwanted = match self.is_alive(machine) {
                true => may_roll && self.context.machines.check(machine, target).is_err(),
                false => (self.context.is_lost)(machine) && version != self.record.target,
            };
            if is_unwanted {
                self.stop(number, "its machine is no longer eligible");
            }
        }
        let (machines, present) = (&self.context.machines, self.count_by_machine(self.live()));
        let checked = machines.ids().into_iter().filter(|id| !present.contains_key(id)).map(|id| {
            machines.check(id, target)?;
            machines.is_open(id).then_some(Some(id)).ok_or(Unfit::Closed)
        });
        let (missing, unfit): (Vec<_>, Vec<_>) = checked.partition(Result::is_ok);
        if present.is_empty() && missing.is_empty() {
            let nearest = unfit.into_iter().filter_map(Result::err).max().unwrap_or(Unfit::Unsupported);
            self.record.waiting = Some(Waiting::Placement(nearest.to_string()));
        }
        missing.into_iter().flatten().collect()
    }

    /// The reason why a replica cannot stay on its machine.
    pub(super) fn displacement(&self, replica: &Replica) -> Option<&'static str> {
        let (spec, machine) = (&self.version(replica.version).spec, replica.machine);
        if spec.global || replica.phase == Phase::Completed {
            return None;
        }
        if !spec.volumes.is_empty() {
            let is_here = spec
                .volumes_of(replica.slot)
                .all(|volume| self.pin(&volume).is_some_and(|pin| pin.machine == machine));
            return (!is_here).then_some("its volumes were unpinned");
        }
        if self.is_unreachable(replica) {
            Some("its machine is unreachable")
        } else if !self.is_alive(machine) {
            ((self.context.is_lost)(machine) && !self.awaits_machine(replica))
                .then_some("its machine is down")
        } else if self.context.cluster.is_draining(machine)
            && !sidecars::is_held(self.context.cluster, spec, machine)
        {
            Some("its machine is draining")
        } else if replica.phase < Phase::Running && self.context.cluster.degradation(machine).is_some() {
            Some("its machine is degraded")
        } else {
            let check = self.context.machines.check(machine, &spec.placement.constraints);
            check.is_err().then_some("its machine is no longer eligible")
        }
    }

    fn reason_to_replace(&mut self, number: u32, may_roll: bool) -> Option<&'static str> {
        let replica = self.replicas[&number];
        let spec = &self.version(replica.version).spec;
        let displacement = self.displacement(&replica);
        if !spec.global && displacement.is_none() && !self.is_alive(replica.machine) {
            let group = Group::of(self.catalog, self.name, &self.stored.stack, &self.spec_of(&replica));
            let subject = self.subject(replica.slot);
            if let Err(reason) = group.machine(self.context.cluster, subject) {
                self.record.waiting = Some(Waiting::Placement(subject.explain(reason)));
            }
        }
        if (replica.phase < Phase::Running && self.predecessor(number).is_some()) || self.is_working(number) {
            return None;
        }
        if displacement.is_some() {
            return displacement;
        }
        if spec.may_overlap()
            && self.context.cluster.is_evicted(&unit_name(self.name, number), replica.machine)
            && !self.context.cluster.is_draining(replica.machine)
        {
            return Some(REBALANCING);
        }
        if replica.version != self.record.target && may_roll {
            return Some("its version is outdated");
        }
        if self.has_failed_too_early(number) {
            return Some("it failed while a dependency was down");
        }
        let may_retry = match &spec.workload {
            Workload::Container(it) => {
                it.restart.condition != RestartCondition::Never && it.restart.max_attempts.is_none()
            }
            Workload::Unit(_) => true,
        };
        let is_movable = may_retry && !spec.job && !spec.global && spec.volumes.is_empty();
        if !is_movable || self.fault(number).is_none() || !self.is_trusted(replica.version) {
            return None;
        }
        self.context.memory.back_off(self.name, replica.version, replica.machine, self.context.now);
        Some("it keeps failing on its machine")
    }

    /// Whether a replica has used up its restarts before a dependency became healthy, as after a power failure.
    fn has_failed_too_early(&self, number: u32) -> bool {
        let (replica, seen) = (self.replicas[&number], self.observe(number));
        let spec = &self.version(replica.version).spec;
        if seen.health != Health::Failed
            || seen.restarts() == 0
            || replica.phase != Phase::Running
            || spec.depends_on.is_empty()
        {
            return false;
        }
        self.context.inputs.is_polling.set(true);
        spec.depends_on.keys().any(|name| {
            self.catalog.replicas_of(name).any(|(number, it)| {
                let other = Observation::of(self.context.cluster, &unit_name(name, number), it.machine);
                other.health == Health::Healthy
                    && other.state.map(|it| it.since) > seen.state.map(|it| it.since)
            })
        })
    }

    fn wave(&self, version: u32) -> Wave {
        let mut wave = Wave { version, in_flight: BTreeSet::new(), ready: BTreeSet::new() };
        // A crash loop of a trusted version must not block drains. Any other failure halts the rollout.
        let is_written_off = |number| self.fault(number).is_some() && self.is_trusted(version);
        for (&number, it) in
            self.replicas.iter().filter(|(_, it)| it.version == version && it.phase != Phase::Stopping)
        {
            if it.phase >= Phase::Running {
                wave.ready.insert(number);
            } else if !self.needs_failover(it) && !is_written_off(number) {
                wave.in_flight.insert(number);
            }
        }
        wave
    }

    /// The version for a vacancy; `None` if it must wait for its turn.
    fn version_for(&self, vacancy: Vacancy, wave: &Wave) -> Option<u32> {
        let (policy, version, stable) = (self.policy(), wave.version, self.record.stable);
        let old = vacancy.old.map(|number| self.replicas[&number]);
        let others =
            |set: &BTreeSet<u32>| set.len() - usize::from(vacancy.old.is_some_and(|old| set.contains(&old)));
        let in_flight = others(&wave.in_flight);
        let is_proven = stable.is_none_or(|stable| stable == version) || others(&wave.ready) > 0;
        let is_resolving = self.is_unresolved(version) && in_flight > 0;
        let is_turn = !is_resolving && (policy.parallelism == 0 || in_flight < policy.parallelism as usize);
        match old {
            Some(old) if !self.needs_failover(&old) => (self.is_due() && is_turn).then_some(version),
            _ if is_turn || (is_proven && !is_resolving) => Some(version),
            // Failover waits for nothing, but must not spread a version that is still on trial.
            Some(_) => stable,
            None => None,
        }
    }

    /// Whether the delay between two replacements has passed.
    pub(super) fn is_due(&self) -> bool {
        let replaced_at = self.context.memory.replaced_at.get(self.name).copied();
        replaced_at.is_none_or(|at| self.context.has_elapsed(at, self.policy().delay_ms))
    }

    pub(super) fn is_unresolved(&self, version: u32) -> bool {
        let version = self.version(version);
        version.image.is_none() && template::image(&version.spec).is_some()
    }

    /// The machines that a new replica keeps away from.
    fn avoided(&self, old: Option<Replica>, version: u32) -> Result<Vec<MachineId>, String> {
        let is_required = old.is_none_or(|old| old.version != version || self.displacement(&old).is_some());
        let need = if is_required && !self.is_unresolved(version) { Need::Required } else { Need::Optional };
        let avoided = self.context.memory.avoided(self.name, version, need, self.context.now);
        if self.is_unresolved(version) && avoided.len() >= MAX_FAILED_PULLS {
            return Err("its image could not be pulled, and will be tried again".to_owned());
        }
        Ok(avoided)
    }

    /// Chooses the machine and the order of a replacement. The error is for users.
    pub(super) fn place(&self, vacancy: Vacancy, version: u32) -> Result<Replica, String> {
        self.context.inputs.has_searched.set(true);
        let shared = &self.version(version).spec;
        let spec = &*shared.for_slot(vacancy.slot);
        let old = vacancy.old.map(|number| self.replicas[&number]);
        let old_spec = old.map(|old| &self.version(old.version).spec);
        let group = Group::of(self.catalog, self.name, &self.stored.stack, spec);
        let mut site = self.site(&group, spec, vacancy.slot)?;
        if shared.stateful {
            self.separate(&mut site, shared, vacancy.slot);
        }
        let pin = site.only().filter(|_| !spec.volumes.is_empty());
        let is_exclusive = self.is_stateful()
            || old_spec
                .into_iter()
                .chain([spec])
                .any(|it| volumes::has_one_writer(it) || it.at_most_once || it.job);
        let others = self.slots().into_values().filter(|number| Some(*number) != vacancy.old);
        let siblings = self.count_by_machine(others);
        let present = self.count_by_machine(self.replicas.keys().copied());
        let mut avoided = self.avoided(old, version)?;
        if vacancy.reason == REBALANCING {
            avoided.extend(self.context.cluster.unreliable());
        }
        let choose = |stop_first: bool| {
            let request = Request {
                placement: &spec.placement,
                shared: if pin.is_some() { &[] } else { &group.constraints },
                only: vacancy.only.or(pin),
                siblings: &siblings,
                present: &present,
                home: old.map(|old| old.machine),
                freed: old_spec.filter(|_| stop_first).map(|it| it.placement.reserve),
                avoided: &avoided,
                site: &site,
            };
            self.context.machines.choose(&request).map(|machine| (machine, stop_first))
        };
        // An unreachable machine cannot confirm a stop.
        let can_stop = old.is_none_or(|old| !self.is_unreachable(&old));
        let mut chosen = choose(is_exclusive || (self.policy().stop_first && can_stop));
        // Without room for one more replica, and none about to be freed, the old one makes room.
        if chosen.is_err() && self.replicas.len() == self.slots().len() {
            chosen = choose(true);
        }
        let (machine, stop_first) = chosen.map_err(|unfit| match &site.holders {
            Some((machines, _)) => {
                format!("its volumes restrict it to {}, and {unfit}", site::list(machines))
            }
            None => unfit.to_string(),
        })?;
        if let Some(operation) = operations::holder(self.catalog, spec, machine) {
            return Err(operations::in_progress(operation));
        }
        let is_quadlet = matches!(spec.workload, Workload::Unit(_)) && template::image(spec).is_some();
        let is_uninspected = !self.version(version).inspected
            && (self.record.replicas == 1 || shared.stateful || self.record.stable != Some(version))
            && template::image(spec).is_some()
            && volumes::reports::is_reporting(self.context.cluster, machine);
        // A run keeps no image volumes. Only a pull proves that a confined project may use an image.
        let is_pinned_run = spec.one_off && !self.version(version).confined && tags::movable(spec).is_none();
        let must_prepare =
            !is_pinned_run && (stop_first || is_quadlet || is_uninspected || self.is_unresolved(version));
        let phase = if must_prepare { Phase::Preparing } else { Phase::Starting };
        let must_run =
            !spec.job && vacancy.old.is_some_and(|old| self.observe(old).health == Health::Healthy);
        Ok(Replica { version, slot: vacancy.slot, machine, phase, stop_first, must_run })
    }
}
