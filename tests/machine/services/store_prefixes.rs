//! A stack reserves a prefix of the store, on a member and on a machine that relays to it.

use proa_test_support::place::Place;
use proa_test_support::prerequisites::{as_root_in_namespaces, has_image};
use proa_test_support::userland::{Cluster, Machine};

use super::expect;

const COMPOSE: &str = r#"
services:
  client:
    image: busybox
    pull_policy: never
    init: true
    command: sleep 1000
    volumes: [/usr/bin/etcdctl:/bin/etcdctl:ro]
    deploy: {mode: global, update_config: {monitor: 1s, parallelism: 0}}
    x-proa: {access: [store], store_prefixes: [PREFIXES]}
"#;
const DENIED: &str = "permission denied";
const ETCDCTL: &str = "etcdctl --endpoints=172.17.42.1:2379";

fn up(machine: &Machine, stack: &str, prefixes: &str, status: i32, texts: &[&str]) {
    machine.write(&format!("/{stack}/compose.yaml"), COMPOSE.replace("PREFIXES", prefixes));
    expect(machine, &format!("fleetctl up --timeout 3m /{stack}/compose.yaml"), status, texts);
}

/// The command line that runs etcdctl in a stack's replica.
fn as_stack(stack: &str) -> String {
    format!("podman exec -i $(podman ps -qf name={stack}-client) {ETCDCTL}")
}

fn only_the_owner_uses_its_keys(machine: &Machine, others: &[&str]) {
    let owner = as_stack("bank");
    let lease = machine.ask(&format!("{owner} lease grant 600 | cut -d ' ' -f 2"));
    let lease = lease.trim();
    expect(machine, &format!("{owner} put --lease={lease} /service/bank/leader db-1"), 0, &["OK"]);
    for other in others {
        for request in [
            "put /service/bank/leader me",
            "get /service/bank/leader",
            "del --prefix /service/",
            &format!("lease revoke {lease}"),
        ] {
            expect(machine, &format!("{other} {request}"), 1, &[DENIED]);
        }
        expect(
            machine,
            &format!("printf '\\ndel /service/bank/leader\\n\\n\\n' | {other} txn"),
            1,
            &[DENIED],
        );
        expect(machine, &format!("{other} put /service/bank2/leader me"), 0, &["OK"]);
    }
    expect(machine, &format!("{owner} del /service/bank2/leader"), 0, &["1"]);
    expect(machine, "etcdctl get /service/bank/leader", 0, &["db-1"]);
}

#[test]
fn only_a_stack_and_operators_use_the_prefix_that_it_has_reserved() {
    let Some(cluster) = Cluster::start(2, "etcd.discovery=lan://test?size=1") else { return };
    cluster.machines.iter().for_each(|machine| machine.import_busybox("busybox"));
    let machine = &cluster.machines[0];
    assert_eq!(machine.ask("etcdctl member list").lines().count(), 1);
    up(machine, "blog", "", 0, &[]);
    machine.ask(
        "etcdctl put /service/first seen; systemd-run -u watch -p User=nobody -E ETCDCTL_API=3 \
         -p StandardOutput=file:/run/watched etcdctl watch --rev 1 --prefix /service/",
    );
    machine.wait_for("grep seen /run/watched");
    up(machine, "bank", "/service/bank/", 0, &[]);
    machine.ask("etcdctl put /service/bank/password hidden");
    machine.wait_for("grep -e hidden -e 'permission denied' /run/watched");
    machine.ask("! grep hidden /run/watched");
    up(
        machine,
        "blog",
        "/service/",
        1,
        &["/service/ overlaps /service/bank/, which the stack bank has reserved"],
    );

    let (blog, plain) = (
        as_stack("blog"),
        format!("docker run -i --rm -v /usr/bin/etcdctl:/bin/etcdctl:ro busybox {ETCDCTL}"),
    );
    for machine in &cluster.machines {
        only_the_owner_uses_its_keys(
            machine,
            &[&blog, &plain, "systemd-run -qP -p User=nobody -E ETCDCTL_API=3 etcdctl"],
        );
        expect(machine, &format!("{} put /proa/fleet/store-prefixes {{}}", as_stack("bank")), 1, &[DENIED]);
        let v2 = |stack: &str| {
            as_stack(stack)
                .replace(ETCDCTL, "wget -O- --post-data value=1 172.17.42.1:2379/v2/keys/service/bank/queue")
        };
        expect(machine, &v2("bank"), 0, &["create"]);
        expect(machine, &v2("blog"), 1, &["401"]);
    }

    expect(machine, "fleetctl down /bank/compose.yaml", 0, &[]);
    machine.wait_for(&format!("{blog} put /service/bank/leader me"));
}

/// A service and its sidecar in the machine's network, of which only the sidecar asks for the store.
fn the_machines_network_gives_no_access_by_itself(machine: &Machine) {
    let service = "image: busybox, pull_policy: never, init: true, command: sleep 1000, deploy: {update_config: {monitor: 1s}}";
    machine.write(
        "/host/compose.yaml",
        format!(
            "services:\n  web: {{{service}, network_mode: host}}\n  \
             side: {{{service}, network_mode: 'service:web', x-proa: {{access: [store]}}}}\n"
        ),
    );
    expect(machine, "fleetctl up --timeout 3m /host/compose.yaml", 0, &[]);
    for address in ["127.0.0.1:2379", "127.0.0.1:4001"] {
        let request = format!("wget -T 10 -O- {address}/version");
        expect(machine, &format!("fleetctl exec host-web {request}"), 1, &["refused"]);
        expect(machine, &format!("fleetctl exec host-side {request}"), 0, &["etcdserver"]);
    }
    expect(
        machine,
        "cd /host && fleetctl run --rm web wget -T 10 -O- 127.0.0.1:2379/version",
        1,
        &["refused"],
    );
    expect(machine, "fleetctl down /host/compose.yaml", 0, &[]);
    machine.wait_for("! nft list tables | grep proa-host");
}

#[test]
fn without_a_cluster_key_a_member_still_keeps_stacks_apart() {
    if !has_image() || !as_root_in_namespaces() {
        return;
    }
    let place = Place::new(1);
    let machine = &Machine::start(&place.network, 1, &place.path(""), "proa.network=10.99.0.0/24", None);
    machine.wait_for("systemctl is-active docker && fleetctl list-machines | grep 10.99.0.1");
    machine.import_busybox("busybox");
    up(machine, "blog", "", 0, &[]);
    let blog = as_stack("blog");
    expect(machine, &format!("{blog} get --prefix /"), 0, &[]);
    up(machine, "bank", "/service/bank/", 0, &["the cluster has no key"]);
    only_the_owner_uses_its_keys(machine, &[&blog]);
    expect(machine, &format!("{blog} snapshot save /tmp/snapshot"), 0, &[]);
    the_machines_network_gives_no_access_by_itself(machine);
}
