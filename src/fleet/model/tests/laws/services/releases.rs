//! Releases: a project runs exactly one, whatever happens during its deployment.

#![allow(clippy::disallowed_methods, clippy::disallowed_macros, reason = "the seed is read and printed")]

use std::collections::{BTreeMap, BTreeSet};

use proa_fleet_model::service::auto_update::Update;
use proa_fleet_model::service::release::rollback::Target;
use proa_fleet_model::service::release::{self, Cause, Release, State};
use proa_fleet_model::service::spec::{Condition, Definition, Spec};
use proa_fleet_model::service::submit::Options;
use proa_fleet_model::service::{commands, lifecycle};

use super::simulation::{Simulation, named, service, volume, web};

/// A migration, a web server, a worker and a scheduled job with one tag, whose settings depend on `edit`.
fn project(stack: &str, edit: u64) -> Vec<(String, Definition)> {
    let name = |it: &str| format!("{stack}-{it}");
    let server = |spec: &mut Spec| {
        spec.depends_on = [(named(&name("migrate")), Condition::Ready)].into();
        spec.secrets = [named("token")].into();
        spec.placement.reserve.cpu_millis = edit;
    };
    vec![
        (name("migrate"), service("app", 1, |it| it.job = true)),
        (name("report"), service("app", 1, |it| (it.job, it.schedule) = (true, Some("@daily".into())))),
        (name("web"), service("app", 2, server)),
        (name("worker"), service("app", 1, server)),
    ]
}

fn up(world: &mut Simulation, services: &[(String, Definition)], pull: bool) -> bool {
    let services = Vec::from_iter(services.iter().map(|(name, it)| (name.as_str(), it.clone())));
    world.submit(&services, Options { pull, remove_orphans: true, ..Options::default() }).is_ok()
}

fn deployed(stacks: &[&str], has_releases: bool) -> Simulation {
    let mut world = Simulation { has_releases, ..Simulation::new(2) };
    world.set_secret("first");
    stacks.iter().for_each(|it| assert!(up(&mut world, &project(it, 0), false)));
    world.settle();
    world
}

fn history(world: &Simulation, stack: &str) -> BTreeMap<u32, Release> {
    release::history(world.store.cluster.catalog(), &named(stack))
}

fn states(world: &Simulation) -> Vec<State> {
    history(world, "s").values().map(|it| it.state).collect()
}

/// The images of the servers that run.
fn images(world: &Simulation) -> String {
    let healthy = world.processes().filter(|(.., it)| it.is_healthy());
    Vec::from_iter(BTreeSet::from_iter(healthy.map(|(.., it)| it.image.as_str()))).join(" ")
}

fn auto_update(world: &mut Simulation, stack: &str) -> Option<u32> {
    let (stack, latest) = (named(stack), [("app".to_owned(), format!("app@{}", world.digest))].into());
    let (txns, number) =
        Update::plan(world.store.cluster.catalog(), &stack, &latest).ok()?.release(&world.request());
    txns.iter().for_each(|it| assert!(world.store.commit(it)));
    number
}

/// Checks that a settled project is its current release in every part.
fn check(world: &Simulation, stack: &str) -> Result<(), String> {
    let (catalog, history, stack) = (world.store.cluster.catalog(), history(world, stack), named(stack));
    let ensure = |is_met: bool, what: &str| is_met.then_some(()).ok_or(what.to_owned());
    let (number, release) = release::current(&history).ok_or("no release is deployed")?;
    ensure(catalog.releases.contains_key(&(stack.clone(), number)), "what runs has no record")?;
    ensure(history.values().all(|it| !it.state.is_open()), "a release is open")?;
    ensure(catalog.services_of(&stack).map(|it| it.0).eq(release.services.keys()), "other services")?;
    let digests =
        release.services.values().filter(|it| it.image.as_deref() == Some("app")).map(|it| &it.digest);
    ensure(BTreeSet::from_iter(digests).len() == 1, "one tag has two digests")?;
    for (name, member) in &release.services {
        let (recorded, record) =
            (member.find(catalog, name).ok_or("a version is gone")?, &catalog.services[name]);
        let target = catalog.target(name).unwrap();
        ensure(!record.is_deploying() && target.has_definition_of(recorded), &format!("{name} differs"))?;
        ensure(
            target.secrets.iter().all(|(it, id)| *id == catalog.secrets[it].id),
            &format!("{name} has an old secret"),
        )?;
        ensure(
            catalog.replicas_of(name).all(|(_, it)| it.version == record.target),
            &format!("{name} has an old replica"),
        )?;
        let own = Vec::from_iter(
            world.processes().filter(|(_, unit, it)| unit.prefix() == name.as_str() && it.is_running()),
        );
        ensure(target.spec.job || own.len() == record.replicas as usize, &format!("{name} lacks a replica"))?;
        for (_, unit, process) in own.into_iter().filter(|_| !target.spec.job) {
            ensure(
                process.is_healthy() && Some(&process.image) == member.digest.as_ref(),
                &format!("{unit} runs {}", process.image),
            )?;
        }
    }
    Ok(())
}

