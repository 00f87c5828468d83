//! The replacement of healthy replicas, for a better spread of their service or a more even load.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use proa_base::ids::MachineId;

use super::{Rollout, replacement::Vacancy};
use crate::service::observation::Health;
use crate::service::plan::Step;
use crate::service::records::{Phase, Replica};
use crate::suspicion::Standing;

/// The time for which a machine must have accepted units before a service's spread moves replicas to it.
const REBALANCE_AFTER_MS: u64 = 10_000;

impl Rollout<'_, '_> {
    /// Moves one replica if that improves the spread.
    pub(super) fn rebalance(&mut self, slots: &BTreeMap<u32, u32>) {
        let spec = &self.target().spec;
        let is_settled = self.replicas.len() == slots.len()
            && slots.values().all(|number| self.observe(*number).health == Health::Healthy);
        if !is_settled || spec.global || spec.stateful || !spec.volumes.is_empty() {
            return;
        }
        let (machines, spread) = (&self.context.machines, &spec.placement.spread);
        let mut counts = self.count_by_machine(slots.values().copied());
        let crowding = machines.crowding(spread, &counts);
        let crowded = slots.iter().map(|(slot, number)| {
            let machine = self.replicas[number].machine;
            (crowding(machine), Reverse(*number), *slot, machine)
        });
        let Some((_, Reverse(old), slot, from)) = crowded.max().filter(|(crowding, ..)| crowding[0] > 1)
        else {
            return;
        };
        let vacancy =
            Vacancy { slot, old: Some(old), only: None, reason: "the replicas are spread unevenly" };
        let Ok(replica) = self.place(vacancy, self.record.target) else { return };
        drop(crowding);
        counts.entry(from).and_modify(|count| *count -= 1);
        let [there, here] = [replica.machine, from].map(machines.crowding(spread, &counts));
        // A change of its standing plans this service again, because it has searched for a machine.
        if there >= here || self.context.cluster.standing(replica.machine) != Standing::Stable {
            return;
        }
        self.context.inputs.is_polling.set(true);
        let since = self.context.memory.schedulable_since.get(&replica.machine).copied();
        if since.is_some_and(|since| self.context.has_elapsed(since, REBALANCE_AFTER_MS)) {
            self.create(replica, vacancy.reason);
        }
    }

    /// The step that begins the replacement of a healthy replica on another machine.
    pub fn shift(mut self, number: u32, machine: MachineId) -> Step {
        let replica = Replica {
            machine,
            phase: Phase::Starting,
            stop_first: false,
            must_run: true,
            ..self.replicas[&number]
        };
        let vacancy = Vacancy {
            slot: replica.slot,
            old: Some(number),
            only: Some(machine),
            reason: "the load is uneven",
        };
        if let Some(Replica { phase, .. }) =
            self.place(vacancy, replica.version).ok().filter(|it| !it.stop_first)
        {
            self.create(Replica { phase, ..replica }, vacancy.reason);
        }
        self.finish()
    }
}
