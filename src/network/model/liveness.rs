//! Failure detection for other machines.
//!
//! Probes are ICMP echo requests through the tunnel. The peer's kernel responds, so a busy or stopped netd
//! does not look like a dead machine. The detector counts probes instead of time, so a stall of the local
//! netd does not either.
//!
//! In a small cluster, each machine probes all others. In a large one, it monitors only its successors in the ring
//! of subnets, and reports a silent one to all machines. A report only makes them send probes of their own, so one
//! broken link cannot take a machine out of everyone's rotation. A slow sweep finds such links.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Excluded, Unbounded},
    time::Duration,
};

use proa_fleet_model::suspicion::{Suspect, Suspects};

use crate::{publish::Expiry, range::Subnet, state::State};

/// The time between two probes of a machine.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(400);
/// The most peers of a full mesh. Their probes and responses make 80 packets per second.
const FULL_MESH_PEERS: usize = 16;
/// The reachable successors that each machine of a larger cluster monitors: 40 packets per second.
const MONITORED: usize = 8;
/// The other reachable machines that are probed in each round. A sweep of 1,000 takes 200 s.
const SWEPT: usize = 2;
/// The long-unreachable machines that are probed in each round.
const RETRIED: usize = 8;
/// Probes without a response, including the one in flight, at which a monitor reports a machine.
const REPORT_PROBES: u32 = 4;
/// Consecutive lost probes that take a machine out of rotation: 2.4 to 2.8 s after it fails.
const MAX_LOST: u32 = 6;
/// Those that count as a failure in its record. By then, a machine that is cut off itself has lost all others.
const FAILURE_PROBES: u32 = MAX_LOST + 3;
/// The uncounted probes of a sweep, 5.2 s. The tunnel may be idle, and WireGuard repeats a handshake after 5 s.
const HANDSHAKE_PROBES: u32 = 13;
/// The time for a new tunnel to come up, 10 s. WireGuard repeats a handshake after 5 s.
const SETUP_PROBES: u32 = 25;
/// Lost probes after which established connections to a machine are reset, 20 s. Most network failures are shorter.
const LOST_PROBES: u32 = 50;
/// One minute.
const ENDPOINT_EXPIRY_PROBES: u32 = 150;
/// One day.
const SUBNET_EXPIRY_PROBES: u32 = 24 * 60 * ENDPOINT_EXPIRY_PROBES;

/// The way in which machines exchange probes, confirmations and readiness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topology {
    /// Each machine sends everything to all others.
    FullMesh,
    /// Each machine sends to a bounded number of others, and relies on them.
    Sparse,
}

impl Topology {
    /// Sparse if the cluster is large.
    pub fn of(state: &State) -> Self {
        if state.peers.len() > FULL_MESH_PEERS { Self::Sparse } else { Self::FullMesh }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    /// The rounds since the first probe without a response, including the current one.
    outstanding: u32,
    /// The rounds to come that do not count.
    grace: u32,
    has_responded: bool,
    /// Whether another machine has reported it since its last response.
    is_reported: bool,
}

impl Peer {
    fn is_unreachable(self) -> bool {
        self.outstanding > MAX_LOST
    }

    fn has_failed_recently(self) -> bool {
        self.is_unreachable() && self.outstanding < ENDPOINT_EXPIRY_PROBES
    }
}

/// The packets of one round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Round {
    /// The machines to probe. One that is listed twice gets two probes.
    pub probes: Vec<Subnet>,
    /// The silent machines to report to all others.
    pub reports: Vec<Subnet>,
}

/// The probe results of all peers.
#[derive(Clone, Debug, Default)]
pub struct Liveness {
    peers: BTreeMap<Subnet, Peer>,
    monitored: BTreeSet<Subnet>,
    last_swept: Option<Subnet>,
    last_retried: Option<Subnet>,
    /// Whether a long-unreachable machine has responded in this round, as at the end of a partition.
    has_recovery: bool,
}

impl Liveness {
    /// Resumes with the machines that were unreachable before a restart.
    pub fn resume(unreachable: &BTreeSet<Subnet>) -> Self {
        let peer = Peer { outstanding: MAX_LOST + 1, has_responded: true, ..Peer::default() };
        Self { peers: unreachable.iter().map(|subnet| (*subnet, peer)).collect(), ..Self::default() }
    }

