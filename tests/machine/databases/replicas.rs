//! The commands for single stateful replicas, and the last release.

use proa_test_support::userland::{Cluster, Machine};

use crate::services::expect;

const COMPOSE: &str = r#"
services:
  db:
    image: bb
    pull_policy: never
    init: true
    command: sh -c 'for it in data files; do [ -e /$$it/name ] || hostname >/$$it/name; done; exec sleep 9999'
    healthcheck: {test: '[ ! -e /data/broken ]', interval: 1s, retries: 1}
    volumes: [data:/data, ./files:/files]
    deploy: {replicas: 2, update_config: {monitor: 1s}}
volumes: {data: {name: 'data-{{.Task.Slot}}'}}
"#;
const READ: &str = "echo $(fleetctl exec shop-db-2 sh -c 'cat /data/* /files/*')";

fn deploy(cluster: &Cluster) -> &Machine {
    cluster.machines.iter().for_each(|it| it.import_busybox("bb"));
    let machine = &cluster.machines[0];
    machine.write("/shop/compose.yaml", COMPOSE);
    expect(machine, "fleetctl up /shop", 0, &["(shop-db-2): healthy on 00000002", "2/2 replicas"]);
    machine.ask("fleetctl exec shop-db-2 sh -c 'echo kept >/data/rows'");
    machine
}

#[test]
#[ignore = "long: make prove STAGES=services"]
fn one_replica_is_moved_exported_replaced_and_deleted() {
    // The store keeps its quorum without the machines of both replicas.
    let Some(cluster) = Cluster::start(5, "") else { return };
    let machine = deploy(&cluster);
    expect(machine, "fleetctl scale shop-db=1 && fleetctl list-volumes | grep data-2", 0, &["unused"]);
    expect(machine, &format!("fleetctl scale shop-db=2 && {READ}"), 0, &["db-2 kept db-2"]);
    expect(machine, "proactl volume move -y shop-db --to 00000003", 1, &["move one, such as shop-db-"]);
    expect(machine, "proactl volume move -y shop-db-2 --to 00000001", 1, &["already has shop-db-1"]);
    let line = format!("proactl volume move -y shop-db-2 --to 00000003 && {READ}; fleetctl list-volumes");
    expect(machine, &line, 0, &["db-2 kept db-2", "shop.2/files"]);
    expect(machine, "proactl volume export -y shop-db /srv/export", 0, &[]);
    let line = "proactl volume import -y --service shop-db-2 --to 00000001 /srv/export";
    expect(machine, line, 1, &["already has shop-db-1"]);
    expect(machine, "proactl poweroff -y -m 00000001,00000003", 1, &["would stop together"]);

    machine.wait_for("fleetctl list-services | grep '2/2.*running'");
    expect(machine, "fleetctl replace shop-db-2", 1, &["it is healthy"]);
    machine.ask("fleetctl exec shop-db-2 touch /data/broken");
    machine.wait_for("fleetctl list-services | grep degraded");
    expect(
        machine,
        &format!("fleetctl replace shop-db-2 && {READ}; proactl trash list"),
        0,
        &["db-2 db-2", "data-2"],
    );
    expect(machine, "proactl volume import -y /srv/export", 1, &["first run fleetctl scale shop-db=0"]);
    let line = format!("proactl volume import -y --service shop-db-2 /srv/export && {READ}");
    expect(machine, &line, 0, &["db-2 kept db-2"]);
    machine.ask("fleetctl scale shop-db=1 && fleetctl down -y --volumes shop-db");
    machine.wait_for("! fleetctl list-volumes | grep -v old-copy | grep -e data- -e files");
}
