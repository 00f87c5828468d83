//! Executes the decisions of the health monitor: a member whose disk is stalled or full hands over
//! leadership, stops replicating and refuses its clients, until the disk recovers.
//!
//! Low disk space rejects writes before the log, without an alarm. An alarm is replicated state: it would stop
//! all members, outlive the member that raised it, and allow no exception for fleet's records.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use proa_etcd_api::EtcdError;
use proa_etcd_api::command::Proposal;
use proa_etcd_api::etcdserverpb::{AlarmMember, AlarmType};
use proa_etcd_replica::eraftpb::{Message, MessageType};
use proa_etcd_replica::health::{Action, DiskSpace, Fault, Health, Monitor, Observed, Progress};
use proa_etcd_store::Raiser;
use prost::Message as _;

use super::core::Core;
use super::handle::Node;
use crate::lock;
use crate::peer::frame::Frame;

/// Free space below which the disk is low: `FULL_BYTES`, and what clients can write until the
/// cluster has noticed.
pub const LOW_BYTES: u64 = 96 << 20;
/// Free space below which the disk is full: room for the database's flushes and compactions.
pub(crate) const FULL_BYTES: u64 = 32 << 20;
/// Space that must be regained before a level is left, so that it does not flap.
const REGAIN_BYTES: u64 = 5 << 20;
/// Free space below which the database is not flushed voluntarily: a failed flush blocks all writes.
const FLUSH_BYTES: u64 = 12 << 20;
/// Largest write below an essential prefix that is accepted without disk space.
const MAX_ESSENTIAL_BYTES: usize = 64 << 10;
/// Lower bound of the monitor's period. Short election timeouts do not make disks faster.
const MIN_PERIOD: Duration = Duration::from_secs(1);
/// Time without a tick after which the raft thread counts as stalled. It does the disk I/O of a
/// single member itself, and then cannot run the monitor.
const RAFT_STALL: Duration = Duration::from_secs(5);
/// Longest pause between failed snapshots to one member, in ticks. Each costs the leader a flush.
const MAX_SNAPSHOT_BACKOFF: u64 = 64;

/// What the other threads and the raft thread tell each other about storage.
pub(super) struct Signals {
    /// See [`crate::log::Log::steps`].
    log_steps: Arc<AtomicU64>,
    /// Usable bytes on the database's file system.
    pub(super) free_bytes: AtomicU64,
    /// The log cannot grow, and its preallocated space is nearly used up.
    pub(super) is_log_exhausted: AtomicBool,
    is_over_quota: AtomicBool,
    pub(super) last_tick: Mutex<Instant>,
    /// Index of the last entry that was handed to the applier.
    pub(super) applying: AtomicU64,
    /// Members that are silent or paused; empty unless this member leads.
    absent: Mutex<Vec<u64>>,
    essential_prefixes: OnceLock<Vec<String>>,
}

impl Signals {
    pub(super) fn new(log_steps: Arc<AtomicU64>) -> Self {
        Self {
            log_steps,
            free_bytes: AtomicU64::new(u64::MAX),
            is_log_exhausted: AtomicBool::new(false),
            is_over_quota: AtomicBool::new(false),
            last_tick: Mutex::new(Instant::now()),
            applying: AtomicU64::new(0),
            absent: Mutex::default(),
            essential_prefixes: OnceLock::new(),
        }
    }

    /// Whether the disk has room for a flush of the database.
    pub(super) fn can_flush(&self) -> bool {
        self.free_bytes.load(Relaxed) >= FLUSH_BYTES
    }
}

/// The raft thread's state for this module.
pub(super) struct Storage {
    pub(super) monitor: Monitor,
    /// Number of the last write that installs a snapshot.
    pub(super) install: u64,
    /// For each member whose last snapshot failed: the next backoff, and the tick of the next attempt.
    snapshot_retries: BTreeMap<u64, (u64, u64)>,
}

impl Storage {
    pub(super) fn new(member_id: u64, election_ticks: usize, tick: Duration) -> Self {
        let least = MIN_PERIOD.as_micros().div_ceil(tick.as_micros().max(1)) as u64;
        let monitor = Monitor::new(member_id, least.max(election_ticks as u64));
        Self { monitor, install: 0, snapshot_retries: BTreeMap::new() }
    }
}

/// The level of `free_bytes`, given the previous level.
fn disk_space(free_bytes: u64, before: DiskSpace) -> DiskSpace {
    let is_at = |level, bytes| free_bytes < bytes + if before >= level { REGAIN_BYTES } else { 0 };
    if is_at(DiskSpace::Full, FULL_BYTES) {
        DiskSpace::Full
    } else if is_at(DiskSpace::Low, LOW_BYTES) {
        DiskSpace::Low
    } else {
        DiskSpace::Ample
    }
}

