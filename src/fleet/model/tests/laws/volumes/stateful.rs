//! Stateful services: each replica keeps its own data and machine, and they stop one at a time.

use proa_fleet_model::cordon::cordon;
use proa_fleet_model::registry::CordonRecord;
use proa_fleet_model::service::commands::{self, Outcome, Volumes};
use proa_fleet_model::service::spec::{Definition, Spec, Workload};
use proa_fleet_model::service::status::State;
use proa_fleet_model::service::{submit::Options, volumes::inventory};
use proa_fleet_model::txn;
use proa_volume_model::operation::Kind;

use super::operator::{items, start};
use super::world::{World, mounting};
use crate::services::simulation::named;
use crate::store::machine;

const DIRECTORY: &str = "/var/lib/proa/stacks/s/files";

fn stateful(image: &str, replicas: u32, sources: &[&str]) -> Definition {
    let mut definition = mounting(image, sources);
    (definition.replicas, definition.spec.stateful) = (Some(replicas), true);
    definition
}

fn database(image: &str, replicas: u32) -> Definition {
    stateful(image, replicas, &["s_data"])
}

/// Three replicas on the first three machines.
fn running(machines: u128, image: &str) -> World {
    let mut world = World::new(machines);
    world.roll(database(image, 3));
    assert_eq!(world.simulation.healthy(), format!("1:{image} 2:{image} 3:{image}"));
    world
}

impl World {
    /// Returns the lowest number of healthy replicas on the way.
    fn lowest(&mut self) -> usize {
        let mut lowest = usize::MAX;
        self.settle_checking(|it| lowest = lowest.min(it.simulation.healthy().split_terminator(' ').count()));
        assert_eq!(self.violation, None);
        lowest
    }

    fn roll(&mut self, definition: Definition) -> usize {
        self.simulation.up(&[("s-db", definition)]);
        self.lowest()
    }

    fn command(&mut self, decide: impl FnOnce(&Self) -> Outcome) -> Result<usize, String> {
        let outcome = decide(self);
        self.simulation.apply(outcome).map_err(|it| it.message)?;
        Ok(self.lowest())
    }

    fn scale(&mut self, count: u32) -> usize {
        self.command(|it| commands::scale(it.catalog(), &named("s-db"), count)).unwrap()
    }

    fn replace(&mut self, name: &str) -> Result<usize, String> {
        self.command(|it| commands::replace(&it.simulation.store.cluster, name))
    }

    fn rejection(&mut self, services: &[(&str, Definition)]) -> String {
        self.simulation.submit(services, Options::default()).unwrap_err().message
    }

    fn waiting(&self) -> String {
        self.simulation.status("s-db").waiting.map(|it| it.to_string()).unwrap_or_default()
    }

    /// `s_data@1:s-db-1`: each volume with its machine and user.
    fn volumes(&self) -> String {
        let all = inventory::list(&self.simulation.store.cluster).into_iter();
        Vec::from_iter(all.map(|it| format!("{}@{}:{}", it.source, it.machine.get(), it.replicas().concat())))
            .join(" ")
    }

    /// Makes the containers of these machines crash, until the next one starts.
    fn crash(&mut self, machines: &[u128]) {
        self.simulation.faulty = machines.to_vec();
        machines.iter().for_each(|it| self.simulation.reboot(*it));
        self.lowest();
        self.simulation.faulty.clear();
    }

    fn prepare_reboot(&mut self, number: u128) {
        let record = CordonRecord { drain: true, by: "locksmithd".into(), ..CordonRecord::default() };
        assert!(self.simulation.store.commit(&txn::cordon(machine(number), &record)));
    }

    /// The replicas that a machine's reboot waits for.
    fn awaited(&mut self, number: u128) -> String {
        self.prepare_reboot(number);
        let report = cordon(&self.simulation.store.cluster, machine(number)).unwrap().disruption.unwrap();
        self.simulation.store.uncordon(number);
        assert_eq!(report.peers.len(), 2);
        assert!(
            !report.peers.iter().any(|it| it.is_awaited && it.has_majority),
            "one of three is no majority"
        );
        report.peers.into_iter().filter(|it| it.is_awaited).map(|it| it.name).collect()
    }
}

