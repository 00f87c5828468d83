//! The right outcomes of single commands: a service follows its data, or the command says why not.

use proa_fleet_model::service::commands::{self, Volumes};
use proa_fleet_model::service::container::MountSource;
use proa_fleet_model::service::spec::{Attribute, Condition, Constraint, Definition, Workload};
use proa_fleet_model::service::{submit::Options, volumes::inventory};
use proa_fleet_model::{registry::Key, txn::Txn};
use proa_volume_model::operation::Kind;

use super::operator::{Desk, items, start};
use super::world::{World, mounting};
use crate::services::simulation::named;
use crate::store::machine;

impl World {
    /// Returns the machines and images of the containers.
    fn deploy(&mut self, name: &str, definition: Definition) -> String {
        self.simulation.up(&[(name, definition)]);
        self.run(Vec::new())
    }

    fn run(&mut self, txns: Vec<Txn>) -> String {
        txns.iter().for_each(|it| assert!(self.simulation.store.commit(it)));
        self.settle();
        self.simulation.healthy()
    }

    fn refusal(&mut self, name: &str, definition: Definition) -> String {
        self.simulation.submit(&[(name, definition)], Options::default()).unwrap_err().message
    }

    fn down(&mut self, stack: &str, fate: Volumes) {
        self.run(commands::down(self.catalog(), &named(stack), fate).unwrap().0);
    }

    fn begin_move(&self, service: &str, to: u128) -> Result<Vec<Txn>, String> {
        Ok(start(self, Kind::Move, to, items(self, service))?.0)
    }

    fn reason(&self, service: &str) -> String {
        self.simulation.status(service).waiting.unwrap().to_string()
    }
}

fn on(number: u128, mut definition: Definition) -> Definition {
    let values = vec![format!("host{number}")];
    definition.spec.placement.constraints.push(Constraint {
        attribute: Attribute::Hostname,
        values,
        negated: false,
    });
    definition
}

#[test]
fn a_service_runs_where_its_existing_data_is_and_stays_there_in_a_drain() {
    for mount in ["old:external", "/srv/site:ro", "/srv/files"] {
        let mut world = World::new(3);
        world.host(2).data.insert(mount.split(':').next().unwrap().into(), 1);
        assert_eq!(world.deploy("s-db", mounting("db", &[mount])), "2:db", "{mount}");
        world.simulation.store.cordon(2, true);
        assert_eq!(world.run(Vec::new()), "2:db", "{mount}");
    }
    let mut world = World::new(2);
    assert_eq!(world.deploy("s-db", mounting("db", &["old:external"])), "");
    assert!(world.reason("s-db").contains("no machine has the external volume old"));
}

#[test]
fn stacks_share_a_path_unless_constraints_separate_them() {
    let (mut world, media) = (World::new(3), |image| mounting(image, &["/srv/media"]));
    world.simulation.up(&[("a-app", media("a"))]);
    assert_eq!(world.deploy("b-app", media("b")), "1:a 1:b");
    assert_eq!(world.deploy("c-app", on(2, media("c"))), "1:a 1:b 2:c");
    assert!(world.begin_move("a-app", 2).unwrap_err().contains("already uses /srv/media for c:"));
    assert!(world.begin_move("c-app", 3).unwrap_err().contains("it requires hostname == host2"));
    assert_eq!(world.run(world.begin_move("a-app", 3).unwrap()), "2:c 3:a 3:b");
}

#[test]
fn an_images_volume_pins_one_replica_and_outlasts_its_stack() {
    let (mut world, db) = (World::new(3), || mounting("volume", &[]));
    world.deploy("s-db", db());
    assert_eq!(world.run(world.begin_move("s-db", 3).unwrap()), "3:volume");
    assert_eq!(
        world.simulation.submit(&[("s-db", db())], Options::default()).unwrap().changes[0].summary,
        "unchanged"
    );
    assert!(
        world
            .refusal("s-db", Definition { replicas: Some(2), ..db() })
            .contains("writes to the volume s_db_var-db")
    );
    world.down("s", Volumes::Keep);
    assert_eq!((world.deploy("s-db", db()).as_str(), world.violation.take()), ("3:volume", None));
    world.deploy("t-web", Definition { replicas: Some(2), ..db() });
    assert!(world.simulation.status("t-web").notes[0].contains("is deleted with its container"));
}

