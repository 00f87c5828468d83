//! Three encrypted machines update and roll back while clients use a service.

use std::time::Duration;

use proa_test_support::machines::starts;
use proa_test_support::operator::Operator;
use proa_test_support::prerequisites::image_dir;
use proa_test_support::publisher::Publisher;
use proa_test_support::traffic::{self, assert_no_failures};
use proa_test_support::webhook::{URL, Webhook};

use crate::encryption::{Host, Server, TANG};
use crate::ingress::{COMPOSE, DAEMONS, PAGE, wait_for_pages};
use crate::unattended::site::Site;

const GOOD: &str = "1000.0.1";
const BAD: &str = "1000.0.2";
/// The service's published port and its route, at the floating IP.
const ADDRESSES: [&str; 2] = ["10.99.0.100:8080", "10.99.0.100:80"];
/// More would take the CPU time that the emulated machines need for the update.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);

#[test]
#[ignore = "long: make prove STAGES=rollout"]
fn a_cluster_updates_and_rolls_back_without_a_failed_request() {
    let flags = format!(
        "--set network.floating-ip=10.99.0.100 --set update.good-after=5s --set update.lock-interval=5s \
         --set update.server=http://127.0.0.1:2388/v1/update/ --set proa.encrypt=true --tang {TANG} \
         --set proa.unbound-tpm --image media/../proa.img"
    );
    let Some(site) = Site::start(&flags) else { return };
    let (operator, _tang, webhook) = (&site.operator, Server::tang(&site), Webhook::start());
    operator.run("for n in 1 2 3; do cp --sparse=always prod/proa.img $n.disk; truncate -s 4G $n.disk; done");
    let publisher = Publisher::start(&operator.home);
    publisher.make(&image_dir(), GOOD, None);
    publisher.make(&image_dir(), BAD, Some("init-crash"));
    drop(publisher);
    // The third machine has no TPM.
    let hosts = [1, 2, 3].map(|number| Host::boot_directly(&site, number, number < 3));
    let _journals = site.journals_on_failure(3);
    site.wait_for_cluster();
    operator.wait_for("proactl disk encryption", &[&format!(" tpm,{TANG}"), &format!("  {TANG}")]);
    operator.write("compose.yaml", COMPOSE);
    operator.run(&format!("echo '{PAGE}' | fleetctl secret set page; fleetctl up --timeout 10m"));
    wait_for_pages(&ADDRESSES);
    webhook.expect(&["firing test"], || {
        drop(operator.run(&format!("proactl alert set {URL}; proactl alert test")))
    });

    let new_starts = without_failures("OS update", || count_starts(&hosts, || update(operator)));
    assert_eq!(new_starts, [(0, 1); 3], "each machine starts the new slot once");
    operator.expect("proactl alert status", "Sender: ");
    assert_eq!(webhook.problems(), ["firing test"], "an OS update sends no alert");
    operator.run("proactl alert remove");

    without_failures("key rotation", || rotate_the_key(operator));
    without_failures("no store for 2 minutes, restart of each daemon", || interrupt_the_daemons(operator));
    roll_back(operator);
    halt_on_a_bad_release(operator);
}

fn without_failures<T>(what: &str, event: impl FnOnce() -> T) -> T {
    let (value, samples) = traffic::record_every(REQUEST_INTERVAL, usize::MAX, &ADDRESSES, event);
    assert_no_failures(what, &samples);
    value
}

/// How often each machine starts slots A and B during an event.
fn count_starts(hosts: &[Host; 3], event: impl FnOnce()) -> [(usize, usize); 3] {
    hosts.iter().for_each(|host| drop(host.take_output()));
    event();
    hosts
        .each_ref()
        .map(|host| host.take_output())
        .map(|console| (starts(&console, 'A'), starts(&console, 'B')))
}

fn update(operator: &Operator) {
    let progress = operator.run(&format!("proactl update publish --yes {GOOD}"));
    assert!(progress.contains("[3/3]") && !progress.contains("error-"), "{progress}");
    operator.expect("proactl update status", &format!("3 of 3 machines run {GOOD}"));
    operator.wait_for("locksmithctl status", &["Available: 1\nMax: 1"]);
    operator.expect("fleetctl list-machines --no-legend | wc -l", "3");
}

/// The tunnels' keys derive from the cluster key. The guests' kernel has WireGuard, even if the host's does not.
fn rotate_the_key(operator: &Operator) {
    operator.expect("proactl key rotate --yes --key-file new-key.txt", "refuse the old key");
    operator.run("proactl exec --all sh -c 'ip -brief link show type wireguard | grep UP'");
}

fn interrupt_the_daemons(operator: &Operator) {
    operator.run("proactl exec --all systemctl stop etcd; sleep 120");
    operator.run("proactl exec --all systemctl start --no-block etcd");
    operator.wait_until_healthy(3);
    let restart = format!("for it in {DAEMONS} update-engine; do systemctl restart $it; done");
    operator.run(&format!("proactl exec --all sh -ec '{restart}'"));
    operator.wait_until_healthy(3);
}

fn roll_back(operator: &Operator) {
    operator.expect("proactl update rollback -m 10.99.0.3", "now running 0.");
    operator.expect_error("proactl doctor", "[version-skew]");
    operator.expect("proactl update show -m 10.99.0.3", "rolled back manually");
    // Like a machine that keeps no packages, it now relays the download.
    operator
        .run(&format!("proactl update retry {GOOD}; proactl exec -m 10.99.0.3 rm -r /var/lib/proa/packages"));
    operator.expect(&format!("proactl update now -m 10.99.0.3 --to {GOOD}"), &format!("now running {GOOD}"));
    operator.expect("proactl update rollback --all | grep -c 'now running 0[.]'", "3");
    wait_for_pages(&ADDRESSES);
}

fn halt_on_a_bad_release(operator: &Operator) {
    operator.expect_error(&format!("proactl update publish --yes {BAD}"), "the rollout has halted");
    operator.expect_error("proactl doctor", "[halted-rollout]");
    // The reboot lock halts the rollout first. The updater reports once its server has started.
    operator.wait_for("omahactl failed list", &[BAD]);
    operator.run(&format!("omahactl group pause stable; proactl update retry {BAD}"));
    operator.wait_for_no_findings();
}