#[test]
fn each_replica_has_its_own_volumes_of_every_kind() {
    for (image, source, want) in [
        ("db", "s_data", "s_data@1:s-db-1 s_data.2@2:s-db-2"),
        ("db", "pg{{.Task.Slot}}", "pg1@1:s-db-1 pg2@2:s-db-2"),
        ("db", "/srv/pg/{{.Task.Slot}}", "/srv/pg/1@1:s-db-1 /srv/pg/2@2:s-db-2"),
        ("db", DIRECTORY, "/var/lib/proa/stacks/s.2/files@2:s-db-2 /var/lib/proa/stacks/s/files@1:s-db-1"),
        ("volume", "", "s_db_var-db@2:s-db-1 s_db_var-db.2@3:s-db-2"),
    ] {
        let (mut world, sources) = (World::new(3), Vec::from_iter(source.split_terminator(' ')));
        world.roll(stateful(image, 2, &sources));
        assert_eq!(world.roll(stateful(&format!("{image}:2"), 2, &sources)), 1, "{source}");
        assert_eq!(world.volumes(), want);
    }
}

#[test]
fn updates_and_rollbacks_take_one_replica_at_a_time() {
    let mut world = running(3, "a");
    let mut parallel = database("b", 3);
    parallel.spec.update.parallelism = 0;
    assert_eq!((world.roll(parallel), world.simulation.healthy()), (2, "1:b 2:b 3:b".into()));
    for image in ["crashes", "unhealthy", "hangs"] {
        world.simulation.up(&[("s-db", database(image, 3))]);
        // The timeout of a replica that hangs is longer than a quiet period.
        assert_eq!([world.lowest(), world.lowest(), world.lowest()].into_iter().min(), Some(2), "{image}");
        assert_eq!(world.simulation.healthy(), "1:b 2:b 3:b", "{image}");
    }
    let rollback = world.simulation.rollback_of("s-db");
    assert_eq!(world.command(|_| rollback), Ok(2));
    assert_eq!(world.simulation.healthy(), "1:a 2:a 3:a");
}

#[test]
fn the_ready_replica_is_updated_last() {
    for (primary, definition) in [(1, database("b", 3)), (2, database("b", 3)), (1, mounting("b", &[]))] {
        let (mut world, definition) = (World::new(3), Definition { replicas: Some(3), ..definition });
        let mut first = definition.clone();
        let Workload::Container(container) = &mut first.spec.workload else { unreachable!() };
        container.image = "a".into();
        world.simulation.primary = Some(primary);
        world.roll(first);
        world.simulation.up(&[("s-db", definition)]);
        world.settle_checking(|it| {
            let healthy = it.simulation.healthy();
            assert!(healthy.contains(&format!("{primary}:a")) || !healthy.contains(":a"), "{healthy}");
        });
        assert_eq!(world.simulation.healthy(), "1:b 2:b 3:b");
    }
}

/// Commands arrive at any moment, and machines reboot by locksmithd's rule with an unlimited lock.
#[test]
fn no_sequence_of_deployments_and_reboots_stops_two_replicas() {
    for seed in 0..25 {
        let (mut world, mut random) = (running(3, "a"), fastrand::Rng::with_seed(seed));
        let mut rebooting = None;
        for step in 0..150 {
            let number = random.u128(1..=3);
            let cluster = &world.simulation.store.cluster;
            let report = cordon(cluster, machine(number)).and_then(|it| it.disruption);
            match (random.u8(..24), report) {
                (0, _) => world
                    .simulation
                    .up(&[("s-db", database(random.choice(["a", "b", "crashes"]).unwrap(), 3))]),
                (1, _) => drop(world.simulation.apply(world.simulation.rollback_of("s-db"))),
                (2, _) => world.simulation.crash_leader(),
                (3, None) => world.prepare_reboot(number),
                (4..12, Some(_)) if rebooting == Some(number) => {
                    world.connect(number);
                    world.simulation.store.uncordon(number);
                    rebooting = None;
                }
                (4..12, Some(report))
                    if rebooting.is_none() && report.peers.iter().all(|it| !it.is_awaited) =>
                {
                    world.power_off(number);
                    rebooting = Some(number);
                }
                _ => {}
            }
            world.simulation.pass_time(1000);
            world.round();
            let healthy = world.simulation.healthy();
            assert!(healthy.split(' ').count() >= 2, "seed {seed}, step {step}: {healthy}");
        }
        for number in 1..=3 {
            world.connect(number);
            world.simulation.store.uncordon(number);
        }
        assert!(world.roll(database("c", 3)) >= 2, "seed {seed}");
        assert_eq!(world.simulation.healthy(), "1:c 2:c 3:c", "seed {seed}");
    }
}