    /// All peers, starting after `start`.
    fn ring(&self, start: Subnet) -> impl Iterator<Item = (Subnet, Peer)> {
        let all = self.peers.range((Excluded(start), Unbounded)).chain(self.peers.range(..=start));
        all.map(|(subnet, peer)| (*subnet, *peer))
    }

    fn select(&self, start: Subnet, count: usize, matches: impl Fn(Peer) -> bool) -> Vec<Subnet> {
        self.ring(start).filter(|(_, peer)| matches(*peer)).map(|(subnet, _)| subnet).take(count).collect()
    }

    /// Begins a round, and forgets the machines that are no longer peers.
    pub fn advance(&mut self, state: &State) -> Round {
        if !self.peers.keys().eq(state.peers.keys()) {
            let known = |subnet: &Subnet| (*subnet, self.peers.get(subnet).copied().unwrap_or_default());
            self.peers = state.peers.keys().map(known).collect();
        }
        if Topology::of(state) == Topology::Sparse {
            return self.advance_sparse(state.subnet);
        }
        for peer in self.peers.values_mut() {
            (peer.outstanding, peer.grace) = (peer.outstanding.saturating_add(1), 0);
        }
        Round { probes: self.peers.keys().copied().collect(), reports: Vec::new() }
    }

    fn advance_sparse(&mut self, own: Subnet) -> Round {
        self.monitored = self.select(own, MONITORED, |it| !it.is_unreachable()).into_iter().collect();
        let swept = self.select(self.last_swept.unwrap_or(own), SWEPT, |it| it.outstanding == 0);
        let count = if std::mem::take(&mut self.has_recovery) { usize::MAX } else { RETRIED };
        let retried =
            self.select(self.last_retried.unwrap_or(own), count, |it| it.outstanding >= SETUP_PROBES);
        (self.last_swept, self.last_retried) = (swept.last().copied(), retried.last().copied());

        let mut round = Round { probes: retried, reports: Vec::new() };
        for (subnet, peer) in &mut self.peers {
            let is_monitored = self.monitored.contains(subnet);
            if is_monitored || !peer.has_responded || peer.outstanding > 0 {
                peer.grace = if is_monitored { 0 } else { peer.grace };
                peer.outstanding = peer.outstanding.saturating_add((peer.grace == 0).into());
                peer.grace = peer.grace.saturating_sub(1);
            } else if swept.contains(subnet) {
                (peer.outstanding, peer.grace) = (1, HANDSHAKE_PROBES);
            } else {
                continue;
            }
            round.probes.extend((peer.outstanding <= SETUP_PROBES).then_some(*subnet));
            // A report replaces three probes, so the remaining ones are doubled.
            round.probes.extend((peer.is_reported && !peer.is_unreachable()).then_some(*subnet));
            // The first monitor reports early. All of them report again, in case that was lost.
            let is_due =
                (peer.outstanding == REPORT_PROBES && !peer.is_reported) || peer.outstanding == MAX_LOST;
            round.reports.extend((is_monitored && peer.has_responded && is_due).then_some(*subnet));
        }
        // If this machine is cut off, no report reaches it.
        let silent = self.monitored.iter().filter(|it| self.peers[it].outstanding >= REPORT_PROBES);
        if silent.filter(|it| self.peers[it].has_responded).count() * 2 > MONITORED {
            for subnet in Vec::from_iter(self.peers.keys().copied()) {
                round.probes.extend(self.suspect(subnet).into_iter().flatten());
            }
        }
        round
    }

    /// Records another machine's report. Returns the probes to send at once.
    pub fn suspect(&mut self, subnet: Subnet) -> Option<[Subnet; 2]> {
        let peer = self.peers.get_mut(&subnet).filter(|it| it.has_responded)?;
        peer.is_reported = true;
        if peer.outstanding >= REPORT_PROBES || self.monitored.contains(&subnet) {
            return None;
        }
        (peer.outstanding, peer.grace) = (REPORT_PROBES, 0);
        Some([subnet; 2])
    }

