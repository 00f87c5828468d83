//! The operator's tasks on three virtual machines without a console login.

use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use proa_qemu::machine::CONTAINERS_MEMORY_MIB;
use proa_qemu::{Accel, Cluster, Image, Machine, Outside, registry};
use proa_test_support::prerequisites::{has_image, image_dir};
use proa_test_support::publisher::{HOST, Publisher};
use proa_test_support::{etcd::wait_within, operator::Operator, released};

use super::doctor::{self, Fault};
use super::{DATA, READ_DATA, SECRET, deploy, recovery, tasks, wait_until_healthy};

/// For the shutdown and boot of an emulated machine that shares two cores with two others.
const REBOOT_TIMEOUT: Duration = Duration::from_secs(300);

pub const FULL_DISK: Fault = (
    "proactl exec -m $M2 sh -c 'set -- $(df -k /var | tail -n 1); fallocate -l $((($4 - $2 / 12) * 1024)) /var/tmp/ballast'",
    "[full-disk]",
    "proactl disk usage -m $M2 | grep ballast; proactl exec -m $M2 rm /var/tmp/ballast",
);
const WRONG_CLOCK: Fault = (
    "proactl exec -m $M3 sh -c 'date -s @$(($(date +%s) + 600))'",
    "ahead of the others",
    "proactl exec -m $M3 hwclock -u -s",
);
const FROZEN_DISK: Fault = (
    "proactl exec -m $M3 fsfreeze --freeze /var",
    "[slow-disk]",
    "proactl exec -m $M3 fsfreeze --unfreeze /var",
);

pub struct Site {
    pub cluster: Cluster,
    pub operator: Operator,
    pub directory: tempfile::TempDir,
}

impl Site {
    fn boot(key: Option<&str>) -> Self {
        Self::boot_image(&image_dir(), "", key)
    }

    fn boot_image(image: &Path, parameters: &str, key: Option<&str>) -> Self {
        let (directory, image) = (tempfile::tempdir().unwrap(), Image::open(image).unwrap());
        let (mut operator, listener) =
            (Operator::new(&directory.path().join("home")), TcpListener::bind("127.0.0.1:0").unwrap());
        registry::serve(&listener, &image_dir().join("demo-images")).unwrap();
        let mirror = ([10, 0, 2, 2], listener.local_addr().unwrap().port()).into();
        let parameters = registry::with_mirror(
            &format!("update.good-after=5s update.lock-interval=5s {parameters}"),
            mirror,
        );
        let accel = Accel::find(&image, directory.path()).unwrap();
        let mut cluster =
            Cluster::new(&image, accel, 3, &parameters, Outside::Host, directory.path()).unwrap();
        key.inspect(|key| drop(operator.run(&format!("proa-key generate >{key}"))));
        for machine in &mut cluster.machines {
            machine.give_memory(CONTAINERS_MEMORY_MIB);
            key.inspect(|key| machine.give_key(&operator.home.join(key)));
        }
        cluster.power_on().unwrap();
        let name = |machine: &Machine| {
            wait_within(REBOOT_TIMEOUT, "the host name", || {
                Some(format!("proa-{}", machine.serial_text().split_once(", proa-")?.1.get(..8)?))
            })
        };
        operator.names = cluster.machines.iter().map(name).collect();
        // The third machine is reachable only at its cluster address.
        let [api, store, fleet] = [Machine::api_endpoint, Machine::etcd_endpoint, Machine::fleet_endpoint]
            .map(|endpoint| cluster.machines[..2].iter().map(endpoint).collect::<Vec<_>>().join(","));
        let key = key.map(|key| format!("--key-file {key}")).unwrap_or_default();
        operator.run(&format!("proactl context add test --endpoints {api} --store-endpoints {store} --fleet-endpoints {fleet} {key}"));
        Self { cluster, operator, directory }
    }

