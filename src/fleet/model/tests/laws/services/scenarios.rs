//! The behavior of services from an operator's point of view.

use proa_fleet_model::cordon::cordon;
use proa_fleet_model::engine::explain;
use proa_fleet_model::registry::DesiredState;
use proa_fleet_model::service::commands::{self, Volumes};
use proa_fleet_model::service::spec::{Attribute, Condition, Constraint, FailureAction, Spec};
use proa_fleet_model::service::status::State;
use proa_fleet_model::service::submit::Options;
use proa_fleet_model::txn;

use super::simulation::{Simulation, database, named, service, volume, web};
use crate::store::{machine, name};

fn waiting(world: &Simulation, service: &str) -> String {
    world.status(service).waiting.unwrap().to_string()
}

#[test]
fn every_kind_of_bad_version_is_rolled_back_without_touching_the_old_replicas() {
    for (image, want) in [
        ("crashes", "crashed"),
        ("missing", "could not pull its image"),
        ("unreported", "did not report the result of its image pull"),
        ("exits", "exited"),
        ("hangs", "did not become healthy within 300 s"),
    ] {
        let mut world = Simulation::new(2);
        world.deploy(&[web("a", 2)]);
        let before = world.status("s-web").replicas;
        world.deploy(&[web(image, 2)]);
        world.pass_time(300_000);
        world.settle();
        let status = world.status("s-web");
        assert_eq!((status.state, status.replicas), (State::Running, before), "{image}");
        assert_eq!(status.failure.unwrap().reason, format!("s-web@3.service {want} on machine 00000000"));
    }
}

#[test]
fn a_failure_of_the_last_replica_rolls_back_or_pauses_the_whole_service() {
    for (action, want) in [(FailureAction::Rollback, "1:a 2:a 3:a"), (FailureAction::Pause, "1:b 2:b 3:a")] {
        let mut world = Simulation::new(3);
        world.deploy(&[web("a", 3)]);
        world.faulty = vec![3];
        world.deploy(&[("s-web", service("b", 3, |spec| spec.update.on_failure = action))]);
        assert_eq!(world.healthy(), want);
    }
}

#[test]
fn a_failed_first_deployment_is_replaced_by_the_next() {
    for bad in [web("crashes", 2), web("missing", 2)] {
        let mut world = Simulation::new(2);
        world.deploy(&[bad]);
        assert_eq!(world.status("s-web").state, State::Failed);
        world.deploy(&[web("a", 2)]);
        assert_eq!((world.healthy().as_str(), world.processes().count()), ("1:a 2:a", 2));
    }
}

#[test]
fn a_tag_is_resolved_again_only_on_request_and_a_rollback_restores_the_digest() {
    let mut world = Simulation::new(1);
    let pull = |world: &mut Simulation| {
        world.submit(&[web("a", 2)], Options { pull: true, ..Options::default() }).unwrap();
        world.settle();
    };
    let images = |world: &Simulation| world.processes().map(|(.., it)| it.image.clone()).collect::<Vec<_>>();
    world.deploy(&[web("a", 1)]);
    world.digest = 2;
    world.deploy(&[web("a", 2)]);
    assert_eq!(images(&world), ["a@1", "a@1"]);
    pull(&mut world);
    assert_eq!(images(&world), ["a@2", "a@2"]);
    let before = world.status("s-web");
    pull(&mut world);
    assert_eq!(world.status("s-web"), before);
    world.apply(world.rollback_of("s-web")).unwrap();
    world.settle();
    assert_eq!(images(&world), ["a@1", "a@1"]);
}

#[test]
fn a_dependent_waits_for_its_job_and_is_not_updated_if_that_fails() {
    let stack = |migration: &str, image: &str| {
        let after = |spec: &mut Spec| spec.depends_on = [(named("s-migrate"), Condition::Ready)].into();
        [("s-migrate", service(migration, 1, |spec| spec.job = true)), ("s-web", service(image, 1, after))]
    };
    let mut world = Simulation::new(1);
    world.up(&stack("exits", "a"));
    world.settle_checking(|it| {
        assert!(it.status("s-web").replicas.is_empty() || it.status("s-migrate").ready == 1)
    });
    world.reboot(1);
    world.settle_checking(|it| assert!(it.processes().all(|(.., it)| !it.is_running() || it.image == "a@1")));
    world.up(&stack("crashes", "b"));
    // The old version of a job has already run. Running it again could undo a part of a migration.
    world.settle_checking(|it| {
        assert_eq!(it.healthy(), "1:a");
        assert!(it.processes().all(|(.., it)| !it.is_running() || it.image != "exits@1"));
    });
    let status = world.status("s-web");
    assert_eq!((status.version, status.release.unwrap().failure.unwrap().0), (1, named("s-migrate")));
}

