//! Moving single units, and rebalancing.

use proa_fleet_model::engine::Memory;
use proa_fleet_model::moves::{of_unit, rebalance};
use proa_fleet_model::registry::{DesiredState::Launched, Revision};

use crate::drain::report_all;
use crate::engine::{run, three_machines};
use crate::store::{Store, name};

/// Three machines, of which the first runs all units.
fn crowded(units: &[(&str, &str)]) -> (Store, Revision) {
    let (mut store, leader) = three_machines();
    (2..=3).for_each(|number| store.cordon(number, false));
    units.iter().for_each(|(unit, x_fleet)| store.add_unit(unit, x_fleet, Launched));
    run(&mut store, leader, &Memory::default(), 0);
    report_all(&mut store);
    (2..=3).for_each(|number| store.uncordon(number));
    (store, leader)
}

#[test]
fn rebalancing_evens_out_the_machines_without_a_gap_and_keeps_followers_together() {
    let units = [("a", ""), ("b", "MachineOf=a.service"), ("c", ""), ("d", ""), ("e", ""), ("f", "")];
    let (mut store, leader) = crowded(&units);
    store.evict(1, rebalance(&store.cluster).into_iter().flat_map(|it| it.units));
    let mut memory = run(&mut store, leader, &Memory::default(), 0).memory;
    assert_eq!(store.places(), "a@1 a@2 b@1 b@2 c@1 c@3 d@1 d@3 e@1 f@1");
    report_all(&mut store);
    for now in [1_000, 4_000] {
        memory = run(&mut store, leader, &memory, now).memory;
    }
    store.uncordon(1);
    assert_eq!(store.places(), "a@2 b@2 c@3 d@3 e@1 f@1");
    assert_eq!(rebalance(&store.cluster), []);
}

#[test]
fn units_with_data_or_constraints_stay_and_exclusive_ones_move_only_on_request() {
    let rows = [
        ("pinned", "Pin=true", Some("Pin=")),
        ("leader", "", Some("data.service writes to the volume /var/lib/db")),
        ("data", "MachineOf=leader.service\n[Service]\nStateDirectory=db", Some("/var/lib/db")),
        ("follower", "MachineOf=pinned.service", Some("must stay with pinned.service")),
        ("local", "MachineMetadata=region=eu", Some("no other machine is eligible")),
        ("alone", "Conflicts=alone.service", None),
    ];
    let (store, _) = crowded(&rows.map(|(unit, x_fleet, _)| (unit, x_fleet)));
    assert_eq!(rebalance(&store.cluster), []);
    for (unit, _, want) in rows {
        match (of_unit(&store.cluster, &name(unit)), want) {
            (Err(error), Some(want)) => assert!(error.contains(want), "{unit}: {error}"),
            (result, want) => assert!(result.is_ok() && want.is_none(), "{unit}: {result:?}"),
        }
    }
}