impl Core {
    /// Runs the monitor; called in each tick.
    pub(super) fn check_storage(&mut self) {
        let before = self.storage.monitor.health();
        let (synced, applied) = (self.state.given.synced, self.replica.applied_index());
        let action = self.storage.monitor.tick(&Observed {
            standing: self.replica.standing(),
            voters: &self.replica.voters(),
            log: Progress {
                done: synced + self.shared.storage.log_steps.load(Relaxed),
                is_pending: self.replica.writes_in_flight() > 0,
                is_lengthy: self.storage.install > synced,
            },
            apply: Progress {
                done: applied,
                is_pending: self.shared.storage.applying.load(Relaxed) > applied,
                is_lengthy: self.state.copying,
            },
            space: self.measure_space(before.space),
        });
        let health = self.storage.monitor.health();
        if health != before {
            log_change(before, health);
            self.replica.set_withdrawn(health.is_withdrawn);
            self.shared.status.send_modify(|status| status.health = health);
        }
        if health.is_withdrawn {
            self.refuse_waiting_clients(health);
        }
        match action {
            Some(Action::HandOver(to)) => {
                let why = if health.is_withdrawn { "is healthy" } else { "has more free disk space" };
                tracing::warn!("transferring leadership to member {to:x}, which {why}");
                self.replica.transfer_leader(to);
            }
            Some(Action::StepDown) => {
                tracing::warn!("the leadership transfer timed out; stepping down");
                self.replica.step_down();
            }
            None => {}
        }
        let monitor = &self.storage.monitor;
        if let Some(report) = monitor.paused_report() {
            self.peers.send(report.to, &Frame::Raft(report));
        }
        let absent = self.membership.members.keys().copied().filter(|id| monitor.is_absent(*id));
        *lock(&self.shared.storage.absent) = absent.collect();
    }

    fn measure_space(&self, before: DiskSpace) -> DiskSpace {
        if self.shared.storage.is_log_exhausted.load(Relaxed) {
            DiskSpace::Exhausted
        } else if self.shared.is_disk_low.load(Relaxed) {
            DiskSpace::Full
        } else {
            disk_space(self.shared.storage.free_bytes.load(Relaxed), before)
        }
    }

    pub(super) fn is_withdrawn(&self) -> bool {
        self.storage.monitor.health().is_withdrawn
    }

    fn refuse_waiting_clients(&mut self, health: Health) {
        for pending in std::mem::take(&mut self.state.pending) {
            match pending.origin {
                Some(_) => self.state.pending.push_back(pending),
                None => self.answer(pending.id, EtcdError::Degraded),
            }
        }
        self.state.reads.end(EtcdError::Degraded);
        // A leader with a full disk can still finish what it has proposed.
        if !(self.is_leader() && health.fault == Some(Fault::DiskFull)) {
            for id in std::mem::take(&mut self.state.outstanding).into_keys() {
                self.answer(id, EtcdError::Timeout);
            }
        }
    }

    /// Reads the health report of a peer's message; returns whether raft is to see the message.
    pub(super) fn admits(&mut self, message: &Message) -> bool {
        let monitor = &mut self.storage.monitor;
        monitor.follow(self.replica.standing());
        if monitor.receive(message) {
            self.replica.hear_follower(message);
            return false;
        }
        let kind = message.msg_type;
        if kind == MessageType::MsgHeartbeat {
            return !(monitor.is_paused() && self.replica.hear_leader(message));
        }
        let needs_disk =
            matches!(kind, MessageType::MsgAppend | MessageType::MsgSnapshot | MessageType::MsgTimeoutNow);
        !(needs_disk && monitor.is_paused())
    }

    /// Whether a proposal must be refused for lack of disk space.
    ///
    /// This is decided before the proposal enters the log, not by an alarm in the state machine, so
    /// that essential writes can be exempt and members of all releases still apply the same entries.
    pub(super) fn lacks_room(&self, body: &Bytes) -> bool {
        let monitor = &self.storage.monitor;
        let mut space = monitor.health().shortage.map_or(DiskSpace::Ample, |shortage| shortage.space);
        // The log can fill up between two ticks.
        if self.shared.is_disk_low.load(Relaxed) && self.is_leader() && !monitor.is_redundant() {
            space = space.max(self.measure_space(space));
        }
        if space == DiskSpace::Ample {
            return false;
        }
        let proposal = Proposal::decode(body.clone()).unwrap_or_default();
        let Some(op) = proposal.command.and_then(|command| command.op) else { return false };
        let prefixes = self.shared.storage.essential_prefixes.get().map_or(&[][..], Vec::as_slice);
        let is_exempt = space < DiskSpace::Exhausted
            && body.len() <= MAX_ESSENTIAL_BYTES
            && proa_etcd_store::is_essential(&op, prefixes);
        proa_etcd_store::takes_space(&op) && !is_exempt
    }

