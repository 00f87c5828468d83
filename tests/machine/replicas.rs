//! `fleet-container` under a real systemd and podman, with units that the test installs itself.

use std::os::unix::net::UnixDatagram;
use std::{thread, time::Duration};

use proa_fleet_model::service::container_unit;
use proa_fleet_model::unit_file::{UnitFile, UnitOption};
use proa_test_support::registry::{ADDRESS, Registry};
use proa_test_support::userland::{Cluster, Machine};
use serde_json::{Value, json};

const SECRET: &str = "hunter2-hunter2";
/// A shell that runs until SIGTERM.
pub const IDLE: &str = "trap exit TERM; sleep 999 & wait";

/// The unit of a replica of the image `bb` that is never restarted, with the given fields replaced.
pub fn unit(fields: &Value) -> Vec<UnitOption> {
    container_unit::run(&serde_json::from_value(instance(fields)).unwrap())
}

fn instance(fields: &Value) -> Value {
    let mut instance = json!({"stack": "shop", "service": "shop-web", "slot": 2, "image": "bb", "restart": {"condition": "never"}});
    instance.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    instance
}

fn install(machine: &Machine, name: &str, options: &[UnitOption]) {
    machine.write(
        &format!("/run/systemd/system/{name}.service"),
        UnitFile::from_options(options).unwrap().render(),
    );
}

/// Installs a replica that runs a shell script.
fn replica(machine: &Machine, name: &str, fields: Value, mut confidential: Value, script: &str) {
    confidential["command"] = json!(["sh", "-c", script]);
    machine.ask("mkdir -pm 700 /run/fleet/secrets");
    machine.write(&format!("/run/fleet/secrets/{name}.service/_container"), confidential.to_string());
    install(machine, name, &unit(&fields));
}

/// Runs `systemctl VERB`, and returns the unit's substate, exit status and status text.
fn systemctl(machine: &Machine, verb: &str, name: &str) -> String {
    machine.run(&format!("timeout 100 systemctl {verb} {name}"));
    let show =
        format!("echo $(for p in SubState ExecMainStatus StatusText; do systemctl show -P $p {name}; done)");
    machine.ask(&show).trim().to_owned()
}

fn wait_for_log(machine: &Machine, name: &str, text: &str) -> String {
    machine.wait_for(&format!("journalctl -o cat -u {name} | tee /tmp/log; grep -qF -- '{text}' /tmp/log"))
}

fn assert_nothing_is_left(machine: &Machine) {
    assert_eq!(
        machine.ask("podman ps --all --external --quiet; find /run/fleet-container -name '*.service'"),
        ""
    );
}

/// Boots a machine without fleetd, which would remove the secrets of units that it does not know.
fn start() -> Option<Cluster> {
    let cluster = Cluster::start(1, "")?;
    cluster.machines[0].ask("systemctl mask --now fleetd");
    cluster.machines[0].import_busybox("bb");
    Some(cluster)
}

#[test]
fn a_unit_follows_the_life_of_its_container() {
    let Some(mut cluster) = start() else { return };
    let machine = &mut cluster.machines[0];
    exits(machine);
    stops(machine);
    configuration_and_health(machine);
    assert_nothing_is_left(machine);

    machine.ask("systemctl start port@1 tty@1");
    machine.power_cut();
    machine.boot(&cluster.place.network);
    replica(machine, "port@1", json!({"job": true}), json!({}), "true");
    assert_eq!(systemctl(machine, "start", "port@1"), "exited 0 exited with status 0");
    assert_nothing_is_left(machine);
}

