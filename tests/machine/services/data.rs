//! Data directories through deployments, a mistaken `down`, and a boot without their disk.

use proa_test_support::userland::Cluster;

use super::expect;

const COMPOSE: &str = r#"
x-base: &base {image: bb, pull_policy: never, init: true, deploy: {update_config: {monitor: 1s}}}
services:
  db:
    <<: *base
    command: [sleep, "9999"]
    volumes: [./data:/data, ./conf:/conf, /srv/my disk/db:/disk]
  seed:
    <<: *base
    restart: "no"
    command: [sh, -c, echo seeded >>/out/log]
    volumes: [./out:/out]
"#;
const READ: &str = "fleetctl exec shop-db sh -c 'echo $(cat /data/* /conf/* /disk/$HOSTNAME)'";

#[test]
fn a_service_sees_its_own_writes_or_waits_for_its_disk() {
    let Some(mut cluster) = Cluster::start(1, "") else { return };
    let machine = &mut cluster.machines[0];
    machine.import_busybox("bb");
    machine.write("/shop/compose.yaml", COMPOSE);
    machine.ask(
        r"set -e; mkdir /shop/conf; echo first >/shop/conf/a; echo obsolete >/shop/conf/b
          mkdir /var/disk '/srv/my disk'
          printf '%s\n' '/var/disk /srv/my\040disk none bind,nofail,x-systemd.requires=disk.service' >>/etc/fstab
          printf '[Unit]\nDefaultDependencies=no\n[Service]\nType=oneshot\nExecStart=test ! -e /var/detached\n' \
              >/etc/systemd/system/disk.service
          systemctl daemon-reload",
    );
    expect(machine, "fleetctl up /shop", 0, &["shop-seed: completed"]);
    machine.ask("fleetctl exec shop-db sh -c 'echo production >/data/db; echo queue >/disk/$HOSTNAME'");
    machine.ask("cd /shop; mkdir data; echo laptop | tee data/db data/index; echo second >conf/a; rm conf/b");
    expect(machine, "fleetctl up /shop", 0, &["shop-db: update", "shop-seed: unchanged"]);
    expect(machine, "fleetctl down --volumes -p shop-db -f /shop", 1, &["belongs to the stack shop"]);
    assert_eq!(machine.ask(READ), "production second queue\n");

    machine.ask("touch /var/detached");
    machine.reboot(&cluster.place.network);
    machine.wait_for("proactl logs -u shop-db | grep 'waiting: /srv/my disk is not mounted'");
    machine.wait_for("proactl doctor | grep 'service shop-db .*/srv/my disk is not mounted'");
    assert_eq!(machine.ask("ls '/srv/my disk'; rm /var/detached"), "");
    assert_eq!(machine.wait_for(READ), "production second queue\n");
    assert_eq!(machine.ask("cat /var/lib/proa/stacks/shop/out/log"), "seeded\n");
    machine.wait_for(
        "systemctl stop 'shop-db@*'; proactl doctor | grep 'service shop-db has 0 of 1 replicas ready'",
    );
}
