//! Proposals on their way to the leader: gathered here, forwarded elsewhere,
//! proposed again when the log proves that they were lost.

use std::collections::VecDeque;

use bytes::Bytes;
use proa_etcd_api::EtcdError;
use proa_etcd_api::command::Proposal;
use proa_etcd_replica::{Role, Standing};
use prost::Message as _;

use super::applier::ANSWERED_TOGETHER;
use super::core::Core;
use crate::lock;
use crate::peer::frame::Frame;

/// Proposals in one batch, and their bytes.
const MAX_BATCH: usize = 8_192;
const MAX_BATCH_BYTES: usize = 4 << 20;
/// Entries that a member without others makes of one batch.
const MOST_PARTS: usize = 4;
/// Writes in flight above which proposals gather: the batch is what came in
/// while the disk was busy. Two, so that the disk is never idle between them.
const MAX_WRITES_IN_FLIGHT: usize = 2;
/// Proposals that wait here before more are refused.
pub(super) const MAX_PENDING: usize = 50_000;
/// Entries that may be committed and not applied before more are refused.
/// Source: etcd's `maxGapBetweenApplyAndCommitIndex`.
const MAX_UNAPPLIED: u64 = 5_000;

/// A proposal on its way.
pub(super) struct Pending {
    pub(super) id: u64,
    pub(super) body: Bytes,
    /// Where it came from, when its client waits at another member.
    pub(super) origin: Option<Origin>,
}

/// The member that forwarded a proposal, and the term it did so in.
///
/// The proposal may enter the log in that term only: once a later one has
/// begun the member takes it for lost and proposes it again.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    pub(super) member: u64,
    pub(super) term: u64,
}

impl Core {
    pub(super) fn on_propose(&mut self, id: u64, body: Bytes) {
        let lag = self.replica.committed().saturating_sub(self.replica.applied_index());
        let refusal = if self.is_withdrawn() {
            Some(EtcdError::Degraded)
        } else if self.lacks_room(&body) {
            Some(EtcdError::NoSpace)
        } else if self.state.pending.len() >= MAX_PENDING || lag > MAX_UNAPPLIED {
            Some(EtcdError::TooManyRequests)
        } else {
            None
        };
        match refusal {
            Some(error) => self.answer(id, error),
            None => self.hold(Pending { id, body, origin: None }),
        }
    }

    /// Takes a proposal that a member forwarded to the leader of `term`.
    pub(super) fn on_forward(&mut self, from: u64, id: u64, term: u64, body: Bytes) {
        let standing = self.replica.standing();
        let leads = standing.role == Role::Leader && standing.term == term;
        let is_full = self.state.pending.len() >= MAX_PENDING || self.lacks_room(&body);
        if leads && !is_full && Proposal::decode(body.clone()).is_ok_and(|proposal| proposal.id == id) {
            self.hold(Pending { id, body, origin: Some(Origin { member: from, term }) });
        } else {
            self.peers.send(from, &Frame::Refused { id, term, is_full: leads && is_full });
        }
    }

    /// The leader of `term` did not accept a forwarded proposal.
    pub(super) fn on_refused(&mut self, id: u64, term: u64, is_full: bool) {
        let forwarded_in = self.state.outstanding.get(&id).map(|(term, _)| *term);
        if forwarded_in == Some(term)
            && let Some((_, body)) = self.state.outstanding.remove(&id)
        {
            if is_full {
                self.answer(id, EtcdError::TooManyRequests);
            } else {
                self.hold(Pending { id, body, origin: None });
            }
        }
    }

    pub(super) fn answer(&self, id: u64, error: EtcdError) {
        if let Some(waiter) = lock(&self.shared.waiters).remove(&id) {
            let _ = waiter.send(Err(error));
        }
    }

    pub(super) fn hold(&mut self, pending: Pending) {
        self.state.pending_bytes += pending.body.len();
        self.state.pending.push_back(pending);
    }

    pub(super) fn is_leader(&self) -> bool {
        self.replica.standing().role == Role::Leader
    }

    /// Brings what is pending to the leader, wherever it is.
    pub(super) fn submit(&mut self) {
        let standing = self.replica.standing();
        if standing.role == Role::Leader {
            self.propose(standing.term);
        } else if standing.leader_id != 0 {
            self.forward(standing);
        }
    }

    fn propose(&mut self, term: u64) {
        while !self.state.pending.is_empty() && !self.state.given.is_much() {
            let is_busy = self.replica.writes_in_flight() >= MAX_WRITES_IN_FLIGHT;
            if is_busy && self.state.pending_bytes < MAX_BATCH_BYTES {
                return;
            }
            let batch = self.next_batch(term);
            if batch.is_empty() {
                continue;
            }
            if !self.append(batch, term) {
                return;
            }
            // Let the write begin before more is gathered.
            self.perform();
        }
    }

