//! `fleetctl exec`, from a machine other than the one that runs the container.

use std::io::{BufRead, BufReader, Write};

use proa_fleet_model::unit_file::UnitFile;
use proa_system::terminal;
use proa_test_support::place::said;
use proa_test_support::userland::{Cluster, FLEET_PORT, Machine};
use serde_json::json;

#[test]
fn exec_runs_commands_in_every_kind_of_container_unit() {
    let Some(cluster) = Cluster::start(2, "") else { return };
    let (client, host) = (&cluster.machines[0], &cluster.machines[1]);
    host.import_busybox("bb");
    let replica = crate::replicas::unit(&json!({"options": ["--interactive", "--env=KIND=web"]}));
    for (file, text) in [
        ("web@3.service", UnitFile::from_options(&replica).unwrap().render().as_str()),
        ("quadlet.container", "[Container]\nImage=localhost/bb\nExec=sleep 999\nEnvironment=KIND=quadlet"),
        ("plain.service", "[Service]\nExecStart=/usr/bin/docker run --rm -e KIND=plain bb sleep 999"),
        ("bare.service", "[Service]\nExecStart=/usr/bin/sleep 999"),
    ] {
        host.write(
            &format!("/tmp/units/{file}"),
            format!("{text}\n[X-Fleet]\nMachineID={}", host.ask("cat /etc/machine-id")),
        );
    }
    host.ask("fleetctl start /tmp/units/*");
    for name in ["web", "quadlet", "plain"] {
        assert_eq!(client.wait_for(&format!("fleetctl exec {name} sh -c 'echo $KIND'")).trim(), name);
    }
    streams_and_statuses(client);
    interactive_shell(client);

    // The command never reads, and must end with its client nevertheless.
    client.ask("exec >/dev/null 2>&1; yes | fleetctl exec web sleep 12345 & echo $! >/tmp/pid");
    host.wait_for("ps | grep 'sleep 1234[5]'");
    client.ask("kill -9 $(cat /tmp/pid)");
    host.wait_for("! ps | grep 'sleep 1234[5]' && [ -z \"$(ls /run/fleet-exec)\" ]");

    for (role, want) in [("operator", "private-argument"), ("viewer", "the viewer role is read-only")] {
        let endpoint = format!("--endpoint=http://{}:{FLEET_PORT}", client.address());
        let mut command = cluster.place.command(
            3,
            None,
            &["fleetctl", &endpoint, "exec", "web", "echo", "private-argument"],
        );
        let output =
            command.env("PROA_IDENTITY", cluster.place.person("key", role, role, "1")).output().unwrap();
        assert!(said(&output).contains(want), "{}", said(&output));
    }
    client.wait_for("journalctl -u fleetd | grep operator | grep exec | grep web@3.service");
    assert!(
        cluster
            .machines
            .iter()
            .all(|machine| !machine.ask("journalctl -o verbose").contains("private-argument"))
    );
}

fn streams_and_statuses(client: &Machine) {
    #[rustfmt::skip]
    let cases = [
        ("fleetctl exec web sh -c 'echo out; echo err >&2; exit 9'", 9,   "out\n",       "err"),
        ("fleetctl exec web@3 echo -h --help -x=y",                  0,   "-h --help -x=y\n", ""),
        ("fleetctl exec -u 5:6 web -- sh -c 'id -u >/dev/stdout'",   0,   "5\n",         ""),
        ("fleetctl exec --user root web id -u",                      0,   "0\n",         ""),
        ("yes | fleetctl exec -i web head -n 1",                     0,   "y\n",         ""),
        ("fleetctl exec web sh -c 'sleep 999 & kill -9 $$'",         137, "",            ""),
        ("fleetctl exec -t web echo a",                              0,   "a\r\n",       ""),
        ("fleetctl exec web typo",                                   127, "",            "typo"),
        ("fleetctl exec -it web typo",                               127, "",            "typo"),
        ("fleetctl exec --user nobody web id",                       1,   "",            "/etc/passwd"),
        ("fleetctl exec bare id",                                    1,   "",            "no running container"),
        ("fleetctl exec absent id",                                  1,   "",            "no running service or unit"),
    ];
    for (line, status, stdout, stderr) in cases {
        let output = client.run(line);
        let is_right = output.status.code() == Some(status)
            && output.stdout == stdout.as_bytes()
            && String::from_utf8_lossy(&output.stderr).contains(stderr);
        assert!(is_right, "{line}: {output:?}");
    }
    client
        .ask("head -c 20000000 /dev/urandom >/tmp/data; fleetctl exec web cat </tmp/data | cmp - /tmp/data");
}

fn interactive_shell(client: &Machine) {
    let (master, slave) = terminal::open().unwrap();
    terminal::resize(&master, [30, 100]);
    let script = r#"a=$(stty -g); timeout --foreground 100 fleetctl exec web sh; s=$?; [ $a = $(stty -g) ] && echo restored-$s"#;
    let mut command = client.command(&format!("setsid -c bash -c '{script}'"));
    command.stdin(slave.try_clone().unwrap()).stdout(slave.try_clone().unwrap()).stderr(slave);
    let mut child = command.spawn().unwrap();
    drop(command);
    let mut lines =
        BufReader::new(&master).lines().map_while(Result::ok).inspect(|line| println!("{line:?}"));
    let mut expect = |keys: &str, want: &str| {
        (&master).write_all(keys.as_bytes()).unwrap();
        assert!(lines.any(|line| line.contains(want)), "no {want:?} after {keys:?}");
    };
    expect("stty size\n", "30 100");
    terminal::resize(&master, [40, 120]);
    expect("until stty size | grep ^40; do sleep 0.1; done\n", "40 120");
    expect("sh -c 'echo wait-$((1+1)); exec sleep 999'\n", "wait-2");
    expect("\x03", "^C");
    expect("exit\n", "restored-130");
    child.wait().unwrap();
}
