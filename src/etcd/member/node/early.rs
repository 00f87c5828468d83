//! Elections that wait for no timeout.
//!
//! A timeout tells a leader that is slow from one that is gone, and keeps members from standing
//! for election at the same time. Where nobody leads for certain, only the second is needed:
//! members that start together have no leader yet, and one whose machine refuses connections has
//! no process. So those who are left ask for votes in turn, until enough of the others answer.
//! Who has a leader does not answer: one that starts alone, or is wrong, disturbs nobody.

use super::core::Core;

/// How long each has its turn, in ticks: enough for the others to notice as well.
const TURN_TICKS: u64 = 3;
/// A leader that was heard within so many ticks runs, whoever refuses connections there.
const SILENT_TICKS: u64 = 1;

/// What is known of leaders that are gone.
#[derive(Clone, Copy, Default)]
pub(super) struct Early {
    /// The tick since which nobody leads for certain; 0 is the start.
    since: u64,
    /// The leader that is gone; 0 at the start.
    without: u64,
    /// The last leader whose machine refused a connection, and in which tick.
    refusal: Option<(u64, u64)>,
}

impl Core {
    /// Before the first tick: alone, there is nobody to ask.
    pub(super) fn elect_if_alone(&mut self) {
        if self.membership.members.len() == 1 {
            self.replica.campaign();
        }
    }

    /// In each tick.
    pub(super) fn elect_early(&mut self) {
        self.give_up_leader();
        let Early { since, without, .. } = self.state.early;
        let passed = self.state.ticks - since;
        if passed > self.replica.election_ticks() as u64 {
            return;
        }
        let voters = self.membership.members.values().filter(|member| !member.is_learner);
        let left: Vec<u64> = voters.map(|member| member.id).filter(|id| *id != without).collect();
        let turn = passed.saturating_sub(1) / TURN_TICKS;
        if left.get(turn as usize % left.len().max(1)) == Some(&self.member_id) {
            self.replica.campaign_early();
        }
    }

    /// Nothing listens any more where a member was.
    pub(super) fn on_gone(&mut self, member: u64) {
        self.replica.unreachable(member);
        if self.replica.standing().leader_id == member {
            self.state.early.refusal = Some((member, self.state.ticks));
            if self.silent_ticks(member) > SILENT_TICKS {
                self.elect_early();
            }
        }
    }

    /// Stops following a leader that refused a connection, was not heard since, and is silent for long enough.
    fn give_up_leader(&mut self) {
        let Some((member, tick)) = self.state.early.refusal else { return };
        let (now, silent) = (self.state.ticks, self.silent_ticks(member));
        if self.replica.standing().leader_id == member && silent > SILENT_TICKS && silent >= now - tick {
            self.replica.lose_leader();
            self.state.early = Early { since: now, without: member, refusal: None };
        }
    }
}
