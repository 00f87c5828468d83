//! The phases of existing replicas: prepared, started, ready, failed and stopped.

use super::Rollout;
use crate::registry::{DesiredState, Key, Millis, StateRecord};
use crate::service::container::PullPolicy;
use crate::service::memory::Timers;
use crate::service::observation::Health;
use crate::service::records::{Phase, Replica, Version, unit_name};
use crate::service::spec::Workload;
use crate::service::{template, volumes};
use crate::txn::Guard;

/// Restarts that make a crash loop: 15 s with the default backoff. Many applications exit until their
/// database is up, so a first deployment tolerates as many. An update tolerates none.
const CRASH_LOOP_RESTARTS: u32 = 4;
/// The limit for an image pull: 4 GB at 10 Mbit/s.
const PULL_TIMEOUT_MS: u64 = 3_600_000;
/// The wait for the result of a pull that has ended. Agents read a unit's status text at least every 30 s.
const PULL_RESULT_MS: u64 = 60_000;
/// The time for which a replica that has been ready may fail its health check before it is moved.
const UNHEALTHY_MS: u64 = 300_000;
/// The time for which a replica that has been ready may be stopped, as it is while its machine shuts down.
const STOPPED_MS: u64 = 10_000;

impl Rollout<'_, '_> {
    pub(super) fn timers(&self, number: u32) -> Option<Timers> {
        self.context.memory.replicas.get(self.name)?.get(&number).copied()
    }

    /// Deletes the replicas that have stopped, and stops those whose unit somebody has changed.
    pub(super) fn reap(&mut self) {
        for (number, replica) in self.replicas.clone() {
            if self.writes.is_full() {
                return;
            }
            if self.observe(number).desired != Some(self.desired_state(&replica)) {
                self.stop(number, "its unit was stopped or destroyed");
            } else if replica.phase == Phase::Stopping && (self.context.is_lost)(replica.machine) {
                self.writes.guard(Guard::Missing(Key::Machine(replica.machine).to_string()));
                self.delete(number);
            } else if replica.phase == Phase::Stopping && self.has_stopped(number) {
                self.delete(number);
            }
        }
    }

    fn has_stopped(&self, number: u32) -> bool {
        let seen = self.observe(number);
        // After an OS rollback, the agent may be of a release that does not confirm stops.
        let is_older_release = self.context.machines.check(self.replicas[&number].machine, []).is_err();
        let is_down = |state: &StateRecord| {
            state.reached == DesiredState::Loaded && matches!(state.active.as_str(), "inactive" | "failed")
        };
        seen.health == Health::Stopped || (is_older_release && seen.state.is_some_and(is_down))
    }

    /// The way in which a live replica has failed, if it has.
    pub(super) fn fault(&self, number: u32) -> Option<String> {
        let (replica, seen, timers) = (self.replicas[&number], self.observe(number), self.timers(number)?);
        if self.writes.has_rewritten(number) || self.desired_state(&replica) != DesiredState::Launched {
            return None;
        }
        let spec = &self.version(replica.version).spec;
        let lasted = |since: Millis, limit_ms: u64| self.context.has_elapsed(since, limit_ms);
        let is_new = replica.phase < Phase::Running;
        let is_update = self.record.stable.is_some_and(|stable| replica.version > stable) && !spec.job;
        let restarts = seen.restarts().saturating_sub(timers.settled_restarts);
        let text = match seen.health {
            Health::Failed => match seen.state.and_then(|state| state.problem.as_ref()) {
                Some(problem) => return Some(format!("could not be started ({problem})")),
                None if replica.phase == Phase::Preparing => "could not pull its image",
                None if self.is_overdue(number) => "exceeded its time limit",
                None => "failed",
            },
            Health::Pulling if lasted(timers.stage_since, PULL_TIMEOUT_MS) => "timed out pulling its image",
            Health::Exited if self.has_fallen_back(number) => "could not pull its image",
            Health::Exited
                if replica.phase == Phase::Preparing
                    && seen.pulled().is_none()
                    && lasted(timers.health_since, PULL_RESULT_MS) =>
            {
                "did not report the result of its image pull"
            }
            Health::Stopped if is_new || lasted(timers.health_since, STOPPED_MS) => "stopped",
            _ if replica.phase == Phase::Preparing => return None,
            health if is_update && (restarts > 0 || health == Health::Restarting) => "crashed",
            health if restarts >= CRASH_LOOP_RESTARTS && !health.is_ready() => "keeps crashing",
            Health::Exited if replica.must_run && (is_new || is_update) => "exited",
            // Its health may depend on a peer that is being started or replaced.
            Health::Unhealthy
                if spec.stateful
                    && !lasted(
                        if is_new { timers.stage_since } else { timers.health_since },
                        spec.update.timeout_ms,
                    ) =>
            {
                return None;
            }
            // It may be converting its data, which the previous version could not read halfway.
            Health::Unhealthy
                if is_new
                    && is_update
                    && volumes::has_one_writer(spec)
                    && !lasted(timers.stage_since, spec.update.timeout_ms) =>
            {
                return None;
            }
            Health::Unhealthy if is_new || is_update || lasted(timers.health_since, UNHEALTHY_MS) => {
                "failed its health check"
            }
            Health::Pending | Health::Starting | Health::Restarting
                if is_new && !spec.job && lasted(timers.stage_since, spec.update.timeout_ms) =>
            {
                return Some(format!("did not become healthy within {} s", spec.update.timeout_ms / 1000));
            }
            _ => return None,
        };
        Some(text.to_owned())
    }

