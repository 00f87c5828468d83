//! A machine that returns alone from a power failure.

use proa_test_support::userland::{Cluster, Machine};

use super::BASE;
use crate::services::expect;

const SERVICES: &str = r#"
services:
  db:
    <<: *base
    command: sh -c 'sleep 3; echo $$PASSWORD >/www/index.html; exec httpd -f -h /www'
    environment: {PASSWORD: secret-in-the-environment}
    healthcheck: {test: wget -qO- 127.0.0.1, interval: 1s, start_period: 60s}
    volumes: [data:/data]
  app:
    <<: *base
    command: sh -c '{ wget -qO- db || echo too early; } | cut -c1-6 >>/data/log; exec sleep 9999'
    depends_on: {db: {condition: service_healthy}}
    volumes: [data:/data]
  once: {<<: *base, command: sleep 9999, restart: "no", volumes: [data:/data]}
volumes: {data: }
"#;

#[test]
fn pinned_services_start_in_order_without_a_quorum() {
    let Some(mut cluster) = Cluster::start(2, "") else { return };
    let machine = &cluster.machines[0];
    machine.import_busybox("bb");
    machine.write("/shop/compose.yaml", format!("x-base: &base {{{BASE}}}{SERVICES}"));
    expect(machine, "fleetctl cordon 00000002; fleetctl up /shop", 0, &["shop-app: running"]);
    machine.ask("[ $(grep -c secret-in /var/lib/proa/pinned-replicas) = 0 ]");
    cluster.machines.iter_mut().for_each(Machine::power_cut);

    cluster.machines[0].boot(&cluster.place.network);
    let log = "/var/lib/containers/storage/volumes/shop_data/_data/log";
    cluster.machines[0].wait_for(&format!("[ $(grep -c . {log}) = 2 ]"));
    assert_eq!(cluster.machines[0].ask("docker ps -qf name=shop-once"), "");

    cluster.machines[1].boot(&cluster.place.network);
    let machine = &cluster.machines[0];
    machine.wait_for("fleetctl exec shop-once wget -qO- db");
    assert_eq!(machine.ask(&format!("cat {log}")), "secret\nsecret\n");

    machine.ask("journalctl --rotate");
    machine.wait_for("grep -q 'deploy stack' /var/lib/proa/audit.json");
    assert_eq!(machine.ask("journalctl --vacuum-size=1; proactl audit | grep -c 'deploy stack'"), "1\n");
}
