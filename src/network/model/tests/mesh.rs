//! A cluster's probes and confirmations in virtual time. `PROA_MACHINES` sets the size of the large cluster.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_macros,
    reason = "tests read settings and print figures"
)]

use std::collections::{BTreeMap, VecDeque};

use super::*;
use crate::mesh::{Mesh, Packets};

/// The machines begin their rounds in this many different phases.
const PHASES: usize = 4;
const TICKS_PER_S: usize = PHASES * 1000 / PROBE_INTERVAL.as_millis() as usize;

const NONE: [usize; 0] = [];

struct Network {
    /// The state that all machines share, except for the fields that [`Self::enter`] sets.
    state: State,
    meshes: Vec<Mesh>,
    unreachable: Vec<BTreeSet<Subnet>>,
    /// Whether a packet from the first machine reaches the second.
    delivers: Box<dyn FnMut(usize, usize) -> bool>,
    sent: Vec<usize>,
    tick: usize,
}

fn subnet(index: usize) -> Subnet {
    Subnet(Ipv4Addr::from_bits(LOCAL.0.to_bits() + 256 * index as u32))
}

fn index(subnet: Subnet) -> usize {
    (subnet.0.to_bits() - LOCAL.0.to_bits()) as usize / 256
}

fn large() -> usize {
    std::env::var("PROA_MACHINES").map_or(120, |count| count.parse().unwrap())
}

fn state_of(count: usize) -> State {
    let mut state = State::new(machine("0"), LOCAL, Cluster::default());
    state.cluster.subnets = (0..count).map(|it| (subnet(it), machine(&it.to_string()))).collect();
    state.peers = (1..count).map(|it| (subnet(it), Tunnel::Cleartext(Ipv4Addr::LOCALHOST))).collect();
    state
}

impl Network {
    fn new(count: usize) -> Self {
        let mut network = Self {
            state: state_of(count),
            meshes: (0..count).map(|_| Mesh::default()).collect(),
            unreachable: vec![BTreeSet::new(); count],
            delivers: Box::new(|_, _| true),
            sent: vec![0; count],
            tick: 0,
        };
        network.run(1);
        network.sent.fill(0);
        network
    }

    fn enter(&mut self, machine: usize) {
        self.state.peers.insert(self.state.subnet, Tunnel::Cleartext(Ipv4Addr::LOCALHOST));
        self.state.subnet = subnet(machine);
        self.state.peers.remove(&self.state.subnet);
        self.state.unreachable.clone_from(&self.unreachable[machine]);
    }

    fn transmit(&mut self, from: usize, to: usize) -> bool {
        self.sent[from] += 1;
        (self.delivers)(from, to)
    }

    fn send(&mut self, from: usize, packets: Packets) {
        let mut queue = VecDeque::from([(from, packets)]);
        while let Some((from, Packets { probes, messages })) = queue.pop_front() {
            for to in probes {
                if self.transmit(from, index(to)) && self.transmit(index(to), from) {
                    self.meshes[from].responded(to);
                }
            }
            for (to, message) in messages {
                if self.transmit(from, index(to)) {
                    self.enter(index(to));
                    let mesh = &mut self.meshes[index(to)];
                    let mut responses = mesh.receive(&self.state, subnet(from), message);
                    responses.messages.extend(mesh.confirm(&self.state));
                    queue.push_back((index(to), responses));
                }
            }
        }
    }

    fn run(&mut self, seconds: usize) {
        for _ in 0..seconds * TICKS_PER_S {
            self.tick += 1;
            for machine in (self.tick % PHASES..self.meshes.len()).step_by(PHASES) {
                self.enter(machine);
                let packets = self.meshes[machine].advance(&self.state, true);
                self.unreachable[machine] = self.meshes[machine].liveness.unreachable();
                self.send(machine, packets);
            }
        }
    }

    /// Requests confirmations once. Returns the machines that are still awaited.
    fn request(&mut self, machine: usize, revision: i64, waited_s: u64) -> Vec<usize> {
        self.state.cluster.revision = revision;
        self.enter(machine);
        let messages = self.meshes[machine].request(&self.state, revision, Duration::from_secs(waited_s));
        self.send(machine, Packets { probes: Vec::new(), messages });
        self.enter(machine);
        let Mesh { confirmations, liveness, .. } = &self.meshes[machine];
        confirmations.lagging(&self.state, liveness, revision).map(index).collect()
    }

    /// The machines that a quorum of the `voters` suspects.
    fn agreed(&mut self, voters: impl Iterator<Item = usize>) -> Vec<usize> {
        let mut votes = BTreeMap::<usize, Vec<usize>>::new();
        for voter in voters {
            self.enter(voter);
            let suspects = self.meshes[voter].liveness.suspects(&self.state);
            for suspect in suspects.machines {
                votes.entry(suspect.id.parse().unwrap()).or_default().push(suspects.quorum);
            }
        }
        votes.retain(|_, quorums| quorums.iter().all(|it| quorums.len() >= *it.max(&2)));
        votes.into_keys().collect()
    }

    fn cut_power(&mut self, dead: &[usize]) -> impl Iterator<Item = usize> + Clone + use<> {
        let (set, count) = (dead.to_vec(), self.meshes.len());
        self.delivers = Box::new(move |from, to| !set.contains(&from) && !set.contains(&to));
        Vec::from_iter((0..count).filter(|it| !dead.contains(it))).into_iter()
    }
}

