//! A web application with Debian's Valkey, through deployments, drains, reboots and the loss of a machine.

use proa_test_support::userland::{Cluster, Machine};
use proa_test_support::{demo, etcd::wait_for, traffic};

use super::{expect, index_of, replicas};

const UP: &str = "fleetctl up --timeout 5m /demo/compose.yaml /demo/fast.yaml";
const FAST: &str = "services:\n  web: &fast {deploy: {update_config: {monitor: 2s}}}\n  db: *fast\n";

#[test]
fn an_application_keeps_its_data_through_deployments_drains_and_reboots() {
    let Some(mut cluster) = demo::start_cluster(3, "fleet.agent-ttl=10s") else { return };
    cluster.machines.iter().for_each(|machine| machine.write("/demo/fast.yaml", FAST));
    let first = &cluster.machines[0];
    expect(first, &format!("{UP} --dry-run"), 0, &["demo-web: create", "ExecStart=/usr/bin/fleet-container"]);
    assert_eq!(first.ask("fleetctl list-services --json"), "[]\n");
    expect(first, UP, 0, &["demo-web: running, version 1, 2/2 replicas, ports 8080->80"]);
    expect(first, "fleetctl exec demo-db valkey-cli set order 42", 0, &["OK"]);
    expect(first, "fleetctl history demo-db", 0, &["valkey@sha256:"]);
    expect(first, "fleetctl stop demo-db@1", 1, &["it is a replica of the service demo-db"]);

    traffic::without_failures("deployments", &["10.99.0.2:8080"], || update_the_web_service(&cluster));
    first.write("/demo/bad.yaml", "services: {db: {command: valkey-server --no-such-option}}");
    let texts = [
        "no-such-option",
        "rolled back to version 1",
        "the data in the volumes of demo-db was not rolled back",
    ];
    expect(first, &format!("{UP} /demo/bad.yaml"), 1, &texts);

    drain_and_reboot_all(&mut cluster);
    lose_the_machine_with_the_data(&mut cluster);
    let first = &cluster.machines[0];
    expect(first, "fleetctl list-services; fleetctl list-volumes", 0, &["demo_data"]);
    expect(first, "cd /demo; fleetctl down", 0, &["Kept volume demo_data"]);
    expect(first, UP, 0, &[]);
    assert_eq!(first.ask("fleetctl exec demo-db valkey-cli get order"), "42\n");
    expect(first, "fleetctl down --volumes demo", 0, &["Removed demo"]);
    for machine in &cluster.machines {
        assert_eq!(machine.ask("podman ps -aq; podman volume ls -q; fleetctl list-volumes --no-legend"), "");
    }
}

fn update_the_web_service(cluster: &Cluster) {
    let first = &cluster.machines[0];
    let (all, database) = (replicas(first, "demo"), replicas(first, "demo-db"));
    expect(first, UP, 0, &["demo-web: unchanged", "demo-db: unchanged"]);
    first.write("/demo/bad.yaml", "services: {web: {command: sh -c 'echo broken release; exit 3'}}");
    expect(first, &format!("{UP} /demo/bad.yaml"), 1, &["| broken release", "rolled back to version 1"]);
    assert_eq!(replicas(first, "demo"), all);

    // Neither the client nor the leader sees this deployment to its end.
    expect(
        first,
        &format!("GREETING=Ahoy {UP} --no-block"),
        0,
        &["demo-web: update (environment: GREETING)"],
    );
    wait_for("a new replica", || replicas(first, "demo-web").into_iter().find(|it| it["version"] == 3));
    let leader = first.ask("etcdctl get --print-value-only /proa/fleet/engine/leader | jq -r .machine");
    cluster.machines[index_of(&leader)].ask("systemctl kill --signal=KILL fleetd");
    wait_until_running(first);
    assert!(page(&first.address()).unwrap().contains("Ahoy from"));

    expect(first, "fleetctl rollback demo-web", 0, &["roll back to version 1"]);
    assert!(page(&first.address()).unwrap().contains("Hello from"));
    expect(first, "fleetctl scale demo-web=3", 0, &["3/3 replicas"]);
    expect(first, "fleetctl scale demo-web=2", 0, &["2/2 replicas"]);
    assert_eq!(replicas(first, "demo-db"), database);
}

fn wait_until_running(machine: &Machine) {
    machine.wait_for(r#"fleetctl list-services --json | jq -es '[.[][].state] == ["running", "running"]'"#);
}

fn drain_and_reboot_all(cluster: &mut Cluster) {
    for index in 0..3 {
        expect(&cluster.machines[index], "fleetctl drain --block-attempts 480 self", 0, &["Drained"]);
        let web = replicas(&cluster.machines[index], "demo-web");
        let elsewhere = web.iter().filter(|it| index_of(it["machine"].as_str().unwrap()) != index);
        assert_eq!(elsewhere.filter(|it| it["health"] == "healthy").count(), 2, "{web:?}");
        cluster.machines[index].reboot(&cluster.place.network);
        let machine = &cluster.machines[index];
        machine.wait_for("fleetctl uncordon self");
        assert_eq!(machine.wait_for("fleetctl exec demo-db valkey-cli -e get order"), "42\n");
        wait_until_running(machine);
        wait_for("the page", || page(&machine.address()).ok());
    }
}

fn lose_the_machine_with_the_data(cluster: &mut Cluster) {
    let home = index_of(replicas(&cluster.machines[0], "demo-db")[0]["machine"].as_str().unwrap());
    cluster.machines[home].power_cut();
    let other = &cluster.machines[(home + 1) % 3];
    println!(
        "{}",
        other.wait_for("fleetctl list-services | grep 'its volume demo_data is on machine .*which is down'")
    );
    other.wait_for("fleetctl list-services | grep 'demo-web.*2/2.*running'");
    assert_eq!(replicas(other, "demo-db").len(), 1);
    cluster.machines[home].boot(&cluster.place.network);
    wait_until_running(&cluster.machines[home]);
}

fn page(address: &str) -> std::io::Result<String> {
    let text = traffic::get(&format!("{address}:8080"))?;
    let has_count = text.split_once("Visits: ").is_some_and(|(_, rest)| rest.starts_with(char::is_numeric));
    if has_count { Ok(text) } else { Err(std::io::Error::other(text)) }
}