    /// Whether a job has ended no sooner than its time limit. Its start is noticed a little late.
    fn is_overdue(&self, number: u32) -> bool {
        let Workload::Container(container) = &self.version(self.replicas[&number].version).spec.workload
        else {
            return false;
        };
        let ran_ms = self.timers(number).map(|it| it.health_since.0.saturating_sub(it.stage_since.0));
        container.time_limit_ms.zip(ran_ms).is_some_and(|(limit_ms, ran_ms)| ran_ms + 500 >= limit_ms)
    }

    /// Whether a tag that a registry has resolved before now stands for a machine's own image, of unknown age.
    fn has_fallen_back(&self, number: u32) -> bool {
        let Some((pulled, stable)) = self.observe(number).pulled().zip(self.record.stable) else {
            return false;
        };
        let [new, old] = [self.replicas[&number].version, stable].map(|it| self.version(it));
        let is_tag_of = |it: &Version| {
            template::image(&it.spec)
                .is_some_and(|(tag, policy)| tag == pulled && policy != PullPolicy::Never)
        };
        new.image.is_none() && is_tag_of(new) && is_tag_of(old) && old.image.as_deref() != Some(pulled)
    }

    /// Whether a job is in the middle of a run. Only `scale`, `down` and `destroy` interrupt that.
    pub(super) fn is_working(&self, number: u32) -> bool {
        let replica = self.replicas[&number];
        replica.phase == Phase::Starting
            && self.version(replica.version).spec.job
            && self.observe(number).is_executing()
            && self.fault(number).is_none()
    }

    /// Whether a container has exited with status 0 and is not restarted. It must not run again after a reboot.
    fn has_finished(&self, number: u32) -> bool {
        matches!(self.version(self.replicas[&number].version).spec.workload, Workload::Container(_))
            && self.observe(number).health == Health::Exited
            && self.fault(number).is_none()
    }

    /// Moves each replica to its next phase, or abandons it.
    pub(super) fn advance(&mut self) {
        for number in self.live() {
            let replica = self.replicas[&number];
            if replica.phase == Phase::Running && self.has_finished(number) && !self.writes.is_full() {
                self.replicas.insert(number, Replica { must_run: true, ..replica });
                self.set_phase(number, Phase::Completed);
                self.log(format!("{} has finished", unit_name(self.name, number)));
            }
            if replica.phase >= Phase::Running || self.writes.is_full() || self.is_working(number) {
                continue;
            }
            let is_expendable = || replica.phase == Phase::Preparing || self.predecessor(number).is_some();
            let is_superseded =
                ![Some(self.record.target), self.record.stable].contains(&Some(replica.version));
            let has_exited =
                replica.phase == Phase::Starting && self.observe(number).health == Health::Exited;
            if is_superseded && is_expendable() {
                self.stop(number, "its version is no longer wanted");
            } else if let Some(reason) =
                self.displacement(&replica).filter(|_| is_expendable() && !has_exited)
            {
                self.stop(number, reason);
            } else if let Some(fault) = self.fault(number) {
                self.handle_failed_start(number, &fault);
            } else if replica.phase == Phase::Preparing {
                self.launch_if_prepared(number);
            } else {
                self.accept_if_ready(number);
            }
        }
    }