fn exits(machine: &Machine) {
    let script = "echo last-$((1+1)) >/dev/stdout; exit 7";
    replica(machine, "crash@1", json!({"job": true, "options": ["--user=1000"]}), json!({}), script);
    assert_eq!(systemctl(machine, "start", "crash@1"), "failed 7 exited with status 7");
    wait_for_log(machine, "crash@1", "last-2");
    replica(machine, "done@1", json!({}), json!({"healthCheck": {"test": ["CMD", "missing"]}}), "sleep 0.5");
    machine.ask("systemctl start done@1");
    machine.wait_for("[ $(systemctl show -P SubState done@1) = exited ]");
    replica(machine, "typo@1", json!({}), json!({"entrypoint": ["typo"]}), "");
    assert_eq!(systemctl(machine, "start", "typo@1"), "failed 127 exited with status 127");
    wait_for_log(machine, "typo@1", "`typo` not found");
}

fn stops(machine: &Machine) {
    let ports = json!({"ports": [{"published": 80, "target": 81, "protocol": "tcp"}]});
    let fields = json!({"network": ports, "options": ["--stop-signal=USR1"], "stopTimeoutMs": 1000});
    let script = "trap 'echo signal-$$' USR1; sleep 1; touch /late; httpd -f -p 81 & while :; do wait; done";
    replica(machine, "port@1", fields, json!({}), script);
    assert_eq!(systemctl(machine, "start", "port@1"), "running 0 healthy");
    machine.ask("ls /proc/$(cat /run/fleet-container/port@1.service/pid)/root/late");
    assert!(systemctl(machine, "stop", "port@1").starts_with("dead 0"));
    let log = wait_for_log(machine, "port@1", "sending SIGKILL");
    assert!(log.matches("signal-1").count() == 1 && !log.contains("no published port"), "{log}");

    replica(
        machine,
        "tty@1",
        json!({"options": ["--tty", "--interactive"]}),
        json!({}),
        "[ -t 0 -a -t 1 ] && echo is-$TERM; cat",
    );
    assert_eq!(systemctl(machine, "start", "tty@1"), "running 0 healthy");
    wait_for_log(machine, "tty@1", "is-xterm");
    machine.ask("systemctl kill --kill-whom=main -s KILL tty@1");
    machine.wait_for("systemctl is-failed tty@1");
}

fn file(content: &str, mode: u32) -> Value {
    use base64::Engine as _;
    json!({"content": base64::prelude::BASE64_STANDARD.encode(content), "permissions": {"uid": 5, "gid": 6, "mode": mode}})
}

