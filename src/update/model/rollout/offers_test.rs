//! Whose events count: only those of a machine that was offered the version.

#![allow(clippy::unwrap_used)]

use super::{world_test::*, *};
use crate::omaha::{AppRequest, UpdateCheck};

#[test]
fn events_of_a_machine_that_was_not_offered_the_version_change_nothing() {
    for (running, told) in
        [("1.0", "3/0 1 2.0"), ("1.0", "3/0 44 3.0"), ("1.0", "3/0 29 2.0"), ("2.0", "3/2")]
    {
        let mut world = records("");
        assert_eq!(ask(&mut world, "m1"), "offered");
        let before = world.rollout.clone();
        for machine in ["refused", "new"] {
            assert_eq!(ask(&mut world, "refused"), goes_first("m1"));
            let outcome = go(&mut world, machine, &telling(running, told), NOON);
            assert_eq!((outcome.rollout, outcome.failed), (before.clone(), vec![]), "{machine} {told}");
        }
    }
}

#[test]
fn a_machine_that_waited_for_a_manual_reboot_still_counts() {
    let mut world = records("");
    assert_eq!(ask(&mut world, "m1"), "offered");
    go(&mut world, "m1", &telling("1.0", "3/9"), NOON);
    assert!(go(&mut world.clone(), "m1", &telling("2.0", "3/2"), NOON).rollout.proven);
    assert_eq!(go(&mut world, "m1", &telling("1.0", "3/0 44 2.0"), NOON).failed.len(), 1);
}

#[test]
fn a_staged_release_that_the_server_had_forgotten_can_fail_but_not_end_the_wait() {
    let mut world = records("");
    assert_eq!(ask(&mut world, "m1"), "offered");
    let check = UpdateCheck { target_version_prefix: "2.0".into(), is_staged: true };
    go(&mut world, "m2", &AppRequest { update_check: Some(check), ..asking("1.0") }, NOON);
    assert!(!go(&mut world.clone(), "m2", &telling("2.0", "3/2"), NOON).rollout.proven);
    assert_eq!(go(&mut world, "m2", &telling("1.0", "3/0 44 2.0"), NOON).failed.len(), 1);
}

#[test]
fn an_outsider_follows_the_rollout_and_learns_no_machine_id() {
    let offer = |world: &World| {
        let offer = offer_to_outsider(world, &asking("1.0"), "laptop", NOON).unwrap();
        offer.map_or_else(|refusal| refusal.to_string(), |()| "offered".into())
    };
    assert_eq!(offer(&records("paused=true")), "the group is paused");
    let mut world = records("");
    assert_eq!(offer(&world), "offered");
    assert_eq!(ask(&mut world, "m1"), "offered");
    assert_eq!(offer(&world), "waiting for a machine of the cluster to update first");
    go(&mut world, "m1", &telling("2.0", "3/2"), NOON);
    assert_eq!(offer(&world), "offered");
    go(&mut world, "m1", &telling("1.0", "3/0 44 2.0"), NOON);
    assert!(offer(&world).starts_with("version 2.0 failed on a machine: "));
}
