//! Targets that fail, power cuts, key rotations, and the loss of all machines.

use proa_test_support::{prerequisites::skip, released};

use super::servers::{S3, S3_KEY, S3Server, SFTP, has_s3_server, start_sftp};
use super::{BASE, Site};

const READ: &str = "fleetctl exec shop-db sh -c 'echo $(cat /data/rows /run/secrets/token) $PASSWORD'";
const VOLUME: &str = "/var/lib/containers/storage/volumes/shop_data/_data";

fn deploy(site: &Site) {
    let file = format!(
        "name: shop
services:
  db:
    <<: {{{BASE}}}
    command: httpd -f -p 80 -h /data
    restart: always
    environment: {{PASSWORD: in-the-environment}}
    secrets: [token]
    volumes: ['data:/data']
    x-proa: {{routes: [{{url: 'https://shop.test', port: 80}}]}}
  agent:
    <<: {{{BASE}}}
    deploy: {{mode: global, update_config: {{monitor: 1s}}}}
    command: sh -c '[ -e /state/id ] || echo $$RANDOM$$RANDOM >/state/id; sleep 9999'
    volumes: ['state:/state']
secrets: {{token: {{external: true}}}}
volumes: {{data: , state: }}"
    );
    site.operator.write("compose.yaml", &file);
    site.operator.run(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout tls.key -days 90 -subj /CN=shop.test \
         -addext subjectAltName=DNS:shop.test -out tls.pem; cat tls.pem tls.key | fleetctl secret set certificate.shop
         printf in-the-store | fleetctl secret set token; fleetctl up; fleetctl exec shop-db sh -c 'echo first >/data/rows'",
    );
}

/// Rotates the key, destroys all machines, and restores a backup from before the rotation on new ones.
fn survive_the_loss_of_everything(site: &mut Site, (variables, target): (&str, &str)) {
    const IDS: &str = "proactl exec --all cat /var/lib/containers/storage/volumes/shop_state/_data/id | grep -o '[0-9]*$' | sort";
    site.operator
        .run("proactl config set -y -m $M1 update.group=restored; proactl backup run; date -u +%FT%TZ >time");
    let (ids, old_name) = (site.operator.run(IDS), site.operator.names[0].clone());
    assert!(!site.operator.run("proactl key rotate --yes --key-file rotated.txt").contains("warning"));
    let count = site.machines.len();
    site.replace_machines(4..=3 + count, "new-cluster.txt");
    let operator = &site.operator;
    operator.expect_error(
        &format!("{variables} proactl backup target set {target}"),
        "does not open the backups",
    );
    let restore =
        format!("{variables} proactl backup restore --cluster --from {target} --yes --time $(cat time)");
    operator.expect_error(&format!("{restore} --key-file key.txt"), "does not open the backups");
    operator.kill_at(&format!("env {restore} --key-file rotated.txt"), "connected to the new store");
    operator.expect(&format!("{restore} --key-file rotated.txt"), "The backup is from");
    operator.wait_for(READ, &["first in-the-store in-the-environment"]);
    operator.wait_for(
        "curl -sm 2 --cacert tls.pem --resolve shop.test:443:10.99.0.4 https://shop.test/rows",
        &["first"],
    );
    assert_eq!(operator.run(IDS), ids);
    operator.expect(
        &format!("proactl backup restore -y --settings {old_name} --to $M1 --time $(cat time)"),
        "+ update.group=restored",
    );
    operator.expect_error("proactl backup run", "belongs to another cluster");
    operator.run("proactl backup target set --take-over");
    operator.expect("proactl backup run", "Saved shop_data");
}

