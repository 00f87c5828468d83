//! The application of `make run`, and the commands of the getting started guide that use it.

use std::collections::BTreeSet;

use proa_test_support::{demo, etcd::wait_for, page::script};

#[test]
#[ignore = "`make cluster` deploys the demo in QEMU"]
fn the_demo_counts_visits_on_every_machine_and_across_an_update() {
    let Some(cluster) = demo::start_cluster(3, "") else { return };
    let guide = |words| {
        let script = script("docs/getting-started.md", words, &[]);
        let output =
            cluster.machines[0].ask(&format!("set -e; exec 2>&1; PROA_DEMO=/demo/compose.yaml\n{script}"));
        println!("{script}{output}");
        output
    };
    let mut visits = 0;
    let mut visit_both_replicas = |greeting: &str| {
        let mut headings = BTreeSet::new();
        wait_for("pages from two machines", || {
            for machine in &cluster.machines {
                let page = cluster.machines[0].ask(&format!("curl -sS -m 20 {}:8080", machine.address()));
                visits += 1;
                assert!(
                    page.contains(&format!("{greeting} from proa-"))
                        && page.contains(&format!("Visits: {visits}<")),
                    "{page}"
                );
                headings.extend(page.lines().next().map(str::to_owned));
            }
            (headings.len() == 2).then_some(())
        });
    };
    cluster.machines[0].ask("fleetctl up /demo/compose.yaml");
    visit_both_replicas("Hello");
    assert!(guide("list-machines").contains("demo-web"));
    guide("fleetctl up");
    visit_both_replicas("Ahoy");
    assert_eq!(guide("fleetctl exec").trim(), visits.to_string());
}
