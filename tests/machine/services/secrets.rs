//! Secrets reach their containers and nothing else, and survive a rotation of the cluster key.

use base64::{Engine, prelude::BASE64_STANDARD_NO_PAD};
use proa_test_support::registry::{ADDRESS, PASSWORD, Registry, USER};
use proa_test_support::userland::{Cluster, FLEET_PORT, Machine};

use super::{expect, replicas};

/// The start of every secret value.
const MARK: &str = "Zq7confidential";
const READ: &str = "fleetctl exec app-main sh -c 'echo $A $B; cat /run/secrets/* /settings /app.conf'";

fn project(machine: &Machine) {
    machine.write(
        "/root/app/compose.yaml",
        format!(
            "services:
  main:
    image: {ADDRESS}/private
    command: sleep 1d
    init: true
    user: '1234'
    environment: {{A: '${{A}}'}}
    env_file: b.env
    labels: {{token: '${{A}}'}}
    secrets: [file, named]
    configs: [settings]
    volumes: ['./app.conf:/app.conf:ro']
    deploy: {{placement: {{constraints: [node.hostname == proa-00000002]}}, update_config: {{monitor: 0s}}}}
secrets: {{file: {{file: secret.txt}}, named: {{external: true}}}}
configs: {{settings: {{content: {MARK}-config}}}}\n"
        ),
    );
    for (file, start) in
        [(".env", "A="), ("b.env", "B="), ("secret.txt", ""), ("app.conf", ""), ("named.txt", "")]
    {
        machine.write(&format!("/root/app/{file}"), format!("{start}{MARK}-{file}\n"));
    }
    machine.write(
        "/root/app/plain.service",
        "[Service]\nLoadCredential=named:%t/fleet/secrets/%n/named\n\
         ExecStart=/bin/sh -c 'cp %d/named /root/received; exec sleep 1d'\n\
         [X-Fleet]\nSecret=named\nMachineID=00000002\n",
    );
}

#[test]
fn secrets_reach_only_their_users_and_survive_a_key_rotation() {
    let Some(mut cluster) = Cluster::start(2, "") else { return };
    let _registry = Registry::start_with_password();
    let (client, host) = (&cluster.machines[0], &cluster.machines[1]);
    client.import_busybox(&format!("{ADDRESS}/private"));
    client.ask(&format!("podman push --creds {USER}:{PASSWORD} {ADDRESS}/private"));
    project(client);
    let up = "fleetctl up --timeout 3m /root/app";
    expect(client, up, 1, &["create it with fleetctl secret set named"]);
    expect(client, "fleetctl secret set named /root/app/named.txt", 0, &[]);
    expect(client, up, 1, &["could not pull its image", "authentication required"]);
    expect(client, &format!("echo {PASSWORD} | fleetctl login -u {USER} {ADDRESS}"), 0, &[]);
    assert!(!expect(client, up, 0, &[]).contains("unencrypted"));
    assert_eq!(client.ask(READ).matches(MARK).count(), 6);

    expect(client, "fleetctl start /root/app/plain.service", 0, &[]);
    host.wait_for("grep named.txt /root/received");
    expect(client, &format!("echo {MARK}-changed | fleetctl secret set named"), 0, &["app-main: running"]);
    expect(client, READ, 0, &["-changed"]);
    host.wait_for("grep changed /root/received");
    expect(client, "fleetctl secret remove named", 1, &["is used by app-main, plain.service"]);
    search(&cluster);
    client.ask(&format!("! grep -rs {MARK} /run/fleet"));

    let before = replicas(client, "app");
    rotate(&cluster);
    expect(client, up, 0, &["unchanged"]);
    assert_eq!(replicas(client, "app"), before);
    cluster.machines[1].reboot(&cluster.place.network);
    assert_eq!(cluster.machines[1].wait_for(READ).matches(MARK).count(), 6);
    cluster.machines[1].ask("fleetctl down app && fleetctl destroy plain");
    cluster.machines[1].wait_for(&format!("! grep -rs {MARK} /run/fleet"));
}

