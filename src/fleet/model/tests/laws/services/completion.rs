//! Work that must not be interrupted or repeated, and data that must not be deleted.

use proa_fleet_model::cordon::cordon;
use proa_fleet_model::service::commands::{self, Volumes};
use proa_fleet_model::service::container::RestartCondition;
use proa_fleet_model::service::spec::{Condition, Definition, Volume, Workload};
use proa_fleet_model::service::status::State;
use proa_fleet_model::service::submit::Options;

use super::simulation::{Simulation, database, named, service, volume, web};
use crate::store::machine;

fn running(world: &Simulation) -> String {
    let running = world.processes().filter(|(.., it)| it.is_running());
    running.map(|(_, unit, _)| unit.stem()).collect::<Vec<_>>().join(" ")
}

/// Changes the behavior of the processes that are still starting.
fn continue_as(world: &mut Simulation, image: &str) {
    for (number, unit) in world.busy() {
        world.machines.get_mut(&number).unwrap().get_mut(&unit).unwrap().image = image.to_owned();
    }
}

fn down(world: &mut Simulation, volumes: Volumes) {
    world.apply(commands::down(world.store.cluster.catalog(), &named("s"), volumes)).unwrap();
}

fn job(image: &str) -> [(&'static str, Definition); 1] {
    [("s-job", service(image, 1, |spec| spec.job = true))]
}

#[test]
fn only_up_starts_a_finished_container_and_only_if_it_may_restart() {
    for (condition, want) in [(RestartCondition::Never, 1), (RestartCondition::OnFailure, 2)] {
        let mut stack = [web("exits", 1)];
        let Workload::Container(container) = &mut stack[0].1.spec.workload else { panic!() };
        container.restart.condition = condition;
        let mut world = Simulation::new(2);
        world.deploy(&stack);
        world.store.cordon(1, true);
        world.reboot(1);
        world.settle_checking(|it| assert_eq!(running(it), ""));
        world.deploy(&stack);
        let status = world.status("s-web");
        assert_eq!((status.state, status.replicas[0].version), (State::Completed, want));
    }
}

#[test]
fn a_drain_waits_for_a_job_and_does_not_repeat_it() {
    for earlier in [None, Some(job("exits"))] {
        let mut world = Simulation::new(2);
        world.store.cordon(2, false);
        earlier.iter().chain([&job("hangs")]).for_each(|it| world.deploy(it));
        let unit = running(&world);
        world.store.uncordon(2);
        world.store.cordon(1, true);
        world.settle_checking(|it| assert_eq!(running(it), unit));
        assert_eq!(cordon(&world.store.cluster, machine(1)).unwrap().remaining.len(), 1);
        continue_as(&mut world, "exits");
        world.settle_checking(|it| assert!(it.machines[&2].is_empty()));
        assert_eq!(cordon(&world.store.cluster, machine(1)).unwrap().remaining, []);
    }
}

#[test]
fn a_new_version_waits_for_a_job() {
    for earlier in [None, Some(job("exits"))] {
        let mut world = Simulation::new(1);
        earlier.iter().chain([&job("hangs")]).for_each(|it| world.deploy(it));
        let unit = running(&world);
        world.up(&job("exits"));
        world.settle_checking(|it| assert_eq!(running(it), unit));
        continue_as(&mut world, "exits");
        world.settle();
        assert_eq!(world.status("s-job").state, State::Completed);
    }
}

#[test]
fn a_writer_may_fail_its_health_check_until_the_timeout() {
    let mut world = Simulation::new(1);
    world.deploy(&[database("db"), web("a", 1)]);
    world.deploy(&[database("unhealthy"), web("unhealthy", 1)]);
    world.pass_time(250_000);
    world.settle();
    assert_eq!(running(&world), "s-db@2 s-web@1");
    world.pass_time(50_000);
    world.settle();
    assert_eq!(world.healthy(), "1:db 1:a");
}

#[test]
fn a_pull_without_the_registry_fails_and_restarts_nothing() {
    let mut world = Simulation::new(1);
    world.deploy(&[database("db")]);
    world.digest = 0;
    world.submit(&[database("db")], Options { pull: true, ..Options::default() }).unwrap();
    world.settle_checking(|it| assert_eq!(running(it), "s-db@1"));
    assert!(world.status("s-db").failure.unwrap().reason.contains("could not pull its image"));
}

#[test]
fn down_stops_a_service_after_its_dependents() {
    let mut world = Simulation::new(1);
    let after = |name| [(named(name), Condition::Ready)].into();
    let job = service("exits", 1, |spec| (spec.job, spec.depends_on) = (true, after("s-db")));
    world.deploy(&[
        database("db"),
        ("s-job", job),
        ("s-web", service("a", 1, |spec| spec.depends_on = after("s-job"))),
    ]);
    down(&mut world, Volumes::Keep);
    world.settle_checking(|it| assert!(!running(it).contains("s-web") || it.healthy().contains("db")));
    assert_eq!(world.processes().count(), 0);
}

#[test]
fn down_keeps_a_volume_that_has_become_external() {
    let mut world = Simulation::new(1);
    world.deploy(&[database("db")]);
    let external = Volume { owned: false, ..volume("s_data") };
    world.deploy(&[("s-db", service("db", 1, |spec| spec.volumes = [external].into()))]);
    for _ in 0..2 {
        down(&mut world, Volumes::Delete);
        world.settle();
        assert_eq!(world.store.cluster.catalog().volumes.len(), 1);
    }
}
