//! A machine's ability to serve traffic, and its comparison with other machines.
//!
//! A machine gives up traffic only to a fitter one, so a shared fault moves nothing. The comparison must work
//! without the tunnels: ARP probes carry the fitness for the floating IP, and health checks poll each other for
//! load balancers.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{range::Subnet, records::Health, state::State};

/// The rounds for which a machine may be behind another's change, 3.2 s. That machine waits for 15 s, so the
/// traffic has moved before it stops a replica.
const MAX_LAG_ROUNDS: u32 = 8;
/// The rounds after which a revision that a working store does not deliver is forgotten, one minute. The store
/// has then been restored from a snapshot. A lost connection to the store is noticed sooner.
const FORGET_ROUNDS: u32 = 150;
/// The text of [`Fitness::is_unreliable`], for users.
pub const UNRELIABLE: &str = "the machine loses packets or keeps failing";

/// The faults of one machine. The default has none, and the fitter of two machines sorts first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Fitness {
    /// It is shutting down.
    pub is_stopping: bool,
    /// Its first probes since the boot have not finished.
    pub is_starting: bool,
    /// There are routes, and its proxy does not respond.
    pub lacks_proxy: bool,
    /// Its DNS server does not respond.
    pub lacks_dns: bool,
    /// It has missed a change of the replicas.
    pub is_stale: bool,
    /// The number of services whose healthy replicas are all on machines that it cannot reach.
    pub missing_services: u16,
    /// There are other machines, and it reaches none.
    pub is_isolated: bool,
    /// Another machine finds that it loses packets or keeps failing.
    pub is_unreliable: bool,
}

impl Fitness {
    /// The form in messages between machines.
    pub fn encode(self) -> u32 {
        let Self {
            is_stopping,
            is_starting,
            lacks_proxy,
            lacks_dns,
            is_stale,
            missing_services,
            is_isolated,
            is_unreliable,
        } = self;
        let flags = [is_stopping, is_starting, lacks_proxy, lacks_dns, is_stale, is_isolated, is_unreliable];
        flags
            .into_iter()
            .zip(16..)
            .fold(missing_services.into(), |bits, (flag, bit)| bits | u32::from(flag) << bit)
    }

    /// The inverse of [`Self::encode`]. Unknown bits are ignored.
    pub fn decode(bits: u32) -> Self {
        let [is_stopping, is_starting, lacks_proxy, lacks_dns, is_stale, is_isolated, is_unreliable] =
            [16, 17, 18, 19, 20, 21, 22].map(|bit| bits >> bit & 1 == 1);
        let missing_services = bits as u16;
        Self {
            is_stopping,
            is_starting,
            lacks_proxy,
            lacks_dns,
            is_stale,
            missing_services,
            is_isolated,
            is_unreliable,
        }
    }

    /// The faults that cannot be another machine's, for users.
    pub fn local_faults(self) -> impl Iterator<Item = &'static str> {
        let faults = [
            (self.lacks_proxy, "the proxy does not respond"),
            (self.lacks_dns, "the DNS server does not respond"),
            (self.is_stale, "netd has missed changes in the store"),
        ];
        faults.into_iter().filter_map(|(is_present, text)| is_present.then_some(text))
    }

    /// The most serious reason for not serving all traffic, for users.
    pub fn reason(self) -> Option<&'static str> {
        (self.is_stopping.then_some("the machine is shutting down"))
            .or(self.is_starting.then_some("the machine is starting"))
            .or(self.local_faults().next())
            .or(self.is_unreliable.then_some(UNRELIABLE))
            .or((self.missing_services > 0).then_some("some services are unreachable"))
            .or(self.is_isolated.then_some("no other machine is reachable"))
    }

    /// The last element keeps the order consistent with equality.
    fn rank(self) -> impl Ord {
        let faults = self.local_faults().count()
            + usize::from(self.missing_services > 0)
            + usize::from(self.is_unreliable);
        (self.is_stopping, self.is_starting, faults, self.missing_services, self.is_isolated, self.encode())
    }
}

impl Ord for Fitness {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.rank().cmp(&other.rank())
    }
}

impl PartialOrd for Fitness {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// The value of [`Fitness::missing_services`].
pub fn missing_services(state: &State) -> u16 {
    let reachable: BTreeSet<Subnet> = state.reachable().chain([state.subnet]).collect();
    if reachable.len() > state.peers.len() {
        return 0;
    }
    let others = state.cluster.endpoints.iter().filter(|(id, _)| **id != state.machine.id);
    let (mut near, mut far) = (BTreeSet::new(), BTreeSet::new());
    for endpoint in others.flat_map(|(_, endpoints)| endpoints.values()).chain(state.endpoints.values()) {
        let is_near = reachable.contains(&Subnet::of(endpoint.address));
        // An unreachable machine's announcements are void.
        let readiness = if is_near { state.readiness(endpoint) } else { endpoint.readiness };
        if endpoint.health == Health::Healthy && readiness != Some(false) {
            if is_near { &mut near } else { &mut far }.insert(&endpoint.service);
        }
    }
    far.difference(&near).count().try_into().unwrap_or(u16::MAX)
}

/// Detects that this machine lacks a revision that another one has. A store that is down for all machines has no
/// new revisions, so it makes none of them stale.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lag {
    /// The oldest missing revision, and the rounds since it was first requested.
    missing: Option<(i64, u32)>,
}

impl Lag {
    /// Records a round in which other machines have `awaited` a revision. Returns whether this machine is stale.
    pub fn advance(&mut self, awaited: Option<i64>, applied: i64, has_store: bool) -> bool {
        let older = self.missing.map(|(revision, rounds)| (revision, (rounds + 1).min(FORGET_ROUNDS)));
        let older = older
            .filter(|(revision, rounds)| *revision > applied && !(has_store && *rounds == FORGET_ROUNDS));
        self.missing = older.or(awaited.filter(|revision| *revision > applied).map(|revision| (revision, 0)));
        self.missing.is_some_and(|(_, rounds)| rounds >= MAX_LAG_ROUNDS)
    }
}

/// The results of netd's probes. A copy in `/run` serves doctor, the shutdown and the next netd.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The current faults.
    pub fitness: Fitness,
    /// The missing revision.
    pub lag: Lag,
    /// The machine's uptime in seconds at the last restart of each unit that hung.
    pub restarts: BTreeMap<String, u64>,
    /// `network.shutdown-delay`, if the machine has a health check.
    pub shutdown_delay: Option<Duration>,
}