#[test]
fn more_replicas_do_not_abandon_an_anonymous_volume() {
    let (mut world, mut scaled) = (World::new(2), Definition { replicas: Some(2), ..mounting("db", &[]) });
    let Workload::Container(container) = &mut scaled.spec.workload else { unreachable!() };
    container.options.push("--volume=/data".into());
    world.deploy("s-db", mounting("db", &["s_db_data"]));
    assert!(world.refusal("s-db", scaled.clone()).contains("/data would start empty"));
    world
        .simulation
        .submit(&[("s-db", scaled)], Options { new_volumes: true, ..Options::default() })
        .unwrap();
}

#[test]
fn a_renamed_project_and_changed_options_are_refused() {
    let (mut world, at) =
        (World::new(1), |path: &str| mounting("db", &[&format!("/var/lib/proa/stacks/{path}")]));
    world.deploy("shop-db", at("shop/data"));
    world.down("shop", Volumes::Keep);
    assert!(world.refusal("store-db", at("store/data")).contains("./data would start empty"));
    world
        .simulation
        .submit(&[("store-db", at("store/data"))], Options { new_volumes: true, ..Options::default() })
        .unwrap();
    world.deploy("blog-web", at("blog/data"));
    world.deploy("a-app", at("a/_parent/common"));
    assert!(world.refusal("b-other", at("b/_parent/common")).contains("../common would start empty"));

    let mut definition = mounting("db", &["s_data"]);
    world.deploy("s-db", definition.clone());
    world.host(1).markers.get_mut("s_data").unwrap().identity.options = Some(Vec::new());
    world.settle();
    let Workload::Container(container) = &mut definition.spec.workload else { unreachable!() };
    container.mounts[0].source =
        MountSource::Volume { name: "s_data".into(), create: Some(vec!["--opt=device=/srv/new".into()]) };
    assert!(world.refusal("s-db", definition).contains("exists with other driver_opts"));
}

#[test]
fn a_global_service_that_becomes_replicated_waits_for_a_choice() {
    let (mut world, mut global) = (World::new(2), mounting("db", &["s_data"]));
    global.spec.global = true;
    world.deploy("s-db", global);
    world.down("s", Volumes::Keep);
    assert_eq!(world.deploy("s-db", mounting("db", &["s_data"])), "");
    assert!(world.reason("s-db").contains("have different data in s_data"));
    assert_eq!(
        world.run(commands::unpin(&world.simulation.store.cluster, "s-db", Some(machine(2))).unwrap().0),
        "2:db"
    );
}

#[test]
fn a_move_excludes_deploys_deletions_and_other_operations() {
    let (mut world, db) = (World::new(3), || mounting("db", &["s_data"]));
    world.deploy("s-db", db());
    world.begin_move("s-db", 2).unwrap().iter().for_each(|it| assert!(world.simulation.store.commit(it)));
    let refusals = [
        world.refusal("s-db", db()),
        world.begin_move("s-db", 3).unwrap_err(),
        commands::down(world.catalog(), &named("s"), Volumes::Delete).unwrap_err().message,
        commands::unpin(&world.simulation.store.cluster, "s-db", Some(machine(3))).unwrap_err().message,
    ];
    assert!(refusals.iter().all(|it| it.contains("the move of s_data is in progress")), "{refusals:?}");
    assert_eq!((world.run(world.begin_move("s-db", 2).unwrap()).as_str(), world.violation), ("2:db", None));
}

#[test]
fn a_restore_keeps_moved_and_newer_volumes_even_without_the_old_store() {
    for is_store_readable in [true, false] {
        let (mut world, mut desk) = (World::new(3), Desk::default());
        world.deploy("s-db", mounting("db", &["s_data"]));
        let export = desk.back_up(&mut world, "s-db");
        world.run(export);
        assert!(desk.retire(&mut world, 1).is_none());
        world.run(world.begin_move("s-db", 2).unwrap());
        desk.retire(&mut world, 1).unwrap();
        world.deploy("t-db", on(2, mounting("newer", &["t_data"])));
        let import = desk.restore(&mut world, is_store_readable).unwrap();
        assert_eq!(world.run(import), "2:db");
        assert_eq!(
            (world.deploy("t-db", mounting("newer", &["t_data"])).as_str(), world.violation),
            ("2:db 2:newer", None)
        );
    }
}

