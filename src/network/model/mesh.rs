//! One machine's side of the exchange with all others: probes, confirmations, readiness and notices.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    confirmation::{Confirmations, Outbox},
    floating::Notice,
    liveness::{Liveness, Topology},
    message::Message,
    range::Subnet,
    readiness,
    state::State,
};

/// The packets to send. Those for a machine without a tunnel are dropped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Packets {
    /// The receivers of ICMP echo requests.
    pub probes: Vec<Subnet>,
    /// The UDP messages.
    pub messages: Outbox,
}

/// The knowledge about other machines.
#[derive(Debug, Default)]
pub struct Mesh {
    /// The results of the probes.
    pub liveness: Liveness,
    /// The confirmations of store revisions.
    pub confirmations: Confirmations,
    /// The newest of the unread notices that a machine is leaving.
    pub notice: Option<Notice>,
    /// The highest revision that a machine has asked for since the daemon last looked.
    pub awaited: Option<i64>,
    /// The encoded announcements of ready replicas that the daemon has yet to apply.
    pub announcements: BTreeMap<Subnet, Vec<u8>>,
}

fn broadcast(state: &State, message: &Message) -> Outbox {
    state.connected().map(|subnet| (subnet, message.clone())).collect()
}

/// The announcement of this machine's ready replicas. In a large cluster, it only corrects the records.
pub fn announce(state: &State) -> Outbox {
    let is_needed = |_: &_| Topology::of(state) == Topology::FullMesh || readiness::is_unrecorded(state);
    let body = readiness::encode(state).filter(is_needed);
    body.map(|body| broadcast(state, &Message::Readiness(body))).unwrap_or_default()
}

impl Mesh {
    /// Begins a round. `is_store_current` tells whether the records are up to date.
    pub fn advance(&mut self, state: &State, is_store_current: bool) -> Packets {
        self.confirmations.advance();
        let (round, mut messages) = (self.liveness.advance(state), announce(state));
        if !round.reports.is_empty() {
            messages.extend(broadcast(state, &Message::Report(round.reports)));
        }
        if Topology::of(state) == Topology::Sparse {
            let uncertain = readiness::uncertain(state, is_store_current);
            messages.extend(uncertain.map(|subnet| (subnet, Message::ReadinessRequest)));
        }
        Packets { probes: round.probes, messages }
    }

    /// Records a message, and returns the immediate responses.
    pub fn receive(&mut self, state: &State, sender: Subnet, message: Message) -> Packets {
        let mut packets = Packets::default();
        if let Message::Request(revision) | Message::GroupRequest(revision) = message {
            self.awaited = self.awaited.max(Some(revision));
        }
        match message {
            Message::Request(revision) => self.confirmations.requested(sender, revision),
            Message::Confirmation(revision, unreachable) => {
                self.confirmations.confirmed(state.subnet, sender, revision, unreachable);
            }
            Message::GroupRequest(revision) => {
                packets.messages = self.confirmations.group_requested(state, sender, revision);
            }
            Message::GroupConfirmation(revision, members) => {
                self.confirmations.group_confirmed(revision, &members);
            }
            Message::Leaving(age_rounds) => {
                self.notice = self.notice.into_iter().chain([Notice { age_rounds, sender }]).min();
            }
            Message::Readiness(body) => drop(self.announcements.insert(sender, body)),
            Message::ReadinessRequest => {
                packets.messages.extend(readiness::encode(state).map(|it| (sender, Message::Readiness(it))));
            }
            Message::Report(silent) => {
                packets
                    .probes
                    .extend(silent.into_iter().filter_map(|it| self.liveness.suspect(it)).flatten());
            }
        }
        packets
    }

    /// The requests for the confirmation of a revision, for which the oldest change has `waited`.
    pub fn request(&mut self, state: &State, revision: i64, waited: Duration) -> Outbox {
        self.confirmations.request(state, &mut self.liveness, revision, waited)
    }

    /// The confirmations of the applied `state`.
    pub fn confirm(&mut self, state: &State) -> Outbox {
        self.confirmations.confirm(state, &self.liveness)
    }

    /// A machine that has yet to confirm a revision.
    pub fn lagging(&self, state: &State, revision: i64) -> Option<Subnet> {
        self.confirmations.lagging(state, &self.liveness, revision).next()
    }
}
