//! The incremental planner against the full planners, and the amount of work that it does.

use proa_fleet_model::cluster::Cluster;
use proa_fleet_model::engine::{self, Policy, View};
use proa_fleet_model::lookup::{Files, own_keys, referenced_keys, reports};
use proa_fleet_model::planner::Planner;
use proa_fleet_model::registry::DesiredState::{Inactive, Launched, Loaded};
use proa_fleet_model::registry::{Degradation, Event, Key, LeaseId, PREFIX, Recovery, states_prefix};
use proa_fleet_model::service::commands::{self, Volumes};
use proa_fleet_model::service::spec::{Attribute, Condition, Constraint, Spec};
use proa_fleet_model::service::{plan, submit::Options};
use proa_fleet_model::{suspicion::Standing, txn::Txn};
use proptest::prelude::*;
use proptest::sample::select;

use crate::services::simulation::{Simulation, named, service, volume, web};
use crate::store::name;

const MACHINES: u128 = 4;
const SERVICES: &[&str] = &["s-a", "s-b", "s-c"];
const X_FLEET: &[&str] = &[
    "",
    "Global=true",
    "Global=true\nMachineMetadata=k=1",
    "Global=true\nConflicts=u1.service",
    "MachineMetadata=k=1",
    "Conflicts=u[0-2].service",
    "Conflicts=u*",
    "Conflicts=u*",
    "Conflicts=s-a@*",
    "Conflicts=%n",
    "MachineOf=u0.service",
    "MachineOf=u1.service\nMachineOf=u2.service",
    "MachineID=00000000000000000000000000000002",
    "Replaces=u[1-3].service",
    "Replaces=u*\nMachineMetadata=k=1",
    "Pin=true",
    "Secret=token",
    "Pin=unreadable",
];
const SPECS: &[fn(&mut Spec)] = &[
    |_| {},
    |it| it.global = true,
    |it| it.job = true,
    |it| it.update.stop_first = true,
    |it| it.update.delay_ms = 7_000,
    |it| it.volumes = [volume("s_data")].into(),
    |it| it.stateful = true,
    |it| it.failover_delay_ms = 20_000,
    |it| (it.stateful, it.volumes) = (true, [volume("s_data")].into()),
    |it| it.secrets = [named("token")].into(),
    |it| it.depends_on = [(named("s-a"), Condition::Ready)].into(),
    |it| it.placement.max_per_machine = Some(1),
    |it| it.placement.spread = vec!["k".into()],
    |it| it.placement.reserve.cpu_millis = 1500,
    |it| {
        it.placement.constraints =
            vec![Constraint { attribute: Attribute::Unit, values: vec!["u[01]*".into()], negated: true }]
    },
];

