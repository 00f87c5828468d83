//! Machines that boot slowly after a power failure, and machines that keep failing.

use proa_fleet_model::engine::Memory;
use proa_fleet_model::registry::DesiredState::Launched;
use proa_fleet_model::registry::Recovery::{Early, Late};

use crate::engine::{decide, run, three_machines};
use crate::store::machine_key;

#[test]
fn units_wait_for_their_machine_only_after_a_power_failure() {
    #[rustfmt::skip]
    let cases = [
        // The survivors' stages, whether the engine is new, whether the machine is drained, the wait.
        ("power failure",      [Some(Early), Some(Early)], false, false, 300_000),
        ("ordinary failure",   [None, None],               false, false, 5_000),
        ("one has rebooted",   [Some(Early), None],        false, false, 5_000),
        ("later failure",      [Some(Late), Some(Late)],   false, false, 5_000),
        ("engine failover",    [Some(Late), Some(Early)],  true,  false, 300_000),
        ("operator's verdict", [Some(Early), Some(Early)], false, true,  5_000),
    ];
    for (case, stages, is_new, is_drained, wait_ms) in cases {
        let (mut store, leader) = three_machines();
        store.add_unit("a", "", Launched);
        let memory = run(&mut store, leader, &Memory::default(), 0).memory;
        (2..).zip(stages).for_each(|(number, stage)| store.edit_machine(number, |it| it.recovery = stage));
        store.delete(&machine_key(1));
        let memory = decide(&store, &if is_new { Memory::default() } else { memory }, 0).memory;
        (2..=3).for_each(|number| store.edit_machine(number, |it| it.recovery = None));
        if is_drained {
            store.cordon(1, true);
        }
        let memory = run(&mut store, leader, &memory, wait_ms - 1).memory;
        assert_eq!(store.places(), "a@1", "{case}");
        run(&mut store, leader, &memory, wait_ms);
        assert_eq!(store.places(), "a@2", "{case}");
    }
}

#[test]
fn a_machine_that_was_lost_twice_is_the_last_choice_for_half_an_hour() {
    let (mut store, leader) = three_machines();
    let mut memory = Memory::default();
    for (unit, now) in [("a", 0), ("b", 100_000)] {
        store.add_unit(unit, "", Launched);
        memory = run(&mut store, leader, &memory, now).memory;
        assert!(store.places().ends_with("@1"));
        store.delete(&machine_key(1));
        memory = decide(&store, &memory, now).memory;
        memory = run(&mut store, leader, &memory, now + 5_000).memory;
        store.add_machine(1, &[("region", "eu")]);
    }
    store.add_unit("c", "", Launched);
    store.add_unit("d", "MachineMetadata=region=eu", Launched);
    memory = run(&mut store, leader, &memory, 200_000).memory;
    store.add_unit("e", "", Launched);
    run(&mut store, leader, &memory, 2_000_000);
    assert_eq!(store.places(), "a@2 b@3 c@2 d@1 e@1");
}