    pub fn authenticated() -> Option<Self> {
        let site = has_image().then(|| Self::boot(Some("key.txt")))?;
        wait_until_healthy(&site.operator, 3);
        Some(site)
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.operator.attempt("proactl status; proactl logs -n 30").1);
            println!("{}", self.operator.attempt("proactl logs --previous-boot -n 30").1);
            for machine in &self.cluster.machines {
                println!("== console of {}\n{}", machine.name(), machine.serial_text());
            }
        }
    }
}

#[test]
#[ignore = "long: make operations"]
fn everyday_tasks_and_doctor() {
    let Some(Site { operator, .. }) = &Site::authenticated() else { return };
    operator.expect("proactl exec -m $M1 proactl discover", &operator.names[2]);
    operator.expect("proactl logs --kernel -m $M3 -n 5000", "Linux version");
    tasks::use_clients_without_flags(operator);
    tasks::admit_and_revoke_a_viewer(operator);
    tasks::use_shell_files_and_logs(operator);
    tasks::change_settings(operator);
    tasks::forward_logs(operator, &TcpListener::bind("127.0.0.1:0").unwrap(), HOST);
    tasks::scrape_metrics(
        operator,
        &[("/locksmithd", "locksmith_checks_total"), ("/update_engine", "update_engine_needs_reboot")],
    );
    deploy(operator);
    tasks::write_support_archive(operator);
    recovery::rotate_key_under_load(operator, &["2/3"]);
    operator.wait_for(READ_DATA, &DATA);
    doctor::finds_common_faults(operator);
    doctor::finds(operator, &[FULL_DISK, WRONG_CLOCK, FROZEN_DISK]);
}

#[test]
#[ignore = "long: make operations"]
fn authentication_restore_and_quorum_loss() {
    // A recovery connects to the lost machines' own addresses, so it needs an isolated network.
    let Some(Site { operator, cluster, .. }) =
        &mut (has_image() && proa_test_support::prerequisites::may_mount()).then(|| Site::boot(None))
    else {
        return;
    };
    recovery::enable_authentication(operator);
    recovery::restore_in_place(operator);
    recovery::recover_quorum(operator, || cluster.machines[1..].iter_mut().for_each(Machine::power_off));
    recovery::disable_authentication(operator);
}

#[test]
#[ignore = "long: make operations"]
fn addresses_power_and_retirement() {
    let Some(Site { operator, cluster, .. }) = &mut Site::authenticated() else { return };
    let address = "proactl exec -m $M3 ip -4 -o address show eth0";
    let before = operator.run(address);
    operator.expect_error(
        "proactl config set -m $M3 --yes --timeout 20s ip=10.88.0.5:::24::eth0:off",
        "with the new ones, it was unreachable",
    );
    assert_eq!(operator.run(address), before);
    wait_until_healthy(operator, 3);

    // With this file, only /init can revert the change.
    operator.write(
        "broken.conf",
        "[Service]\nExecStart=\nExecStart=/bin/sh -c 'echo proad-is-broken >/dev/console; sleep 1000'\n",
    );
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let machine = &mut cluster.machines[2];
            wait_within(REBOOT_TIMEOUT, "the broken boot", || {
                machine.serial_text().contains("proad-is-broken").then_some(())
            });
            machine.power_off();
            machine.power_on().unwrap();
        });
        let set = "proactl config set -m $M3 --yes --force --file /etc/systemd/system/proad.service.d/broken.conf=broken.conf";
        operator.expect_error(set, "returned to its previous settings");
    });
    wait_until_healthy(operator, 3);

    operator.run(
        "proactl config set -m $M3 --yes proa.timezone=Asia/Tokyo proa.interface=bond0 bond=bond0:eth0 ip=10.77.9.9:::16::bond0:off \
         vlan=bond0.10:bond0 ip=10.10.0.5:::24::bond0.10:off",
    );
    operator.wait_for(
        "proactl exec -m 10.77.9.9 sh -c 'date; ip -4 address show bond0.10'",
        &["JST", "10.10.0.5"],
    );
    operator
        .expect("proactl reboot -m $M1; proactl logs -m $M1 --previous-boot -u proad", "object=\"reboot\"");

    operator.run("proactl exec -m $M3 sync");
    let find_key =
        format!("tr -d '\\0' <'{}' | grep -caFf key.txt || true", cluster.machines[2].disk().display());
    assert_ne!(operator.run(&find_key), "0");
    operator.run("proactl retire -m $M3 --yes");
    wait_within(REBOOT_TIMEOUT, "the wipe", || (!cluster.machines[2].is_on()).then_some(()));
    assert_eq!(operator.run(&find_key), "0");
    assert_eq!(operator.run("etcdctl member list").lines().count(), 2);
    doctor::reports_nothing(operator);
    operator.run("proactl poweroff --all --yes");
    wait_within(REBOOT_TIMEOUT, "the shutdown", || {
        cluster.machines.iter_mut().all(|machine| !machine.is_on()).then_some(())
    });
}