fn configuration_and_health(machine: &Machine) {
    let mounts = json!([
        {"source": {"shipped": "conf"}, "target": "/a:b,c", "options": ["ro"]},
        {"source": {"shipped": "conf/sub/run"}, "target": "/script"},
        {"source": {"secret": ["token", {"uid": 7, "gid": 8, "mode": 0o400}]}, "target": "/run/secrets/token"},
    ]);
    let check = "[ ! -e /hang ] || sleep 999; echo $ONE; cat /run/secrets/token; [ -e /ok ]";
    let confidential = json!({
        "environment": {"ONE": format!(" '{SECRET}' "), "TWO": format!("a\n{SECRET}"), "SLOT": "{{.Task.Slot}}"},
        "labels": {"password": SECRET},
        "files": {"conf/sub/run": file("#!/bin/sh\necho shipped", 0o750)},
        "healthCheck": {"test": ["CMD-SHELL", check], "intervalMs": 200, "timeoutMs": 1500, "retries": 1},
    });
    replica(machine, "web@1", json!({"mounts": mounts}), confidential, IDLE);
    machine.write("/run/fleet/secrets/web@1.service/token", format!("token-{SECRET}"));
    machine.ask("systemctl start --no-block web@1");
    let wait_for_status =
        |text| machine.wait_for(&format!("[ $(systemctl show -P StatusText web@1) = {text} ]"));
    wait_for_status("unhealthy");
    assert_eq!(systemctl(machine, "show", "web@1"), "start 0 unhealthy");
    wait_for_log(machine, "web@1", "health check failed: exit status 1: [redacted] [redacted]");
    let seen = machine.ask(r#"docker exec web.1 sh -c 'echo "$ONE|$TWO|$SLOT"; /script; stat -c %u:%g:%a /a:b,c/sub/run /run/secrets/token; touch /ok'"#);
    assert_eq!(seen, format!(" '{SECRET}' |a\n{SECRET}|2\nshipped\n5:6:750\n7:8:400\n"));
    assert_eq!(systemctl(machine, "start", "web@1"), "running 0 healthy");
    assert_eq!(
        machine
            .ask("docker ps --filter label=com.docker.compose.service=web --format '{{.Labels.password}}'")
            .trim(),
        SECRET
    );

    let visible =
        machine.ask("journalctl -o verbose; systemctl status -l web@1; cat /proc/[0-9]*/cmdline; true");
    assert!(!visible.contains(SECRET));
    let search = format!("find /run /var/lib /var/tmp /tmp -type f -exec grep -l {SECRET} {{}} +; id -un");
    machine.write("/etc/search", search);
    assert_eq!(machine.ask("sudo -u core sh /etc/search"), "core\n");

    machine.ask("docker exec web.1 touch /hang");
    wait_for_log(machine, "web@1", "timed out after 1500 ms");
    wait_for_status("unhealthy");
    assert_eq!(systemctl(machine, "show", "web@1"), "running 0 unhealthy");
    assert!(systemctl(machine, "stop", "web@1").starts_with("dead 0"));
}

/// systemd can reap a process before it reads that process's last notification, above all while others exit too.
#[test]
fn the_result_of_a_pull_reaches_systemd() {
    let Some(cluster) = start() else { return };
    let machine = &cluster.machines[0];
    let instance = serde_json::from_value(instance(&json!({"pull": "never"}))).unwrap();
    install(machine, "pull@", &container_unit::pull(&instance));
    let rounds = crate::backups::setting("PROA_PULL_ROUNDS", 5);
    let script = format!(
        "while :; do (sleep 0.01 &); done & trap 'kill $!' EXIT
        units=$(seq -f pull@%g 20); for round in $(seq {rounds}); do
            systemctl start $units; systemctl show -P StatusText $units; systemctl stop $units
        done | grep . | sort | uniq -c"
    );
    let results = thread::scope(|threads| {
        let pulls = threads.spawn(|| machine.ask(&script));
        // These pauses stand for a busy CPU.
        while !pulls.is_finished() {
            machine.signal_systemd("STOP");
            thread::sleep(Duration::from_millis(20));
            machine.signal_systemd("CONT");
            thread::sleep(Duration::from_millis(10));
        }
        pulls.join().unwrap()
    });
    assert_eq!(results.trim(), format!("{} pulled bb", rounds * 20));

    // A receiver that never reads keeps the process from exiting.
    let _socket = UnixDatagram::bind(machine.host_path("/run/deaf.sock")).unwrap();
    install(machine, "pull@0", &container_unit::pull(&instance));
    let pull =
        "NOTIFY_SOCKET=/run/deaf.sock timeout 3 fleet-container pull /run/systemd/system/pull@0.service";
    assert_eq!(machine.run(pull).status.code(), Some(124));
}

#[test]
fn a_replica_never_starts_on_data_that_has_vanished() {
    let Some(cluster) = start() else { return };
    let (machine, directory) = (&cluster.machines[0], "/var/lib/proa/stacks/shop/data");
    let mounts = json!([
        {"source": {"volume": {"name": "shop_data", "create": []}}, "target": "/volume", "options": ["nocopy"]},
        {"source": {"volume": {"name": "shop_data"}}, "target": "/part", "options": ["subpath=.", "nocopy", "z"]},
        {"source": {"host": {"path": "/usr/src", "create": true}}, "target": "/usr/src"},
        {"source": {"host": {"path": directory, "create": true, "seed": "data"}}, "target": "/data"},
    ]);
    let run = |name: &str, version: &str, script: &str| {
        let files =
            json!({"files": {"data/same": file("seed", 0o644), "data/version": file(version, 0o644)}});
        replica(machine, name, json!({"job": true, "mounts": mounts}), files, script);
        machine.run(&format!("systemctl start {name}")).status.success()
    };
    let remove = |source: &str| {
        install(machine, "remove", &container_unit::remove_volume(source));
        machine.run("fleet-container remove-volume /run/systemd/system/remove.service").status.success()
    };
    assert!(run("db@1", "1", "touch /volume/row; echo own >/data/same"));
    assert!(remove("shop_d"), "a prefix names no volume");
    assert!(run("db@2", "2", "[ -e /part/row ] && grep own /data/same && grep 2 /data/version"));
    machine.ask(&format!("ln -sf /tmp/outside {directory}/version"));
    assert!(run("db@7", "3", "[ -L /data/version ]"));
    machine.ask(&format!("[ ! -e /tmp/outside ] && rm -r {directory}"));
    assert!(!run("db@3", "2", "true"));
    wait_for_log(machine, "db@3", &format!("run `mkdir -p {directory}`"));
    machine.ask(&format!("mkdir -p {directory}; docker volume rm shop_data"));
    assert!(!run("db@4", "2", "true"));
    wait_for_log(machine, "db@4", "shop_data was used on this machine but no longer exists");
    machine.ask("docker volume create shop_data");
    assert!(run("db@5", "2", "grep seed /data/same && touch /volume/row /data/row"));
    assert!(["shop_data", "/var/lib/proa/stacks/shop"].repeat(2).into_iter().all(remove));
    assert!(run("db@6", "2", "[ ! -e /volume/row -a ! -e /data/row ]"));
    assert!(!["/var/lib/proa/stacks", "/var/lib/proa/stacks/../oem", "--all"].into_iter().any(remove));
}

#[test]
fn a_tag_resolves_to_a_digest_that_its_registry_serves() {
    let Some(cluster) = start() else { return };
    let (machine, registry) = (&cluster.machines[0], Registry::start());
    let pull = |name: &str, image: &str| {
        install(
            machine,
            name,
            &container_unit::pull(&serde_json::from_value(instance(&json!({"image": image}))).unwrap()),
        );
        systemctl(machine, "start", name)
    };
    machine.write("/tmp/app/Dockerfile", "FROM bb\nVOLUME /cache\nHEALTHCHECK CMD touch /checked\n");
    machine.ask("podman build --format=docker -t app /tmp/app");
    // One image with a different digest in each repository.
    let (mut pinned, volumes) = (String::new(), r#" with volumes ["/cache"]"#);
    for level in [1, 9] {
        let repository = format!("{ADDRESS}/app{level}");
        let options =
            format!("--compression-format=gzip --compression-level={level} --digestfile=/tmp/digest");
        machine.ask(&format!("rm -rf /var/lib/containers/cache; podman push {options} app {repository}"));
        pinned = format!("{repository}@{}", machine.ask("cat /tmp/digest"));
        assert_eq!(pull(&format!("pull{level}"), &repository), format!("exited 0 pulled {pinned}{volumes}"));
    }
    assert!(pull("absent", &format!("{ADDRESS}/absent")).starts_with("failed 1"));
    wait_for_log(machine, "absent", "manifest unknown");

    machine.ask("podman rmi --force $(podman inspect -f '{{.Id}}' app)");
    replica(machine, "app@1", json!({"image": pinned}), json!({}), IDLE);
    machine.ask("systemctl start app@1 && docker exec app.1 ls /checked && systemctl stop app@1");
    wait_for_log(machine, "app@1", "volume /cache is deleted when the container exits");
    assert_eq!(machine.ask(&format!("docker tag bb {ADDRESS}/loaded; docker volume ls --quiet")), "");
    drop(registry);
    for (name, image) in
        [("digest", pinned.as_str()), ("imported", "bb"), ("loaded", &format!("{ADDRESS}/loaded"))]
    {
        assert_eq!(
            pull(name, image),
            format!("exited 0 pulled {image}{}", if name == "digest" { volumes } else { "" })
        );
    }
}
