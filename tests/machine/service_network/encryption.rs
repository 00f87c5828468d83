//! WireGuard and the cluster key. The host's kernel may lack WireGuard, so virtual machines check that no
//! payload is visible (`unattended::journey`, `ingress::qemu`), and rotate the key too (`rollout::encrypted`).

use std::{thread, time::Duration};

use proa_test_support::prerequisites::skip;
use proa_test_support::traffic::without_failures;
use proa_test_support::userland::{Cluster, has_wireguard};

use super::{PUBLISHED, Stacks, replica::get, responses, start};

/// Rotates the key on the first and the third machine, which fails no request and excludes the second.
fn rotate_key(cluster: &Cluster) {
    let [one, two, three] = &cluster.machines[..] else { unreachable!() };
    let (old, new) =
        (std::fs::read_to_string(cluster.place.path("key")).unwrap(), cluster.place.new_key("new"));
    let (old, new) = (old.trim(), new.trim());
    // Machine 2 is left out, and has no replica by then.
    two.ask("systemctl stop shop-web@2");
    without_failures("key rotation", &[PUBLISHED], || {
        for keys in [&format!("{old},{new}"), &format!("{new},{old}"), new] {
            for machine in [one, three] {
                machine.ask(&format!("echo {keys} | proa-key set"));
            }
        }
        three.wait_for("netd status | grep '^00000002.*blocked: it has no cluster key'");
        thread::sleep(Duration::from_secs(5));
    });
}

#[test]
#[ignore = "needs WireGuard in the host's kernel: make nightly STAGES=host"]
fn wireguard_tunnels_survive_a_key_rotation() {
    let Some(Stacks { cluster, .. }) = start() else { return };
    if !has_wireguard() {
        return skip("WireGuard in the host's kernel");
    }
    rotate_key(&cluster);
}

#[test]
#[ignore = "long: make prove STAGES=services"]
fn a_machine_without_the_key_or_with_other_encryption_gets_no_traffic() {
    let Some(Stacks { cluster, .. }) = start() else { return };
    let [one, _, three] = &cluster.machines[..] else { unreachable!() };
    rotate_key(&cluster);

    let other = if has_wireguard() { "off" } else { "auto" };
    one.write(
        "/run/systemd/system/netd.service.d/test.conf",
        format!("[Service]\nEnvironment=NETD_ENCRYPTION={other}\n"),
    );
    one.ask("systemctl daemon-reload; systemctl restart netd");
    for machine in [one, three] {
        machine.wait_for("journalctl -u netd | grep 'no tunnel to machine.*requires WireGuard'");
    }
    three.wait_for("! busybox wget -qO- 127.0.0.1:8080");
    assert_eq!(responses(|| get("10.99.0.1:8080")), ["shop-web@1"]);
}
