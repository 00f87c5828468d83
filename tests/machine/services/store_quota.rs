//! A stack cannot fill the store for the others, through a member or through a machine that relays to it.

use proa_test_support::userland::{Cluster, Machine};

use super::expect;

const COMPOSE: &str = r#"
services:
  client:
    image: busybox
    pull_policy: never
    init: true
    command: sleep 1000
    environment: {ETCDCTL_ENDPOINTS: 'http://172.17.42.1:2379'}
    volumes: [/usr/bin/etcdctl:/bin/etcdctl:ro]
    deploy: {mode: global, update_config: {monitor: 1s, parallelism: 0}}
    x-proa: {SETTINGS}
"#;
/// A store of 32 MiB, so that a stack has 1 MiB.
const PARAMETERS: &str = "etcd.discovery=lan://test?size=1 etcd.quota-backend-bytes=33554432";
/// Each of these writes 100,000 bytes, or keys that count for about as much, to the key or prefix `$key`.
const V3: &str = "etcdctl --command-timeout=30s put $key $value";
const V2: &str = "ETCDCTL_API=2 etcdctl --total-timeout=30s set $key $value";
const MANY_KEYS: &str = "for part in a b c; do { echo; seq 110 | sed \"s,.*,put $key$part& x,\"; echo; echo; } | etcdctl txn || exit; done";

fn up(machine: &Machine, stack: &str, settings: &str) {
    machine.write(&format!("/{stack}/compose.yaml"), COMPOSE.replace("SETTINGS", settings));
    expect(machine, &format!("fleetctl up --timeout 3m /{stack}/compose.yaml"), 0, &[]);
}

/// The command line that runs a script in a stack's replica.
fn in_stack(stack: &str, script: &str) -> String {
    format!("podman exec $(podman ps -qf name={stack}-client) sh -c 'value=$(printf %0100000d 0); {script}'")
}

/// Repeats a write until the stack's quota refuses it. Returns how many were accepted. `key` may contain their `$number`.
fn fill(machine: &Machine, stack: &str, write: &str, key: &str) -> usize {
    let script = format!(
        "for number in $(seq 0 400); do key={key}; ({write}) 2>&1 >/dev/null || break; done; echo $number"
    );
    let output = expect(machine, &in_stack(stack, &script), 0, &["raise x-proa.store_quota"]);
    output.lines().last().unwrap().parse().unwrap()
}

fn takes_its_lock(machine: &Machine) {
    let script = format!("key=/bank/leader; etcdctl lease grant 5 && {V3} && {V2} >/dev/null");
    expect(machine, &in_stack("bank", &script), 0, &["granted", "OK"]);
}

fn wait_for_finding(machine: &Machine, text: &str) {
    machine.wait_for(&format!("proactl doctor | grep 'store-quota.*{text}'"));
}

#[test]
fn a_stack_that_exhausts_its_quota_leaves_the_store_to_the_others() {
    let Some(cluster) = Cluster::start(2, PARAMETERS) else { return };
    cluster.machines.iter().for_each(|machine| machine.import_busybox("busybox"));
    let [first, second] = &cluster.machines[..] else { unreachable!() };
    // Its six locks write more than the default quota, which would make it a heavy writer too.
    up(first, "bank", "store_prefixes: /bank/, store_quota: 4m");
    up(first, "blog", "access: store, store_prefixes: /blog/");

    for (write, prefix) in [(V3, "/blog/"), (V2, "/shared/"), (MANY_KEYS, "/shared/"), (V2, "/blog/")] {
        let accepted = fill(first, "blog", write, &format!("{prefix}$number"));
        assert!((9..=10).contains(&accepted), "{accepted} times {write}");
        assert_eq!(fill(second, "blog", V3, "/other"), 0, "the quota holds for all machines and both APIs");
        takes_its_lock(first);
        let clear =
            format!("etcdctl del --prefix {prefix}; ETCDCTL_API=2 etcdctl rm --recursive {prefix}; :");
        expect(first, &in_stack("blog", &clear), 0, &[]);
    }
    assert_eq!(fill(second, "blog", V3, "/shared/$number"), 10);
    wait_for_finding(first, "the stack blog uses 95% of its quota of 1.0 MiB");

    // More than the whole store: v3 history is compacted. A heavy writer is refused while it outruns that.
    let overwrite = format!(
        "key=/shared/0; refused=0; for number in $(seq 400); do until {V3} >/dev/null; do
             refused=$((refused + 1)); [ $refused -le 30 ] || exit; sleep 1; done; done"
    );
    expect(first, &in_stack("blog", &overwrite), 0, &[]);

    up(first, "blog", "access: store, store_quota: 2m");
    assert_eq!(fill(first, "blog", V3, "/shared/more$number"), 10);
    first.ask("etcdctl del --prefix /shared/");
    first.wait_for("! proactl doctor | grep store-quota");

    // v2 keeps more history than this store holds.
    // On a slow disk, a refusal can come before a merge that frees space and so ends the throttling.
    let finding = "proactl doctor | grep 'store-quota.*blog writes more than its quota of 2.0 MiB per hour'";
    let mut accepted = 0;
    proa_test_support::etcd::wait_for(finding, || {
        accepted += fill(second, "blog", V2, "/shared/one");
        cluster.machines.iter().for_each(takes_its_lock);
        (accepted > 40 && first.run(finding).status.success()).then_some(())
    });
}
