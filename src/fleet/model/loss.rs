//! When a machine counts as lost: its record has to stay away for a while, and
//! few machines are given up at a time.
//!
//! After a power failure, the leases of machines that boot slowly expire just after the others have
//! rebooted. Machines that disappear at such a moment get the boot grace period.
//!
//! Machines report their own unplanned reboots, so the engine recognizes a power failure without a trusted clock.

use std::collections::{BTreeMap, BTreeSet};

use proa_base::ids::MachineId;

use crate::cluster::Cluster;
use crate::handover::{self, Handover};
use crate::registry::{Millis, Recovery};
use crate::unit_name::UnitName;

/// A machine that is declared dead twice within this time is flapping, until it has lasted as long.
const FLAPPING_MS: u64 = 1_800_000;

/// How fast machines are given up. A machine's record vanishes when it has not
/// been heard of for `agent_ttl` (30 s by default).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// How long a record must stay away, while the store is seen to work, before
    /// the machine counts as lost, in milliseconds.
    pub confirm_ms: u64,
    /// The window of the next limit, in milliseconds.
    pub wave_ms: u64,
    /// At most this part of all machines is given up within one window, and at
    /// least one: when more vanish at once, the network is to blame rather than
    /// the machines, and their units run on.
    pub lost_percent: u8,
    /// How long a drained unit must be up on its new machine before the old one
    /// lets go of it, in milliseconds.
    pub up_ms: u64,
    /// Replaces `confirm_ms` after a cluster-wide power failure.
    pub boot_grace_ms: u64,
}

impl Default for Policy {
    fn default() -> Self {
        // A program that cannot live has died or is being started again within three seconds.
        Self { confirm_ms: 5_000, wave_ms: 60_000, lost_percent: 50, up_ms: 3_000, boot_grace_ms: 300_000 }
    }
}

/// What the engine remembers from one plan to the next. A new engine starts with
/// nothing, and so confirms every loss again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// Machines with units and without a record, and since when.
    suspected: BTreeMap<MachineId, Millis>,
    /// Machines that were given up, and when.
    given_up: BTreeMap<MachineId, Millis>,
    /// Units that two machines run until the new one has them up.
    handovers: BTreeMap<UnitName, Handover>,
    /// The suspected machines that are presumed to be booting.
    booting: BTreeSet<MachineId>,
    /// The time of each machine's last recent loss, and whether that was a repeated one.
    losses: BTreeMap<MachineId, (Millis, bool)>,
    /// False for a new engine, which does not know when the absent machines disappeared.
    has_history: bool,
}

impl Memory {
    /// Takes note of who is missing, and gives up those missed long enough.
    pub(crate) fn look(&self, cluster: &Cluster, policy: &Policy, now: Millis) -> (Self, Option<Millis>) {
        let missing = cluster.absent().iter();
        let suspected: BTreeMap<MachineId, Millis> =
            missing.map(|id| (*id, self.suspected.get(id).copied().unwrap_or(now))).collect();
        let within_wave = |at: Millis| now.0.saturating_sub(at.0) < policy.wave_ms;
        let mut given_up = self.given_up.clone();
        given_up.retain(|id, at| within_wave(*at) || suspected.contains_key(id));

        let booting = self.still_booting(cluster);
        let mut losses = self.losses.clone();
        losses.retain(|_, (at, _)| now.0.saturating_sub(at.0) < FLAPPING_MS);

        let emptied =
            given_up.keys().filter(|id| !suspected.contains_key(id) && !cluster.machines().contains_key(id));
        let known = cluster.machines().len() + suspected.len() + emptied.count();
        let limit = (known * usize::from(policy.lost_percent) / 100).max(1);
        let spent = given_up.values().filter(|at| within_wave(**at)).count();
        let mut overdue: Vec<(Millis, MachineId)> = Vec::new();
        let mut wake_at: Option<Millis> = None;
        let mut wake = |at: u64| wake_at = Some(wake_at.map_or(Millis(at), |old| old.min(Millis(at))));
        for (&id, &since) in &suspected {
            let grace_ms = if booting.contains(&id) { policy.boot_grace_ms } else { 0 };
            let confirmed_at = since.0.saturating_add(policy.confirm_ms.max(grace_ms));
            if given_up.get(&id).is_some_and(|at| *at >= since) {
                continue;
            }
            match confirmed_at <= now.0 {
                true => overdue.push((since, id)),
                false => wake(confirmed_at),
            }
        }
        overdue.sort();
        for (index, (_, id)) in overdue.into_iter().enumerate() {
            if index < limit.saturating_sub(spent) {
                given_up.insert(id, now);
                losses.insert(id, (now, losses.contains_key(&id)));
            } else {
                // The end of the window is when the oldest loss in it is forgotten.
                let oldest = given_up.values().filter(|at| within_wave(**at)).min();
                wake(oldest.map_or(now.0, |at| at.0).saturating_add(policy.wave_ms));
                break;
            }
        }
        let handovers = handover::look(cluster, &self.handovers, policy, now, &mut wake);
        (Self { suspected, given_up, handovers, booting, losses, has_history: true }, wake_at)
    }

