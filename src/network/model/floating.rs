//! The election of the machine that holds the floating IP.
//!
//! The LAN is the arbiter, not the store. Candidates send an ARP probe for the address in every round, and the
//! holder's kernel responds, so the address neither moves when a daemon stops nor stays put without a quorum.
//! The holder probes too: a response means that a partition has healed and one of two holders must yield.
//! Each probe carries its sender's [`Fitness`]. The holder yields only to a fitter machine, and a standby only
//! waits longer for one, so a fault that all machines share never leaves the address without a holder.
//!
//! During a handover, the new holder relays the packets of older connections to the previous one.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::{fitness::Fitness, range::Subnet, state::State};

/// The number of machines that stand by. It bounds the broadcasts in a large cluster.
pub const CANDIDATES: usize = 3;
/// Unanswered probes after which the first candidate takes over: 2.4 to 2.8 s after a failure.
const TAKEOVER_ROUNDS: u32 = 6;
/// The additional wait of each further candidate, and of a machine that reaches no other.
const RANK_ROUNDS: u32 = 3;
/// Conflicts after which any holder yields, in case the other host never will.
const MAX_CONFLICTS: u32 = 5;
/// Rounds after which a holder without tunnels gives the machines that report no fitness their turn: 20 s.
const UNFIT_ROUNDS: u32 = 50;
/// Rounds with a fitter candidate after which the holder yields. Machines notice a shared fault closer together.
const YIELD_ROUNDS: u32 = 4;
/// The additional wait for a fitter candidate, which outlasts the turn of the last one.
const DEFERENCE_ROUNDS: u32 = TAKEOVER_ROUNDS + RANK_ROUNDS * CANDIDATES as u32;
/// The rounds for which a candidate's fitness counts. The machines' rounds are not in step.
const MEMORY_ROUNDS: u32 = 2;
/// The longest time for which a previous holder finishes its connections, 10 minutes. Meanwhile, the candidates
/// cannot adopt a connection whose conntrack entry is gone.
pub const LEAVING_ROUNDS: u32 = 1500;
/// The time for which a machine's notice that it is leaving stays valid, 4 s.
const NOTICE_ROUNDS: u32 = 10;
/// A new holder announces the address in this many rounds.
const ANNOUNCEMENTS: u32 = 5;
/// The interval of later announcements, 4.8 s.
const REFRESH_ROUNDS: u32 = 12;

/// An Ethernet address.
pub type Mac = [u8; 6];

/// A machine's relation to the floating IP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// It does not have the address.
    #[default]
    Standby,
    /// It has the address and responds to ARP.
    Holder,
    /// It finishes its connections, but no longer responds to ARP.
    Leaving,
}

/// The result of the election on one machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Floating {
    /// This machine's role.
    pub role: Role,
    /// The machine that is [`Role::Leaving`]. It gets the packets of connections that this one does not know.
    pub previous: Option<Subnet>,
    /// Whether this machine is leaving and another one has the address.
    pub is_succeeded: bool,
}

/// A previous holder's repeated message that it is leaving. The newest one sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Notice {
    /// The rounds since it began to leave.
    pub age_rounds: u32,
    /// The sender.
    pub sender: Subnet,
}

/// The observations of one round.
#[derive(Clone, Copy, Debug, Default)]
pub struct Round {
    /// This machine's address on the LAN.
    pub mac: Mac,
    /// Another host that has claimed the floating IP.
    pub claimant: Option<Mac>,
    /// Whether a machine that reports no fitness has probed for it.
    pub is_probed: bool,
    /// This machine's fitness.
    pub fitness: Fitness,
    /// The best fitness of the other machines that have probed.
    pub rival: Option<Fitness>,
    /// The latest machine to give notice that it is leaving.
    pub notice: Option<Notice>,
    /// Whether this machine has finished its connections after a handover.
    pub is_drained: bool,
    /// The number of candidates that precede this machine.
    pub rank: usize,
    /// Whether there are other machines and none is reachable.
    pub is_isolated: bool,
}