#[test]
fn scaling_down_keeps_the_data_and_a_replica_never_shares_a_machine() {
    let mut world = running(3, "a");
    world.scale(1);
    assert_eq!(world.volumes(), "s_data@1:s-db-1 s_data.2@2: s_data.3@3:");
    world.scale(4);
    assert_eq!(world.volumes(), "s_data@1:s-db-1 s_data.2@2:s-db-2 s_data.3@3:s-db-3");
    assert!(world.waiting().starts_with("s-db-4: every eligible machine already has another replica"));
    assert_eq!((world.roll(database("b", 3)), world.simulation.healthy()), (2, "1:b 2:b 3:b".into()));
    world.scale(1);
    world.command(|it| commands::down(it.catalog(), &named("s-db"), Volumes::Delete)).unwrap();
    assert_eq!(world.volumes(), "");
}

#[test]
fn a_deployment_repairs_a_broken_replica_first_and_waits_for_a_lost_one() {
    let mut world = running(3, "a");
    world.crash(&[3]);
    assert_eq!([1, 3].map(|it| world.awaited(it)), ["s-db-3", ""]);
    assert_eq!((world.roll(database("b", 3)), world.simulation.healthy()), (2, "1:b 2:b 3:b".into()));
    assert_eq!(world.awaited(1), "");
    world.power_off(2);
    assert_eq!((world.roll(database("c", 3)), world.simulation.healthy()), (2, "1:b 3:b".into()));
    assert!(
        world.waiting().ends_with("or start without it with fleetctl replace s-db-2"),
        "{}",
        world.waiting()
    );
    assert_eq!(world.awaited(1), "s-db-2");
    world.connect(2);
    assert_eq!((world.lowest(), world.simulation.healthy()), (2, "1:c 2:c 3:c".into()));
}

#[test]
fn replicas_that_need_their_peers_start_and_recover_together() {
    let mut world = running(3, "quorum");
    assert_eq!(world.roll(database("quorum:2", 3)), 2);
    world.crash(&[1, 2, 3]);
    world.roll(database("quorum:3", 3));
    assert_eq!(world.simulation.healthy(), "1:quorum:3 2:quorum:3 3:quorum:3");
    world.scale(0);
    world.roll(database("quorum:4", 3));
    assert_eq!(world.simulation.status("s-db").state, State::Running);
}

#[test]
fn a_deployment_and_a_reboot_exclude_each_other() {
    let mut world = running(3, "a");
    world.prepare_reboot(3);
    world.roll(database("b", 3));
    assert_eq!(world.simulation.healthy(), "1:a 2:a 3:b");
    assert!(world.waiting().contains("until the machine of s-db-3 has rebooted"));

    // The cordon arrives between the plan that stops a replica and its commit.
    let mut world = running(3, "a");
    world.simulation.up(&[("s-db", database("b", 3))]);
    let stop = (0..20).find_map(|_| {
        let steps = world.simulation.steps();
        let stop = steps.into_iter().find(|it| it.events.iter().any(|it| it.contains("stopping")));
        stop.or_else(|| {
            world.simulation.tick();
            None
        })
    });
    world.prepare_reboot(3);
    assert!(!world.simulation.store.commit(&stop.unwrap().txn));
}

#[test]
fn two_drains_move_replicas_without_volumes_one_at_a_time() {
    let mut world = World::new(5);
    world.roll(stateful("a", 3, &[]));
    [1, 2].into_iter().for_each(|it| world.prepare_reboot(it));
    assert_eq!((world.lowest(), world.simulation.healthy()), (2, "3:a 4:a 5:a".into()));
}

#[test]
fn a_lost_or_broken_replica_is_replaced_only_beside_a_healthy_one() {
    let mut world = running(4, "a");
    assert!(world.replace("s-db-2").unwrap_err().contains("it is healthy"));
    assert!(world.replace("s-db-4").unwrap_err().contains("no stateful replica is named s-db-4"));
    world.power_off(2);
    world.expected("s_data.2").is_discarded = true;
    assert_eq!((world.replace("s-db-2"), world.simulation.healthy()), (Ok(2), "1:a 3:a 4:a".into()));
    world.connect(2);
    world.lowest();
    assert_eq!(world.volumes(), "s_data@1:s-db-1 s_data.2@4:s-db-2 s_data.3@3:s-db-3");

    world.simulation.store.cordon(2, false);
    world.crash(&[3]);
    world.expected("s_data.3").latest = 0;
    assert_eq!((world.replace("s-db-3"), world.simulation.healthy()), (Ok(2), "1:a 3:a 4:a".into()));
    world.crash(&[1, 3, 4]);
    assert!(world.replace("s-db-1").unwrap_err().contains("no other replica is healthy"));
}