#[derive(Clone, Debug)]
enum Change {
    Unit(u8, &'static str, usize),
    Destroy(u8),
    Corrupt(u8),
    Unpin(u8),
    Join(u128, &'static str),
    Partition(u128),
    Cordon(u128, bool),
    Evict(u128, u8),
    Uncordon(u128),
    Degrade(u128, u8),
    /// The votes of the machines in this bit set against one machine.
    Suspect(u128, u8),
    /// The machines in this bit set find one machine unreliable.
    Blame(u128, u8),
    Reboot(u128),
    Break(u128),
    Up(usize, &'static str, u32, usize),
    Down(usize),
    Secret(u8),
    Resync,
    /// A plan of which only this many transactions are committed.
    Interrupted(usize),
    /// This many rounds of plans and agents, this many milliseconds apart.
    Run(usize, u64),
}

fn change() -> impl Strategy<Value = Change> {
    let (unit, machine, index) = (|| 0..7u8, || 1..=MACHINES, || 0..SERVICES.len());
    let image = select(&["one", "two", "three", "four", "crashes", "hangs", "missing", "exits"][..]);
    prop_oneof![
        12 => (unit(), select(X_FLEET), 0..5usize).prop_map(|(u, x, state)| Change::Unit(u, x, state)),
        2 => unit().prop_map(Change::Destroy),
        1 => unit().prop_map(Change::Corrupt),
        1 => unit().prop_map(Change::Unpin),
        5 => (machine(), select(&["1", "2"][..])).prop_map(|(m, k)| Change::Join(m, k)),
        3 => machine().prop_map(Change::Partition),
        2 => (machine(), any::<bool>()).prop_map(|(m, drain)| Change::Cordon(m, drain)),
        2 => (machine(), unit()).prop_map(|(m, u)| Change::Evict(m, u)),
        2 => machine().prop_map(Change::Uncordon),
        1 => (machine(), unit()).prop_map(|(m, u)| Change::Degrade(m, u)),
        3 => (machine(), 0..16u8).prop_map(|(m, voters)| Change::Suspect(m, voters)),
        2 => (machine(), 0..16u8).prop_map(|(m, voters)| Change::Blame(m, voters)),
        1 => machine().prop_map(Change::Reboot),
        1 => machine().prop_map(Change::Break),
        6 => (index(), image, 1..6u32, 0..SPECS.len()).prop_map(|(s, i, n, k)| Change::Up(s, i, n, k)),
        1 => index().prop_map(Change::Down),
        2 => any::<u8>().prop_map(Change::Secret),
        1 => Just(Change::Resync),
        2 => (0..2usize).prop_map(Change::Interrupted),
        16 => (1..10usize, select(&[0, 1_000, 3_000, 40_000][..])).prop_map(|(n, ms)| Change::Run(n, ms)),
    ]
}

fn make(world: &mut Simulation, change: &Change) {
    let key = |unit| format!("{PREFIX}units/u{unit}.service");
    let store = &mut world.store;
    store.commit(&Txn::default());
    match *change {
        Change::Unit(unit, x_fleet, state) => {
            if store.cluster.garbage().contains_key(&key(unit)) {
                store.delete(&key(unit));
            }
            store.add_unit(&format!("u{unit}"), x_fleet, *[Inactive, Loaded].get(state).unwrap_or(&Launched));
        }
        Change::Destroy(unit) => store.delete(&key(unit)),
        Change::Corrupt(unit) => store.put(&key(unit), b"?"),
        Change::Unpin(unit) => {
            for id in [&format!("unit:u{unit}.service"), "s_data"] {
                store.delete(&format!("{PREFIX}volumes/{id}"));
            }
        }
        Change::Join(number, value) => store.add_machine(number, &[("k", value)]),
        Change::Partition(number) => world.partition(number),
        Change::Cordon(number, drain) => store.cordon(number, drain),
        Change::Evict(number, last) => {
            store.evict(number, (0..=last).map(|it| crate::store::name(&format!("u{it}"))))
        }
        Change::Uncordon(number) => store.uncordon(number),
        Change::Degrade(number, unit) => store.edit_machine(number, |it| {
            it.degraded =
                Some(Degradation { reason: "full".into(), returned: [format!("u{unit}.service")].into() });
        }),
        Change::Suspect(number, voters) => {
            for voter in (1..=MACHINES).filter(|it| *it != number) {
                store.vote(
                    voter,
                    Vec::from_iter((voters >> (voter - 1) & 1 == 1).then_some(number)).as_slice(),
                    2,
                );
            }
        }
        Change::Blame(number, voters) => {
            for voter in (1..=MACHINES).filter(|it| *it != number) {
                let verdict = (crate::store::machine(number).to_string(), Standing::Unreliable);
                let standings = (voters >> (voter - 1) & 1 == 1).then_some(verdict).into_iter().collect();
                store.edit_machine(voter, |it| it.unreachable.standings = standings);
            }
        }
        Change::Reboot(number) => {
            store.edit_machine(number, |it| it.recovery = Some(Recovery::Early));
            world.reboot(number);
        }
        Change::Break(number) => {
            world.faulty = vec![number];
            world.reboot(number);
        }
        Change::Up(index, image, count, kind) => {
            let mut definition = service(image, count, SPECS[kind]);
            definition.replicas.take_if(|_| !definition.spec.volumes.is_empty() && !definition.spec.stateful);
            let dependency =
                (!definition.spec.depends_on.is_empty()).then(|| ("s-a", service(image, 1, |_| {})));
            // Some combinations are refused, and change nothing.
            let _ = world.submit(
                &Vec::from_iter([(SERVICES[index], definition)].into_iter().chain(dependency)),
                Options::default(),
            );
        }
        Change::Down(index) => {
            let outcome = commands::down(store.cluster.catalog(), &named(SERVICES[index]), Volumes::Delete);
            let _ = world.apply(outcome);
        }
        Change::Secret(id) => {
            store.put(&format!("{PREFIX}envelopes/v{id}"), b"{}");
            store.put(
                &format!("{PREFIX}secrets/token"),
                format!(r#"{{"id":"v{id}","updatedUnixS":1}}"#).as_bytes(),
            );
        }
        Change::Resync => store.planner.as_mut().unwrap().reset(&store.cluster),
        Change::Interrupted(commits) => compare(world, commits),
        Change::Run(rounds, ms) => {
            for _ in 0..rounds {
                world.pass_time(ms);
                compare(world, usize::MAX);
                world.busy().into_iter().for_each(|(number, unit)| world.complete(number, &unit));
                (1..=world.machines.len() as u128).for_each(|number| world.agent(number));
            }
        }
    }
}

fn start(machines: u128) -> Simulation {
    let mut world = Simulation::new(machines);
    world.store.planner.insert(Planner::default()).reset(&world.store.cluster);
    world.store.delete(&Key::Leader.to_string());
    world.term = world.store.elect();
    world
}

/// Plans both ways, and commits some of the result.
fn compare(world: &mut Simulation, commits: usize) {
    let (store, policy) = (&mut world.store, Policy::default());
    let full = engine::plan(&store.cluster, &world.engine, &policy, View::Fresh, world.now);
    let planner = store.planner.as_mut().unwrap();
    let units = planner.plan_units(&store.cluster, &policy, world.now);
    assert_eq!(units.decisions, full.decisions);
    assert_eq!(Vec::from_iter(planner.stuck().keys()), Vec::from_iter(full.stuck.keys()));
    world.engine = full.memory;
    units
        .transactions(world.term, LeaseId(1))
        .iter()
        .take(commits)
        .for_each(|txn| assert!(store.commit(txn)));

    let cluster = &store.cluster;
    let is_lost = |id| world.engine.lost_since(id).is_some() && !cluster.machines().contains_key(&id);
    let full = plan::plan(cluster, &mut world.planner, &is_lost, world.term, world.now);
    let steps = store.planner.as_mut().unwrap().plan_services(cluster, world.term, world.now);
    assert!(
        steps == full.steps,
        "{:?}",
        [&steps, &full.steps].map(|all| Vec::from_iter(all.iter().map(|it| &it.events)))
    );
    for step in steps.iter().take(commits) {
        store.commit(&step.txn);
    }
}

/// A query that reads only one unit's keys has the same result as one that reads everything.
fn check_lookups(world: &Simulation) {
    let store = &world.store;
    let get = |key: Key| store.entries.get(&key.to_string()).cloned();
    for unit in store.cluster.units().keys() {
        let prefix = states_prefix(unit);
        let states = store.entries.values().filter(|entry| entry.key.starts_with(&prefix)).cloned();
        let mut excerpt =
            Cluster::from_entries(own_keys(unit).chain([Key::Leader]).filter_map(get).chain(states));
        for _ in 0..2 {
            referenced_keys(&excerpt, unit)
                .into_iter()
                .filter_map(get)
                .for_each(|entry| excerpt.apply(Event::Put(entry)));
        }
        let [partial, full] =
            [&excerpt, &store.cluster].map(|it| reports(it, std::slice::from_ref(unit), Files::Whole));
        assert_eq!(partial, full);
    }
}

proptest! {
    // `make prove` raises this with PROPTEST_CASES.
    #![proptest_config(ProptestConfig::with_cases(ProptestConfig::default().cases / 4))]

    #[test]
    fn incremental_plans_equal_full_plans(changes in prop::collection::vec(change(), 1..60)) {
        let mut world = start(MACHINES);
        changes.iter().for_each(|change| make(&mut world, change));
        compare(&mut world, usize::MAX);
        check_lookups(&world);
        prop_assert_eq!(&world.store.cluster, &world.store.read());
    }
}

#[test]
fn only_what_has_changed_is_examined() {
    let mut world = start(10);
    world.up(&[web("one", 10)]);
    (0..30).for_each(|number| world.store.add_unit(&format!("app@{number}"), "Conflicts=app@*", Launched));
    world.store.add_unit("everywhere", "Global=true", Launched);
    make(&mut world, &Change::Run(25, 1_000));
    let examined = |world: &mut Simulation| {
        world.store.planner.as_mut().unwrap().take_examined();
        make(world, &Change::Run(4, 60_000));
        world.store.planner.as_mut().unwrap().take_examined()
    };
    assert_eq!((world.status("s-web").ready, world.store.cluster.pending().len()), (10, 20));
    assert_eq!(examined(&mut world), 0, "idle, with units that wait");

    let machine = world.store.cluster.machines_of(&name("app@0")).next().unwrap();
    world.store.report("app@0", machine.get(), "failed");
    assert!(!world.store.planner.as_ref().unwrap().has_work(), "a state that nothing waits for");

    world.store.add_unit("new", "", Launched);
    assert_eq!(examined(&mut world), 2, "once to place it, and once to confirm that");

    world.store.delete(&Key::Unit(name("app@0")).to_string());
    assert!(examined(&mut world) > 0);
    assert_eq!(world.store.cluster.pending().len(), 19, "one has taken the free place");
}