#[test]
fn an_idle_machine_sends_at_most_80_packets_per_second() {
    for count in [3, 17, 18, large()] {
        let mut network = Network::new(count);
        network.run(4);
        let most = network.sent.iter().max().unwrap() / 4;
        println!("{count} machines: {most} packets per second");
        assert!(most <= 80, "{count} machines: {most}");
    }
}

#[test]
fn probes_stay_bounded_with_1000_machines_of_which_100_are_dead() {
    let (mut state, mut mesh, mut probed) = (state_of(1000), Mesh::default(), BTreeSet::new());
    for round in 0..600 {
        let Packets { probes, messages } = mesh.advance(&state, true);
        state.unreachable = mesh.liveness.unreachable();
        if round > 25 {
            assert!(probes.len() <= 18 && messages.is_empty(), "round {round}: {}", probes.len());
            probed.extend(probes.iter().copied());
        }
        probes.into_iter().filter(|it| index(*it) % 10 != 5).for_each(|it| mesh.responded(it));
    }
    assert_eq!((state.unreachable.len(), probed.len()), (100, 999));
}

#[test]
fn dead_machines_leave_every_rotation_in_3_s_and_return() {
    let cases = [(3, &[1][..]), (5, &[1, 2]), (50, &[7, 8, 9, 30, 49]), (large(), &[1, 40])];
    for (count, dead) in cases {
        let mut network = Network::new(count);
        let alive = network.cut_power(dead);
        network.run(3);
        let want: BTreeSet<_> = dead.iter().copied().map(subnet).collect();
        alive.clone().for_each(|it| assert_eq!(network.unreachable[it], want, "machine {it} of {count}"));
        assert_eq!(network.agreed(alive), dead);
        assert!(dead.iter().all(|it| network.unreachable[*it].len() == count - 1), "isolated, of {count}");
        assert_eq!(network.agreed(dead.iter().copied()), NONE);

        network.run(if count <= 50 { 20 } else { 0 });
        let all = network.cut_power(&[]);
        network.run(2);
        assert!(network.unreachable.iter().all(BTreeSet::is_empty), "{count} machines");
        assert_eq!(network.agreed(all), NONE);
    }
}

#[test]
fn a_broken_link_affects_only_its_two_ends() {
    for (count, other, seconds) in [(3, 1, 3), (50, 1, 20), (50, 25, 20)] {
        let mut network = Network::new(count);
        network.delivers = Box::new(move |from, to| (from, to) != (0, other));
        network.run(seconds);
        for (machine, unreachable) in network.unreachable.iter().enumerate() {
            let want =
                [(0, other), (other, 0)].into_iter().filter(|it| it.0 == machine).map(|it| subnet(it.1));
            assert_eq!(*unreachable, want.collect(), "machine {machine} of {count}");
        }
        assert_eq!(network.agreed(0..count), NONE);
    }
}

#[test]
fn packet_loss_makes_no_quorum() {
    let seed: u64 = std::env::var("PROA_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("PROA_SEED={seed}");
    for (count, seconds) in [(3, 600), (24, 120)] {
        let (mut network, mut random) = (Network::new(count), seed);
        network.delivers = Box::new(move |_, _| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (random >> 33) % 100 >= 5
        });
        for _ in 0..seconds {
            network.run(1);
            assert_eq!(network.agreed(0..count), NONE);
        }
    }
}

#[test]
fn a_machine_that_has_never_responded_is_no_suspect() {
    let (state, mut mesh) = (state_of(3), Mesh::default());
    for _ in 0..20 {
        mesh.advance(&state, true);
        mesh.responded(subnet(1));
    }
    assert_eq!(mesh.liveness.unreachable(), [subnet(2)].into());
    assert_eq!(mesh.liveness.suspects(&state).machines, []);
}

#[test]
fn no_machine_sends_more_than_64_packets_to_confirm_a_change() {
    for count in [3, 50, large()] {
        let mut network = Network::new(count);
        assert_eq!(network.request(2, 5, 0), NONE);
        let most = *network.sent.iter().max().unwrap();
        println!("{count} machines: at most {most} packets each");
        assert!(most <= 64, "{count} machines: {most}");
        network.sent.fill(0);
        assert_eq!(network.request(count - 1, 5, 0), NONE);
        // Only the first requester's group has a relay that does not know this revision yet.
        assert!(network.sent.iter().sum::<usize>() <= 64 + 2 * count.div_ceil(32), "{count} machines");
    }
}

#[test]
fn a_relay_does_not_vouch_for_a_machine_that_has_the_requester_out_of_rotation() {
    let mut network = Network::new(100);
    network.unreachable[40].insert(subnet(2));
    network.unreachable[9].insert(subnet(2));
    assert_eq!(network.request(2, 5, 0), [9, 40]);
    assert_eq!(network.request(2, 5, 0), [9, 40]);
    network.unreachable.iter_mut().for_each(BTreeSet::clear);
    assert_eq!(network.request(2, 5, 0), NONE);
}

#[test]
fn a_silent_relay_or_member_delays_only_its_own_confirmation() {
    for silent in [8, 40] {
        let mut network = Network::new(100);
        drop(network.cut_power(&[silent]));
        assert_eq!(network.request(2, 5, 0), [8, 40, 72]);
        assert_eq!(network.request(2, 5, 0), [silent]);
        network.run(3);
        assert_eq!(network.request(2, 5, 3), NONE);
    }
}