#[test]
fn an_update_without_dependencies_waits_only_for_the_submitted_ones() {
    let after = |spec: &mut Spec| spec.depends_on = [(named("s-db"), Condition::Ready)].into();
    let web = |image: &str| ("s-web", service(image, 1, after));
    let mut world = Simulation::new(2);
    world.deploy(&[database("db"), web("a")]);
    world.reboot(1);
    world.partition(1);
    world.settle();
    let rows = [
        ("it waits by default", vec![web("b")], false, "2:a"),
        ("a waiting version continues", vec![web("b")], true, "2:b"),
        ("a new version", vec![web("c")], true, "2:c"),
        ("the next one waits again", vec![web("d")], false, "2:c"),
        ("a submitted dependency", vec![database("db"), web("e")], true, "2:c"),
    ];
    for (name, services, no_deps, want) in rows {
        world.submit(&services, Options { no_deps, ..Options::default() }).unwrap();
        world.settle();
        assert_eq!(world.healthy(), want, "{name}");
    }
}

#[test]
fn a_database_waits_for_its_machine_until_it_is_unpinned() {
    let mut world = Simulation::new(3);
    world.deploy(&[database("db")]);
    assert_eq!(commands::unpin(&world.store.cluster, "s-db", None).unwrap_err().code, 409);
    world.store.cordon(1, true);
    assert_eq!(cordon(&world.store.cluster, machine(1)).unwrap().remaining, []);
    world.reboot(1);
    world.partition(1);
    world.settle();
    assert_eq!(world.healthy(), "");
    assert!(waiting(&world, "s-db").starts_with("its volume s_data is on machine 00000000, which is down"));
    world.apply(commands::unpin(&world.store.cluster, "s-db", None)).unwrap();
    world.settle();
    assert_eq!(world.healthy(), "2:db");
    world.apply(commands::unpin(&world.store.cluster, "s-db", Some(machine(3)))).unwrap();
    world.settle_checking(|it| assert!(it.processes().filter(|(.., it)| it.is_running()).count() <= 1));
    assert_eq!(world.healthy(), "3:db");
}

#[test]
fn services_that_share_data_run_where_all_their_constraints_hold() {
    let using = |image, sources: &[&str], host: Option<&str>| {
        service(image, 1, |spec| {
            spec.volumes = sources.iter().copied().map(volume).collect();
            let values = host.into_iter().map(str::to_owned).collect();
            spec.placement.constraints =
                vec![Constraint { attribute: Attribute::Hostname, values, negated: host.is_none() }];
        })
    };
    for (host, want) in [(None, "1:a 1:b 1:c"), (Some("host3"), "3:a 3:b 3:c")] {
        let mut world = Simulation::new(3);
        let (a, b) = (using("a", &["/data/a"], None), using("b", &["s_b"], None));
        world.deploy(&[("s-a", a), ("s-b", b), ("s-c", using("c", &["/data", "s_b"], host))]);
        assert_eq!(world.healthy(), want);
    }
}

#[test]
fn a_renamed_service_takes_over_its_volume_only_after_the_old_one_has_stopped() {
    let mut world = Simulation::new(2);
    world.deploy(&[database("db")]);
    let renamed = [("s-postgres", database("db").1)];
    assert!(world.submit(&renamed, Options::default()).unwrap_err().message.contains("--remove-orphans"));
    world.submit(&renamed, Options { remove_orphans: true, ..Options::default() }).unwrap();
    for _ in 0..30 {
        world.plan();
        world.schedule();
        world.agent(1);
        world
            .busy()
            .iter()
            .filter(|(_, unit)| unit.prefix() != "s-db")
            .for_each(|(_, unit)| world.complete(1, unit));
        assert_eq!(world.processes().filter(|(.., it)| it.is_running()).count(), 1);
    }
    world.settle();
    assert_eq!((world.healthy().as_str(), world.status("s-postgres").ready), ("1:db", 1));
}