fn rotate(cluster: &Cluster) {
    let (old, new) = (cluster.machines[0].ask("cat /var/lib/proa/key"), cluster.place.new_key("new"));
    for keys in [format!("{old},{new}"), format!("{new},{old}"), new] {
        cluster
            .machines
            .iter()
            .for_each(|machine| drop(machine.ask(&format!("echo '{keys}' | proa-key set"))));
    }
    let wrappers =
        "etcdctl get --prefix --print-value-only /proa/fleet/envelopes/ | jq -r '.keys | keys[]' | sort -u";
    cluster.machines[0].wait_for(&format!("[ \"$({wrappers})\" = $(proa-key status) ]"));
}

/// Each place comes with a text that shows that it was really read.
fn search(cluster: &Cluster) {
    let identity = cluster.place.person("key", "observer", "viewer", "1");
    let unit = replicas(&cluster.machines[0], "app")[0]["unit"].as_str().unwrap().to_owned();
    let viewer = format!("fleetctl --identity /viewer.key --endpoint https://10.99.0.1:{FLEET_PORT}");
    let lists = "services volumes units unit-files machines";
    let places = [
        ("etcdctl get --from-key ''".to_owned(), "/proa/secrets/"),
        ("etcdctl snapshot save /tmp/snapshot && cat /tmp/snapshot".into(), "/proa/secrets/"),
        ("journalctl --all --output export".into(), "started fleetd"),
        ("sudo -u nobody sh -c 'cat /proc/[0-9]*/cmdline /proc/[0-9]*/environ'".into(), "/usr/bin/fleetd"),
        (
            "sudo -u nobody find /run /var/lib -type f -size -999k -exec cat {} +".into(),
            "COREOS_PRIVATE_IPV4",
        ),
        ("sudo -u nobody systemctl show '*'".into(), "fleetd.service"),
        (format!("for list in {lists}; do {viewer} list-$list --json; done"), "app-main"),
        (format!("{viewer} secret list --json"), "registry-login"),
        (format!("{viewer} cat {unit}"), "Secret=named"),
        (format!("{viewer} status {unit} plain"), "active (running)"),
        (format!("{viewer} journal --lines 999 --output verbose app"), "MESSAGE="),
    ];
    let encoded = (0..3).map(|skip| BASE64_STANDARD_NO_PAD.encode(&MARK[skip..skip + 12]));
    let login = BASE64_STANDARD_NO_PAD.encode(format!("{USER}:{PASSWORD}"));
    let needles: Vec<String> = encoded.chain([MARK.into(), PASSWORD.into(), login]).collect();
    for machine in &cluster.machines {
        machine.write("/viewer.key", std::fs::read(&identity).unwrap());
        for (line, evidence) in &places {
            let output = machine.run(line);
            let text = String::from_utf8_lossy(&output.stdout);
            assert!(text.contains(evidence), "{line}: {}", String::from_utf8_lossy(&output.stderr));
            assert!(needles.iter().all(|needle| !text.contains(needle)), "{line} shows a secret");
        }
    }
    let client = &cluster.machines[0];
    // A command line may contain a password.
    assert!(!client.ask(&format!("{viewer} status {unit}")).contains("sleep 1d"));
    for output in ["verbose", "json"] {
        let journal = format!("journal --lines 999 --output {output} {unit}");
        assert!(client.ask(&format!("fleetctl {journal}")).contains("_CMDLINE"));
        assert!(!client.ask(&format!("{viewer} {journal}")).contains("_CMDLINE"));
    }
    assert!(!client.ask("A=other fleetctl up --dry-run /root/app").contains(MARK));
    for command in [
        "up --dry-run /root/app",
        "down app",
        "scale app-main=0",
        "rollback app-main",
        "unpin --yes app-main",
        "exec app-main env",
        "secret set named /viewer.key",
        "secret remove named",
        "logout",
    ] {
        expect(client, &format!("{viewer} {command}"), 1, &["permission denied"]);
    }
}