#[test]
#[ignore = "long: make operations"]
fn updates_from_the_cluster_itself() {
    let Some(Site { operator, directory, .. }) = &Site::authenticated() else { return };
    let publisher = Publisher::start(directory.path());
    publisher.make(&image_dir(), "1000.0.1", None);
    publisher.make(&image_dir(), "1000.0.2", Some("init-crash"));
    drop(publisher);
    operator.expect("proactl update publish --yes ../1000.0.1", "[3/3]");
    operator.expect("proactl update status", "3 of 3 machines run 1000.0.1");

    operator.expect("proactl update rollback -m $M3", "now running 0.");
    operator.expect_error("proactl doctor", "[version-skew]");
    operator.expect("proactl update show -m $M3", "rolled back manually");
    // Like a machine that keeps no packages, it now relays the download.
    operator.run("proactl update retry 1000.0.1; proactl exec -m $M3 sh -c 'rm -r /var/lib/proa/packages'");
    operator.expect("proactl update now -m $M3 --to 1000.0.1", "now running 1000.0.1");

    operator.expect_error("proactl update publish --yes ../1000.0.2", "the rollout has halted");
    operator.expect_error("proactl doctor", "[halted-rollout]");
    operator.expect("omahactl failed list", "1000.0.2");
    operator.run("omahactl group pause stable; proactl update retry 1000.0.2");
    doctor::reports_nothing(operator);
}

#[test]
#[ignore = "long: make prove"]
fn an_updated_machine_shares_a_cluster_with_released_ones() {
    // The first release with cluster keys, and the last one without proad.
    let Some(unpacked) = released::unpack("74cbff3") else { return };
    let released = unpacked.path();
    let directory = tempfile::tempdir().unwrap();
    let publisher = Publisher::start(directory.path()).sign_with(&released.join("keys"));
    publisher.publish(&image_dir(), "1000.0.1", None);
    let parameters = format!("update.server={} update.reboot-strategy=off", publisher.url());
    let Site { operator, cluster, .. } = &mut Site::boot_image(released, &parameters, Some("key.txt"));
    operator.run("PROA_KEY_FILE=key.txt proa-key issue --name=ops --role=operator >ops.key");
    let endpoint = cluster.machines[1].fleet_endpoint().replace("http:", "https:");
    let old_fleetctl = format!("fleetctl --identity ops.key --endpoint {endpoint}");
    operator.wait_for("echo voters=$(etcdctl member list | grep -c ' started.*false')", &["voters=3"]);
    let find_id = format!("{old_fleetctl} list-machines --full --fields=machine | grep ^${{M1#proa-}}");
    let id = operator.wait_for(&find_id, &[&operator.names[0]["proa-".len()..]]);
    let script = "grep -q 1000.0.1 /etc/os-release && exit; until update_engine_client -status | grep -q NEED_REBOOT; \
                  do update_engine_client -update; sleep 1; done; systemctl reboot";
    operator.write(
        "update.service",
        &format!("[Service]\nExecStart=/bin/sh -c '{script}'\n[X-Fleet]\nMachineID={id}\n"),
    );
    operator.run(&format!("etcdctl put before 1; {old_fleetctl} start --no-block update"));
    operator.wait_for("proactl status -m $M1", &["1000.0.1", " healthy"]);

    operator.write("all.service", "[Service]\nExecStart=/bin/sleep 1000\n[X-Fleet]\nGlobal=true\n");
    operator.run("fleetctl start all");
    operator.wait_for(
        &format!("echo units=$({old_fleetctl} list-units | grep -c '^all.*running')"),
        &["units=3"],
    );
    let findings = operator.wait_for("proactl doctor", &["[version-skew]"]);
    assert!(!findings.contains("retire"), "{findings}");
    operator.expect_error("proactl key rotate --key-file new.txt --yes", "update it first");

    // The quorum now needs one member of each release.
    cluster.machines[2].power_off();
    operator.wait_for("etcdctl put after 2; etcdctl get before", &["OK\nbefore\n1"]);
}

