//! A cluster of the last release runs the demo, with a secret and a backup target, through an update to this build
//! and a rollback.

use proa_test_support::{demo, etcd::wait_for, operator::Operator, paths, released};
use proa_test_support::{prerequisites::image_dir, publisher::Publisher};

use crate::operations::qemu::Site;

const NEXT: &str = "1000.0.1";
/// Makes a script use the clients of the last release.
const OLD_CLIENTS: &str = "PATH=$PWD/old:$PATH";
const SECRET: &str = "sample-value";
/// Adds the secret to the demo.
const OVERRIDE: &str = "services: {db: {secrets: [sample]}}\nsecrets: {sample: {external: true}}\n";

#[test]
#[ignore = "long: make prove STAGES=released-cluster"]
fn a_released_cluster_serves_the_demo_through_an_update_and_a_rollback() {
    let Some(release) = released::unpack(released::LATEST) else { return };
    let site = Site::authenticated_with(release.path());
    let operator = &site.operator;
    let publisher = Publisher::start(&operator.home).sign_with(&release.path().join("keys"));
    publisher.make(&image_dir(), NEXT, None);
    drop(publisher);
    operator.run(&format!(
        "mkdir old; for name in fleetctl proactl; do ln -s '{}' old/$name; done; cp -r '{}' demo",
        released::extract_binary(release.path()).display(),
        paths::in_repository("buildroot/demo").display()
    ));
    operator.write("demo/compose.override.yaml", OVERRIDE);
    operator.run(&format!(
        "{OLD_CLIENTS}; printf {SECRET} | fleetctl secret set sample; fleetctl up --timeout 10m demo
         proactl backup target set $M1:/srv/backups"
    ));
    let mut visits = check(operator, 0, OLD_CLIENTS);

    operator.expect(&format!("{OLD_CLIENTS}; proactl update publish --yes {NEXT}"), "[3/3]");
    operator.expect("proactl update status", &format!("3 of 3 machines run {NEXT}"));
    visits = check(operator, visits, OLD_CLIENTS);

    // With one replica on each machine, both builds serve pages.
    operator.expect("proactl update rollback -m $M1", &format!("now running {}", released::LATEST_VERSION));
    operator.run("sed -i 's/replicas: 2/replicas: 3/' demo/compose.yaml; fleetctl up --timeout 10m demo");
    let refusal =
        format!("needs Proa 0.3 on all machines, but these are older: {} (0.2);", operator.names[0]);
    operator.expect_error("proactl key rotate --yes --key-file new.txt", &refusal);
    let raised =
        "proactl exec -m $M2 etcdctl get --prefix /proa/machines/ | grep -c 'proven_version\":\"0.3'";
    operator.wait_for(&format!("proactl status; echo raised=$({raised})."), &["raised=2."]);
    let mut servers = operator.names.clone();
    wait_for("a page from each machine", || {
        let page = visit(operator, "$M2", &mut visits);
        servers.retain(|name| !page.contains(name));
        servers.is_empty().then_some(())
    });
    visits = check(operator, visits, ":");

    for machine in ["$M2", "$M3"] {
        let running = format!("now running {}", released::LATEST_VERSION);
        operator.expect(&format!("proactl update rollback -m {machine}"), &running);
    }
    visits = check(operator, visits, OLD_CLIENTS);
    // The last release restores what it has saved beside this build's backups.
    operator.run(&format!("{OLD_CLIENTS}; proactl backup check; proactl backup restore --yes demo-db"));
    operator.wait_for(
        "echo visits=$(fleetctl exec demo-db valkey-cli get visits).",
        &[&format!("visits={visits}.")],
    );
}

/// Checks the secret, that each machine continues the count of visits, and a backup. Returns the new count.
fn check(operator: &Operator, mut visits: usize, clients: &str) -> usize {
    operator.wait_until_healthy(3);
    let state =
        "fleetctl exec demo-db sh -c 'echo $(cat /run/secrets/sample) $(valkey-cli incrby visits 0).'";
    operator.wait_for(&format!("{clients}; {state}"), &[&format!("{SECRET} {visits}.")]);
    for name in &operator.names {
        visit(operator, name, &mut visits);
    }
    operator.run(&format!("{clients}; proactl backup run"));
    // A scheduled backup may be running.
    operator.wait_for(
        &format!("{clients}; proactl backup status | tee status; echo ok=$(grep -c ' ok ' status)"),
        &["ok=2"],
    );
    visits
}

/// Requests the page at a machine's port, and checks that the count of visits has grown.
fn visit(operator: &Operator, machine: &str, visits: &mut usize) -> String {
    let request = format!("proactl exec -m {machine} curl -sS -m 60 localhost:8080 | grep -v unknown");
    let page = operator.wait_for(&request, &["Visits: "]);
    let count = demo::visits(&page).unwrap();
    assert!(count > *visits, "{page} after {visits} visits");
    *visits = count;
    page
}
