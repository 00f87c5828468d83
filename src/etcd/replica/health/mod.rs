//! Detection of a stalled or full disk, and what a member does about it.
//!
//! Heartbeats do not wait for the disk, so raft alone would keep a leader whose disk hangs. Each
//! member therefore monitors its own log, applier and free space, and members exchange reports.
//!
//! A faulty member *withdraws* only while it is *redundant*, that is, while the other healthy
//! voters are a majority. It then hands over leadership, stops replicating and refuses clients. If
//! it is not redundant (a single member, or storage that is slow for all), withdrawing would help
//! nobody, and it keeps working as well as it can.

mod report;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};

use crate::output::{Role, Standing};
use report::{FollowerReport, LeaderReport};

/// Periods without progress, while redundant, after which a member withdraws. It must be more than
/// one: equally slow peers report being busy after one period, which ends the redundancy.
const WITHDRAW_PERIODS: u64 = 2;
/// Periods without progress after which a stall is reported even if the member cannot withdraw.
const STALL_PERIODS: u64 = 5;
/// Periods between two handovers for lack of space. A failed one blocks writes for a period.
const HANDOVER_PERIODS: u64 = 10;
/// Periods without a report after which a member counts as absent.
const ABSENT_PERIODS: u64 = 2;

/// Free disk space, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskSpace {
    /// Enough for any write.
    #[default]
    Ample,
    /// Close to full. The member works normally, but prefers not to lead.
    Low,
    /// Only the space that the log has preallocated can be relied on.
    Full,
    /// The preallocated space is nearly used up as well.
    Exhausted,
}

/// A problem with this member's storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// A write or sync of the raft log does not return.
    #[error("writes to its raft log are stalled")]
    LogStalled,
    /// Committed entries are not being applied.
    #[error("writes to its database are stalled")]
    ApplyStalled,
    /// See [`DiskSpace::Full`].
    #[error("its disk is full")]
    DiskFull,
}

/// The cluster has no majority with ample space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage {
    /// A member that the majority needs and that lacks space.
    pub member_id: u64,
    /// That member's space.
    pub space: DiskSpace,
}

/// The storage health of one member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// The current fault.
    pub fault: Option<Fault>,
    /// Whether the member leaves the work to the others because of the fault.
    pub is_withdrawn: bool,
    /// This member's free space.
    pub space: DiskSpace,
    /// Why the cluster refuses growth, if it does so for lack of disk space.
    pub shortage: Option<Shortage>,
}

/// The state of a work queue.
#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    /// A number that changes whenever work completes.
    pub done: u64,
    /// Whether work is outstanding.
    pub is_pending: bool,
    /// Whether the work is known to take long, such as handling a snapshot.
    pub is_lengthy: bool,
}

/// A voting member.
#[derive(Clone, Copy, Debug)]
pub struct Voter {
    /// Its id.
    pub id: u64,
    /// Committed entries that it has not acknowledged. Known to the leader only.
    pub lag: u64,
}

/// The input of one tick.
#[derive(Clone, Copy, Debug, Default)]
pub struct Observed<'a> {
    /// Who leads.
    pub standing: Standing,
    /// All voters, including this member if it is one.
    pub voters: &'a [Voter],
    /// The log writer.
    pub log: Progress,
    /// The applier.
    pub apply: Progress,
    /// This member's free space.
    pub space: DiskSpace,
}

/// What a leader has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Transfer leadership to this member.
    HandOver(u64),
    /// Become a follower, so that the others elect a leader.
    StepDown,
}

/// Measures how long a work queue has made no progress.
#[derive(Debug, Default)]
struct StallTimer {
    done: u64,
    ticks: u64,
    /// Consecutive ticks of these in which the member was redundant.
    redundant_ticks: u64,
    /// Stays set until there is progress.
    is_withdrawn: bool,
}

impl StallTimer {
    fn tick(&mut self, progress: Progress, is_redundant: bool, period: u64) {
        if !progress.is_pending || progress.done != self.done {
            *self = Self { done: progress.done, ..Self::default() };
            return;
        }
        self.ticks += 1;
        self.redundant_ticks = if is_redundant { self.redundant_ticks + 1 } else { 0 };
        let periods = if progress.is_lengthy { STALL_PERIODS * WITHDRAW_PERIODS } else { WITHDRAW_PERIODS };
        self.is_withdrawn |= self.redundant_ticks >= periods * period;
    }

    fn is_stalled(&self, progress: Progress, period: u64) -> bool {
        self.is_withdrawn || (!progress.is_lengthy && self.ticks >= STALL_PERIODS * period)
    }
}