#[test]
fn a_settled_project_runs_one_recorded_release_with_the_current_secrets() {
    let number = |name, default| std::env::var(name).map_or(default, |it| it.parse::<u64>().unwrap());
    let (first, count) = (number("PROA_SEED", 0), number("PROA_SEQUENCES", 15));
    println!("{count} sequences from seed {first}");
    let (initial, mut outcomes) = (deployed(&["s", "t"], true), BTreeSet::new());
    for seed in first..first + count {
        let (mut random, mut world, mut log) = (fastrand::Rng::with_seed(seed), initial.clone(), Vec::new());
        for step in 0..40 {
            let (stack, verb) = (["s", "s", "t"][random.usize(..3)], random.u8(..12));
            log.push(format!("{stack}:{verb}"));
            match verb {
                0..=2 => {
                    let mut services = project(stack, random.u64(..3));
                    let extra = random.choice(["", "", "cache", "crashes", "missing"]).unwrap();
                    services.extend(
                        (!extra.is_empty()).then(|| (format!("{stack}-extra"), service(extra, 1, |_| {}))),
                    );
                    let pull = random.bool();
                    log.push(format!("({extra} {pull} {})", up(&mut world, &services, pull)));
                }
                3 | 4 => {
                    world.digest += 1;
                    world.broken.extend((verb == 4).then_some(world.digest));
                }
                5 => world.set_secret(&format!("value{step}")),
                6 | 7 => {
                    let to = random
                        .choice(history(&world, stack).into_keys().collect::<Vec<_>>())
                        .filter(|_| verb == 7);
                    let outcome = world.rollback(Target::Project(&named(stack), to));
                    log.push(format!("({to:?} {})", world.apply(outcome).is_ok()));
                }
                8 => world.crash_leader(),
                9 => drop(auto_update(&mut world, stack)),
                10 => {
                    let outcome = lifecycle::restart(
                        world.store.cluster.catalog(),
                        &named(&format!("{stack}-worker")),
                        0,
                    );
                    log.push(format!("({})", world.apply(outcome).is_ok()));
                }
                _ => world.reboot(random.u128(1..=2)),
            }
            let ticks = random.usize(..30);
            log.push(format!("+{ticks}"));
            (0..ticks).for_each(|_| world.tick());
            if random.u8(..4) > 0 && step < 39 {
                continue;
            }
            world.settle();
            for stack in ["s", "t"] {
                let (history, catalog) = (history(&world, stack), world.store.cluster.catalog());
                if let Err(problem) = check(&world, stack) {
                    let (services, last) = (
                        Vec::from_iter(catalog.services_of(&named(stack)).map(|it| format!("{it:?}"))),
                        Vec::from_iter(history.iter().rev().take(3).map(|it| format!("{it:?}"))),
                    );
                    panic!(
                        "PROA_SEED={seed}, {stack}: {problem}\n{}\n{}\n{}",
                        log.join(" "),
                        last.join("\n"),
                        services.join("\n")
                    );
                }
                outcomes.extend(history.values().map(|it| it.state.to_string()));
            }
            log.clear();
        }
    }
    assert!(
        ["deployed", "rolled-back", "superseded"].iter().all(|it| outcomes.contains(*it)),
        "{outcomes:?}"
    );
}

#[test]
fn a_push_during_the_migration_does_not_reach_the_other_services() {
    let mut world = deployed(&["s"], true);
    world.digest = 2;
    assert!(up(&mut world, &project("s", 0), true));
    while !world.processes().any(|(.., it)| it.image == "app@2") {
        world.tick();
    }
    world.digest = 3;
    world.settle();
    assert_eq!((check(&world, "s"), images(&world).as_str()), (Ok(()), "app@2"));
}

