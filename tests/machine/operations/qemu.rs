//! The operator's tasks on three virtual machines without a console login.

use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use proa_qemu::machine::CONTAINERS_MEMORY_MIB;
use proa_qemu::{Accel, Cluster, Image, Machine, Outside, registry};
use proa_test_support::prerequisites::{has_image, image_dir};
use proa_test_support::publisher::HOST;
use proa_test_support::{etcd::wait_within, operator::Operator};

use super::doctor::{self, Fault};
use super::{DATA, READ_DATA, deploy, recovery, tasks};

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
    fn boot(image: &Path, key: Option<&str>) -> Self {
        let (directory, image) = (tempfile::tempdir().unwrap(), Image::open(image).unwrap());
        let (mut operator, listener) =
            (Operator::new(&directory.path().join("home")), TcpListener::bind("127.0.0.1:0").unwrap());
        registry::serve(&listener, &image_dir().join("demo-images")).unwrap();
        let mirror = ([10, 0, 2, 2], listener.local_addr().unwrap().port()).into();
        let parameters = registry::with_mirror("update.good-after=5s update.lock-interval=5s", mirror);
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
        has_image().then(|| Self::authenticated_with(&image_dir()))
    }

    /// Three healthy machines of the image in a directory, with a cluster key.
    pub fn authenticated_with(image: &Path) -> Self {
        let site = Self::boot(image, Some("key.txt"));
        site.operator.wait_until_healthy(3);
        site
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
    let Some(Site { operator, cluster, .. }) = &mut (has_image()
        && proa_test_support::prerequisites::may_mount())
    .then(|| Site::boot(&image_dir(), None)) else {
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
    operator.wait_until_healthy(3);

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
    operator.wait_until_healthy(3);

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