/// The health monitor of one member. Time is counted in raft ticks, so a pause of the whole process
/// is not mistaken for a stalled disk.
#[derive(Debug)]
pub struct Monitor {
    id: u64,
    period: u64,
    ticks: u64,
    log: StallTimer,
    apply: StallTimer,
    health: Health,
    standing: Standing,
    voters: Vec<Voter>,
    /// The tick in which this member began to lead in the current term.
    leads_since: u64,
    /// Each follower's last report to this leader, with its tick.
    reports: BTreeMap<u64, (u64, FollowerReport)>,
    /// The last leader's verdict. `None` if that is a release which sends none.
    verdict: Option<LeaderReport>,
    last_handover: Option<u64>,
}

impl Monitor {
    /// A monitor for member `id`. `period` is the number of ticks after which silence or a lack of
    /// progress becomes suspicious; at least the election timeout.
    pub fn new(id: u64, period: u64) -> Self {
        Self {
            id,
            period,
            ticks: 0,
            log: StallTimer::default(),
            apply: StallTimer::default(),
            health: Health::default(),
            standing: Standing::default(),
            voters: Vec::new(),
            leads_since: 0,
            reports: BTreeMap::new(),
            verdict: None,
            last_handover: None,
        }
    }

    /// The health as of the last tick.
    pub fn health(&self) -> Health {
        self.health
    }

    /// Whether the other healthy voters are a majority.
    pub fn is_redundant(&self) -> bool {
        // Until the leader has reported, assume that the others are healthy.
        let others = self.voters.iter().filter(|voter| voter.id != self.id).count();
        self.verdict.map_or(others >= self.quorum(), |verdict| verdict.is_redundant)
    }

    /// Whether this member must ignore the leader's entries and snapshots.
    pub fn is_paused(&self) -> bool {
        self.health.is_withdrawn && self.is_redundant() && self.standing.role != Role::Leader
    }

    /// Advances time by one heartbeat interval.
    pub fn tick(&mut self, observed: &Observed<'_>) -> Option<Action> {
        self.ticks += 1;
        self.follow(observed.standing);
        observed.voters.clone_into(&mut self.voters);
        self.health.space = observed.space;
        let is_leader = observed.standing.role == Role::Leader;
        if is_leader {
            self.verdict = Some(self.verdict_for(self.id));
        }
        let is_redundant = self.is_redundant();
        self.log.tick(observed.log, is_redundant, self.period);
        self.apply.tick(observed.apply, is_redundant, self.period);
        let is_full = observed.space >= DiskSpace::Full;
        let faults = [
            (is_full, Fault::DiskFull),
            (self.log.is_stalled(observed.log, self.period), Fault::LogStalled),
            (self.apply.is_stalled(observed.apply, self.period), Fault::ApplyStalled),
        ];
        self.health = Health {
            fault: faults.into_iter().find_map(|(applies, fault)| applies.then_some(fault)),
            is_withdrawn: self.log.is_withdrawn || self.apply.is_withdrawn || (is_full && is_redundant),
            space: observed.space,
            shortage: self.verdict.and_then(|verdict| verdict.shortage),
        };
        if is_leader { self.plan_handover() } else { None }
    }

    /// Notes who leads. Reports count for one term only.
    pub fn follow(&mut self, standing: Standing) {
        if std::mem::replace(&mut self.standing, standing) != standing {
            self.reports.clear();
            (self.leads_since, self.last_handover) = (self.ticks, None);
        }
    }

    /// Adds this member's report to an outgoing heartbeat or heartbeat response.
    pub fn annotate(&self, message: &mut Message) {
        if message.msg_type == MessageType::MsgHeartbeat {
            self.verdict_for(message.to).write(message);
        } else if message.msg_type == MessageType::MsgHeartbeatResponse {
            FollowerReport { is_paused: false, ..self.own_report() }.write(message);
        }
    }

    /// Reads the report of an incoming message. Returns whether the message is the report of a
    /// paused member, which raft must not answer with entries.
    pub fn receive(&mut self, message: &Message) -> bool {
        if message.msg_type == MessageType::MsgHeartbeat && message.term >= self.standing.term {
            self.verdict = LeaderReport::read(message);
        }
        if message.msg_type != MessageType::MsgHeartbeatResponse {
            return false;
        }
        let report = FollowerReport::read(message);
        if self.standing.role == Role::Leader && message.term == self.standing.term {
            self.reports.insert(message.from, (self.ticks, report));
        }
        report.is_paused
    }

