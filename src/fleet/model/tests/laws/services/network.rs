//! A [`Simulation`] whose machines also run netd's probes and its election, on a network with faults.

use std::collections::{BTreeSet, VecDeque};
use std::net::Ipv4Addr;

use proa_fleet_model::service::balance;
use proa_fleet_model::{suspicion::Votes, txn::Txn, unit_name::UnitName};
use proa_network_model::fitness::Fitness;
use proa_network_model::floating::{Arp, Election, Mac, Role, Round, candidates};
use proa_network_model::liveness::PROBE_INTERVAL;
use proa_network_model::mesh::{Mesh, Packets};
use proa_network_model::range::Subnet;
use proa_network_model::records::{Cluster, Machine};
use proa_network_model::state::{State, Tunnel};

use super::simulation::Simulation;
use crate::store::machine;

const FIRST_SUBNET: Ipv4Addr = Ipv4Addr::new(10, 212, 0, 0);
const LEASE_MS: u64 = 30_000;

/// A fault of the network. Machines are numbered from 1.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// A machine loses this percentage of the packets that it sends.
    Loss(u128, u8),
    /// All machines do.
    SharedLoss(u8),
    /// The first machine's packets do not reach the second.
    OneWay(u128, u128),
    /// A machine's link is down for the first of every so many seconds.
    Flapping { machine: u128, down_s: u64, period_s: u64 },
}

struct Netd {
    mesh: Mesh,
    state: State,
    election: Election,
    claimant: Option<Mac>,
    rival: Option<Fitness>,
    renewed_ms: u64,
}

pub struct Network {
    pub world: Simulation,
    /// The replicas that have been created since the start.
    pub moves: usize,
    /// The times that a machine has taken the floating IP.
    pub takeovers: usize,
    faults: Vec<Fault>,
    faults_since_ms: u64,
    daemons: Vec<Netd>,
    known: BTreeSet<UnitName>,
    random: fastrand::Rng,
    next_round_ms: u64,
}

fn subnet(number: u128) -> Subnet {
    Subnet(Ipv4Addr::from_bits(FIRST_SUBNET.to_bits() + 256 * number as u32))
}

fn number(subnet: Subnet) -> u128 {
    ((subnet.0.to_bits() - FIRST_SUBNET.to_bits()) / 256).into()
}

fn netd(own: u128, count: u128) -> Netd {
    let record = |number| Machine {
        id: machine(number).to_string(),
        address: [192, 0, 2, number as u8].into(),
        range: "10.212.0.0/14".parse().unwrap(),
        public_key: None,
        allows_cleartext: true,
        tags: Vec::new(),
        floating_ip: None,
        ports_in_use: BTreeSet::new(),
        supports_sparse: true,
    };
    let mut state = State::new(record(own), subnet(own), Cluster::default());
    state.cluster.subnets = (1..=count).map(|it| (subnet(it), record(it))).collect();
    let others = (1..=count).filter(|it| *it != own);
    state.peers = others.map(|it| (subnet(it), Tunnel::Cleartext(Ipv4Addr::LOCALHOST))).collect();
    Netd {
        mesh: Mesh::default(),
        state,
        election: Election::default(),
        claimant: None,
        rival: None,
        renewed_ms: 0,
    }
}

impl Network {
    /// Runs until the first machine has the floating IP.
    pub fn new(world: Simulation, seed: u64) -> Self {
        let count = world.machines.len() as u128;
        let mut network = Self {
            moves: 0,
            takeovers: 0,
            faults: Vec::new(),
            faults_since_ms: 0,
            daemons: (1..=count).map(|own| netd(own, count)).collect(),
            known: world.store.cluster.units().keys().cloned().collect(),
            random: fastrand::Rng::with_seed(seed),
            next_round_ms: world.now.0,
            world,
        };
        network.run(15);
        assert_eq!((network.holders(), std::mem::take(&mut network.takeovers)), (vec![1], 1));
        network
    }

    pub fn set_faults(&mut self, faults: &[Fault]) {
        (self.faults, self.faults_since_ms) = (faults.to_vec(), self.world.now.0);
    }

    pub fn holders(&self) -> Vec<u128> {
        let holders = self.daemons.iter().filter(|it| it.election.floating.role == Role::Holder);
        holders.map(|it| number(it.state.subnet)).collect()
    }

    /// The machines whose replicas are the last choice in one machine's rotation.
    pub fn avoided_by(&self, own: u128) -> Vec<u128> {
        let Netd { mesh, state, .. } = &self.daemons[own as usize - 1];
        mesh.reliability.avoided(state).into_iter().map(number).collect()
    }

    /// The number of healthy replicas on each machine.
    pub fn loads(&self) -> Vec<usize> {
        self.world.machines.values().map(|it| it.values().filter(|it| it.is_healthy()).count()).collect()
    }

    fn daemon(&mut self, number: u128) -> &mut Netd {
        &mut self.daemons[number as usize - 1]
    }

    fn is_linked(&self, number: u128) -> bool {
        let elapsed_s = (self.world.now.0 - self.faults_since_ms) / 1000;
        !self.faults.iter().any(|fault| {
            matches!(*fault, Fault::Flapping { machine, down_s, period_s } if machine == number && elapsed_s % period_s < down_s)
        })
    }

