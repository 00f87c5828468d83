//! Confirmations that other machines have applied a store revision.
//!
//! They bypass the store, where each change would cost one write per machine. In a large cluster, the machines form
//! groups, whose first reachable member collects the confirmations for all requesters. A machine for which that
//! relay does not vouch in time gets a direct request.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::{
    liveness::{Liveness, Topology},
    message::{MAX_SUBNETS, Message},
    range::Subnet,
    state::State,
};

/// The number of groups. The default range has 1,008 subnets, so a group has up to 32 members.
const GROUPS: u32 = 32;
/// The time after which a change no longer waits for relays.
const RELAY_TIMEOUT: Duration = Duration::from_secs(2);

/// Messages and their receivers.
pub type Outbox = Vec<(Subnet, Message)>;

/// The confirmations that this machine has received, and those that it owes.
#[derive(Clone, Debug, Default)]
pub struct Confirmations {
    /// The revision that each machine has applied with this machine in rotation.
    confirmed: BTreeMap<Subnet, i64>,
    /// The last direct confirmation of each member of this machine's group, with its unreachable machines.
    members: BTreeMap<Subnet, (i64, Vec<Subnet>)>,
    /// The highest revision that each machine waits for, and the last one confirmed to it.
    requested: BTreeMap<Subnet, (i64, i64)>,
    /// The revision that each machine wants this machine's group to confirm.
    relayed: BTreeMap<Subnet, i64>,
    /// The highest revision that was requested from the group in this round.
    forwarded: i64,
}

fn group(subnet: Subnet) -> u32 {
    (subnet.0.to_bits() >> 8) % GROUPS
}

fn members(state: &State) -> impl Iterator<Item = Subnet> {
    state.connected().filter(|subnet| group(*subnet) == group(state.subnet))
}

impl Confirmations {
    /// Records a [`Message::Request`].
    pub fn requested(&mut self, sender: Subnet, revision: i64) {
        self.requested.insert(sender, (revision, 0));
    }

    /// Records a [`Message::Confirmation`].
    pub fn confirmed(&mut self, own: Subnet, sender: Subnet, revision: i64, unreachable: Vec<Subnet>) {
        self.confirmed.insert(sender, revision);
        if group(sender) == group(own) {
            self.members.insert(sender, (revision, unreachable));
        }
    }

    /// Records a [`Message::GroupRequest`], and forwards it unless that has happened in this round.
    pub fn group_requested(&mut self, state: &State, sender: Subnet, revision: i64) -> Outbox {
        self.relayed.insert(sender, revision);
        if revision <= self.forwarded {
            return Outbox::new();
        }
        self.forwarded = revision;
        let lagging = members(state).filter(|subnet| !self.has_applied(*subnet, revision));
        lagging.map(|subnet| (subnet, Message::Request(revision))).collect()
    }

    /// Records a [`Message::GroupConfirmation`].
    pub fn group_confirmed(&mut self, revision: i64, members: &[Subnet]) {
        for member in members {
            let known = self.confirmed.entry(*member).or_default();
            *known = revision.max(*known);
        }
    }

    /// Begins a round, in which lost requests are repeated.
    pub fn advance(&mut self) {
        self.forwarded = 0;
    }

    /// Discards all confirmations. Revisions repeat after the store is restored from a snapshot.
    pub fn forget(&mut self) {
        *self = Self { requested: std::mem::take(&mut self.requested), ..Self::default() };
    }

    fn has_applied(&self, member: Subnet, revision: i64) -> bool {
        self.members.get(&member).is_some_and(|(applied, _)| *applied >= revision)
    }

    /// The machines that have yet to confirm a revision.
    pub fn lagging(&self, state: &State, liveness: &Liveness, revision: i64) -> impl Iterator<Item = Subnet> {
        let is_behind =
            move |subnet: &Subnet| self.confirmed.get(subnet).is_none_or(|known| *known < revision);
        state.connected().filter(is_behind).filter(|subnet| liveness.must_confirm(*subnet))
    }

    /// The requests for a revision, for which the oldest change has `waited`. A machine that takes long is probed,
    /// because nothing else may reveal a broken link to it.
    pub fn request(&self, state: &State, liveness: &mut Liveness, revision: i64, waited: Duration) -> Outbox {
        let lagging: Vec<Subnet> = self.lagging(state, liveness, revision).collect();
        if waited >= RELAY_TIMEOUT {
            lagging.iter().for_each(|subnet| liveness.check(*subnet));
        } else if lagging.len() > GROUPS as usize && Topology::of(state) == Topology::Sparse {
            let mut groups: BTreeSet<u32> = lagging.into_iter().map(group).collect();
            let relays = state.reachable().filter(|subnet| groups.remove(&group(*subnet)));
            return relays.map(|relay| (relay, Message::GroupRequest(revision))).collect();
        }
        lagging.into_iter().map(|subnet| (subnet, Message::Request(revision))).collect()
    }

    /// Confirms the applied `state` to the waiting machines whose replicas it has in rotation.
    pub fn confirm(&mut self, state: &State, liveness: &Liveness) -> Outbox {
        let (applied, mut outbox) = (state.cluster.revision, Outbox::new());
        self.requested.retain(|subnet, (wanted, sent)| {
            if *sent != applied && !state.unreachable.contains(subnet) {
                let unreachable = state.unreachable.iter().copied().take(MAX_SUBNETS).collect();
                outbox.push((*subnet, Message::Confirmation(applied, unreachable)));
                *sent = applied;
            }
            sent < wanted
        });
        for (requester, revision) in std::mem::take(&mut self.relayed) {
            let is_done = |it: Subnet| self.has_applied(it, revision) || !liveness.must_confirm(it);
            if applied >= revision && members(state).all(is_done) {
                let vouched = self.vouch(state, requester, revision);
                outbox.push((requester, Message::GroupConfirmation(revision, vouched)));
            } else {
                self.relayed.insert(requester, revision);
            }
        }
        outbox
    }

    /// The members that have applied a revision with the requester in rotation. A full list may be truncated.
    fn vouch(&self, state: &State, requester: Subnet, revision: i64) -> Vec<Subnet> {
        let others = self.members.iter().filter(|(_, (applied, unreachable))| {
            *applied >= revision && unreachable.len() < MAX_SUBNETS && !unreachable.contains(&requester)
        });
        let own = (!state.unreachable.contains(&requester)).then_some(state.subnet);
        others.map(|(subnet, _)| *subnet).chain(own).collect()
    }
}
