//! The rules for the replicas of a stateful service.
//!
//! 1. A replica that may be working stops only while all the others are available, and none of their machines is
//!    about to reboot. locksmithd cordons its machine before it reads [`crate::disruption`], and the stop is guarded
//!    by the absence of those cordons, so one of the two always sees the other.
//! 2. A replica that is down does not wait for the others' health, so a deployment can repair it.
//! 3. A replica without data starts after one with data, or it could set up an empty database for all.

use std::borrow::Cow;
use std::collections::BTreeSet;

use proa_base::ids::MachineId;
use proa_volume_model::location;

use super::Rollout;
use crate::registry::Key;
use crate::service::observation::Health;
use crate::service::records::{Phase, Replica, Waiting};
use crate::service::spec::Spec;
use crate::service::stateful::replica_name;
use crate::service::volumes::{self, Subject, reports, site::Site};
use crate::txn::Guard;

/// The time after which a replica that runs but is not healthy is assumed to be waiting for its peers.
const PEER_WAIT_MS: u64 = 30_000;
/// The author of the cordon that precedes a reboot. Source: `src/update/engine/locksmith/fleet.rs`.
const LOCKSMITH: &str = "locksmithd";

impl<'a> Rollout<'_, 'a> {
    /// Whether these rules apply. They also do while a service becomes stateful, or ceases to be.
    pub(super) fn is_stateful(&self) -> bool {
        self.target().spec.stateful || self.replicas.values().any(|it| self.version(it.version).spec.stateful)
    }

    /// The definition with a replica's own volumes.
    pub(super) fn spec_of(&self, replica: &Replica) -> Cow<'a, Spec> {
        self.version(replica.version).spec.for_slot(replica.slot)
    }

    pub(super) fn subject(&self, slot: u32) -> Subject<'a> {
        Subject { service: self.name, slot: self.target().spec.stateful.then_some(slot) }
    }

    /// The number of slots that the service should have.
    pub(super) fn slot_count(&self) -> u32 {
        let spec = &self.target().spec;
        self.record.replicas.min(if volumes::has_one_writer(spec) && !spec.stateful { 1 } else { u32::MAX })
    }

    fn live_in(&self, slot: u32) -> impl Iterator<Item = u32> {
        self.live().into_iter().filter(move |number| self.replicas[number].slot == slot)
    }

    fn is_available(&self, number: u32) -> bool {
        self.replicas[&number].phase == Phase::Running && self.observe(number).health == Health::Healthy
    }

    /// Whether a replica is known not to work. One whose machine has merely not reported may.
    fn is_down(&self, number: u32) -> bool {
        let (replica, seen) = (self.replicas[&number], self.observe(number));
        match seen.health {
            Health::Healthy => false,
            Health::Pending if replica.phase == Phase::Running => {
                seen.waiting().is_some() || (self.context.is_lost)(replica.machine)
            }
            _ => true,
        }
    }

    fn has_run_long_enough(&self, number: u32) -> bool {
        self.replicas[&number].phase != Phase::Preparing
            && self.timers(number).is_some_and(|it| self.context.has_elapsed(it.stage_since, PEER_WAIT_MS))
    }

    /// Whether a replica of another slot is still shutting down.
    fn has_stopping_peer(&self, slot: u32) -> bool {
        self.replicas
            .values()
            .any(|it| it.phase == Phase::Stopping && it.slot != slot && self.is_alive(it.machine))
    }

    /// Stops the replicas that have lost their data, and one slot beyond the count. Returns the empty slots.
    pub(super) fn resize_stateful(&mut self, may_roll: bool) -> Vec<u32> {
        for number in self.live() {
            let replica = self.replicas[&number];
            let spec = &self.version(replica.version).spec;
            let is_discarded = |volume| self.pin(&volume).is_none_or(|it| it.deleting);
            if spec.stateful && spec.volumes_of(replica.slot).any(is_discarded) {
                self.stop(number, "its data was given up");
            } else if may_roll && self.target().spec.stateful && !spec.stateful && volumes::writes(spec) {
                // It may have had any slot since it was scaled down.
                if replica.slot != 1 {
                    self.stop(number, "its data belongs to replica 1");
                }
            }
        }
        let count = self.slot_count();
        let surplus = self.live().into_iter().filter(|number| self.replicas[number].slot > count);
        let next = surplus.max_by_key(|it| (!self.has_traffic(*it), self.replicas[it].slot));
        if let Some(slot) = next.map(|it| self.replicas[&it].slot).filter(|it| !self.has_stopping_peer(*it)) {
            for number in Vec::from_iter(self.live_in(slot)) {
                self.stop(number, "the service was scaled down");
            }
        }
        (1..=count).filter(|slot| self.live_in(*slot).next().is_none()).collect()
    }

    /// The reason why a working replica must not stop now.
    fn blocker(&self, number: u32) -> Option<String> {
        let (replica, cluster) = (self.replicas[&number], self.context.cluster);
        // Two drains would wait for each other.
        let is_leaving = self.displacement(&replica).is_some();
        let is_rebooting = |number: u32| {
            cluster.cordons().get(&self.replicas[&number].machine).is_some_and(|it| it.by == LOCKSMITH)
        };
        (1..=self.slot_count()).filter(|slot| *slot != replica.slot).find_map(|slot| {
            let (own, peer) = (replica_name(self.name, replica.slot), replica_name(self.name, slot));
            // A first deployment may be waiting for a machine that only a new version can use.
            let has_never_run = self.record.stable.is_none() && self.live_in(slot).next().is_none();
            if !has_never_run && !self.live_in(slot).any(|it| self.is_available(it)) {
                Some(format!("{own} is not replaced until {peer} is healthy"))
            } else if !is_leaving && self.live_in(slot).any(is_rebooting) {
                Some(format!("{own} is not replaced until the machine of {peer} has rebooted"))
            } else {
                None
            }
        })
    }

    /// Whether this is the first stateful version. The slots that it adds cannot be healthy before slot 1.
    fn is_converting(&self) -> bool {
        self.record
            .stable
            .map(|it| &self.version(it).spec)
            .is_some_and(|it| !it.stateful && volumes::writes(it))
    }

    /// The last check before `old` stops for `new`, which has pulled its image meanwhile. If it fails, `new` is
    /// abandoned, so that the turn goes to the replica that needs it.
    pub(super) fn permits_stop(&mut self, old: u32, new: u32) -> bool {
        if !self.is_stateful() || self.is_down(old) || self.is_converting() {
            return true;
        }
        if let Some(reason) = self.blocker(old) {
            self.stop(new, &reason);
            return false;
        }
        let machines: BTreeSet<MachineId> = self.replicas.values().map(|it| it.machine).collect();
        for machine in machines.into_iter().filter(|it| !self.context.cluster.cordons().contains_key(it)) {
            self.writes.guard(Guard::Missing(Key::Cordon(machine).to_string()));
        }
        true
    }

    /// Whether a slot may get a replica of `version` now, in place of `old`. Records the reason for a long wait.
    pub(super) fn takes_turn(
        &mut self,
        (slot, old): (u32, Option<u32>),
        version: u32,
        in_flight: &BTreeSet<u32>,
    ) -> bool {
        let spec = &self.version(version).spec;
        let others: Vec<u32> =
            in_flight.iter().copied().filter(|it| self.replicas[it].slot != slot).collect();
        let has_one_writer = !spec.stateful && volumes::has_one_writer(spec);
        if (has_one_writer && slot != 1) || (self.is_unresolved(version) && !others.is_empty()) {
            return false;
        }
        if let Some(old) = old.filter(|it| !self.is_down(*it)) {
            if !others.is_empty() || self.has_stopping_peer(slot) {
                return false;
            }
            let Some(reason) = self.blocker(old).filter(|_| !self.is_converting()) else {
                return self.is_due();
            };
            self.record.waiting.get_or_insert(Waiting::Placement(reason));
            return false;
        }
        if let Some(source) = self.awaited_source(spec, slot) {
            if self.live_in(source).all(|it| self.replicas[&it].phase >= Phase::Running) {
                let (own, peer) = (replica_name(self.name, slot), replica_name(self.name, source));
                let reason = format!("{own} has no data, and does not start before {peer}");
                self.record.waiting.get_or_insert(Waiting::Placement(reason));
            }
            return false;
        }
        // Replicas that need a quorum cannot recover one by one. If one was healthy, the new version is to blame.
        let was_broken = || {
            self.live().iter().all(|it| self.is_down(*it))
                && others.iter().all(|it| !self.replicas[it].must_run)
                && others.iter().any(|it| self.has_run_long_enough(*it))
        };
        others.is_empty()
            || self.record.stable.is_none_or(|it| it == version)
            || self.is_converting()
            || was_broken()
    }

    /// The machines on which a slot has written data.
    fn data_of(&self, spec: &Spec, slot: u32) -> BTreeSet<MachineId> {
        let (disks, mut machines) = (reports::disks(self.context.cluster), BTreeSet::new());
        for volume in spec.volumes_of(slot) {
            let copies = location::candidates(&disks, self.record.stack.as_str(), &volume.source);
            machines.extend(copies.into_iter().map(|(machine, _)| machine));
            let pin = self.pin(&volume);
            machines.extend(pin.map(|it| it.machine).filter(|it| disks.iter().all(|(id, _)| id != it)));
        }
        machines
    }

    /// A slot with data that must run before this one, which has none.
    fn awaited_source(&self, spec: &Spec, slot: u32) -> Option<u32> {
        let sources: Vec<u32> =
            spec.slots(self.slot_count()).filter(|it| !self.data_of(spec, *it).is_empty()).collect();
        let is_serving = |number: u32| {
            self.version(self.replicas[&number].version).spec.stateful
                && (self.is_available(number)
                    || (self.observe(number).is_executing() && self.has_run_long_enough(number)))
        };
        let is_free = sources.contains(&slot) || sources.iter().any(|it| self.live_in(*it).any(is_serving));
        sources.first().copied().filter(|_| !is_free)
    }

    /// Keeps a slot away from the machines of the other slots, including those whose replica is not running.
    pub(super) fn separate(&self, site: &mut Site, spec: &Spec, slot: u32) {
        let peers = self.live().into_iter().map(|it| self.replicas[&it]).filter(|it| it.slot != slot);
        let mut taken: BTreeSet<MachineId> = peers.map(|it| it.machine).collect();
        for other in spec.slots(self.slot_count()).filter(|it| *it != slot && site.holders.is_none()) {
            taken.extend(spec.volumes_of(other).filter_map(|it| Some(self.pin(&it)?.machine)));
            taken.extend(self.data_of(spec, other));
        }
        site.peers = Some(taken);
    }
}
