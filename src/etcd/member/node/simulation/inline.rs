//! The inline write-and-apply path of a single member, with what can happen around it: a worker that holds
//! its lock, and a power cut in the middle of a write.

use std::sync::{Arc, Mutex};

use proa_etcd_replica::Write;
use proa_etcd_replica::eraftpb::Entry;

use super::Planted;
use super::database::SimDatabase;
use super::disk::SimDisk;
use super::plan::DiskFault;
use super::process::{USUAL_APPLY_US, USUAL_DISK_US};
use super::random::Random;
use super::world::World;
use crate::lock;
use crate::node::applier::Decided;
use crate::node::assemble::Threads;
use crate::node::inline::{Inline, Workers};

/// What the world and the inline path of one process tell each other between two turns.
pub(super) struct InlineState {
    random: Random,
    /// How often a worker holds its lock when the raft thread tries it.
    busy_permille: u64,
    /// Inline work takes no virtual time, so slow work is left to the workers.
    is_disk_slow: bool,
    is_apply_slow: bool,
    is_stalled: bool,
    /// The power fails during the next inline write.
    is_doomed: bool,
    /// The power has failed: the rest of the turn does not happen.
    pub(super) has_lost_power: bool,
    /// Inline work since the world last looked.
    writes: u64,
    applied: Vec<Entry>,
}

impl InlineState {
    fn is_busy(&mut self) -> bool {
        self.is_stalled || self.random.chance(self.busy_permille)
    }
}

/// Production's inline path, observed.
struct Observed {
    production: Box<dyn Inline>,
    workers: Workers<SimDisk, SimDatabase>,
    disk: SimDisk,
    planted: Option<Planted>,
    state: Arc<Mutex<InlineState>>,
}

/// Puts an observer between the raft thread and its inline path.
pub(super) fn observe(
    threads: &mut Threads<SimDisk, SimDatabase>,
    seed: u64,
    planted: Option<Planted>,
) -> Arc<Mutex<InlineState>> {
    let mut random = Random::new(seed);
    let state = Arc::new(Mutex::new(InlineState {
        busy_permille: *random.pick(&[0, 100, 500]).expect("not empty"),
        random,
        is_disk_slow: false,
        is_apply_slow: false,
        is_stalled: false,
        is_doomed: false,
        has_lost_power: false,
        writes: 0,
        applied: Vec::new(),
    }));
    let disk = lock(&threads.writer).layout.disk.clone();
    threads.core.inline = Some(Box::new(Observed {
        production: threads.core.inline.take().expect("every member is assembled with one"),
        workers: Workers { writer: Arc::clone(&threads.writer), applier: Arc::clone(&threads.applier) },
        disk,
        planted,
        state: Arc::clone(&state),
    }));
    state
}

impl Inline for Observed {
    fn write(&self, write: Write) -> Result<(), Write> {
        let mut state = lock(&self.state);
        if state.has_lost_power {
            return Ok(());
        }
        if state.is_busy() || state.is_disk_slow && state.random.chance(900) {
            let _held = lock(&self.workers.writer);
            return self.production.write(write);
        }
        self.disk.begin();
        let written = self.production.write(write);
        if self.planted == Some(Planted::InlineWriteNotSynced) {
            self.disk.drop_syncs();
        }
        state.writes += u64::from(written.is_ok());
        state.has_lost_power = state.is_doomed;
        written
    }

    fn apply(&self, decided: Vec<Decided>) -> Result<(), Vec<Decided>> {
        let mut state = lock(&self.state);
        if state.has_lost_power {
            return Ok(());
        }
        let is_busy = state.is_busy() || state.is_apply_slow && state.random.chance(900);
        let _held = is_busy.then(|| lock(&self.workers.applier));
        let entries: Vec<Entry> = decided.iter().map(|decided| decided.entry.clone()).collect();
        self.production.apply(decided)?;
        state.applied.extend(entries);
        Ok(())
    }
}

impl World {
    /// Checks what a member did inline in its last turn, crashes it if its power failed meanwhile, and sets
    /// the conditions of its next turn.
    ///
    /// # Errors
    /// A law was broken.
    pub(super) fn follow_inline(&mut self, at: usize) -> Result<(), String> {
        let machine = &self.machines[at];
        let Some(process) = &machine.process else { return Ok(()) };
        let (applied, has_lost_power) = {
            let mut state = lock(&process.inline);
            state.is_disk_slow = machine.disk_us > USUAL_DISK_US;
            state.is_apply_slow = machine.apply_us > USUAL_APPLY_US;
            state.is_stalled =
                self.has_disk_fault(at, &[DiskFault::LogStalled, DiskFault::ApplyStalled, DiskFault::Hung]);
            state.is_doomed = machine.doomed.is_some();
            self.counts.inline_writes += std::mem::take(&mut state.writes);
            (std::mem::take(&mut state.applied), state.has_lost_power)
        };
        if !applied.is_empty() {
            self.counts.inline_entries += applied.len() as u64;
            self.check_entries(at, applied.iter())?;
            self.check_state(at)?;
        }
        if has_lost_power {
            self.counts.torn_inline_writes += 1;
            self.crash_for(at, self.machines[at].doomed.unwrap_or_default());
        }
        Ok(())
    }
}
