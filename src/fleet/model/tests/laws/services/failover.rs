//! The replacement of replicas whose machine is unreachable but still has its lease.

use proa_fleet_model::registry::DesiredState;
use proa_fleet_model::service::{spec::Spec, status::State};

use super::simulation::{Simulation, service, volume, web};

/// The machines other than the first on which a replica runs.
fn others(world: &Simulation) -> Vec<u128> {
    world.processes().filter(|(number, _, it)| *number != 1 && it.is_running()).map(|it| it.0).collect()
}

/// One second in which the first machine does nothing.
fn tick_without_first(world: &mut Simulation) {
    world.pass_time(1000);
    world.schedule();
    world.plan();
    world.busy().into_iter().filter(|it| it.0 != 1).for_each(|(number, unit)| world.complete(number, &unit));
    (2..=world.machines.len() as u128).for_each(|number| world.agent(number));
}

#[test]
fn only_a_quorum_of_at_least_two_moves_a_replica() {
    #[rustfmt::skip]
    let cases: [(_, &[(u128, usize)], _); 5] = [
        ("one vote",           &[(2, 1)],                 false),
        ("two of two",         &[(2, 2), (3, 2)],         true),
        ("two of three",       &[(2, 3), (3, 3)],         false),
        ("the highest counts", &[(2, 2), (3, 3)],         false),
        ("three of three",     &[(2, 3), (3, 3), (4, 2)], true),
    ];
    for (name, votes, want) in cases {
        let mut world = Simulation::new(5);
        world.deploy(&[web("a", 1)]);
        votes.iter().for_each(|(voter, quorum)| world.store.vote(*voter, &[1], *quorum));
        (0..3).for_each(|_| tick_without_first(&mut world));
        assert_eq!(!others(&world).is_empty(), want, "{name}");
    }
}

#[test]
fn only_replicas_that_may_overlap_are_replaced_early() {
    type Edit = fn(&mut Spec);
    #[rustfmt::skip]
    let cases: [(_, Edit, _); 6] = [
        ("stateless",    |_| {},                                      true),
        ("stop first",   |it| it.update.stop_first = true,            true),
        ("volume",       |it| it.volumes = [volume("s_data")].into(), false),
        ("at most once", |it| it.at_most_once = true,                 false),
        ("stateful",     |it| it.stateful = true,                     false),
        ("job",          |it| it.job = true,                          false),
    ];
    for (name, edit, want) in cases {
        let mut world = Simulation::new(3);
        world.deploy(&[("s-web", service("a", 1, edit))]);
        let before = world.store.places();
        [2, 3].into_iter().for_each(|voter| world.store.vote(voter, &[1], 2));
        (0..3).for_each(|_| tick_without_first(&mut world));
        assert_eq!((world.store.places() != before, others(&world).len()), (want, want.into()), "{name}");
    }
}

#[test]
fn a_replica_on_an_unreachable_machine_is_not_reported_as_ready() {
    let mut world = Simulation::new(3);
    world.deploy(&[("s-db", service("a", 1, |it| it.volumes = [volume("s_data")].into()))]);
    for (suspects, want) in
        [(&[1][..], (State::Degraded, 0, "machine down")), (&[], (State::Running, 1, "healthy"))]
    {
        [2, 3].into_iter().for_each(|voter| world.store.vote(voter, suspects, 2));
        let status = world.status("s-db");
        assert_eq!((status.state, status.ready, status.replicas[0].summary()), want);
        assert_eq!(status.down_machines().len(), suspects.len());
    }
}

#[test]
fn a_plain_unit_stays_until_the_lease_expires() {
    let mut world = Simulation::new(3);
    world.store.add_unit("plain", "", DesiredState::Launched);
    world.settle();
    [2, 3].into_iter().for_each(|voter| world.store.vote(voter, &[1], 2));
    (0..20).for_each(|_| tick_without_first(&mut world));
    assert_eq!(world.store.places(), "plain@1");
}

#[test]
fn all_replicas_of_the_machine_are_replaced_at_once() {
    let mut world = Simulation::new(3);
    world.deploy(&[web("a", 9)]);
    [2, 3].into_iter().for_each(|voter| world.store.vote(voter, &[1], 2));
    (0..3).for_each(|_| tick_without_first(&mut world));
    assert_eq!(others(&world).len(), 9);
    world.reboot(1);
    world.partition(1);
    world.settle();
    assert_eq!((world.status("s-web").ready, world.store.cluster.units().len()), (9, 9));
}

#[test]
fn a_false_alarm_never_reduces_the_healthy_replicas() {
    for seconds in [1, 3, 30] {
        let mut world = Simulation::new(3);
        world.deploy(&[web("a", 3)]);
        let check = |it: &Simulation| assert!(it.healthy().split(' ').count() >= 3, "{}", it.healthy());
        [2, 3].into_iter().for_each(|voter| world.store.vote(voter, &[1], 2));
        for _ in 0..seconds {
            world.tick();
            check(&world);
        }
        [2, 3].into_iter().for_each(|voter| world.store.vote(voter, &[], 0));
        world.settle_checking(check);
        assert_eq!(world.healthy(), "1:a 2:a 3:a", "after {seconds} s");
    }
}
