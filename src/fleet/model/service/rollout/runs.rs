//! The end of a scheduled job's run, and of a one-off container.

use super::Rollout;
use crate::service::records::{Failure, Phase, unit_name};

/// The time for which a one-off service stays after its end, so that its client can read why it failed.
const ONE_OFF_LINGER_MS: u64 = 30_000;

impl Rollout<'_, '_> {
    pub(super) fn is_idle(&self) -> bool {
        self.record.is_idle(&self.target().spec)
    }

    /// Records the result of a run once each replica has completed or failed. The job is idle from then on.
    pub(super) fn end_run(&mut self) {
        let spec = &self.target().spec;
        if spec.schedule.is_none() || self.is_idle() {
            return;
        }
        let failure = |number: &u32| {
            let (unit, replica) = (unit_name(self.name, *number), self.replicas[number]);
            let reason = format!("{unit} {} on machine {}", self.fault(*number)?, replica.machine.short());
            Some(Failure {
                version: replica.version,
                reason,
                replica: Some((unit, replica.machine.to_string())),
                wrote_data: false,
            })
        };
        // A machine that is down must not keep a global job from ever running again.
        let live = Vec::from_iter(
            self.live().into_iter().filter(|it| !spec.global || self.is_alive(self.replicas[it].machine)),
        );
        let has_ended =
            |number: &u32| self.replicas[number].phase == Phase::Completed || failure(number).is_some();
        if live.len() < self.record.replicas as usize || !live.iter().all(has_ended) {
            return;
        }
        let failure = live.iter().find_map(failure);
        self.log(
            failure
                .as_ref()
                .map_or("the run has succeeded".into(), |it| format!("the run has failed: {}", it.reason)),
        );
        if let Some(runs) = &mut self.record.runs {
            (runs.is_active, runs.failure) = (false, failure);
        }
    }

    /// Removes a one-off service whose client has not.
    pub(super) fn remove_one_off(&mut self) {
        if !self.target().spec.one_off || (self.record.is_deploying() && self.record.failure.is_none()) {
            return;
        }
        // It has no replacements, so their timer is free.
        let since = *self.context.memory.replaced_at.entry(self.name.clone()).or_insert(self.context.now);
        self.record.removing |= self.context.has_elapsed(since, ONE_OFF_LINGER_MS);
    }
}