#[test]
fn a_rollback_does_not_make_an_external_volume_deletable() {
    let mut world = World::new(1);
    world.deploy("s-db", mounting("db", &["s_data"]));
    world.deploy("s-db", mounting("db", &["s_data:external"]));
    world.run(world.simulation.rollback_of("s-db").unwrap().0);
    (0..2).for_each(|_| world.down("s", Volumes::Delete));
    assert_ne!(world.host(1).read("s_data"), 0);
}

#[test]
fn a_restored_service_does_not_start_empty_on_a_volume_that_was_deleted() {
    for global in [false, true] {
        let (mut world, mut desk, mut definition) =
            (World::new(3), Desk::default(), mounting("db", &["s_data"]));
        definition.spec.global = global;
        world.deploy("s-db", definition);
        desk.back_up(&mut world, "s-db");
        world.down("s", Volumes::Delete);
        desk.restore(&mut world, true);
        assert_eq!(world.run(Vec::new()), "");
        assert!(world.reason("s-db").contains("s_data"));
    }
}

#[test]
fn a_replica_that_gave_up_before_its_dependency_returned_starts_again() {
    let (mut world, mut app) = (World::new(2), mounting("app", &["s_files"]));
    app.spec.depends_on.insert(named("s-db"), Condition::Ready);
    world.simulation.up(&[("s-db", mounting("db", &["s_data"])), ("s-app", app)]);
    assert_eq!(world.run(Vec::new()), "1:db 2:app");
    for (since, replicas) in [(1, 1), (3, 2)] {
        let store = &mut world.simulation.store;
        for (unit, on) in store.cluster.states().clone() {
            let (machine, mut state) = on.into_iter().next().unwrap();
            state.since.0 = since;
            if unit.prefix() == "s-app" {
                (state.active, state.since.0, state.detail.idle, state.detail.restarts) =
                    ("failed".into(), 2, Some(state.launch), 3);
            }
            store.put(&Key::State(unit, machine).to_string(), &serde_json::to_vec(&state).unwrap());
        }
        world.simulation.plan();
        assert_eq!(world.simulation.status("s-app").replicas.len(), replicas);
    }
}

#[test]
fn a_service_that_is_no_longer_global_keeps_the_chosen_copy() {
    let (mut world, mut definition) = (World::new(3), mounting("db", &["s_data"]));
    definition.spec.global = true;
    world.deploy("s-db", definition);
    world.down("s", Volumes::Keep);
    assert_eq!(world.deploy("s-db", mounting("db", &["s_data"])), "");
    let (txns, _) = commands::unpin(&world.simulation.store.cluster, "s-db", Some(machine(2))).unwrap();
    assert_eq!(world.run(txns), "2:db");
    let listed = inventory::list(&world.simulation.store.cluster);
    assert_eq!(Vec::from_iter(listed.iter().map(|it| it.summary())), ["available", "old-copy", "old-copy"]);
    assert_eq!(world.run(world.begin_move("s-db", 3).unwrap()), "3:db");
}

#[test]
fn a_restore_imports_a_deleted_volume_beside_the_data_that_was_kept() {
    let (mut world, mut desk) = (World::new(3), Desk::default());
    world.deploy("s-db", mounting("db", &["s_data", "/srv/files"]));
    let export = desk.back_up(&mut world, "s-db");
    assert_eq!(world.run(export), "1:db");
    world.run(world.begin_move("s-db", 2).unwrap());
    world.down("s", Volumes::Delete);
    let import = desk.restore(&mut world, true).unwrap();
    assert_eq!(world.run(import), "2:db");
}

#[test]
fn an_import_is_undone_if_the_old_machine_is_cut_off_meanwhile() {
    let mut world = World::new(2);
    world.deploy("s-db", mounting("db", &["s_data"]));
    let (txns, id) = start(&world, Kind::Import, 2, items(&world, "s-db")).unwrap();
    world.transfers.insert(id, [("s_data".into(), Default::default())].into());
    world.simulation.partition(1);
    assert_eq!((world.run(txns).as_str(), world.violation), ("1:db", None));
}

#[test]
fn a_new_volume_follows_the_directory_of_its_driver_opts() {
    let (mut world, mut definition) = (World::new(3), mounting("db", &["s_data"]));
    let Workload::Container(container) = &mut definition.spec.workload else { unreachable!() };
    let create = Some(vec!["--opt=o=bind".into(), "--opt=device=/srv/large".into()]);
    container.mounts[0].source = MountSource::Volume { name: "s_data".into(), create };
    world.host(3).data.insert("/srv/large".into(), 1);
    assert_eq!(world.deploy("s-db", definition), "3:db");
}
