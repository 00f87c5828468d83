//! The everyday tasks that need no reboot.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::time::Duration;

use proa_test_support::{etcd::wait_for, operator::Operator};

use super::{DATA, READ_DATA, SECRET};

pub fn use_clients_without_flags(operator: &Operator) {
    operator
        .write("hello.service", "[Service]\nExecStart=/bin/sh -c 'echo hello-journal; exec sleep 100000'\n");
    operator.run("fleetctl start hello.service");
    operator.wait_for("fleetctl journal hello.service", &["hello-journal"]);
    operator.run("m=$(fleetctl list-units | grep ^hello | grep -o '[0-9a-f]\\{8\\}'); fleetctl drain $m; fleetctl uncordon $m");
    operator.wait_for("fleetctl journal hello.service", &["hello-journal"]);
    operator
        .expect("etcdctl put greeting hi; etcdctl snapshot save plain.db; etcdctl member list", "started");
    operator.run("id=$(etcdctl member add spare --learner --peer-urls http://127.0.0.1:9 | awk '/^Member/{print $2}'); etcdctl member remove $id");
    operator.expect("locksmithctl set-max 2; locksmithctl set-max 1; locksmithctl status", "Max: 1");
    operator.expect(
        "omahactl group add canary channel=beta; omahactl group pause canary; proactl update status",
        "paused",
    );
    operator.expect_error("FLEETCTL_ENDPOINT=http://127.0.0.1:1 fleetctl list-units", "127.0.0.1:1");
    operator.expect_error("etcdctl --endpoints 127.0.0.1:1 get greeting", "Connection refused");
    operator.expect_error("PROA_CONTEXT=typo fleetctl list-units", "unknown context");
    operator.wait_for(
        "proactl audit",
        &["user=\"anna\" role=operator op=\"pause group\"", "object=\"hello.service\""],
    );
}

pub fn admit_and_revoke_a_viewer(operator: &Operator) {
    operator.run("PROA_KEY_FILE=key.txt proa-key issue --name vera --role viewer --days 2 >vera.key");
    operator.run("proactl context add viewer --identity vera.key --endpoints $(proactl context list | awk '/^\\*/{print $3}' | cut -d, -f1)");
    for client in ["proactl status", "fleetctl list-units", "omahactl group list"] {
        operator.expect(client, "viewer.identity expires in");
    }
    assert!(!operator.run("fleetctl status hello.service").contains("sleep 100000"));
    for command in
        ["proactl exec -m $M3 id", "proactl cp $M2:/var/lib/proa/key .", "fleetctl stop hello.service"]
    {
        operator.expect_error(command, "permission denied");
    }
    operator.run("proactl context use test; proa-key revoke vera");
    operator.wait_for("proactl --context viewer status", &["was revoked"]);
}

pub fn use_shell_files_and_logs(operator: &Operator) {
    let name = &operator.names[1];
    operator.expect("echo 'echo $(hostname) $(id -u)' | proactl shell -m $M2", &format!("{name} 0"));
    operator.expect("proactl exec -t -m $M2 tty", "/dev/pts/");
    operator.expect("proactl exec -m $M2 sh -c 'exit 7' || echo status $?", "status 7");
    operator.expect("proactl exec --all printf %s '--all $(id)'", &format!("{name}: --all $(id)"));
    operator.expect_error("proactl exec id", "select machines");
    operator.expect_error("proactl exec -m '' id", "unknown machine");
    operator.run("head -c 3M /dev/urandom >'a b%.bin'; proactl cp --all 'a b%.bin' :/var/tmp/");
    operator
        .run("proactl cp \"$M3:/var/tmp/a b%.bin\" back; proactl exec -m $M3 cat <back | cmp - 'a b%.bin'");
    operator.expect_error("proactl cp $M3:/missing back", "No such file");
    operator.kill_at("proactl exec -m $M2 sh -c 'echo $$ >/run/orphan; echo started; sleep 1000'", "started");
    operator.wait_for("proactl exec -m $M2 sh -c 'kill -0 $(cat /run/orphan)'", &["No such process"]);
    operator.expect("proactl logs -u fleetd --since '1 hour ago'", "started fleetd");
    operator.expect("proactl disk usage -m $M2; proactl disk prune -m $M2", "/var/tmp/a b%.bin");
}