    /// Probes a machine from the next round on, until it responds.
    pub fn check(&mut self, subnet: Subnet) {
        if let Some(peer) = self.peers.get_mut(&subnet).filter(|it| it.outstanding == 0) {
            (peer.outstanding, peer.grace) = (1, HANDSHAKE_PROBES);
        }
    }

    /// Records a response.
    pub fn responded(&mut self, subnet: Subnet) {
        let before = self.peers.insert(subnet, Peer { has_responded: true, ..Peer::default() });
        self.has_recovery |= before.is_some_and(|it| it.outstanding > SETUP_PROBES);
    }

    /// The machines that are out of rotation.
    pub fn unreachable(&self) -> BTreeSet<Subnet> {
        self.peers.iter().filter(|(_, peer)| peer.is_unreachable()).map(|(subnet, _)| *subnet).collect()
    }

    /// The machines that get a probe in every round.
    pub fn monitored(&self, state: &State) -> Vec<Subnet> {
        match Topology::of(state) {
            Topology::FullMesh => self.peers.iter().filter(|it| it.1.has_responded).map(|it| *it.0).collect(),
            Topology::Sparse => {
                self.monitored.iter().copied().filter(|it| self.peers[it].has_responded).collect()
            }
        }
    }

    /// The machines whose failure becomes certain in this round, unless the fault is probably this machine's.
    pub fn newly_failed(&self) -> Vec<Subnet> {
        let failed = self.peers.iter().filter(|(_, it)| it.has_responded && it.outstanding == FAILURE_PROBES);
        let failed = Vec::from_iter(failed.map(|it| *it.0));
        if failed.is_empty() || self.majority().is_some() { failed } else { Vec::new() }
    }

    /// The number of machines on this one's side, if those that have recently failed are fewer.
    fn majority(&self) -> Option<usize> {
        let near = 1 + self.peers.values().filter(|it| !it.is_unreachable()).count();
        (near > self.peers.values().filter(|it| it.has_failed_recently()).count()).then_some(near)
    }

    /// The machines whose connections are not worth waiting for.
    pub fn lost(&self) -> BTreeSet<Subnet> {
        self.peers
            .iter()
            .filter(|(_, peer)| peer.outstanding > LOST_PROBES)
            .map(|(subnet, _)| *subnet)
            .collect()
    }

    /// Whether a change must wait for this machine's confirmation.
    pub fn must_confirm(&self, subnet: Subnet) -> bool {
        let peer = self.peers.get(&subnet).copied().unwrap_or_default();
        peer.outstanding <= if peer.has_responded { MAX_LOST } else { SETUP_PROBES }
    }

    /// The machines that have been unreachable for long enough to lose records.
    pub fn expired(&self) -> Vec<(Subnet, Expiry)> {
        let expiry = |peer: &Peer| match peer.outstanding {
            ..ENDPOINT_EXPIRY_PROBES => None,
            ENDPOINT_EXPIRY_PROBES..SUBNET_EXPIRY_PROBES => Some(Expiry::Endpoints),
            SUBNET_EXPIRY_PROBES.. => Some(Expiry::Subnet),
        };
        self.peers.iter().filter_map(|(subnet, peer)| Some((*subnet, expiry(peer)?))).collect()
    }

    /// The monitored machines that have failed within the last minute; after that, their leases decide.
    ///
    /// A machine that has never responded may still be booting after a power failure. And if this machine does not
    /// reach a majority, the fault is probably on its own side.
    pub fn suspects(&self, state: &State) -> Suspects {
        let Some(near) = self.majority() else { return Suspects::default() };
        let monitors = if Topology::of(state) == Topology::Sparse { MONITORED.min(near) } else { near };
        let mut passed = 0;
        let monitored = self.ring(state.subnet).take_while(|(_, peer)| {
            passed += usize::from(!peer.is_unreachable());
            passed < monitors
        });
        let failed = monitored.filter(|(_, peer)| peer.has_responded && peer.has_failed_recently());
        let machines: Vec<_> = failed
            .filter_map(|(subnet, _)| state.cluster.subnets.get(&subnet))
            .map(|it| Suspect { id: it.id.clone(), address: it.address })
            .collect();
        Suspects {
            quorum: if machines.is_empty() { 0 } else { monitors / 2 + 1 },
            machines,
            ..Suspects::default()
        }
    }
}
