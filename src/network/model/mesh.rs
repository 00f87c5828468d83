//! One machine's side of the exchange with all others: probes, confirmations, readiness and notices.

use std::{collections::BTreeMap, time::Duration};

use proa_fleet_model::suspicion::Suspects;

use crate::{
    confirmation::{Confirmations, Outbox},
    floating::Notice,
    liveness::{Liveness, Topology},
    message::Message,
    range::Subnet,
    readiness,
    reliability::Reliability,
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
    /// Their record over time.
    pub reliability: Reliability,
    /// The confirmations of store revisions.
    pub confirmations: Confirmations,
    /// The newest of the unread notices that a machine is leaving.
    pub notice: Option<Notice>,
    /// The highest revision that a machine has asked for since the daemon last looked.
    pub awaited: Option<i64>,
    /// The encoded announcements of ready replicas that the daemon has yet to apply.
    pub announcements: BTreeMap<Subnet, Vec<u8>>,
}

/// One message for each machine to which there is a tunnel.
pub fn broadcast(state: &State, message: &Message) -> Outbox {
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
        let (mut round, mut messages) = (self.liveness.advance(state), announce(state));
        let (monitored, failed) = (self.liveness.monitored(state), self.liveness.newly_failed());
        round.probes.extend(self.reliability.advance(state, &monitored, &failed));
        let (unreliable, is_for_all) = self.reliability.to_report(state);
        let verdict = Message::Unreliable(unreliable.clone());
        // In a small cluster, each machine has its own evidence.
        if is_for_all && !unreliable.is_empty() && Topology::of(state) == Topology::Sparse {
            messages.extend(broadcast(state, &verdict));
        } else {
            messages.extend(unreliable.into_iter().map(|subnet| (subnet, verdict.clone())));
        }
        if !round.reports.is_empty() {
            messages.extend(broadcast(state, &Message::Report(round.reports)));
        }
        if Topology::of(state) == Topology::Sparse {
            let uncertain = readiness::uncertain(state, is_store_current);
            messages.extend(uncertain.map(|subnet| (subnet, Message::ReadinessRequest)));
        }
        Packets { probes: round.probes, messages }
    }

    /// Records the response to a probe.
    pub fn responded(&mut self, subnet: Subnet) {
        self.liveness.responded(subnet);
        self.reliability.responded(subnet);
    }

    /// This machine's verdicts for the scheduler.
    pub fn suspects(&self, state: &State) -> Suspects {
        let monitored = self.liveness.monitored(state);
        let standings = self
            .reliability
            .standings()
            .filter(|(it, _)| monitored.contains(it) && !state.unreachable.contains(it));
        let standings = standings
            .filter_map(|(it, standing)| Some((state.cluster.subnets.get(&it)?.id.clone(), standing)));
        Suspects { standings: standings.collect(), ..self.liveness.suspects(state) }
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
            Message::Unreliable(all) => self.reliability.heard(sender, &all),
            Message::Goodbye => self.reliability.said_goodbye(sender),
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