/// One machine's part in the election. The counters are in rounds.
#[derive(Clone, Debug, Default)]
pub struct Election {
    /// The current result.
    pub floating: Floating,
    silence: u32,
    conflicts: u32,
    unfit: u32,
    outranked: u32,
    since_fitter: Option<u32>,
    since_change: u32,
    since_notice: u32,
    notice_age: u32,
    was_isolated: bool,
}

impl Election {
    /// Continues after a restart.
    pub fn resume(floating: Floating) -> Self {
        Self { floating, ..Self::default() }
    }

    /// Hands the address over, if this machine has it.
    pub fn leave(&mut self) {
        if self.floating.role == Role::Holder {
            self.change(Role::Leaving);
        }
    }

    /// The rounds since this machine began to leave, if it is leaving.
    pub fn leaving_rounds(&self) -> Option<u32> {
        (self.floating.role == Role::Leaving).then_some(self.since_change)
    }

    /// Updates the role. Returns the packets to send once it is applied.
    pub fn advance(&mut self, round: &Round) -> Vec<Arp> {
        let count =
            |counter: &mut u32, holds: bool| *counter = if holds { counter.saturating_add(1) } else { 0 };
        let is_active = self.floating.role != Role::Standby || round.rank < CANDIDATES;
        count(&mut self.silence, is_active && round.claimant.is_none());
        count(&mut self.conflicts, round.claimant.is_some());
        count(&mut self.since_notice, round.notice.is_none());
        self.since_change = self.since_change.wrapping_add(1);
        self.unfit = if round.is_isolated { self.unfit.saturating_add(round.is_probed.into()) } else { 0 };
        let hears_fitter = round.rival.is_some_and(|rival| rival < round.fitness);
        let remembered = self.since_fitter.map(|rounds| rounds + 1).filter(|rounds| *rounds <= MEMORY_ROUNDS);
        self.since_fitter =
            hears_fitter.then_some(0).or(remembered.filter(|_| round.fitness != Fitness::default()));
        let is_outranked = self.since_fitter.is_some() && self.floating.role == Role::Holder;
        self.outranked = if is_outranked { self.outranked + u32::from(hears_fitter) } else { 0 };
        let known = self.floating.previous.filter(|_| self.since_notice < NOTICE_ROUNDS);
        self.floating.previous = round.notice.map(|notice| notice.sender).or(known);
        self.notice_age = round.notice.map_or(self.notice_age, |notice| notice.age_rounds);
        if let Some(role) = self.next_role(round) {
            self.change(role);
        }
        self.was_isolated = round.is_isolated;
        self.floating.is_succeeded |= self.floating.role == Role::Leaving && round.claimant.is_some();
        if self.floating.role == Role::Holder && round.claimant.is_some() {
            // The other host may have redirected some clients.
            self.since_change = 0;
        }
        let is_due = self.since_change < ANNOUNCEMENTS
            || (self.since_change.is_multiple_of(REFRESH_ROUNDS) && !round.is_isolated);
        let announces = self.floating.role == Role::Holder && round.claimant.is_none() && is_due;
        announces.then_some(Arp::Announcement).into_iter().chain(is_active.then_some(Arp::Probe)).collect()
    }

