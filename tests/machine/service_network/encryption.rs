//! WireGuard and the cluster key. The expected results depend on whether the host's kernel has WireGuard.

use std::{io::Read, net::UdpSocket, thread, time::Duration};

use proa_test_support::{traffic::without_failures, userland::has_wireguard};
use socket2::{Domain, Socket, Type};

use super::{PUBLISHED, Stacks, replica::get, responses, start, udp};

pub fn payload_is_visible_only_without_encryption(Stacks { web, .. }: &Stacks) {
    const PAYLOAD: &[u8] = b"a payload between machines";
    let (server, client) =
        (web[1].inside(|| udp("0.0.0.0:9")), web[0].inside(|| UdpSocket::bind("0.0.0.0:0")));
    // The test's namespace contains the switch between the machines.
    let all = i32::from((libc::ETH_P_ALL as u16).to_be());
    let mut capture = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(all.into())).unwrap();
    client.unwrap().send_to(PAYLOAD, (web[1].address.as_str(), 9)).unwrap();
    let (mut frame, mut frames) = ([0; 2048], Vec::new());
    assert_eq!(server.recv(&mut frame).unwrap(), PAYLOAD.len());
    while let Ok(length) = capture.read(&mut frame) {
        frames.extend_from_slice(&frame[..length]);
    }
    assert!(!frames.is_empty());
    assert_eq!(frames.windows(PAYLOAD.len()).any(|bytes| bytes == PAYLOAD), !has_wireguard());
}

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