    fn delivers(&mut self, from: u128, to: u128) -> bool {
        let is_dropped = self.faults.iter().any(|fault| match *fault {
            Fault::Loss(machine, percent) => machine == from && self.random.u8(..100) < percent,
            Fault::SharedLoss(percent) => self.random.u8(..100) < percent,
            Fault::OneWay(sender, receiver) => (sender, receiver) == (from, to),
            Fault::Flapping { .. } => false,
        });
        !is_dropped && self.is_linked(from) && self.is_linked(to)
    }

    fn probe(&mut self, own: u128) {
        let Netd { mesh, state, .. } = self.daemon(own);
        let mut queue = VecDeque::from([(own, mesh.advance(state, true))]);
        state.unreachable = mesh.liveness.unreachable();
        while let Some((from, Packets { probes, messages })) = queue.pop_front() {
            for to in probes {
                if self.delivers(from, number(to)) && self.delivers(number(to), from) {
                    self.daemon(from).mesh.responded(to);
                }
            }
            for (to, message) in messages {
                if self.delivers(from, number(to)) {
                    let Netd { mesh, state, .. } = self.daemon(number(to));
                    queue.push_back((number(to), mesh.receive(state, subnet(from), message)));
                }
            }
        }
    }

    fn elect(&mut self, own: u128) {
        let Netd { mesh, state, election, claimant, rival, .. } = self.daemon(own);
        let is_isolated = state.reachable().next().is_none();
        let fitness =
            Fitness { is_isolated, is_unreliable: mesh.reliability.is_blamed(state), ..Fitness::default() };
        let before = election.floating.role;
        let packets = election.advance(&Round {
            mac: [own as u8; 6],
            claimant: claimant.take(),
            fitness,
            rival: rival.take(),
            notice: mesh.notice.take(),
            is_drained: true,
            rank: candidates(state).filter(|it| *it < state.subnet).count(),
            is_isolated,
            ..Round::default()
        });
        let packets = packets.repeat(mesh.reliability.copies());
        state.floating = election.floating;
        self.takeovers += usize::from(before != Role::Holder && election.floating.role == Role::Holder);
        for packet in packets {
            for other in (1..=self.daemons.len() as u128).filter(|it| *it != own) {
                if !self.delivers(own, other) {
                    continue;
                }
                let Netd { election, claimant, rival, .. } = self.daemon(other);
                if packet == Arp::Announcement {
                    *claimant = Some([own as u8; 6]);
                    continue;
                }
                *rival = rival.iter().copied().chain([fitness]).min();
                if election.floating.role == Role::Holder && self.delivers(other, own) {
                    self.daemon(own).claimant = Some([other as u8; 6]);
                }
            }
        }
    }

    fn renew_lease(&mut self, own: u128) {
        let (now_ms, is_linked) = (self.world.now.0, self.is_linked(own));
        if is_linked {
            self.daemon(own).renewed_ms = now_ms;
        }
        match self.world.is_connected(own) {
            false if is_linked => self.world.store.add_machine(own, &[]),
            true if now_ms - self.daemon(own).renewed_ms > LEASE_MS => self.world.partition(own),
            _ => {}
        }
    }

    /// The store is reached over TCP, so only a link that is down keeps a machine from it.
    fn vote(&mut self, own: u128) {
        let Netd { mesh, state, .. } = self.daemon(own);
        let suspects = mesh.suspects(state);
        let machines = suspects.machines.into_iter().map(|it| it.id).collect();
        let votes = Votes { machines, quorum: suspects.quorum, standings: suspects.standings };
        let store = &mut self.world.store;
        if store.cluster.machines()[&machine(own)].as_ref().is_some_and(|it| it.unreachable != votes) {
            store.commit(&Txn::default());
            store.edit_machine(own, |it| it.unreachable = votes);
        }
    }

    pub fn run(&mut self, seconds: u64) {
        let all = 1..=self.daemons.len() as u128;
        for _ in 0..seconds {
            while self.next_round_ms <= self.world.now.0 {
                self.next_round_ms += PROBE_INTERVAL.as_millis() as u64;
                all.clone().for_each(|it| self.probe(it));
                all.clone().for_each(|it| self.elect(it));
            }
            let linked = Vec::from_iter(all.clone().filter(|it| self.is_linked(*it)));
            all.clone().for_each(|it| self.renew_lease(it));
            linked.iter().for_each(|it| self.vote(*it));
            let world = &mut self.world;
            world.pass_time(1000);
            world.schedule();
            world.plan();
            if world.now.0.is_multiple_of(balance::INTERVAL_MS) {
                for step in balance::steps(&world.store.cluster, &mut world.planner, world.now) {
                    assert!(world.store.commit(&step.txn));
                }
            }
            world.busy().into_iter().for_each(|(number, unit)| world.complete(number, &unit));
            linked.iter().for_each(|it| world.agent(*it));
            self.moves +=
                world.store.cluster.units().keys().filter(|it| self.known.insert((*it).clone())).count();
        }
    }
}
