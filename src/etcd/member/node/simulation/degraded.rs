//! One member has a disk fault: how soon the others take over, and how it recovers.

use proa_etcd_api::EtcdError;
use proa_etcd_replica::health::Health;

use super::Planted;
use super::history::Told;
use super::plan::{DiskFault, Fault, MS, Plan, SECOND};
use super::world::World;
use crate::node::types::MemberChange;

/// A cluster with a leader, busy clients and no faults.
fn cluster(seed: u64, members: usize, planted: Option<Planted>) -> (World, usize) {
    let mut plan = Plan { checks_liveness: true, ..Plan::new(seed) };
    (plan.members, plan.machines, plan.faults, plan.end_us) = (members, members, Vec::new(), 40 * SECOND);
    let mut world = World::new(plan, planted, false);
    run(&mut world, 4 * SECOND);
    let leader = world.leader().expect("a majority");
    (world, leader)
}

fn run(world: &mut World, us: u64) {
    let seed = world.plan.seed;
    world.run_until(world.now + us).unwrap_or_else(|law| panic!("seed {seed}: {law}"));
}

/// What a write through a member comes to within half a second.
fn write(world: &mut World, at: usize) -> &Told {
    let operation = world.probe(at).expect("lawful");
    run(world, 500 * MS);
    &world.operations[operation].told
}

fn status(world: &World, at: usize) -> (u64, Health) {
    let status = world.machines[at].process.as_ref().expect("it runs").shared.status.borrow();
    (status.term, status.health)
}

#[test]
fn the_others_take_over_within_three_seconds_and_the_member_recovers() {
    for (seed, fault) in (1..).zip(DiskFault::ALL.repeat(2)) {
        let (mut world, leader) = cluster(seed, 3, None);
        let victim = if seed <= 4 { leader } else { (leader + 1) % 3 };
        let case = format!("seed {seed}, {fault:?}, leader m{leader}, victim m{victim}");
        world.liveness.disk_faults.insert((victim, fault), world.now + 10 * SECOND);
        world.probe(leader).expect("lawful");
        run(&mut world, 3 * SECOND);
        assert!(world.leader().is_some_and(|leader| leader != victim), "{case}: {}", world.describe());
        assert!(matches!(write(&mut world, (victim + 1) % 3), Told::Written(Ok(_))), "{case}");
        assert!(matches!(write(&mut world, victim), Told::NotDone(EtcdError::Degraded)), "{case}");
        let (term, _) = status(&world, (victim + 1) % 3);
        run(&mut world, 12 * SECOND);
        assert_eq!(status(&world, victim), (term, Health::default()), "{case}");
        assert!(matches!(write(&mut world, victim), Told::Written(Ok(_))), "{case}: {}", world.describe());
    }
}

#[test]
fn the_liveness_check_fails_if_a_stall_goes_unnoticed() {
    let outcome = |planted| {
        let (mut world, leader) = cluster(1, 3, planted);
        world.liveness.disk_faults.insert((leader, DiskFault::LogStalled), u64::MAX);
        world.run_until(world.now + 15 * SECOND)
    };
    assert_eq!(outcome(None), Ok(()));
    assert!(outcome(Some(Planted::StallUnnoticed)).is_err_and(|law| law.contains("makes no progress")));
}

#[test]
fn a_degraded_member_loses_the_election_to_a_healthy_one() {
    for (seed, fault) in (1..).zip(DiskFault::ALL.repeat(2)) {
        let (mut world, leader) = cluster(seed, 5, None);
        let victim = (leader + 1) % 5;
        world.liveness.disk_faults.insert((victim, fault), u64::MAX);
        // No more writes, so that its log is as long as any.
        world.plan.end_us = world.now + 100 * MS;
        world.probe(leader).expect("lawful");
        run(&mut world, 3 * SECOND);
        world.isolate(leader, 60 * SECOND);
        world.crash(leader);
        for _ in 0..400 {
            run(&mut world, 10 * MS);
            assert_ne!(world.leader(), Some(victim), "seed {seed}, {fault:?}");
        }
        assert!(world.leader().is_some(), "seed {seed}, {fault:?}");
    }
}

#[test]
fn slow_disks_cause_no_election_and_no_refusal() {
    // Members, how many of them are slow (the leader first), and the longest write.
    for (members, slow, disk_us) in
        [(3, 1, 1_500 * MS), (3, 3, 1_500 * MS), (2, 1, 6 * SECOND), (1, 1, 8 * SECOND)]
    {
        let (mut world, leader) = cluster(1, members, None);
        let (term, _) = status(&world, leader);
        for machine in (leader..leader + slow).map(|at| at % members) {
            world.plan.faults.push((0, Fault::SlowDisk { machine, disk_us, us: 60 * SECOND }));
            world.strike(world.plan.faults.len() - 1).expect("lawful");
        }
        run(&mut world, 30 * SECOND);
        assert_eq!((world.leader(), status(&world, leader).0), (Some(leader), term), "{slow} of {members}");
        assert!(
            !world.operations.iter().any(|it| matches!(it.told, Told::NotDone(_))),
            "{slow} of {members}"
        );
    }
}

#[test]
fn a_full_member_stands_in_when_another_one_fails() {
    let (mut world, leader) = cluster(1, 3, None);
    let (full, other) = ((leader + 1) % 3, (leader + 2) % 3);
    world.liveness.disk_faults.insert((full, DiskFault::Full), u64::MAX);
    run(&mut world, 2 * SECOND);
    world.crash(other);
    run(&mut world, 5 * SECOND);
    let committed = world.applied(leader);
    assert!(matches!(write(&mut world, leader), Told::NotDone(EtcdError::NoSpace)));
    run(&mut world, 5 * SECOND);
    assert!(world.applied(full) > committed, "deletions are still applied: {}", world.describe());
    world.restart(other).expect("its data is whole");
    run(&mut world, 5 * SECOND);
    assert!(matches!(write(&mut world, leader), Told::Written(Ok(_))), "{}", world.describe());
}

#[test]
fn a_leader_hands_over_if_its_stalled_log_keeps_it_from_applying_a_removal() {
    for (seed, fault) in (1..).zip([DiskFault::LogStalled, DiskFault::Hung]) {
        let (mut world, leader) = cluster(seed, 4, None);
        let removed = (leader + 1) % 4;
        let id = world.machines[removed].identity.expect("a member").member_id;
        world.liveness.disk_faults.insert((leader, fault), u64::MAX);
        world.ask(leader, MemberChange::Remove { id });
        run(&mut world, 6 * SECOND);
        let case = format!("seed {seed}, {fault:?}: {}", world.describe());
        assert!(world.machines[removed].process.is_none(), "{case}");
        assert!(matches!(write(&mut world, (leader + 2) % 4), Told::Written(Ok(_))), "{case}");
    }
}