#[test]
#[ignore = "long: make prove"]
fn a_released_cluster_keeps_its_secrets_volume_and_addresses_through_an_update() {
    let Some(image) = released::unpack(released::LATEST) else { return };
    let Site { operator, directory, cluster } = &Site::boot_image(image.path(), "", Some("key.txt"));
    Publisher::start(directory.path()).sign_with(&image.path().join("keys")).make(
        &image_dir(),
        "1000.0.1",
        None,
    );
    wait_until_healthy(operator, 3);
    let demo = Path::new("buildroot/demo").canonicalize().unwrap();
    operator.write(
        "compose.override.yaml",
        "services: {web: {secrets: [token]}}\nsecrets: {token: {external: true}}\n",
    );
    operator.run(&format!(
        "cp -R '{}'/* .; echo {SECRET} | fleetctl secret set token; fleetctl up",
        demo.display()
    ));
    operator.run("fleetctl exec demo-db valkey-cli set kept first-row");
    // The service address is the last record. After the update, the replica's own address precedes it.
    let state = "fleetctl exec demo-web sh -c 'cat /run/secrets/token; for name in web db; do \
                 nslookup -type=a $name | grep ^Address:.10 | tail -n 1; done'; \
                 fleetctl exec demo-db valkey-cli get kept";
    let before = operator.wait_for(state, &[SECRET, "first-row", "Address: 10."]);
    println!("{before}");

    operator.expect("proactl update publish --yes ../1000.0.1", "[3/3]");
    operator.expect("proactl update status", "3 of 3 machines run 1000.0.1");
    for machine in &cluster.machines {
        let console = machine.serial_text();
        assert!(console.contains("starting kernel"));
        let boots = console.matches("ready after another").count();
        assert_eq!(boots, 2, "{} must reboot only for the update", machine.name());
    }
    operator.wait_for(state, &[&before]);
    for machine in &cluster.machines {
        operator.wait_for(
            &format!("curl -sm 20 127.0.0.1:{} | grep 'Visits: [0-9]'", machine.unit_port()),
            &["Visits"],
        );
    }
}

#[test]
#[ignore = "long: make prove"]
fn a_request_fails_when_its_machine_loses_power_behind_a_released_endpoint() {
    // This release forwards requests without TCP keepalive.
    let Some(image) = released::unpack("e98032c") else { return };
    let Site { operator, cluster, .. } = &mut Site::boot_image(image.path(), "", Some("key.txt"));
    wait_until_healthy(operator, 3);
    operator.run("echo text >file; proactl exec -m $M3 fsfreeze --freeze /var");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            operator.expect_error("timeout 300 proactl cp file $M3:/var/tmp/file", "may have taken effect")
        });
        operator.wait_for(
            "proactl exec -m $M3 sh -c 'grep -h State /proc/$(systemctl show -P MainPID proad)/task/*/status'",
            &["disk sleep"],
        );
        cluster.machines[2].power_off();
        cluster.machines[2].power_on().unwrap();
    });
    operator.wait_for("proactl cp file $M3:/var/tmp/file; proactl exec -m $M3 cat /var/tmp/file", &["text"]);
}