    fn next_role(&self, round: &Round) -> Option<Role> {
        // Later in a handover, one lost response must not look like a vacancy.
        let is_vacated =
            self.floating.previous.is_some() && self.notice_age < NOTICE_ROUNDS + DEFERENCE_ROUNDS;
        let base = if is_vacated { 1 } else { TAKEOVER_ROUNDS };
        // An unreliable machine may have missed the fitter ones' probes, as it has the holder's responses.
        let deference =
            if self.since_fitter.is_some() || round.fitness.is_unreliable { DEFERENCE_ROUNDS } else { 0 };
        // Packets are relayed to only one previous holder.
        let is_superseded = round.notice.is_some_and(|it| (1..self.since_change).contains(&it.age_rounds));
        let turn = base + deference + RANK_ROUNDS * (round.rank as u32 + u32::from(round.is_isolated));
        let loses_to = |other| {
            self.was_isolated || self.conflicts >= MAX_CONFLICTS || (self.conflicts > 2 && other < round.mac)
        };
        match self.floating.role {
            Role::Standby if self.silence >= turn => Some(Role::Holder),
            Role::Holder if round.claimant.is_some_and(loses_to) => Some(Role::Standby),
            Role::Holder if self.unfit == UNFIT_ROUNDS && round.is_probed => Some(Role::Standby),
            Role::Holder if self.outranked >= YIELD_ROUNDS => Some(Role::Leaving),
            Role::Leaving if self.silence > RANK_ROUNDS * CANDIDATES as u32 + deference => Some(Role::Holder),
            Role::Leaving if self.floating.is_succeeded && (round.is_drained || is_superseded) => {
                Some(Role::Standby)
            }
            Role::Leaving if self.since_change >= LEAVING_ROUNDS => Some(Role::Standby),
            Role::Standby | Role::Holder | Role::Leaving => None,
        }
    }

    fn change(&mut self, role: Role) {
        self.floating = Floating { role, is_succeeded: false, ..self.floating };
        (self.silence, self.conflicts, self.since_change) = (0, 0, 0);
    }
}

/// The other machines that can take the address, in the order of their turns.
pub fn candidates(state: &State) -> impl Iterator<Item = Subnet> {
    eligible(state).filter(|subnet| Some(*subnet) != state.floating.previous)
}

/// The [`candidates`] and the previous holder.
pub fn eligible(state: &State) -> impl Iterator<Item = Subnet> {
    let is_eligible = |subnet: &Subnet| {
        state.cluster.subnets.get(subnet).is_some_and(|peer| peer.floating_ip == state.machine.floating_ip)
    };
    state.reachable().filter(is_eligible)
}

/// The ARP packets of RFC 5227.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arp {
    /// A request without a sender address, which changes no ARP cache.
    Probe,
    /// A packet whose sender has the address.
    Announcement,
}

/// The hardware and protocol types and lengths of Ethernet and IPv4.
const ARP_HEADER: [u8; 6] = [0, 1, 8, 0, 6, 4];

/// Precedes the sender's fitness in the padding of the Ethernet frame, which other hosts ignore.
const TRAILER: [u8; 4] = *b"proa";

impl Arp {
    /// The bytes that follow a probe.
    pub fn trailer(fitness: Fitness) -> Vec<u8> {
        [TRAILER, fitness.encode().to_be_bytes()].concat()
    }

    /// The fitness in a packet's [`Self::trailer`].
    pub fn fitness(packet: &[u8]) -> Option<Fitness> {
        let bytes = packet.get(28..)?.strip_prefix(&TRAILER)?.first_chunk()?;
        Some(Fitness::decode(u32::from_be_bytes(*bytes)))
    }

    /// The packet, without its Ethernet header.
    pub fn encode(self, sender: Mac, address: Ipv4Addr) -> Vec<u8> {
        let source = if self == Self::Probe { Ipv4Addr::UNSPECIFIED } else { address };
        [&ARP_HEADER[..], &[0, 1], &sender, &source.octets(), &[0; 6], &address.octets()].concat()
    }