#[test]
fn an_sftp_target_survives_faults_and_brings_back_a_destroyed_cluster() {
    let Some(mut site) = Site::start_on_lossy_disks(1) else { return };
    let server = start_sftp(&site);
    let operator = &site.operator;
    let set = format!("proactl backup target set {SFTP}");
    operator.expect_error(&set, "--ssh-key");
    operator.expect_error(
        &format!("ssh-keygen -qt ed25519 -N '' -f wrong; {set} --ssh-key wrong"),
        "Permission denied",
    );
    // As Notepad saves it.
    operator.expect(
        &format!("sed 's/$/\\r/' backup-key >key.crlf; {set} --ssh-key key.crlf"),
        "host key from now on",
    );
    deploy(&site);
    operator.run("proactl backup run shop-db");
    let first = site.newest("shop-db");
    let grow = format!(
        "dd if=/dev/urandom of={VOLUME}/large bs=1M count=60 status=none; echo second >{VOLUME}/rows; sync"
    );
    site.machines[0].ask(&grow);

    let faults = [
        ("mount -o remount,size=20m /srv/backups", "mount -o remount,size=400m /srv/backups", "restic"),
        ("ip route add prohibit 10.99.0.1", "ip route del prohibit 10.99.0.1", "timed out"),
        ("chmod 0 /home/core", "chmod 755 /home/core", "Permission denied"),
    ];
    for (inject, repair, want) in faults {
        server.ask(inject);
        let (succeeded, output) = operator.attempt("proactl backup run shop-db");
        assert!(
            !succeeded && (output.contains(want) || output.contains("keeps failing")),
            "{inject}: {output}"
        );
        operator.wait_for("proactl doctor", &["[failed-backup]"]);
        server.ask(repair);
    }

    // The power fails while restic has a lock, and then while it downloads. Stopping it makes the moment certain.
    let stop = |command: &str, condition: &str| {
        format!("until {condition} && pkill -STOP -f '^restic .* {command} '; do :; done")
    };
    let cuts = [
        ("proactl backup prune shop-db", stop("prune", "true"), true),
        ("proactl backup run shop-db", stop("backup", "true"), true),
        (
            "proactl backup restore -y shop-db",
            stop("restore", "ls /var/lib/proa/volume-data/.proa-*/archive/data"),
            false,
        ),
    ];
    for (command, stop, takes_lock) in cuts {
        let mut client = site.operator.command(&format!("exec {command}")).spawn().unwrap();
        if takes_lock {
            server.ask("timeout 120 sh -c 'until ls /srv/backups/prod/volumes/shop_data/locks | grep -qx \"[0-9a-f]*\"; do :; done'");
        }
        site.machines[0].ask(&format!("timeout 120 sh -c \"{stop}\" 2>/dev/null"));
        site.machines[0].power_cut();
        client.kill().and_then(|()| client.wait()).unwrap();
        site.machines[0].boot(&site.place.network);
        site.operator.wait_for(READ, &["second in-the-store"]);
        site.operator.wait_for("proactl volume status | grep -c copying", &["0"]);
        site.operator.run("proactl backup run shop-db; proactl backup prune shop-db");
        server.wait_for("[ -z \"$(ls /srv/backups/prod/volumes/shop_data/locks)\" ]");
    }
    let operator = &site.operator;
    operator.expect("proactl backup check", "shop_data are readable");
    operator.run(&format!("proactl backup restore -y shop-db --time '{first}'"));
    assert!(!operator.run("proactl doctor || :").contains("[failed-backup]"));

    server.write("/root/key.txt", std::fs::read(site.operator.home.join("key.txt")).unwrap());
    server.ask(
        "cd; restic --no-lock -r /srv/backups/prod/cluster -p key.txt dump latest password >old-password",
    );
    survive_the_loss_of_everything(&mut site, ("", &format!("{SFTP} --ssh-key backup-key")));
    // restic's status for a wrong password. One generation is the rotation's, and one the new cluster's.
    let open = "cd; for it in /srv/backups/prod/keys/*/{cluster,volumes/shop_data}; do for file in key.txt old-password; do
                restic --no-lock -r $it -p $file cat config &>/dev/null || echo -n $?,; done; done";
    assert_eq!(server.ask(open), "12,".repeat(6));
    server.write("/root/key.txt", std::fs::read(site.operator.home.join("new-cluster.txt")).unwrap());
    let name = server.ask("ls -t /srv/backups/prod/keys | head -n 1");
    let plain = proa_test_support::page::script(
        "docs/backups.md",
        "restic -r",
        &[("$TARGET", &format!("/srv/backups/prod/keys/{}", name.trim()))],
    );
    assert_eq!(server.ask(&format!("set -e; cd; {{ {plain}\n}} >&2; cat restored/data/rows")), "first\n");
}

#[test]
#[ignore = "long: make prove STAGES=backups"]
fn an_s3_target_brings_back_three_destroyed_machines() {
    if !has_s3_server() {
        return skip("rclone 1.65 or newer");
    }
    let Some(mut site) = Site::start(3) else { return };
    let (server, operator) = (S3Server::start(&site), &site.operator);
    let set = format!("proactl backup target set {S3}");
    operator.expect_error(&set, "needs an access key");
    operator.expect_error(&format!("{S3_KEY} {set}"), "certificate");
    operator.expect_error(&format!("{S3_KEY}-wrong {set} --ca-file ca.pem"), "cannot use s3:");
    operator.run(&format!("{S3_KEY} {set} --ca-file ca.pem"));
    deploy(&site);
    operator.run("proactl backup run shop-db");
    drop(server);
    operator.expect_error("proactl backup run shop-db", "connection refused");
    std::fs::rename(site.place.path("s3"), site.place.path("s3-kept")).unwrap();
    let server = S3Server::start(&site);
    operator.expect_error("proactl backup run shop-db", "has no backup of the cluster");
    drop(server);
    std::fs::remove_dir_all(site.place.path("s3")).unwrap();
    std::fs::rename(site.place.path("s3-kept"), site.place.path("s3")).unwrap();
    let _server = S3Server::start(&site);
    survive_the_loss_of_everything(&mut site, (S3_KEY, &format!("{S3} --ca-file ca.pem")));
}

#[test]
fn a_target_of_the_last_release_restores_a_cluster() {
    let Some(archive) = released::sample(released::LATEST, "target.tar.zst") else { return };
    let Some(site) = Site::start(1) else { return };
    let (server, operator) = (start_sftp(&site), &site.operator);
    operator.run(&format!(
        "mkdir old; tar -C old -xf '{}'; cp -r old/target '{}'",
        archive.display(),
        server.host_path("/srv/backups/prod").display()
    ));
    server.ask("chown -R core /srv/backups");
    let restore = format!(
        "proactl backup restore --cluster --from {SFTP} --ssh-key backup-key --key-file old/key.txt --yes"
    );
    operator.expect(
        &format!("proactl backup history shop --from {SFTP} --ssh-key backup-key --key-file old/key.txt"),
        "shop_data",
    );
    operator.expect(&format!("{restore} --take-over"), "this cluster's key opens them");
    operator.wait_for("fleetctl exec shop-db sh -c 'cat /data/*'", &["sample-358"]);
    operator.expect("fleetctl secret list", "sample");
    operator.run("proactl backup run; proactl backup check");
    assert!(operator.run("proactl backup history shop_data").matches("shop_data").count() > 1);
}
