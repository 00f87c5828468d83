//! The raft operations with which a member that has a storage fault leaves the work to others.

use raft::StateRole;
use raft::eraftpb::Message;

use crate::health::Voter;
use crate::replica::Replica;

/// Election timeouts that a withdrawn member waits in addition to its own. It must still campaign
/// in the end, because its log may be the only one that can win.
pub(crate) const ELECTION_DELAY: usize = 4;

impl Replica {
    /// Sets whether this member leaves elections to the others if they can win them.
    pub fn set_withdrawn(&mut self, is_withdrawn: bool) {
        self.is_withdrawn = is_withdrawn;
        self.keep_timeout();
    }

    /// Gives up leadership without a successor.
    pub fn step_down(&mut self) {
        let raft = &mut self.raw.raft;
        if raft.state == StateRole::Leader {
            raft.become_follower(raft.term, raft::INVALID_ID);
            self.keep_timeout();
        }
    }

    /// Resets the election timer if `message` is from the current leader, and returns whether it is.
    /// The message is otherwise ignored, so nothing accumulates behind a stalled write.
    pub fn hear_leader(&mut self, message: &Message) -> bool {
        let raft = &mut self.raw.raft;
        let is_leader = (message.from, message.term) == (raft.leader_id, raft.term);
        if is_leader {
            raft.election_elapsed = 0;
        }
        is_leader
    }

    /// Counts the sender of `message` as reachable in the leader's quorum check, without sending it entries.
    pub fn hear_follower(&mut self, message: &Message) {
        let raft = &mut self.raw.raft;
        if message.term == raft.term
            && let Some(progress) = raft.mut_prs().get_mut(message.from)
        {
            progress.recent_active = true;
        }
    }

    /// All voters, by id.
    pub fn voters(&self) -> Vec<Voter> {
        let (peers, committed) = (self.raw.raft.prs(), self.committed());
        let voters = peers.iter().filter(|(id, _)| !peers.conf().learners().contains(id));
        let mut voters: Vec<Voter> = voters
            .map(|(id, progress)| Voter { id: *id, lag: committed.saturating_sub(progress.matched) })
            .collect();
        voters.sort_unstable_by_key(|voter| voter.id);
        voters
    }
}