#[test]
fn down_leaves_only_the_volumes_and_with_the_flag_nothing() {
    let mut world = Simulation::new(3);
    let agent = service("agent", 1, |spec| (spec.global, spec.volumes) = (true, [volume("s_state")].into()));
    world.deploy(&[database("db"), web("a", 60), ("s-agent", agent)]);
    assert_eq!(world.processes().filter(|(.., it)| it.is_healthy()).count(), 64);
    for (fate, volumes) in [(Volumes::Keep, 4), (Volumes::Delete, 0)] {
        world.apply(commands::down(world.store.cluster.catalog(), &named("s"), fate)).unwrap();
        world.settle();
        let catalog = world.store.cluster.catalog();
        assert_eq!(
            (catalog.volumes.len(), catalog.versions.len(), world.processes().count()),
            (volumes, 0, 0)
        );
    }
}

#[test]
fn reservations_limit_placement_and_a_full_cluster_still_updates() {
    let large = |image, count| {
        [("s-web", service(image, count, |spec| spec.placement.reserve.memory_bytes = 600 << 20))]
    };
    let mut world = Simulation::new(2);
    world.deploy(&large("a", 2));
    world.up(&large("b", 2));
    world.settle_checking(|it| {
        assert!(!it.healthy().is_empty());
        assert!(it.machines.values().all(|units| units.values().filter(|it| it.is_running()).count() <= 1));
    });
    world.deploy(&large("b", 3));
    assert_eq!(world.healthy(), "1:b 2:b");
    assert_eq!(waiting(&world, "s-web"), "no eligible machine has 600 MiB of memory unreserved");
}

#[test]
fn replicas_spread_over_zones_and_return_one_at_a_time() {
    let mut world = Simulation::new(3);
    [(1, "a"), (2, "a"), (3, "b")]
        .into_iter()
        .for_each(|(number, zone)| world.store.add_machine(number, &[("zone", zone)]));
    world.store.cordon(3, false);
    world.deploy(&[("s-web", service("a", 4, |spec| spec.placement.spread = vec!["zone".into()]))]);
    assert_eq!(world.healthy(), "1:a 1:a 2:a 2:a");
    world.store.uncordon(3);
    world.settle_checking(|it| {
        assert!(it.status("s-web").replicas.len() <= 5 && it.status("s-web").ready >= 4)
    });
    assert_eq!(world.healthy(), "1:a 2:a 3:a 3:a");
}

#[test]
fn a_replica_that_keeps_failing_moves_unless_it_has_a_volume() {
    let mut world = Simulation::new(2);
    world.deploy(&[database("db"), web("a", 2)]);
    world.faulty = vec![1];
    world.reboot(1);
    world.settle();
    assert_eq!(world.healthy(), "2:a 2:a");
    assert_eq!((world.status("s-db").state, world.status("s-db").replicas[0].restarts), (State::Degraded, 5));
}

#[test]
fn a_first_deployment_gets_past_one_faulty_machine() {
    let mut world = Simulation::new(2);
    world.faulty = vec![2];
    world.deploy(&[web("a", 2)]);
    assert_eq!((world.healthy().as_str(), world.status("s-web").failure), ("1:a 1:a", None));
}

#[test]
fn a_destroyed_replica_is_replaced() {
    let mut world = Simulation::new(1);
    world.deploy(&[database("db")]);
    let unit = name("s-db@1");
    assert!(world.store.commit(&txn::destroy_unit(&unit, world.store.cluster.known_unit(&unit).unwrap())));
    world.settle_checking(|it| assert!(it.processes().filter(|(.., it)| it.is_running()).count() <= 1));
    assert_eq!((world.healthy().as_str(), world.store.places().as_str()), ("1:db", "s-db@2@1"));
}

#[test]
fn a_changed_secret_rolls_its_users_once_and_old_values_expire_with_the_history() {
    let mut world = Simulation::new(1);
    world.set_secret("first");
    world.deploy(&[("s-web", service("a", 1, |spec| spec.secrets = [named("token")].into()))]);
    assert_eq!(commands::remove_secret(&world.store.cluster, &named("token")).unwrap_err().code, 409);
    world.faulty = vec![1];
    world.set_secret("bad");
    world.settle();
    assert_eq!((world.status("s-web").version, world.status("s-web").history.len()), (1, 2));
    assert_eq!(world.status("s-web").old_secrets, [named("token")]);
    world.faulty.clear();
    let mut restarted = world.clone();
    restarted
        .apply(proa_fleet_model::service::lifecycle::restart(
            world.store.cluster.catalog(),
            &named("s-web"),
            0,
        ))
        .unwrap();
    restarted.settle();
    assert_eq!((restarted.status("s-web").version, restarted.status("s-web").old_secrets), (3, vec![]));
    for round in 0..11 {
        world.set_secret(&format!("value{round}"));
        world.settle();
    }
    // The last ten versions, and that of the release.
    assert_eq!((world.status("s-web").version, world.store.cluster.catalog().envelopes.len()), (13, 11));
}

