//! The raft operations with which a member that has a storage fault leaves the work to others.

use raft::eraftpb::{ConfChangeType, EntryType, Message};
use raft::{GetEntriesContext, StateRole};

use crate::change::decode_conf_change;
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

    /// The member that a committed change removes, until this leader has applied that change.
    fn committed_removal(&self) -> Option<u64> {
        let raft = &self.raw.raft;
        let index = raft.pending_conf_index;
        if !raft.has_pending_conf() || index > self.committed() {
            return None;
        }
        let entries = raft.raft_log.slice(index, index + 1, None, GetEntriesContext::empty(false)).ok()?;
        let entry = entries.first().filter(|entry| entry.entry_type == EntryType::EntryConfChange)?;
        let change = decode_conf_change(&entry.data).ok()?;
        (change.change_type == ConfChangeType::RemoveNode).then_some(change.node_id)
    }

    /// All voters, by id, without one whose removal is committed. A leader with a stalled log cannot
    /// apply that removal, but the others do, and then need a smaller majority.
    pub fn voters(&self) -> Vec<Voter> {
        let (peers, committed) = (self.raw.raft.prs(), self.committed());
        let removed = self.committed_removal();
        let voters =
            peers.iter().filter(|(id, _)| !peers.conf().learners().contains(id) && Some(**id) != removed);
        let mut voters: Vec<Voter> = voters
            .map(|(id, progress)| Voter { id: *id, lag: committed.saturating_sub(progress.matched) })
            .collect();
        voters.sort_unstable_by_key(|voter| voter.id);
        voters
    }
}
