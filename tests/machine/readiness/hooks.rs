//! `post_start`, `pre_stop` and frozen containers, on one machine.

use proa_test_support::userland::{Cluster, Machine};

use super::BASE;
use crate::services::expect;

const SERVICE: &str = r#"
    deploy: {update_config: {monitor: 1s}}
    command: httpd -f -h /www
    user: "7"
    healthcheck: {test: 'test -e /tmp/started && timeout 6 sleep 0.4', interval: 100ms, timeout: 7s, retries: 1, start_period: 1m}
    x-proa: {access: [store], readiness: {test: 'timeout 6 sleep 0.4', interval: 100ms, timeout: 7s, retries: 1}}
    post_start:
      - command: [sh, -c, 'echo "first: $$(id -u) $$PWD $$TEXT"; touch /tmp/started']
        working_dir: /www
        environment: {TEXT: '%n "$$HOME"'}
      - {command: sh -c 'mount -t tmpfs tmpfs /etc && umount /etc', user: root, privileged: true}
    pre_stop:
      - user: root
        command: [sh, -c, 'sleep 1; echo $$(wget -qO- web) $$(wget -qO- 172.17.42.1:2379/health) >>/log/pre_stop']
      - command: sh -c 'exit 3'
      - {command: touch /log/skipped, user: root}
"#;

fn log(machine: &Machine) -> String {
    machine
        .ask("journalctl --sync; journalctl --sync --namespace=services; journalctl -o cat -u 'shop-web@*'")
}

/// The number of stops whose hook has reached the service by its name, and the store.
fn successful_stops(machine: &Machine) -> usize {
    machine.ask("cat /var/log/pre_stop").matches(r#"hello {"health":"true""#).count()
}

#[test]
fn hooks_run_around_every_start_and_stop() {
    let Some(mut cluster) = Cluster::start(1, "") else { return };
    let machine = &mut cluster.machines[0];
    machine.import_busybox("bb");
    machine.write("/shop/compose.yaml", format!("services:\n  web:\n    <<: {{{BASE}}}{SERVICE}"));
    expect(machine, "fleetctl up /shop", 0, &["shop-web: running"]);
    machine.wait_for("fleetctl list-services --replicas | grep 'healthy, ready'");
    assert!(log(machine).contains("first: 7 /www %n \"$HOME\"\n"), "{}", log(machine));

    a_freeze_suspends_checks_and_delays_a_stop(machine);
    assert!(log(machine).contains("pre_stop hook 2 failed: exit status 3"));
    machine.ask("[ ! -e /var/log/skipped ] && systemctl start shop-web@1");
    machine.wait_for("netd status | grep '  ready'");
    machine.reboot(&cluster.place.network);
    assert_eq!(successful_stops(machine), 2);

    machine.wait_for("fleetctl list-services --replicas | grep 'healthy, ready'");
    machine
        .write("/shop/bad.yaml", "services: {web: {post_start: [{command: sh -c 'echo broken; exit 4'}]}}");
    let texts = ["| broken", "post_start hook 3 failed: exit status 4", "rolled back to version 1"];
    expect(machine, "fleetctl up /shop/compose.yaml /shop/bad.yaml", 1, &texts);
}

fn a_freeze_suspends_checks_and_delays_a_stop(machine: &Machine) {
    let file = machine.ask("find /sys/fs/cgroup -path '*/shop-web@1.service*/libpod-*/cgroup.freeze'");
    let (file, before) = (file.trim(), log(machine));
    // The freeze outlasts the timeouts of the checks and of their commands.
    machine.ask(&format!("echo 1 >'{file}'; sleep 8; echo 0 >'{file}'; sleep 1.5"));
    assert_eq!(log(machine), before);

    machine.ask(&format!("echo 1 >'{file}'; systemctl stop --no-block shop-web@1"));
    machine.wait_for("journalctl -u shop-web@1 | grep 'the container is frozen'");
    machine.ask(&format!("grep 1 '{file}' && echo 0 >'{file}' && systemctl stop shop-web@1"));
    assert_eq!(successful_stops(machine), 1);
}

#[test]
fn a_stop_ends_a_freeze_that_has_blocked_the_start_of_a_check() {
    let Some(cluster) = Cluster::start(1, "") else { return };
    let machine = &cluster.machines[0];
    machine.import_busybox("bb");
    let keys = "command: sleep 999, healthcheck: {test: [CMD, 'true'], interval: 1ms}, \
                pre_stop: [{command: echo flushed}], deploy: {update_config: {monitor: 1s}}";
    machine.write("/shop/compose.yaml", format!("services: {{web: {{{BASE}, {keys}}}}}"));
    expect(machine, "fleetctl up /shop", 0, &[]);
    let cgroup = machine.ask("find /sys/fs/cgroup -path '*/shop-web@1.service*/libpod-*' -type d -prune");
    // Repeats the freeze until it has caught crun's child between joining the cgroup and executing the check.
    machine.wait_for(&format!(
        r#"cd '{}' && echo 1 >cgroup.freeze && sleep 0.1 && grep -x 'frozen 1' cgroup.events &&
           pgrep -f '^/usr/bin/crun exec' | grep -xFf cgroup.procs &&
           [ "$(pgrep -cf '^/usr/bin/crun exec')" -gt 1 ] || {{ echo 0 >cgroup.freeze; false; }}"#,
        cgroup.trim()
    ));
    machine.ask("systemctl stop shop-web@1");
    let log = log(machine);
    assert!(log.contains("the container is frozen") && log.contains("flushed\n"), "{log}");
}

#[test]
#[ignore = "waits for two timeouts: make prove STAGES=services"]
fn a_stop_outlasts_an_endless_freeze_and_an_endless_hook() {
    let Some(cluster) = Cluster::start(1, "") else { return };
    let machine = &cluster.machines[0];
    machine.import_busybox("bb");
    let keys = r#"command: sh -c 'trap "echo stopped cleanly; exit" TERM; sleep 999 & wait', pre_stop: [{command: sleep 999}]"#;
    machine.write("/shop/compose.yaml", format!("services: {{web: {{{BASE}, {keys}}}}}"));
    expect(machine, "fleetctl up /shop && podman pause shop-web.1 && systemctl stop shop-web@1", 0, &[]);
    let log = log(machine);
    assert!(log.contains("timed out after 60000 ms") && log.contains("stopped cleanly"), "{log}");
}
