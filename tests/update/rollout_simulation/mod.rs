//! OS rollouts in virtual time. The simulation itself checks the quorum and the last replicas.

mod world;

use world::{Report, Scenario, run};

fn measure(name: &str, scenario: &Scenario) -> Report {
    let report = run(scenario);
    println!("{} machines, {name}: {report}", scenario.machines);
    assert_eq!(report.rebooted, scenario.machines);
    report
}

#[test]
fn concurrency_grows_to_a_tenth_of_the_cluster() {
    for (machines, want) in [(4, 1), (40, 4), (200, 20)] {
        assert_eq!(
            measure("all staged", &Scenario { is_staged: true, ..Scenario::new(machines) }).max_holders,
            want
        );
    }
    assert!(measure("defaults", &Scenario::new(200)).duration_s <= 2 * 3600);
}

#[test]
fn an_explicit_maximum_is_kept_and_is_safe_however_large() {
    for max in [2, 15] {
        let scenario = Scenario { max, is_staged: true, ..Scenario::new(20) };
        assert_eq!(measure("set-max", &scenario).max_holders, max);
    }
}

#[test]
fn a_release_that_does_not_boot_reaches_one_machine() {
    for is_staged in [false, true] {
        assert_eq!(run(&Scenario { boots: false, is_staged, ..Scenario::new(50) }).rebooted, 1);
    }
}

#[test]
#[ignore = "long: make prove"]
fn large_clusters_update_within_hours() {
    assert!(measure("defaults", &Scenario::new(1000)).duration_s <= 2 * 3600);
    assert!(measure("all staged", &Scenario { is_staged: true, ..Scenario::new(1000) }).duration_s <= 3600);
    measure("defaults", &Scenario::new(5000));
}
