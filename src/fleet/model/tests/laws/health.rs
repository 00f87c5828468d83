//! Degraded machines: when a machine is one, what it returns, and what the engine makes of that.

use proa_fleet_model::api;
use proa_fleet_model::engine::{Memory, Why, wants};
use proa_fleet_model::health::{Fault, FreeSpace, Health, Progress, Symptoms};
use proa_fleet_model::registry::DesiredState::{Launched, Loaded};
use proa_fleet_model::registry::{Degradation, Millis};
use proa_fleet_model::view::{Style, default_machine_fields, list_machines};

use crate::engine::{run, three_machines};
use crate::store::{Store, machine, machine_key, name};

fn free(mib: u64, inodes: u64) -> Symptoms {
    let free = vec![FreeSpace { path: "/var".to_owned(), bytes: mib << 20, inodes: Some(inodes) }];
    Symptoms { free, ..Symptoms::default() }
}

fn failing() -> Symptoms {
    Symptoms { failing: Some((Fault::Systemd, Millis(0))), ..Symptoms::default() }
}

/// Each step: the time in seconds, the symptoms, and the reason expected then.
fn check(steps: &[(u64, Symptoms, &str)]) {
    let mut health = Health::default();
    for (second, symptoms, want) in steps {
        health = health.next(symptoms, Millis(second * 1000));
        assert_eq!(health.fault().map(Fault::to_string).unwrap_or_default(), *want, "second {second}");
    }
}

#[test]
fn a_short_outage_is_no_fault() {
    let querying = Symptoms { querying_since: Some(Millis(0)), ..Symptoms::default() };
    let probing = Symptoms { probing: Some(("/var".to_owned(), Millis(0))), ..Symptoms::default() };
    check(&[(2, failing(), ""), (3, failing(), "systemd is not responding")]);
    check(&[(9, querying.clone(), ""), (10, querying, "systemd is not responding")]);
    check(&[(9, probing.clone(), ""), (10, probing, "/var does not complete writes")]);
}

#[test]
fn recovery_needs_more_space_and_ten_quiet_seconds() {
    let full = "/var is full";
    check(&[
        (0, free(33, 999), ""),
        (1, free(31, 999), full),
        (20, free(40, 999), full),
        (40, free(40, 999), full),
        (41, free(70, 999), full),
        (50, free(10, 999), full),
        (51, free(70, 999), full),
        (60, free(70, 999), full),
        (61, free(70, 999), ""),
        (62, free(70, 9), "/var is full (no free inodes)"),
    ]);
}

#[test]
fn a_machine_returns_only_units_that_never_ran_on_it() {
    let mut store = Store::default();
    store.add_machine(1, &[]);
    let leader = store.elect();
    for (unit, state) in
        [("ran", Launched), ("failed", Launched), ("new", Launched), ("idle", Loaded), ("unwritten", Loaded)]
    {
        store.add_unit(unit, "", state);
    }
    run(&mut store, leader, &Memory::default(), 0);
    let desired = wants(&store.cluster, machine(1));
    let progress = Progress {
        loaded: ["ran", "failed", "new", "idle"].map(name).into(),
        launched: ["ran", "failed"].map(name).into(),
        failed: [name("failed")].into(),
    };
    let returned = |health: &Health, progress| {
        Vec::from_iter(health.degradation(&desired, progress).unwrap().returned).join(" ")
    };
    let blocked = Health::default().next(&failing(), Millis(5_000));
    assert_eq!(returned(&blocked, Some(&progress)), "failed.service new.service unwritten.service");
    assert_eq!(returned(&blocked, None), "", "anything may be running");
    let recovering = blocked.next(&Symptoms::default(), Millis(6_000));
    assert_eq!(returned(&recovering, Some(&progress)), "failed.service");
    let full = Health::default().next(&free(0, 999), Millis(0));
    assert_eq!(returned(&full, Some(&progress)), "failed.service", "a start is attempted first");
    assert_eq!(Health::default().degradation(&desired, Some(&progress)), None);
}

/// Rewrites a machine's record: degraded with these units returned, or healthy.
fn degrade(store: &mut Store, number: u128, returned: Option<&[&str]>) {
    let mut record = store.cluster.machines()[&machine(number)].clone().unwrap();
    record.degraded = returned.map(|units| Degradation {
        reason: "/var is full".to_owned(),
        returned: units.iter().map(|unit| name(unit).to_string()).collect(),
    });
    store.put(&machine_key(number), &serde_json::to_vec(&record).unwrap());
}

#[test]
fn a_degraded_machine_keeps_what_runs_and_takes_units_again_after_recovery() {
    let (mut store, leader) = three_machines();
    for unit in ["a", "b", "c", "d"] {
        store.add_unit(unit, "", Launched);
    }
    store.add_unit("g", "Global=true", Launched);
    let memory = run(&mut store, leader, &Memory::default(), 0).memory;
    assert_eq!(store.places(), "a@1 b@2 c@3 d@1 g@1 g@2 g@3");

    degrade(&mut store, 1, Some(&["d", "g"]));
    let plan = run(&mut store, leader, &memory, 0);
    assert_eq!(plan.decisions.iter().map(|(_, why)| why).collect::<Vec<_>>(), [&Why::Returned]);
    store.add_unit("e", "", Launched);
    store.add_unit("h", "Global=true", Launched);
    store.add_unit("p", "MachineMetadata=region=eu", Launched);
    let plan = run(&mut store, leader, &memory, 0);
    assert_eq!(store.places(), "a@1 b@2 c@3 d@2 e@3 g@1 g@2 g@3 h@2 h@3");
    let want =
        format!("every eligible machine is degraded or cordoned, such as {} (/var is full)", machine(1));
    assert_eq!(plan.stuck[&name("p")].to_string(), want);

    degrade(&mut store, 1, None);
    run(&mut store, leader, &memory, 0);
    assert_eq!(store.places(), "a@1 b@2 c@3 d@2 e@3 g@1 g@2 g@3 h@1 h@2 h@3 p@1");
    degrade(&mut store, 1, Some(&["p"]));
    let plan = run(&mut store, leader, &memory, 0);
    assert_eq!((plan.decisions, plan.stuck[&name("p")].to_string()), (vec![], want), "no other machine fits");
}

#[test]
fn list_machines_has_more_columns_only_while_a_machine_is_degraded() {
    let (mut store, _) = three_machines();
    assert_eq!(default_machine_fields(&api::machines(&store.cluster)), "machine,ip,metadata");
    degrade(&mut store, 2, Some(&[]));
    let machines = api::machines(&store.cluster);
    let table = list_machines(&machines, &default_machine_fields(&machines), Style::default()).unwrap();
    let tail = |line: &str| line.split_whitespace().skip(3).collect::<Vec<_>>().join(" ");
    let tails: Vec<String> = table.lines().map(tail).collect();
    assert_eq!(tails, ["STATE REASON", "ready -", "degraded /var is full", "ready -"]);
}
