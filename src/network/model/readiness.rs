//! Announcements of ready replicas between machines, so that traffic follows a database's failover while the
//! store has no quorum.
//!
//! A machine whose replicas have readiness checks sends the list of the ready ones to all others, after each
//! change and with each round of probes. While announcements arrive, they take precedence over its records.
//! In a large cluster, it sends the list only while its records are outdated, and to machines that ask for it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};

use crate::{
    range::{REPLICA_HOSTS, Subnet},
    records::{Endpoint, Endpoints},
    state::State,
};

/// The size limit of an encoded announcement.
pub const MAX_BYTES: usize = 4 * REPLICA_HOSTS.end as usize;
/// The rounds of probes without an announcement after which a machine's records count again: 16 s. This covers
/// a restart of its netd.
const MAX_SILENT_ROUNDS: u32 = 40;

/// A hash of a replica's service and address. The address alone could belong to another service by now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReplicaId([u8; 4]);

impl ReplicaId {
    pub(crate) fn of(endpoint: &Endpoint) -> Self {
        let digest = Sha1::digest(format!("{} {} {:?}", endpoint.service, endpoint.address, endpoint.slot));
        Self([digest[0], digest[1], digest[2], digest[3]])
    }
}

/// The replicas of one machine that pass their readiness checks.
pub type Announcement = BTreeSet<ReplicaId>;

/// This machine's encoded announcement, unless none of its replicas has a readiness check.
pub fn encode(state: &State) -> Option<Vec<u8>> {
    let stored = state.cluster.endpoints_of(&state.machine.id);
    let has_checks = state.endpoints.values().chain(stored.values()).any(|it| it.readiness.is_some());
    let ready = state.endpoints.values().filter(|it| it.readiness == Some(true));
    has_checks.then(|| ready.flat_map(|it| ReplicaId::of(it).0).take(MAX_BYTES).collect())
}

/// The ready ones of a machine's replicas; `None` if none has a readiness check.
fn ready(endpoints: &Endpoints) -> Option<Announcement> {
    let ready = endpoints.values().filter(|it| it.readiness == Some(true)).map(ReplicaId::of);
    endpoints.values().any(|it| it.readiness.is_some()).then(|| ready.collect())
}

fn recorded(state: &State, subnet: Subnet) -> Option<Announcement> {
    ready(state.cluster.endpoints_of(&state.cluster.subnets.get(&subnet)?.id))
}

/// Whether the records name other ready replicas than this machine has.
pub fn is_unrecorded(state: &State) -> bool {
    ready(&state.endpoints).unwrap_or_default() != recorded(state, state.subnet).unwrap_or_default()
}

/// The reachable machines whose last announcement or whose records may be outdated.
pub fn uncertain(state: &State, is_store_current: bool) -> impl Iterator<Item = Subnet> {
    state.reachable().filter(move |subnet| match state.announcements.get(subnet) {
        Some(announced) => !is_store_current || *announced != recorded(state, *subnet).unwrap_or_default(),
        None => !is_store_current && recorded(state, *subnet).is_some(),
    })
}

/// The receiving side, which maintains [`State::announcements`]. Its methods return whether that has changed.
#[derive(Debug, Default)]
pub struct Receiver {
    silent_rounds: BTreeMap<Subnet, u32>,
}

impl Receiver {
    /// Records an encoded announcement.
    pub fn receive(&mut self, state: &mut State, sender: Subnet, message: &[u8]) -> bool {
        if state.unreachable.contains(&sender) {
            return false;
        }
        self.silent_rounds.remove(&sender);
        let ready: Announcement = message.as_chunks().0.iter().copied().map(ReplicaId).collect();
        state.announcements.insert(sender, ready.clone()) != Some(ready)
    }

    /// Records a round of probes. An unreachable machine must announce its replicas again when it returns,
    /// because another may have become the primary. `is_store_current` tells whether the records are up to date.
    pub fn advance(&mut self, state: &mut State, is_store_current: bool) -> bool {
        let mut has_changed = false;
        for subnet in &state.unreachable {
            if !state.announcements.contains_key(subnet) && recorded(state, *subnet).is_some() {
                state.announcements.insert(*subnet, Announcement::new());
            }
        }
        state.announcements.retain(|subnet, ready| {
            let rounds = self.silent_rounds.entry(*subnet).or_default();
            *rounds = rounds.saturating_add(1);
            if state.unreachable.contains(subnet) {
                *rounds = 0;
                has_changed |= !std::mem::take(ready).is_empty();
            }
            let has_expired =
                !state.peers.contains_key(subnet) || (is_store_current && *rounds > MAX_SILENT_ROUNDS);
            has_changed |= has_expired;
            !has_expired
        });
        self.silent_rounds.retain(|subnet, _| state.announcements.contains_key(subnet));
        has_changed
    }
}
