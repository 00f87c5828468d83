//! The operator's tasks on machines in namespaces.

use std::net::{TcpListener, UdpSocket};
use std::time::Duration;

use proa_test_support::namespaces::{GATEWAY, run};
use proa_test_support::prerequisites::image_dir;
use proa_test_support::publisher::{self, Publisher};
use proa_test_support::userland::Machine;
use proa_test_support::{etcd::wait_for, pki::Ca};

use super::{DATA, READ_DATA, deploy, doctor, recovery, tasks};
use crate::site::{LAN, Site};

#[test]
fn publish_verifies_the_payloads_first_and_counts_only_the_channels_machines() {
    let Some(Site { operator, .. }) = &Site::authenticated() else { return };
    Publisher::start(&operator.home).make(&image_dir(), "1000.0.1", None);
    operator.expect("proactl update publish --yes --no-wait 1000.0.1", "update and reboot in turn");
    let output = operator.run("timeout 120 proactl update publish --yes --channel stabel 1000.0.1");
    assert!(output.contains("No reachable machine") && output.contains("on this channel: 0."), "{output}");

    let (payload, dry_run) = ("1000.0.1/full-1000.0.1.payload", "proactl update publish --dry-run 1000.0.1");
    let inspect = || publisher::tool().arg("inspect").arg(operator.home.join(payload)).output().unwrap();
    assert!(inspect().status.success());
    operator.expect_error(&format!("truncate -s -1 {payload}; {dry_run}"), "does not match the metadata");
    let output = inspect();
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains("is truncated"));
    operator.expect_error(&format!("rm {payload}; {dry_run}"), payload);
}

#[test]
fn everyday_tasks_need_no_console() {
    let Some(mut site) = Site::authenticated() else { return };
    let operator = &site.operator;
    operator.expect("proactl discover", "proa-00000003  10.99.0.3  test");
    tasks::use_clients_without_flags(operator);
    tasks::admit_and_revoke_a_viewer(operator);
    tasks::use_shell_files_and_logs(operator);
    tasks::survive_a_bad_setting(operator);
    tasks::change_settings(operator);
    tasks::forward_logs(operator, &TcpListener::bind((GATEWAY, 0)).unwrap(), GATEWAY);
    deploy(operator);
    tasks::write_support_archive(operator);
    let metrics = [
        ("", "proa_problems"),
        ("/etcd", "etcd_server_has_leader"),
        ("/fleetd", "fleet_agent_units"),
        ("/netd", "netd_peers"),
    ];
    tasks::scrape_metrics(operator, &metrics);

    operator.run("proactl config set -m $M1 --yes proad.backup-interval=1s proad.backup-keep=2");
    operator.wait_for("echo kept=$(proactl backup list -m $M1 | grep -c KiB) first=$(proactl backup list -m $M1 | grep -c -- '-1 ')", &["kept=2 first=0"]);
    operator.run("proactl config unset -m $M1 --yes proad.backup-interval; proactl backup create");
    doctor::finds_common_faults(operator);
    run(&format!("mount -o remount,size=1500m '{}'", site.place.path("machine2/disk").display()));
    doctor::finds(operator, &[super::qemu::FULL_DISK]);

    site.machines[0].power_cut();
    operator.wait_for("etcdctl put greeting again", &["OK"]);
    operator
        .run("fleetctl list-machines; locksmithctl status; omahactl group list; proactl exec -m $M3 true");
    for command in ["poweroff", "retire", "config set etcd.election-timeout=2000"] {
        operator.expect_error(&format!("proactl {command} -m $M3 --yes"), "lose its quorum");
    }
    let counts = "echo members=$(etcdctl member list | wc -l) machines=$(proactl status | grep -c ^proa-)";
    operator.expect("proactl retire -m $M1 --yes --keep-key", "NOT erased");
    operator.expect(counts, "members=2 machines=2");

    site.machines[0].boot(&site.place.network);
    site.machines[0]
        .wait_for("etcdctl --endpoints https://10.99.0.2:2379 put /proa/a b 2>&1 | grep 'was retired'");
    operator.expect(counts, "members=2 machines=2");
    operator
        .wait_for("proactl key readmit --endpoints 10.99.0.2 --key-file key.txt 10.99.0.1", &["already has"]);
    operator.wait_until_healthy(3);

    site.machines[0].power_cut();
    operator.wait_for("proactl retire -m $M1 --dry-run", &["Rotate the cluster key"]);
    operator.expect("git init -q; proactl retire -m $M1 --yes", "all machines refuse the old key");
    operator.run("git check-ignore key-without-00000001.txt");
    operator.expect(counts, "machines=2");
}