#[test]
fn a_failure_takes_all_services_back_and_names_the_migration_without_repeating_it() {
    let mut world = deployed(&["s"], true);
    (world.digest, world.broken) = (2, vec![2]);
    assert!(up(&mut world, &project("s", 0), true));
    world.settle_checking(|it| {
        let is_migration = |unit: &str| unit.starts_with("s-migrate@") && unit != "s-migrate@1.service";
        assert!(it.processes().all(|(_, unit, it)| !(is_migration(unit.as_str()) && it.image == "app@1")));
    });
    assert_eq!((check(&world, "s"), states(&world)), (Ok(()), vec![State::Deployed, State::RolledBack]));
    assert!(history(&world, "s")[&2].notes[0].starts_with("the job s-migrate has already run"));
    let again = world.rollback(Target::Project(&named("s"), None)).unwrap_err();
    assert!(again.message.contains("release 1 is back already"), "{again:?}");
}

#[test]
fn a_repeated_cancellation_and_a_removed_service_are_reported() {
    let (mut world, stack) = (deployed(&["s"], true), named("s"));
    assert!(up(&mut world, &project("s", 1), false));
    world.settle();
    assert!(up(&mut world, &project("s", 2), false));
    world.apply(world.rollback(Target::Project(&stack, None))).unwrap();
    world.settle();
    assert!(world.rollback(Target::Project(&stack, None)).unwrap_err().message.contains("has canceled"));
    world
        .apply(commands::down(world.store.cluster.catalog(), &named("s-worker"), commands::Volumes::Keep))
        .unwrap();
    world.settle();
    assert!(!release::current(&history(&world, "s")).unwrap().1.services.contains_key(&named("s-worker")));
    let report = world.apply(world.rollback(Target::Project(&stack, Some(1)))).unwrap();
    assert!(report.warnings.iter().any(|it| it.starts_with("s-worker was removed")), "{report:?}");
}

#[test]
fn an_automatic_update_deploys_each_digest_once() {
    let mut world = deployed(&["s"], true);
    let mut push = |digest, is_broken: bool| {
        world.digest = digest;
        world.broken.extend(is_broken.then_some(digest));
        let number = auto_update(&mut world, "s");
        world.settle();
        assert_eq!(check(&world, "s"), Ok(()));
        (number, images(&world))
    };
    let pushes = [(1, false), (2, false), (3, true), (3, true), (4, false)]
        .map(|(digest, is_broken)| push(digest, is_broken));
    let want = [(None, "app@1"), (Some(2), "app@2"), (Some(3), "app@2"), (None, "app@2"), (Some(4), "app@4")];
    assert_eq!(pushes, want.map(|(number, image)| (number, image.to_owned())));
    world.apply(world.rollback(Target::Project(&named("s"), None))).unwrap();
    world.settle();
    assert_eq!((auto_update(&mut world, "s"), images(&world).as_str()), (None, "app@2"));
}

#[test]
fn a_project_without_releases_keeps_running_and_can_be_rolled_back() {
    let mut world = deployed(&["s"], false);
    world.digest = 2;
    assert!(up(&mut world, &project("s", 0), true));
    world.settle();
    let revision = world.store.revision();
    world.has_releases = true;
    world.settle();
    assert_eq!(world.store.revision(), revision);
    assert_eq!(
        Vec::from_iter(history(&world, "s").into_values().map(|it| it.cause)),
        [Cause::Found, Cause::Found]
    );
    world.apply(world.rollback(Target::Project(&named("s"), None))).unwrap();
    world.settle();
    assert_eq!((check(&world, "s"), images(&world).as_str()), (Ok(()), "app@1"));
}

#[test]
fn replicas_that_share_a_volume_start_first_on_its_machine() {
    let uploads = |image, count| {
        let mut shared = web(image, count);
        (shared.1.spec.volumes, shared.1.spec.shares_volumes) = ([volume("s_uploads")].into(), true);
        shared
    };
    for count in [1, 2] {
        let mut world = Simulation::new(3);
        world.deploy(&[uploads("a", count)]);
        for image in ["b", "crashes"] {
            world.up(&[uploads(image, count)]);
            world.settle_checking(|it| {
                assert!(it.healthy().split(' ').filter(|it| it.starts_with("1:")).count() >= count as usize)
            });
            assert_eq!(world.healthy(), vec!["1:b"; count as usize].join(" "));
        }
    }
}