#[test]
fn an_empty_replica_never_starts_before_one_with_data() {
    let mut world = World::new(3);
    world.roll(database("a", 1));
    world.power_off(1);
    world.scale(3);
    assert_eq!(world.simulation.healthy(), "");
    world.connect(1);
    world.lowest();
    assert_eq!(world.simulation.healthy(), "1:a 2:a 3:a");
}

#[test]
fn a_single_service_becomes_stateful_and_back_with_its_data() {
    let (mut world, single) = (World::new(3), || [("s-db", mounting("a", &["s_data"]))]);
    world.simulation.store.cordon(1, false);
    world.roll(mounting("a", &["s_data"]));
    world.simulation.store.uncordon(1);
    assert!(
        world
            .rejection(&[("s-db", stateful("a", 3, &["pg{{.Task.Slot}}"]))])
            .contains("its data is in s_data")
    );
    world.roll(database("crashes", 3));
    assert_eq!((world.simulation.healthy(), world.volumes()), ("2:a".into(), "s_data@2:s-db".into()));
    world.roll(database("quorum", 3));
    assert_eq!(world.volumes(), "s_data@2:s-db-1 s_data.2@1:s-db-2 s_data.3@3:s-db-3");
    assert_eq!(world.simulation.status("s-db").state, State::Running);

    assert!(world.rejection(&single()).contains("run fleetctl scale s-db=1"));
    world.command(|it| commands::down(it.catalog(), &named("s"), Volumes::Keep)).unwrap();
    assert!(world.rejection(&single()).contains("s_data.2 may be newer"));
    world.roll(database("a", 1));
    world.roll(mounting("b", &["s_data"]));
    assert_eq!(world.simulation.healthy(), "2:b");
}

#[test]
fn one_replica_moves_to_a_free_machine_while_the_others_are_healthy() {
    let mut world = running(4, "a");
    let begin = |world: &World, name, to| {
        start(world, Kind::Move, to, items(world, name)).map(|it| (it.0, Default::default()))
    };
    assert!(begin(&world, "s-db", 4).unwrap_err().contains("move one, such as s-db-"));
    assert!(begin(&world, "s-db-2", 3).unwrap_err().contains("already has s-db-3"));
    world.simulation.apply(Ok(begin(&world, "s-db-2", 4).unwrap())).unwrap();
    assert!(begin(&world, "s-db-1", 4).unwrap_err().contains("is in progress"));
    assert_eq!((world.lowest(), world.simulation.healthy()), (2, "1:a 3:a 4:a".into()));
    world.crash(&[3]);
    assert!(begin(&world, "s-db-1", 2).unwrap_err().contains("while s-db-3 is not healthy"));
}

#[test]
fn data_that_replicas_would_share_is_refused() {
    let mut world = World::new(1);
    for (services, want) in [
        (vec![("s-db", stateful("a", 2, &["/srv/pg"]))], "mount /srv/pg/{{.Task.Slot}}"),
        (vec![("s-db", database("a", 2)), ("s-b", mounting("b", &["s_data"]))], "s-b cannot share"),
        (vec![("s-db", stateful("a", 2, &["s_data", "s_data.2"]))], "a volume of its replica 2"),
        (vec![("s-db", database("a", 51))], "at most 50"),
    ] {
        assert!(world.rejection(&services).contains(want), "{want}");
    }
}

#[test]
fn a_stateful_sidecar_runs_beside_the_replica_of_its_slot() {
    let mut world = World::new(3);
    let mut sidecar = database("b", 2);
    let Workload::Container(container) = &mut sidecar.spec.workload else { unreachable!() };
    container.mounts[0].options.push("ro".into());
    world.simulation.up(&[("s-db", database("a", 2)), ("s-side", sidecar)]);
    world.lowest();
    assert_eq!(world.simulation.healthy(), "1:a 1:b 2:a 2:b");
}

#[test]
fn a_stored_workload_of_0_2_is_read_and_an_unsupported_machine_gets_no_replica() {
    let spec = database("a", 2).spec;
    let mut json = serde_json::to_value(&spec).unwrap();
    json["workload"] = serde_json::json!({"stateful": json["workload"]});
    assert_eq!(serde_json::from_value::<Spec>(json).unwrap(), spec);

    let mut world = World::new(2);
    world.simulation.store.edit_machine(1, |it| it.version = "0.1.0".into());
    world.roll(database("a", 2));
    assert_eq!(world.simulation.healthy(), "2:a");
}