    fn handle_failed_start(&mut self, number: u32, fault: &str) {
        let (replica, old) = (self.replicas[&number], self.predecessor(number));
        // If the old replica fails too, there is nothing to protect, and it would hold up a drain.
        let is_no_better =
            |old: &u32| self.displacement(&self.replicas[old]).is_some() && self.fault(*old).is_some();
        if let Some(old) = old.filter(is_no_better) {
            self.stop(old, "it fails and must leave its machine");
        } else if old.is_some() || replica.phase == Phase::Preparing {
            self.context.memory.back_off(self.name, replica.version, replica.machine, self.context.now);
            self.stop(number, &format!("it {fault}"));
        }
    }

    fn launch_if_prepared(&mut self, number: u32) {
        let (replica, seen) = (self.replicas[&number], self.observe(number));
        let version = self.version(replica.version);
        let declared =
            seen.state.and_then(|it| it.detail.image_volumes.as_deref()).filter(|_| !version.inspected);
        let pinned = version.image.as_deref().filter(|it| it.contains('@'));
        match (template::image(&version.spec), seen.pulled()) {
            (Some(_), Some(image)) if pinned.is_some_and(|it| !image.starts_with(it)) => {
                return self.stop(number, "the tag has moved since the release resolved it");
            }
            (Some(_), Some(image)) if version.image.is_none() || declared.is_some() => {
                return self.resolve_image(number, image, declared);
            }
            (Some(_), Some(_)) => {}
            (None, _) if seen.health == Health::Stopped => {}
            (Some(_) | None, _) => return,
        }
        if self.is_idle() {
            return;
        }
        if replica.stop_first {
            // A completed job stays until its successor has succeeded, so that a rollback does not run it again.
            if let Some(old) =
                self.predecessor(number).filter(|old| self.replicas[old].phase != Phase::Completed)
            {
                if !self.is_working(old) && self.permits_stop(old, number) {
                    self.stop(old, &format!("{} replaces it", unit_name(self.name, number)));
                }
                return;
            }
            if self.is_obstructed(number) {
                self.context.inputs.is_polling.set(true);
                return;
            }
        }
        self.set_phase(number, Phase::Starting);
        self.log(format!("starting {}", unit_name(self.name, number)));
    }

    /// Whether something may still run that must not overlap with this replica.
    fn is_obstructed(&self, number: u32) -> bool {
        let (replica, cluster) = (self.replicas[&number], self.context.cluster);
        let spec = &*self.spec_of(&replica);
        let is_rival = |(other, it): (&u32, &Replica)| {
            let is_near = it.slot == replica.slot || it.machine == replica.machine;
            *other != number && is_near && it.phase == Phase::Stopping
        };
        // A machine that returns from a partition still runs the replicas that were deleted meanwhile. It
        // reports them together with this replica's preparation.
        let has_orphan = || {
            cluster.states().iter().any(|(unit, on)| {
                let is_running =
                    |state: &StateRecord| !matches!(state.active.as_str(), "inactive" | "failed");
                on.get(&replica.machine).is_some_and(is_running)
                    && unit.instance().is_some()
                    && !cluster.units().contains_key(unit)
            })
        };
        // A renamed service shares its volumes with the one that is being removed.
        let has_departing_user = spec.volumes.iter().any(|volume| {
            let id = volumes::id(&self.record.stack, volume);
            volumes::users(self.catalog, &id).any(|user| self.catalog.services[user].removing)
        });
        self.replicas.iter().any(is_rival)
            || has_departing_user
            || self.awaits_verdict(spec, replica.machine)
            || has_orphan()
    }

    fn accept_if_ready(&mut self, number: u32) {
        let (health, Some(timers)) = (self.observe(number).health, self.timers(number)) else { return };
        let is_job = self.version(self.replicas[&number].version).spec.job;
        let monitor_ms = self.policy().monitor_ms;
        let is_ready = match health {
            Health::Exited => true,
            Health::Healthy => !is_job && self.context.has_elapsed(timers.health_since, monitor_ms),
            _ => false,
        };
        if is_ready {
            let unit = unit_name(self.name, number);
            self.log(format!("{unit} is ready"));
            if let Some(old) = self.predecessor(number) {
                self.stop(old, &format!("{unit} replaces it"));
            }
            let is_complete = is_job || self.has_finished(number);
            self.set_phase(number, if is_complete { Phase::Completed } else { Phase::Running });
            if self.record.stable.is_some() {
                self.context.memory.replaced_at.insert(self.name.clone(), self.context.now);
            }
        }
    }
}