    /// The kind and the sender of a packet about `address`.
    pub fn decode(packet: &[u8], address: Ipv4Addr) -> Option<(Self, Mac)> {
        let packet = packet.get(..28).filter(|packet| packet.starts_with(&ARP_HEADER))?;
        let (sender, source, target) = (packet[8..14].try_into().ok()?, &packet[14..18], &packet[24..]);
        if source == address.octets() {
            return Some((Self::Announcement, sender));
        }
        (source == [0; 4] && target == address.octets()).then_some((Self::Probe, sender))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINES: usize = 4;

    /// Machines whose kernels respond to the probes from the same side of a partition.
    #[derive(Default)]
    struct Lan {
        machines: [Election; MACHINES],
        inboxes: [Option<Mac>; MACHINES],
        /// One bit for each machine.
        partition: u8,
        stopped: Option<usize>,
        fitness: [Fitness; MACHINES],
        /// A machine that is on the LAN but has no tunnels.
        cut_off: Option<usize>,
        is_drained: bool,
        is_probing: [bool; MACHINES],
    }

    impl Lan {
        fn with_role(&self, role: Role) -> Vec<usize> {
            (0..MACHINES).filter(|index| self.machines[*index].floating.role == role).collect()
        }

        /// Returns the holders after these rounds.
        fn run(&mut self, rounds: u32) -> Vec<usize> {
            let (partition, stopped) = (self.partition, self.stopped);
            for own in (0..rounds).flat_map(|_| 0..MACHINES).filter(|own| Some(*own) != stopped) {
                let hears = |other: &usize| *other != own && (partition >> other ^ partition >> own) & 1 == 0;
                let reaches =
                    |other: &usize| hears(other) && self.cut_off.is_none_or(|it| it != own && it != *other);
                let ages = (0..MACHINES)
                    .filter(reaches)
                    .filter_map(|it| Some((self.machines[it].leaving_rounds()?, it)));
                let (age, leaving) = ages.min().unzip();
                let rivals =
                    (0..MACHINES).filter(hears).filter(|it| Some(*it) != stopped && self.is_probing[*it]);
                let round = Round {
                    mac: [own as u8; 6],
                    claimant: self.inboxes[own].take(),
                    is_probed: false,
                    fitness: self.fitness[own],
                    rival: rivals.map(|other| self.fitness[other]).min(),
                    notice: age.map(|age_rounds| Notice { age_rounds, sender: Subnet(Ipv4Addr::LOCALHOST) }),
                    is_drained: self.is_drained,
                    rank: (0..own).filter(reaches).filter(|other| Some(*other) != leaving).count(),
                    is_isolated: !(0..MACHINES).any(|other| reaches(&other)),
                };
                self.is_probing[own] = self.machines[own].advance(&round).contains(&Arp::Probe);
                if self.is_probing[own] {
                    self.inboxes[own] =
                        self.with_role(Role::Holder).into_iter().find(hears).map(|it| [it as u8; 6]);
                }
            }
            self.with_role(Role::Holder)
        }
    }

    #[test]
    fn any_partition_has_one_holder_on_each_side_and_one_in_all_soon_after_it_heals() {
        for (partition, stopped) in
            (1..15).flat_map(|bits| [None, Some(0), Some(1), Some(2)].map(|it| (bits, it)))
        {
            let mut lan = Lan::default();
            assert_eq!(lan.run(50), [0]);
            lan.partition = partition;
            let sides: Vec<_> =
                lan.run(TAKEOVER_ROUNDS + RANK_ROUNDS + 1).iter().map(|it| partition >> it & 1).collect();
            assert!(sides == [0, 1] || sides == [1, 0], "{partition:04b}: {sides:?}");
            (lan.partition, lan.stopped) = (0, stopped);
            let holders = lan.run(MAX_CONFLICTS + 1);
            assert_eq!(holders.len(), 1, "{partition:04b} with {stopped:?} stopped");
            assert_eq!(lan.run(100), holders);
        }
    }

    #[test]
    fn a_handover_skips_a_stopped_candidate_and_is_undone_without_any() {
        for (stopped, partition, rounds, successor) in [(None, 0, 2, 1), (Some(1), 0, 5, 2), (None, 1, 10, 0)]
        {
            let mut lan = Lan::default();
            lan.run(50);
            (lan.stopped, lan.partition) = (stopped, partition);
            lan.machines[0].leave();
            assert_eq!(lan.run(rounds)[0], successor);
            assert_eq!(lan.run(LEAVING_ROUNDS)[0], successor);
            assert!(lan.with_role(Role::Leaving).is_empty());
        }
    }

    #[test]
    fn the_address_moves_within_10_s_to_a_fitter_machine_and_only_to_one() {
        for (faulty, cut_off) in (0..16_u8).flat_map(|bits| [(bits, None), (bits | 1, Some(0))]) {
            let mut lan = Lan::default();
            lan.run(50);
            let fitness = |index: u8| Fitness { lacks_proxy: faulty >> index & 1 == 1, ..Fitness::default() };
            (lan.fitness, lan.cut_off) = ([0, 1, 2, 3].map(fitness), cut_off);
            let want = (0..CANDIDATES + usize::from(cut_off.is_some()))
                .find(|index| faulty >> index & 1 == 0)
                .unwrap_or(0);
            if want == 0 {
                assert!((0..100).all(|_| lan.run(1) == [0]), "{faulty:04b}");
            }
            // A fault is detected within 8 of the 25 rounds.
            assert_eq!(lan.run(17), [want], "{faulty:04b}, {cut_off:?}");
            // This LAN has no announcements, so the others learn of the holder from their next probe.
            assert_eq!(lan.run(1), [want], "{faulty:04b}, {cut_off:?}");
            (lan.fitness, lan.cut_off) = Default::default();
            assert!((0..LEAVING_ROUNDS).all(|_| lan.run(1) == [want]), "{faulty:04b}, {cut_off:?}");
        }
    }

    #[test]
    fn a_short_fault_does_not_move_the_address() {
        let mut lan = Lan::default();
        for _ in 0..3 {
            lan.run(50);
            lan.fitness[0].lacks_dns = true;
            lan.run(YIELD_ROUNDS - 1);
            lan.fitness[0].lacks_dns = false;
        }
        assert_eq!((lan.run(50), lan.with_role(Role::Leaving)), (vec![0], vec![]));
    }

    #[test]
    fn a_previous_holder_stays_until_it_is_drained_or_its_successor_leaves() {
        let mut lan = Lan::default();
        lan.run(50);
        lan.machines[0].leave();
        assert_eq!((lan.run(500), lan.with_role(Role::Leaving)), (vec![1], vec![0]));
        lan.fitness[0].is_stopping = true;
        lan.machines[1].leave();
        assert_eq!((lan.run(10), lan.with_role(Role::Leaving)), (vec![2], vec![1]));
        lan.is_drained = true;
        assert_eq!((lan.run(1), lan.with_role(Role::Leaving)), (vec![2], vec![]));
    }

    #[test]
    fn a_holder_without_tunnels_yields_once() {
        let mut election = Election::resume(Floating { role: Role::Holder, ..Floating::default() });
        let round = Round { is_isolated: true, is_probed: true, ..Round::default() };
        let vacant = (0..1000).filter(|_| {
            election.advance(&round);
            election.floating.role == Role::Standby
        });
        assert_eq!(vacant.count() as u32, TAKEOVER_ROUNDS + RANK_ROUNDS);
    }
}

#[cfg(test)]
mod mutation {
    use super::*;

    #[test]
    fn only_arp_packets_about_the_address_are_decoded() {
        let address = Ipv4Addr::new(192, 0, 2, 9);
        let samples = [Arp::Probe, Arp::Announcement].map(|kind| {
            [kind.encode([2, 0, 0, 0, 0, 1], address), Arp::trailer(Fitness::default())].concat()
        });
        proa_test_mutation::check_bytes(10_000, &samples, |packet| {
            let Some((kind, sender)) = Arp::decode(packet, address) else { return false };
            let encoded = kind.encode(sender, address);
            assert!(Arp::fitness(packet).is_none() || packet[28..32] == TRAILER);
            assert_eq!((&packet[..6], &packet[8..18]), (&encoded[..6], &encoded[8..18]));
            assert!(kind == Arp::Announcement || packet[24..28] == address.octets());
            true
        });
    }
}
