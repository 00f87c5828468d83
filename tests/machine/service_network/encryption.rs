//! WireGuard and the cluster key. The host's kernel may lack WireGuard, so virtual machines check that no
//! payload is visible (`unattended::journey`, `ingress::qemu`).

use std::{thread, time::Duration};

use proa_test_support::{traffic::without_failures, userland::has_wireguard};

use super::{PUBLISHED, Stacks, replica::get, responses, start};

#[test]
#[ignore = "takes a minute"]
fn tunnels_survive_a_key_rotation_and_never_fall_back_to_cleartext() {
    let Some(Stacks { cluster, .. }) = start() else { return };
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
