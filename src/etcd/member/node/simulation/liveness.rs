//! Stalled and full disks, and the liveness check: a healthy majority always makes progress.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use proa_etcd_api::command::command::Op;
use proa_etcd_api::etcdserverpb::PutRequest;

use super::plan::{DiskFault, MS, SECOND};
use super::process::{USUAL_APPLY_US, USUAL_DISK_US};
use super::world::{Event, World, sorted};

/// How long a healthy majority may go without acknowledging a write. Faults keep striking the other
/// members meanwhile, so this allows for several elections in a row.
const DEADLINE_US: u64 = 12 * SECOND;
const CHECK_EVERY_US: u64 = 250 * MS;
/// Time without an acknowledged write after which the check sends its own: the clients may all be
/// waiting at faulty members.
const PROBE_AFTER_US: u64 = SECOND;

/// The disk faults in effect, and since when each part of the cluster has been healthy.
#[derive(Default)]
pub(super) struct Liveness {
    /// When each fault of each machine ends.
    pub(super) disk_faults: BTreeMap<(usize, DiskFault), u64>,
    /// When a write was last acknowledged.
    pub(super) acknowledged: u64,
    /// When a machine `(at, at)` or a link `(from, to)` was last seen with a fault.
    faulty: BTreeMap<(usize, usize), u64>,
    /// The life of each machine's process at the last check.
    lives: BTreeMap<usize, u64>,
    voters: Vec<u64>,
    voters_since: u64,
}

impl World {
    pub(super) fn has_disk_fault(&self, at: usize, faults: &[DiskFault]) -> bool {
        let lasts = |fault: &DiskFault| {
            self.liveness.disk_faults.get(&(at, *fault)).is_some_and(|end| *end > self.now)
        };
        faults.iter().any(lasts)
    }

    /// When to try again, if the machine is paused or this part of its storage is stalled.
    pub(super) fn stall(&self, at: usize, part: DiskFault) -> Option<u64> {
        let is_stalled = self.has_disk_fault(at, &[part, DiskFault::Hung]);
        self.pause(at).or(is_stalled.then_some(self.now + 50 * MS))
    }

    /// Tells a member its free space, as the server does.
    pub(super) fn measure_disk(&self, at: usize) {
        let free_bytes = if self.has_disk_fault(at, &[DiskFault::Full]) { 0 } else { u64::MAX };
        if let Some(process) = &self.machines[at].process {
            process.shared.storage.free_bytes.store(free_bytes, Relaxed);
        }
    }

    fn voters_of(&self, at: usize) -> Option<Vec<u64>> {
        Some(sorted(&self.machines[at].process.as_ref()?.applier().members).voters)
    }

    fn note_faults(&mut self) {
        let newest = (0..self.machines.len()).max_by_key(|at| self.applied(*at));
        let voters = newest.and_then(|at| self.voters_of(at)).unwrap_or_default();
        if voters != self.liveness.voters {
            (self.liveness.voters, self.liveness.voters_since) = (voters, self.now);
        }
        for (at, machine) in self.machines.iter().enumerate() {
            let life = machine.process.as_ref().map_or(0, |process| process.life);
            let is_healthy = self.liveness.lives.insert(at, life) == Some(life)
                && self.voters_of(at).as_ref() == Some(&self.liveness.voters)
                && self.pause(at).is_none()
                && (machine.disk_us, machine.apply_us) == (USUAL_DISK_US, USUAL_APPLY_US)
                && !self.has_disk_fault(at, &DiskFault::ALL);
            if !is_healthy {
                self.liveness.faulty.insert((at, at), self.now);
            }
        }
        for (pair, _) in self.links.iter().filter(|(_, link)| link.is_cut || link.delay_us > 0) {
            self.liveness.faulty.insert(*pair, self.now);
        }
    }

    /// A majority of the voters whose machines and mutual links have had no fault since `since`.
    fn healthy_majority(&self, since: u64) -> Option<Vec<usize>> {
        let Liveness { voters, voters_since, faulty, .. } = &self.liveness;
        let lives_there =
            |id: &u64, at: &usize| self.machines[*at].identity.is_some_and(|it| it.member_id == *id);
        let machines: Vec<usize> = voters
            .iter()
            .filter_map(|id| self.owners.get(id).copied().filter(|at| lives_there(id, at)))
            .collect();
        let is_healthy = |from: usize, to: usize| faulty.get(&(from, to)).is_none_or(|time| *time < since);
        (0..1_u32 << machines.len())
            .filter(|chosen| *voters_since < since && chosen.count_ones() as usize > voters.len() / 2)
            .map(|chosen| {
                (0..machines.len()).filter(|bit| chosen >> bit & 1 == 1).map(|bit| machines[bit]).collect()
            })
            .find(|set: &Vec<usize>| set.iter().all(|from| set.iter().all(|to| is_healthy(*from, *to))))
    }

    /// # Errors
    /// A majority has been healthy for [`DEADLINE_US`], and no write was acknowledged in that time.
    pub(super) fn check_liveness(&mut self) -> Result<(), String> {
        if self.now > self.plan.end_us {
            return Ok(());
        }
        self.after(CHECK_EVERY_US, Event::Liveness);
        self.note_faults();
        let silent_us = self.now - self.liveness.acknowledged;
        if silent_us > DEADLINE_US
            && let Some(majority) = self.healthy_majority(self.now - DEADLINE_US)
        {
            return Err(format!("the healthy majority {majority:?} makes no progress: {}", self.describe()));
        }
        if silent_us > PROBE_AFTER_US {
            for at in self.healthy_majority(self.now).unwrap_or_default() {
                self.probe(at)?;
            }
        }
        Ok(())
    }

    /// Sends a write to a member; its place in the history.
    pub(super) fn probe(&mut self, at: usize) -> Result<usize, String> {
        if self.machines[at].process.is_none() {
            return Ok(usize::MAX);
        }
        let operation =
            self.write(None, at, Op::Put(PutRequest { key: "probe".into(), ..PutRequest::default() }));
        self.turn(at).map(|()| operation)
    }
}