    /// The message that a paused member sends in each tick instead of answering heartbeats.
    ///
    /// There is none until the leader has reported.
    pub fn paused_report(&self) -> Option<Message> {
        let Standing { leader_id, term, .. } = self.standing;
        (self.is_paused() && leader_id != 0 && self.verdict.is_some()).then(|| {
            let msg_type = MessageType::MsgHeartbeatResponse;
            let mut message = Message { msg_type, from: self.id, to: leader_id, term, ..Message::default() };
            self.own_report().write(&mut message);
            message
        })
    }

    /// Whether this member leads and member `id` is silent or paused.
    pub fn is_absent(&self, id: u64) -> bool {
        let is_present = self.recent_report(id, ABSENT_PERIODS).is_some_and(|report| !report.is_paused);
        self.standing.role == Role::Leader && !is_present
    }

    /// The best healthy voter to lead next: by free space, then by lag.
    pub fn successor(&self) -> Option<u64> {
        self.candidates().min().map(|(_, _, id)| id)
    }

    fn candidates(&self) -> impl Iterator<Item = (DiskSpace, u64, u64)> {
        self.voters.iter().filter_map(|voter| {
            let (tick, report) = self.reports.get(&voter.id)?;
            let is_able = self.ticks - tick <= self.period && report.is_healthy();
            is_able.then_some((report.space, voter.lag, voter.id))
        })
    }

    fn plan_handover(&mut self) -> Option<Action> {
        let waited = self.last_handover.map(|tick| self.ticks - tick);
        let action = if self.health.is_withdrawn {
            match waited.filter(|ticks| *ticks <= self.period) {
                None => self.successor().map(Action::HandOver),
                Some(ticks) => (ticks == self.period && self.is_redundant()).then_some(Action::StepDown),
            }
        } else if waited.is_none_or(|ticks| ticks >= HANDOVER_PERIODS * self.period) {
            let better = self.candidates().filter(|(space, lag, _)| *space < self.health.space && *lag == 0);
            better.min().map(|(_, _, id)| Action::HandOver(id))
        } else {
            None
        };
        if action.is_some() {
            self.last_handover = Some(self.ticks);
        }
        action
    }

    fn quorum(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    fn own_report(&self) -> FollowerReport {
        let is_busy = self.log.ticks.max(self.apply.ticks) >= self.period;
        FollowerReport { space: self.health.space, is_busy, is_paused: self.is_paused() }
    }

    /// A member's report, if it is at most `periods` old. A new leader has none yet, and assumes
    /// the best until they are due.
    fn recent_report(&self, id: u64, periods: u64) -> Option<FollowerReport> {
        if id == self.id {
            return Some(self.own_report());
        }
        let assumed = (self.leads_since, FollowerReport::default());
        let (tick, report) = self.reports.get(&id).copied().unwrap_or(assumed);
        (self.ticks - tick <= periods * self.period).then_some(report)
    }

    fn verdict_for(&self, id: u64) -> LeaderReport {
        let is_healthy =
            |voter: &&Voter| self.recent_report(voter.id, 1).is_some_and(FollowerReport::is_healthy);
        let others = self.voters.iter().filter(|voter| voter.id != id).filter(is_healthy).count();
        LeaderReport { is_redundant: others >= self.quorum(), shortage: self.shortage() }
    }

    /// The space of the worst member in the best majority.
    ///
    /// While a member is unreachable, one with low space may stand in for it, but not a full one.
    fn shortage(&self) -> Option<Shortage> {
        let space_of = |id| match self.reports.get(&id) {
            _ if id == self.id => self.health.space,
            Some((_, report)) => report.space,
            None => DiskSpace::Ample,
        };
        let worst_of_majority = |includes: &dyn Fn(u64) -> bool| {
            let ids = self.voters.iter().map(|voter| voter.id).filter(|id| includes(*id));
            let mut spaces: Vec<_> = ids.map(|id| (space_of(id), id)).collect();
            spaces.sort_unstable();
            spaces.get(self.quorum() - 1).map(|&(space, member_id)| Shortage { member_id, space })
        };
        if self.voters.iter().all(|voter| space_of(voter.id) == DiskSpace::Ample) {
            return None;
        }
        let reachable = worst_of_majority(&|id| self.recent_report(id, 1).is_some());
        let full = reachable.filter(|worst| worst.space >= DiskSpace::Full);
        full.or_else(|| worst_of_majority(&|_| true).filter(|worst| worst.space > DiskSpace::Ample))
    }
}