#[test]
fn a_changed_secret_restarts_plain_units_in_turn() {
    let mut world = Simulation::new(2);
    world.set_secret("first");
    ["a", "b"]
        .into_iter()
        .for_each(|unit| world.store.add_unit(unit, "Secret=token", DesiredState::Launched));
    world.settle();
    world.set_secret("second");
    let mut seen = Vec::new();
    world.settle_checking(|it| seen.push(it.healthy()));
    seen.dedup();
    assert_eq!(seen, ["1:unit 2:unit", "2:unit", "1:unit 2:unit", "1:unit", "1:unit 2:unit"]);
}

#[test]
fn a_pinned_plain_unit_stays_until_it_is_unpinned() {
    let mut world = Simulation::new(3);
    world.store.add_unit("db", "Pin=true", DesiredState::Launched);
    world.store.add_unit("backup", "MachineOf=db.service", DesiredState::Loaded);
    world.settle();
    world.store.cordon(1, true);
    assert_eq!(cordon(&world.store.cluster, machine(1)).unwrap().remaining, []);
    world.partition(1);
    world.settle();
    assert_eq!(world.store.places(), "backup@1 db@1");
    assert!(explain(&world.store.cluster)[&name("db")].to_string().starts_with("it is pinned to its data"));
    world.apply(commands::unpin(&world.store.cluster, "db", None)).unwrap();
    world.settle();
    assert_eq!(
        (world.store.places().as_str(), world.store.cluster.pin(&name("db"))),
        ("backup@2 db@2", Some(machine(2)))
    );
}

#[test]
fn a_follower_that_writes_to_a_volume_keeps_its_peers_with_the_data() {
    let mut world = Simulation::new(3);
    let writer = "MachineOf=proxy.service\n[Service]\nExecStartPre=/usr/bin/docker run -v rows:/data db";
    for (unit, options) in [("app", ""), ("proxy", "MachineOf=app.service"), ("db", writer)] {
        world.store.add_unit(unit, options, DesiredState::Launched);
    }
    world.settle();
    world.store.cordon(1, true);
    assert_eq!(cordon(&world.store.cluster, machine(1)).unwrap().remaining, []);
    world.settle();
    assert_eq!(world.store.places(), "app@1 db@1 proxy@1");
    world.partition(1);
    world.settle();
    assert_eq!(world.store.places(), "app@1 db@1 proxy@1");
    assert!(explain(&world.store.cluster)[&name("app")].to_string().ends_with("fleetctl unpin db.service"));
    world.apply(commands::unpin(&world.store.cluster, "db", None)).unwrap();
    world.settle();
    assert_eq!(world.store.places(), "app@2 db@2 proxy@2");
}

#[test]
fn machines_of_an_earlier_release_get_no_replicas_secrets_or_locks() {
    let mut world = Simulation::new(2);
    world.store.put(&crate::store::machine_key(1), br#"{"version":"0.1.0"}"#);
    world.store.add_unit("once", "AtMostOnce=true", DesiredState::Launched);
    world.store.add_unit("secret", "Secret=token", DesiredState::Launched);
    world.deploy(&[web("a", 2)]);
    assert_eq!(world.store.places(), "once@2 s-web@1@2 s-web@2@2 secret@2");
}

#[test]
fn an_unreadable_pin_starts_nothing() {
    let mut world = Simulation::new(2);
    world.store.put("/proa/fleet/volumes/s_data", b"?");
    world.deploy(&[database("db"), web("a", 1)]);
    assert_eq!(world.healthy(), "1:a");
}

#[test]
fn a_long_outage_of_a_dependency_delays_neither_a_drain_nor_a_later_failover() {
    let mut world = Simulation::new(2);
    world.deploy(&[web("a", 1)]);
    world.faulty = vec![1, 2];
    world.reboot(1);
    (0..600).for_each(|_| world.tick());
    world.store.cordon(1, true);
    (0..60).for_each(|_| world.tick());
    assert_eq!(cordon(&world.store.cluster, machine(1)).unwrap().remaining, []);
    world.store.uncordon(1);
    world.faulty.clear();
    world.reboot(2);
    world.partition(2);
    world.settle();
    assert_eq!(world.healthy(), "1:a");
}