pub fn change_settings(operator: &Operator) {
    operator.expect_error("proactl config set --all fleet.metdata=a=b", "did you mean fleet.metadata");
    operator.expect_error("proactl config set -m $M1 ip=10.0.0.300:::24::eth0:off", "10.0.0.300");
    operator.expect_error("proactl config set --all fleet.metadata=disk=ssd", "pass --yes");
    operator.expect_error("proactl config set --all 'etcd.discovery=lan://x?size=1'", "boot loader");
    let set = "proactl config set -m $M2 fleet.metadata=disk=ssd update.proxy=http://me:secret-in-a-url@127.0.0.1:9 \
               update.group=stable 'update.reboot-window-start=Thu 23:00' update.reboot-window-length=2h";
    operator.expect(&format!("{set} --dry-run --yes; {set} --yes"), "healthy with the new settings");
    operator.expect(set, "Nothing to change");
    assert_eq!(operator.run("proactl exec --metadata disk=ssd hostname"), operator.names[1]);
    operator.expect("proactl config show -m $M2 update.reboot-window-start", "cmdline.txt  Thu 23:00");

    operator.write("hosts", "127.0.0.1 localhost\n127.0.0.7 registry.test\n");
    operator.run("PROA_KEY_FILE=key.txt proa-key ca >ca.pem; printf '[Resolve]\\nDNS=127.0.0.8\\n' >dns");
    operator.run("proactl config set --all --yes --file /etc/hosts=hosts --file /etc/docker/certs.d/registry.test/ca.crt=ca.pem");
    operator.run("proactl config set -m $M3 --yes --file /etc/systemd/resolved.conf=dns");
    operator.expect("proactl exec -m $M3 getent hosts registry.test", "127.0.0.7");
    operator.expect("proactl exec -m $M3 cat /etc/resolv.conf", "127.0.0.8");
    operator.expect("proactl config show -m $M1", "registry.test/ca.crt");
    operator.run("printf secret-in-a-login | fleetctl login --username deploy registry.test");
    operator.wait_for(
        "echo registry.test | proactl exec -m $M3 docker-credential-fleet get",
        &["secret-in-a-login"],
    );
}

pub fn survive_a_bad_setting(operator: &Operator) {
    let set = "proactl config set --all --yes --timeout 10s fleet.etcd-servers=http://127.0.0.1:9";
    operator.expect_error(set, "the rollout stopped after changing 0 of 3");
    operator.wait_until_healthy(3);
    assert!(!operator.run("proactl config show").contains("fleet.etcd-servers"));
}

/// `host` is the address at which the machines reach `listener`.
pub fn forward_logs(operator: &Operator, listener: &TcpListener, host: &str) {
    let port = listener.local_addr().unwrap().port();
    operator.run(&format!("proactl config set -m $M3 --yes proad.log-forward=tcp://{host}:{port}"));
    listener.set_nonblocking(true).unwrap();
    // The later ones are written while the collector is disconnected.
    let in_services = "systemd-cat --namespace=services -t probe echo";
    for (writer, message) in [
        ("logger -t probe", "first-message"),
        ("logger -t probe", "second-message"),
        (in_services, "third-message"),
    ] {
        operator.run(&format!("proactl exec -m $M3 {writer} {message}"));
        let (stream, _) = wait_for("the forwarder", || listener.accept().ok());
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let line = BufReader::new(stream)
            .lines()
            .map(Result::unwrap)
            .find(|line| line.ends_with("-message"))
            .unwrap();
        assert!(
            line.ends_with(message) && line.contains(&format!("Z {} probe ", operator.names[2])),
            "{line}"
        );
    }
    operator.run("proactl config unset -m $M3 --yes proad.log-forward");
}

pub fn write_support_archive(operator: &Operator) {
    operator.run("proactl exec -m $M1 true $(cat key.txt); proactl support report.tar.gz");
    let (_, text) = operator.attempt("tar -xzOf report.tar.gz");
    assert!(["started fleetd", "update.proxy", "shop-db", "MemTotal"].iter().all(|want| text.contains(want)));
    for secret in [SECRET, "secret-in-", "PRIVATE KEY", &operator.attempt("cat key.txt").1] {
        assert_eq!(text.lines().find(|line| line.contains(secret)), None);
    }
}

pub fn scrape_metrics(operator: &Operator, wanted: &[(&str, &str)]) {
    for (path, metric) in wanted {
        let url =
            format!("https://$(proactl context list | awk '/^\\*/{{print $3}}' | cut -d, -f1)/metrics{path}");
        operator.run(&format!(
            "i=.config/proa/test.identity; curl -sSf --cacert $i --cert $i {url} | grep '^{metric} '"
        ));
    }
}

pub fn move_and_import_a_volume(operator: &Operator) {
    operator.run("proactl volume export --yes shop-db export");
    operator.expect_error("proactl volume export --yes shop-db export", "not empty");
    for machine in ["$M3", "$M1"] {
        operator.run(&format!("proactl backup create | awk 'END{{print $NF}}' >name; proactl volume move --yes shop-db --to {machine}"));
        operator.wait_for(READ_DATA, &DATA);
    }
    // In this snapshot, the volume is still on the third machine.
    operator.run("proactl restore --yes $(cat name)");
    // The old replica still answers for a moment. `up` waits until the one of the restored registry is healthy.
    let machine = operator.names[0].trim_start_matches("proa-");
    operator.wait_for("fleetctl list-unit-files | grep shop-db@", &[machine]);
    operator.wait_for("fleetctl up && echo converged", &["converged"]);
    operator.wait_for(READ_DATA, &DATA);
    operator.expect_error("proactl retire -m $M1 --yes", "has the data of shop_data");
    operator.wait_for("fleetctl exec shop-db sh -c 'echo later >/data/rows && echo written'", &["written"]);
    operator.run("cp -r export damaged; truncate -s 512 damaged/*.tar");
    operator.expect_error("proactl volume import --yes damaged", "is damaged");
    operator.expect(
        "proactl volume import --yes export; old=$(proactl trash list -m $M1 --json | grep -o '/var/.*/data' | tail -n 1)
         proactl exec -m $M1 cat $old/rows",
        "later",
    );
    operator.wait_for(READ_DATA, &DATA);
}