#[test]
fn services_survive_a_new_key_and_the_loss_of_all_disks() {
    let Some(mut site) = Site::authenticated() else { return };
    deploy(&site.operator);
    tasks::move_and_import_a_volume(&site.operator);
    site.operator
        .run("fleetctl drain 00000003; proactl backup save --volumes --yes monday; cp key.txt monday.txt");
    site.operator.wait_for(READ_DATA, &DATA);
    recovery::rotate_key_under_load(&site.operator, &["1/3", "2/3"]);

    site.machines[2].power_cut();
    site.operator.wait_for("etcdctl put greeting hi", &["OK"]);
    // A daemon that was connected to the dead member needs a few seconds to fail over.
    site.operator.wait_for("proactl key rotate --key-file new.txt --dry-run", &["Generate a cluster key"]);
    recovery::rotate_key_under_load(&site.operator, &[]);
    site.machines[2].boot(&site.place.network);
    site.machines[2].wait_for("systemctl is-active proad");
    site.operator.expect("proactl status -m $M3", "unreachable");
    let readmit = "proactl key readmit --yes --key-file key.txt 10.99.0.3";
    site.operator.expect(readmit, "rejoins the cluster");
    site.operator.wait_until_healthy(3);
    site.operator.expect(readmit, "already has the current key");

    site.boot_three(4, LAN, Some("key.txt"));
    site.operator.wait_until_healthy(3);
    site.operator.expect_error("proactl restore --yes monday", "pass it with --key-file");
    site.operator.expect_error("proactl restore --yes monday/store.db", "pass it with --key-file");
    site.operator.kill_at("proactl restore --yes --key-file monday.txt monday", "connected to the new store");
    site.operator.run("proactl restore --yes --key-file monday.txt monday");
    site.operator.wait_for(READ_DATA, &DATA);
    site.operator.wait_for("curl -sm 2 http://10.99.0.5:8080/hosts", &["localhost"]);
    site.operator.run("proactl backup create");
    doctor::reports_nothing(&site.operator);
}

#[test]
fn a_static_cluster_gets_a_key_is_restored_and_recovers_its_quorum() {
    let Some(mut site) = Site::with_registry() else { return };
    let parameters = "proa.open fleet.listen=0.0.0.0:49153 etcd.name=m# etcd.listen-peer-urls=http://0.0.0.0:2380 \
        etcd.listen-client-urls=http://0.0.0.0:2379 etcd.advertise-client-urls=http://10.99.0.#:2379 \
        etcd.initial-advertise-peer-urls=http://10.99.0.#:2380 \
        etcd.initial-cluster=m1=http://10.99.0.1:2380,m2=http://10.99.0.2:2380,m3=http://10.99.0.3:2380";
    site.boot_three(1, parameters, None);
    site.machines[0].wait_for("proactl status | grep healthy");
    site.operator.expect_error("exec 3<>/dev/tcp/10.99.0.1/2387", "Connection refused");
    recovery::enable_authentication(&site.operator);
    recovery::restore_in_place(&site.operator);
    site.machines[0].ask("ip route add blackhole 10.99.0.2/31");
    site.operator.wait_for("proactl store recover --dry-run --endpoints 10.99.0.1", &["may have newer data"]);
    site.machines[0].ask("ip route del blackhole 10.99.0.2/31");
    site.operator.wait_until_healthy(3);
    recovery::recover_quorum(&site.operator, || site.machines[1..].iter_mut().for_each(Machine::power_cut));

    site.machines[1].boot(&site.place.network);
    site.operator.wait_for("proactl status -m $M2", &["10.99.0.2"]);
    // The first machine has forgotten the second, which now responds later than it.
    site.machines[1].ask(
        "systemctl kill --signal=STOP proad; systemd-run -q sh -c 'sleep 2; systemctl kill --signal=CONT proad'",
    );
    site.operator
        .expect("proactl store rejoin -m $M2 --yes; proactl exec -m $M2 etcdctl get marker", "marker\nagain");
    site.operator.wait_until_healthy(2);
    recovery::disable_authentication(&site.operator);
}

#[test]
#[ignore = "long: make operations"]
fn logs_are_forwarded_over_udp_and_tls() {
    let Some(Site { operator, .. }) = &Site::authenticated() else { return };
    let socket = UdpSocket::bind((GATEWAY, 514)).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    operator.run(&format!("proactl config set -m $M2 --yes proad.log-forward=udp://{GATEWAY}:514"));
    wait_for("a datagram", || {
        operator.run("proactl exec -m $M2 logger over-udp");
        let mut buffer = [0; 8192];
        std::iter::from_fn(|| socket.recv(&mut buffer).ok().map(|length| buffer[..length].to_vec()))
            .find(|datagram| datagram.starts_with(b"<") && datagram.ends_with(b" over-udp"))
    });

    let ca = Ca::new(&operator.home, "logs");
    let files = ca.sign_hosts(&[GATEWAY], "collector", 1);
    let (ca, certificate, key) = (ca.path(), files.certificate.display(), files.key.display());
    operator.run(&format!(
        "proactl cp {} $M3:/var/logs.pem
         proactl config set -m $M3 --yes proad.log-forward=tls://{GATEWAY}:6514 proad.log-ca-file=/var/logs.pem
         proactl exec -m $M3 logger over-tls
         coproc timeout 60 openssl s_server -quiet -accept {GATEWAY}:6514 -cert {certificate} -key {key} >received 2>errors
         until grep -q '\\- over-tls' received; do kill -0 $!; sleep 0.2; done; kill $!",
        ca.display()
    ));
    let received = std::fs::read_to_string(operator.home.join("received")).unwrap();
    let (length, frames) = received.split_once(' ').unwrap();
    let (next_length, _) = frames[length.parse().unwrap()..].split_once(" <").unwrap();
    assert!(next_length.parse::<u16>().is_ok(), "{received}");
}
