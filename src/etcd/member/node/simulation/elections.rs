//! How soon a leader is replaced whose machine refuses connections.

use super::plan::{MS, Plan, SECOND};
use super::world::World;
use crate::node::shared::ToCore;
use crate::peer::Incoming;

/// Less than the shortest election timeout.
const SOON_US: u64 = 700 * MS;

/// Three members and their leader, whose machine has just refused a connection of each other one.
fn refused(seed: u64) -> (World, usize) {
    let mut plan = Plan::new(seed);
    (plan.members, plan.machines, plan.faults, plan.end_us) = (3, 3, Vec::new(), 20 * SECOND);
    let mut world = World::new(plan, None, false);
    world.run_until(4 * SECOND).expect("lawful");
    let leader = world.leader().expect("a majority");
    let id = world.machines[leader].identity.expect("a founder").member_id;
    for at in (0..3).filter(|at| *at != leader) {
        world.tell(at, ToCore::Peer(Incoming::Gone(id)));
        world.turn(at).expect("lawful");
    }
    (world, leader)
}

/// Whether another leads soon after the leader falls silent. No further dial reaches its machine.
fn is_replaced_soon(mut world: World, leader: usize) -> bool {
    world.isolate(leader, 10 * SECOND);
    world.crash(leader);
    world.run_until(world.now + SOON_US).expect("lawful");
    world.leader().is_some()
}

#[test]
fn one_refusal_counts_though_the_leader_was_just_heard() {
    for seed in 1..=5 {
        let (world, leader) = refused(seed);
        assert!(is_replaced_soon(world, leader), "seed {seed}");
    }
}

#[test]
fn a_refusal_does_not_count_once_the_leader_is_heard_again() {
    for seed in 1..=5 {
        let (mut world, leader) = refused(seed);
        world.run_until(world.now + SECOND).expect("lawful");
        assert_eq!(world.leader(), Some(leader), "seed {seed}");
        assert!(!is_replaced_soon(world, leader), "seed {seed}");
    }
}