    /// The absent machines that disappeared while most others had just rebooted. A drain ends the wait.
    fn still_booting(&self, cluster: &Cluster) -> BTreeSet<MachineId> {
        let is_new = |id: &MachineId| !self.suspected.contains_key(id);
        let latest = if self.has_history { Recovery::Early } else { Recovery::Late };
        let stages = cluster.machines().values().flatten().filter_map(|record| record.recovery);
        let is_power_failure = cluster.absent().iter().any(is_new)
            && stages.filter(|stage| *stage <= latest).count() * 2 > cluster.machines().len();
        let booting = cluster
            .absent()
            .iter()
            .filter(|id| self.booting.contains(id) || (is_power_failure && is_new(id)));
        booting.copied().filter(|id| !cluster.is_draining(*id)).collect()
    }

    /// Whether a machine's units wait for it to finish booting.
    pub(crate) fn is_booting(&self, machine: MachineId) -> bool {
        self.booting.contains(&machine) && self.lost_since(machine).is_none()
    }

    /// Whether a machine keeps failing, and so is the last choice for units.
    pub(crate) fn is_flapping(&self, machine: MachineId) -> bool {
        self.losses.get(&machine).is_some_and(|(_, is_repeated)| *is_repeated)
    }

    /// The machines about which two memories disagree.
    pub(crate) fn differences(&self, other: &Self) -> Vec<MachineId> {
        if (&self.suspected, &self.given_up, &self.losses)
            == (&other.suspected, &other.given_up, &other.losses)
        {
            return Vec::new();
        }
        let verdict = |memory: &Self, id| (memory.lost_since(id), memory.is_flapping(id));
        let all = [self, other].into_iter().flat_map(|it| it.suspected.keys().chain(it.losses.keys()));
        all.copied().filter(|id| verdict(self, *id) != verdict(other, *id)).collect()
    }

    /// The handovers in progress.
    pub(crate) fn handovers(&self) -> &BTreeMap<UnitName, Handover> {
        &self.handovers
    }

    /// Since when a machine is missed, if it has been given up.
    pub fn lost_since(&self, machine: MachineId) -> Option<Millis> {
        let since = *self.suspected.get(&machine)?;
        self.given_up.get(&machine).is_some_and(|at| *at >= since).then_some(since)
    }

    /// Whether the old machine of a drained unit may let go of it.
    pub(crate) fn is_handed_over(&self, name: &UnitName) -> bool {
        self.handovers.get(name).is_some_and(|handover| handover.is_done)
    }

    /// Machines that have units and no record, and since when.
    pub fn suspected(&self) -> &BTreeMap<MachineId, Millis> {
        &self.suspected
    }
}