    /// Makes entries of a batch; `false` if raft does not take all of them.
    fn append(&mut self, mut batch: Vec<Pending>, term: u64) -> bool {
        for length in parts(batch.len(), self.replica.leads_alone()) {
            if self.replica.propose(Vec::new(), encode_batch(&batch[..length])).is_err() {
                // Full, or handing over: they wait where they were.
                for pending in batch.into_iter().rev() {
                    self.state.pending_bytes += pending.body.len();
                    self.state.pending.push_front(pending);
                }
                return false;
            }
            for Pending { id, body, origin } in batch.drain(..length) {
                if origin.is_none() {
                    self.state.outstanding.insert(id, (term, body));
                }
            }
        }
        true
    }

    /// Takes what goes into one write of `term`; what was forwarded to this member
    /// as the leader of another one is given back on the way.
    fn next_batch(&mut self, term: u64) -> Vec<Pending> {
        let mut batch = Vec::new();
        let mut size_bytes = 0;
        while let Some(next) = self.state.pending.front() {
            let is_full = batch.len() >= MAX_BATCH || size_bytes + next.body.len() > MAX_BATCH_BYTES;
            if is_full && !batch.is_empty() {
                break;
            }
            let pending = self.state.pending.pop_front().expect("just seen");
            self.state.pending_bytes -= pending.body.len();
            match pending.origin {
                Some(origin) if origin.term != term => self.refuse(pending.id, origin),
                Some(_) | None => {
                    size_bytes += pending.body.len();
                    batch.push(pending);
                }
            }
        }
        batch
    }

    fn refuse(&self, id: u64, Origin { member, term }: Origin) {
        self.peers.send(member, &Frame::Refused { id, term, is_full: false });
    }

    fn forward(&mut self, standing: Standing) {
        let mut kept = VecDeque::new();
        for pending in std::mem::take(&mut self.state.pending) {
            let Pending { id, body, origin } = pending;
            if let Some(origin) = origin {
                // It came here for a leader that is none any more.
                self.refuse(id, origin);
                continue;
            }
            let frame = Frame::Forward { id, term: standing.term, body: body.clone() };
            if self.peers.send(standing.leader_id, &frame) {
                self.state.outstanding.insert(id, (standing.term, body));
            } else {
                kept.push_back(Pending { id, body, origin: None });
            }
        }
        self.state.pending_bytes = kept.iter().map(|pending| pending.body.len()).sum();
        self.state.pending = kept;
    }
}

/// How many of so many proposals each entry takes.
///
/// An entry is applied whole before any of its clients is answered. Of several, the first is answered while the
/// next is applied. With other members there is one: each would be a message to all of them.
fn parts(proposals: usize, is_alone: bool) -> impl Iterator<Item = usize> {
    let count = if is_alone { (proposals / ANSWERED_TOGETHER).clamp(1, MOST_PARTS) } else { 1 };
    (0..count).map(move |part| (proposals + part) / count)
}

/// The bytes of a `Batch`; each body is a `Proposal` already.
fn encode_batch(batch: &[Pending]) -> Vec<u8> {
    let total: usize = batch.iter().map(|pending| pending.body.len() + 6).sum();
    let mut out = Vec::with_capacity(total);
    for pending in batch {
        prost::encoding::bytes::encode(1, &pending.body, &mut out);
    }
    out
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proa_etcd_api::command::{Batch, Command, command::Op};
    use proa_etcd_api::etcdserverpb::Member;

    #[test]
    fn only_a_member_without_others_cuts_a_batch_into_entries() {
        #[rustfmt::skip]
        let cases: [(usize, bool, &[usize]); 6] = [
            (1,    true,  &[1]),
            (31,   true,  &[31]),
            (33,   true,  &[16, 17]),
            (64,   true,  &[16, 16, 16, 16]),
            (1003, true,  &[250, 251, 251, 251]),
            (1003, false, &[1003]),
        ];
        for (proposals, is_alone, want) in cases {
            assert_eq!(parts(proposals, is_alone).collect::<Vec<_>>(), want, "{proposals}, {is_alone}");
        }
    }

    #[test]
    fn a_batch_is_its_proposals_one_after_another() {
        let proposals: Vec<Proposal> = (1..=3)
            .map(|id| {
                let command = Some(Command { op: Some(Op::Member(Member::default())) });
                Proposal { id, command, requester: None }
            })
            .collect();
        let pending: Vec<Pending> = proposals
            .iter()
            .map(|proposal| Pending { id: proposal.id, body: proposal.encode_to_vec().into(), origin: None })
            .collect();
        let batch = Batch::decode(&encode_batch(&pending)[..]).unwrap();
        assert_eq!(batch, Batch { proposals });
    }
}
