//! The report with which locksmithd decides whether a drained machine may reboot.

use proa_fleet_model::cordon::cordon;
use proa_fleet_model::registry::DesiredState::Launched;
use serde_json::{Value, json};

use super::simulation::{Simulation, service};
use crate::store::machine;

fn report(simulation: &mut Simulation) -> Value {
    simulation.settle();
    serde_json::to_value(cordon(&simulation.store.without_leader(), machine(1))).unwrap()["disruption"].take()
}

#[test]
fn a_replica_that_stays_is_reported_with_the_health_of_its_peers() {
    let want = |is_settled: bool, healthy: usize, cordoned: Value| {
        let web =
            json!({"name": "s-web", "isService": true, "peers": 1, "healthy": healthy, "cordoned": cordoned});
        json!({"machines": 2, "isSettled": is_settled, "workloads": [web]})
    };
    let mut simulation = Simulation::new(2);
    simulation.deploy(&[("s-web", service("a", 2, |spec| spec.placement.max_per_machine = Some(1)))]);
    simulation.store.cordon(1, true);
    assert_eq!(report(&mut simulation), want(true, 1, json!({})));
    simulation.store.cordon(2, true);
    assert_eq!(report(&mut simulation), want(true, 1, json!({machine(2).to_string(): true})));
    simulation.partition(2);
    assert_eq!(report(&mut simulation), want(false, 0, json!({machine(2).to_string(): false})));
}

#[test]
fn a_unit_that_only_lacks_an_uncordoned_machine_keeps_the_drain_waiting() {
    let bound = format!("MachineID={}", machine(1));
    for (x_fleet, is_settled) in [("Conflicts=app@*.service", true), (&bound, true), ("", false)] {
        let mut simulation = Simulation::new(2);
        ["app@1", "app@2"].iter().for_each(|unit| simulation.store.add_unit(unit, x_fleet, Launched));
        simulation.settle();
        (1..=2).for_each(|number| simulation.store.cordon(number, true));
        assert_eq!(report(&mut simulation)["isSettled"], is_settled, "{x_fleet}");
    }
}
