//! The moves of replicas and of the floating IP on a bad network, and the return to an even load.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_macros,
    reason = "tests read settings and print figures"
)]

use std::collections::BTreeSet;

use proa_fleet_model::moves::rebalance;
use proa_fleet_model::service::spec::{Attribute, Constraint, Spec};
use proa_fleet_model::service::{balance, records::replica_key};

use super::network::{Fault, Network};
use super::simulation::{Simulation, named, service, volume};

/// A link that fails once, for 7 s.
const BLIP: Fault = Fault::Flapping { machine: 1, down_s: 7, period_s: u64::MAX };

fn seed() -> u64 {
    let seed = std::env::var("PROA_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("PROA_SEED={seed}");
    seed
}

fn deploy(world: &mut Simulation, services: usize, replicas: u32, edit: impl Fn(usize, &mut Spec)) {
    let names = Vec::from_iter((0..services).map(|it| format!("s-web{it}")));
    let all = names
        .iter()
        .enumerate()
        .map(|(index, name)| (name.as_str(), service("a", replicas, |it| edit(index, it))));
    world.deploy(&Vec::from_iter(all));
}

fn cluster(machines: u128, services: usize, replicas: u32, seed: u64) -> Network {
    let mut world = Simulation::new(machines);
    deploy(&mut world, services, replicas, |_, _| {});
    Network::new(world, seed)
}

#[test]
fn a_lossy_holder_loses_the_address_and_its_traffic_within_10_s() {
    for ((machines, shared), seed) in [(3, 0), (3, 0), (3, 1), (5, 0), (20, 0)].into_iter().zip(seed()..) {
        let mut network = cluster(machines, 1, 3, seed);
        network.set_faults(&[Fault::Loss(1, 50), Fault::SharedLoss(shared)]);
        network.run(10);
        for second in 10..60 {
            let holders = network.holders();
            assert!(
                holders.len() == 1 && holders != [1],
                "{machines} machines after {second} s: {holders:?}"
            );
            (2..=machines)
                .for_each(|it| assert_eq!(network.avoided_by(it), [1], "machine {it} of {machines}"));
            network.run(1);
        }
    }
}

#[test]
fn loss_that_all_machines_share_moves_nothing() {
    for (machines, percent, seconds) in [(3, 5, 900), (3, 25, 600), (5, 10, 300), (20, 5, 60)] {
        let mut network = cluster(machines, 2, 3, seed());
        network.set_faults(&[Fault::SharedLoss(percent)]);
        for _ in 0..seconds {
            network.run(1);
            assert!((1..=machines).all(|it| network.avoided_by(it).is_empty()), "{machines} machines");
        }
        assert_eq!((network.moves, network.takeovers), (0, 0), "{machines} machines");
    }
}

#[test]
fn a_flapping_machine_gets_no_replica_back() {
    for period_s in [20, 60, 170] {
        let mut network = cluster(3, 2, 3, seed());
        network.set_faults(&[Fault::Flapping { machine: 1, down_s: 7, period_s }]);
        network.run(900);
        assert_eq!((network.moves, network.loads()[0]), (2, 0), "every {period_s} s");
    }
}

#[test]
fn the_load_is_even_again_15_minutes_after_a_short_failure() {
    let mut network = cluster(3, 30, 1, seed());
    network.set_faults(&[BLIP]);
    network.run(120);
    assert_eq!(network.loads(), [0, 15, 15]);
    for _ in 120..900 {
        network.run(1);
        let healthy = network.world.processes().filter(|it| it.2.is_healthy());
        assert_eq!(BTreeSet::from_iter(healthy.map(|it| replica_key(it.1).unwrap().0)).len(), 30);
    }
    assert!(network.loads().iter().all(|it| (8..=12).contains(it)), "{:?}", network.loads());
    assert!(network.moves <= 20, "{}", network.moves);
}

#[test]
fn rebalancing_by_hand_moves_at_once_whatever_may_overlap() {
    type Edit = fn(usize, &mut Spec);
    fn beside(unit: &str) -> Vec<Constraint> {
        vec![Constraint { attribute: Attribute::Unit, values: vec![unit.to_owned()], negated: false }]
    }
    #[rustfmt::skip]
    let cases: [(_, Edit, _); 5] = [
        ("stateless",    |_, _| {},                                                       [2, 2, 2]),
        ("stop first",   |_, it| it.update.stop_first = true,                             [6, 0, 0]),
        ("at most once", |_, it| it.at_most_once = true,                                  [6, 0, 0]),
        ("volumes",      |index, it| it.volumes = [volume(&format!("s_{index}"))].into(), [6, 0, 0]),
        ("sidecars",     |index, it| if index % 2 == 1 { it.placement.constraints = beside(&format!("s-web{}@*", index - 1)) }, [6, 0, 0]),
    ];
    for (name, edit, want) in cases {
        let mut world = Simulation::new(3);
        (1..=3).for_each(|it| world.store.edit_machine(it, |it| it.version = "0.3.0".to_owned()));
        (2..=3).for_each(|it| world.store.cordon(it, false));
        deploy(&mut world, 6, 1, edit);
        (2..=3).for_each(|it| world.store.uncordon(it));
        world.store.evict(1, rebalance(&world.store.cluster).into_iter().flat_map(|it| it.units));
        world.settle_checking(|it| assert!(it.healthy().split(' ').count() >= 6, "{name}: {}", it.healthy()));
        world.store.uncordon(1);
        assert_eq!(balance::all(&world.store.cluster), [], "{name}");
        assert_eq!(Network::new(world, 1).loads(), want, "{name}");
    }
}

#[test]
fn an_unreliable_machine_is_emptied_and_gets_no_replica_by_hand() {
    let mut network = cluster(3, 6, 1, seed());
    network.set_faults(&[Fault::Loss(2, 40)]);
    network.run(50);
    assert_eq!(network.loads(), [3, 0, 3]);
    network.world.faulty.push(3);
    let units = Vec::from_iter(network.world.machines[&1].keys().cloned());
    network.world.store.evict(1, units);
    network.run(20);
    assert_eq!(network.loads(), [3, 0, 3]);
}

#[test]
fn a_failover_delay_outlasts_a_short_failure_but_not_a_long_one() {
    for (down_s, want) in [(50, 0), (70, 1)] {
        let mut world = Simulation::new(3);
        deploy(&mut world, 1, 1, |_, it| it.failover_delay_ms = 60_000);
        let mut network = Network::new(world, 1);
        network.set_faults(&[Fault::Flapping { machine: 1, down_s, period_s: u64::MAX }]);
        network.run(20);
        assert_eq!(network.world.status("s-web0").awaited_s(), Some(60));
        network.run(80);
        assert_eq!(network.world.status("s-web0").awaited_s(), None);
        assert_eq!((network.moves, network.loads().iter().sum::<usize>()), (want, 1), "{down_s} s");
    }
}

#[test]
fn a_replica_that_cannot_fail_over_is_not_said_to_wait_for_a_delay() {
    let mut world = Simulation::new(3);
    deploy(&mut world, 1, 1, |_, it| {
        (it.failover_delay_ms, it.volumes) = (60_000, [volume("s_data")].into())
    });
    [2, 3].into_iter().for_each(|voter| world.store.vote(voter, &[1], 2));
    let status = world.status("s-web0");
    assert_eq!((status.down_machines().len(), status.awaited_s()), (1, None));
}

#[test]
fn a_replica_that_was_replaced_in_its_absence_is_on_record() {
    let mut network = cluster(3, 1, 1, 1);
    network.set_faults(&[BLIP]);
    network.run(30);
    assert_eq!(network.world.store.cluster.catalog().services[&named("s-web0")].replaced, [1].into());
}

/// Faults of a minority of the machines, a broken link, and some loss for all.
fn random_faults(machines: u128, random: &mut fastrand::Rng) -> Vec<Fault> {
    let mut numbers = Vec::from_iter(1..=machines);
    // Half of the runs hit the holder and its standbys.
    let among = if random.bool() { 3 } else { numbers.len() };
    random.shuffle(&mut numbers[..among]);
    let mut faults =
        vec![Fault::OneWay(numbers[random.usize(..2)], numbers[2]), Fault::SharedLoss(random.u8(..4))];
    for machine in numbers.into_iter().take(((machines as usize - 1) / 2).min(4)) {
        faults.push(match random.bool() {
            true => Fault::Loss(machine, random.u8(10..80)),
            false => Fault::Flapping { machine, down_s: random.u64(2..40), period_s: random.u64(45..90) },
        });
    }
    faults
}

#[test]
fn mixed_faults_cause_few_moves_and_end_with_one_holder() {
    let seed = seed();
    let mut random = fastrand::Rng::with_seed(seed);
    for (machines, seconds) in
        [(3, 600), (3, 600), (random.u128(4..10), 400), (random.u128(10..25), 200), (50, 100)]
    {
        let mut network = cluster(machines, machines.div_ceil(2) as usize, 3, seed);
        let (faults, replicas) =
            (random_faults(machines, &mut random), network.loads().iter().sum::<usize>());
        network.set_faults(&faults);
        network.run(seconds);
        network.set_faults(&[]);
        network.run(20);
        let context = format!("{machines} machines, {replicas} replicas, {faults:?}");
        println!("{context}: {} moves, {} takeovers", network.moves, network.takeovers);
        assert!(network.moves <= replicas, "{context}: {} moves", network.moves);
        assert_eq!(network.loads().iter().sum::<usize>(), replicas, "{context}");
        for _ in 0..20 {
            assert_eq!(network.holders().len(), 1, "{context}");
            network.run(1);
        }
    }
}