    /// Whether a snapshot may be made for a member now.
    pub(super) fn may_send_snapshot(&self, to: u64) -> bool {
        let is_due = self.storage.snapshot_retries.get(&to).is_none_or(|(_, tick)| *tick <= self.state.ticks);
        is_due && !self.state.copying
    }

    /// Ends the snapshot in progress. Repeated failures, as with a member that lacks the space, back off.
    pub(super) fn on_snapshot_sent(&mut self, to: u64, delivered: bool) {
        self.state.copying = false;
        self.replica.snapshot_sent(to, delivered);
        let retries = &mut self.storage.snapshot_retries;
        let backoff = retries.remove(&to).map_or(1, |(backoff, _)| backoff);
        if !delivered {
            retries.insert(to, ((4 * backoff).min(MAX_SNAPSHOT_BACKOFF), self.state.ticks + backoff));
        }
    }
}

fn log_change(before: Health, now: Health) {
    if (before.fault, before.is_withdrawn) != (now.fault, now.is_withdrawn) {
        match now.fault {
            Some(fault) if now.is_withdrawn => tracing::error!(
                "this member is degraded: {fault}; it refuses client requests until the disk recovers"
            ),
            Some(fault) => {
                tracing::error!("this member is degraded: {fault}; no other member can take over")
            }
            None => tracing::info!("this member's disk has recovered"),
        }
    }
    if before.space == DiskSpace::Ample && now.space == DiskSpace::Low {
        tracing::warn!("less than {} MiB free on this member's disk", LOW_BYTES >> 20);
    }
    match (before.shortage, now.shortage) {
        (None, Some(shortage)) => tracing::error!(
            "refusing writes that need space: no majority has free disk space; free some on member {:x}",
            shortage.member_id
        ),
        (Some(_), None) => tracing::info!("a majority has free disk space again; accepting writes"),
        (None, None) | (Some(_), Some(_)) => {}
    }
}

impl Node {
    /// Reports the usable bytes on the database's file system. Call it several times a second.
    pub fn set_free_bytes(&self, free_bytes: u64) {
        self.shared.storage.free_bytes.store(free_bytes, Relaxed);
    }

    /// Reports that the quota is exceeded although no replicated alarm is raised.
    pub fn set_over_quota(&self, is_over: bool) {
        self.shared.storage.is_over_quota.store(is_over, Relaxed);
    }

    /// Sets the key prefixes below which small writes are accepted even without disk space.
    /// Can be set once.
    pub fn set_essential_prefixes(&self, prefixes: Vec<String>) {
        let _ = self.shared.storage.essential_prefixes.set(prefixes);
    }

    /// The storage health, which includes a raft thread that is blocked on the disk.
    pub fn health(&self) -> Health {
        let mut health = self.now().health;
        if health.fault.is_none() && self.since_last_tick() >= RAFT_STALL {
            health.fault = Some(if self.is_applying() { Fault::ApplyStalled } else { Fault::LogStalled });
        }
        health
    }

    /// The time since the raft thread last ticked.
    pub fn since_last_tick(&self) -> Duration {
        lock(&self.shared.storage.last_tick).elapsed()
    }

    /// Whether committed entries are being applied.
    pub fn is_applying(&self) -> bool {
        self.shared.storage.applying.load(Relaxed) > self.now().applied
    }

    /// A lack of space as etcd's clients expect to see it. It is not in the replicated state.
    pub fn disk_alarm(&self) -> Option<AlarmMember> {
        let status = self.now();
        let over_quota = self.shared.storage.is_over_quota.load(Relaxed).then_some(status.member_id);
        let member_id = status.health.shortage.map(|shortage| shortage.member_id).or(over_quota)?;
        Some(AlarmMember { member_id, alarm: AlarmType::Nospace as i32 })
    }

    /// The members that raised a NOSPACE alarm themselves and cannot clear it, because they are down
    /// or degraded. Empty unless this member leads.
    pub fn orphaned_alarms(&self) -> Vec<u64> {
        let mut absent = lock(&self.shared.storage.absent).clone();
        absent
            .retain(|id| lock(&self.shared.machine).raiser(*id, AlarmType::Nospace) == Some(Raiser::Member));
        absent
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use DiskSpace::{Ample, Exhausted, Full, Low};

    #[test]
    #[rustfmt::skip]
    fn space_must_be_regained_before_a_level_is_left() {
        let cases = [
            (Ample, 96, Ample), (Ample, 95, Low),  (Ample, 32, Low),   (Ample, 31, Full),
            (Low,  100, Low),   (Low,  101, Ample), (Low,  32, Low),
            (Full,  36, Full),  (Full,  37, Low),  (Exhausted, 0, Full), (Exhausted, 101, Ample),
        ];
        for (before, free_mib, want) in cases {
            assert_eq!(disk_space(free_mib << 20, before), want, "{before:?}, {free_mib} MiB");
        }
    }
}
