//! The hosts that a machine admits by default, and the ways to admit more.

use std::net::SocketAddr;
use std::time::Duration;

use proa_test_support::etcd::wait_for;
use proa_test_support::namespaces::{GATEWAY, run};
use proa_test_support::place::Place;
use proa_test_support::prerequisites::{as_root_in_namespaces, has_image};
use proa_test_support::userland::{Cluster, Machine};
use socket2::{Domain, Socket, Type};

use crate::provisioning::namespaces::first_boot;
use crate::services::expect;

const REMEDY: &str = "set the kernel parameter proa.open";
const LISTENERS: &str =
    "etcd.discovery=lan://test?size=1 fleet.listen=0.0.0.0:49153 update.fleetlock-listen=0.0.0.0:3333";
const PORTS: [u16; 4] = [2379, 2380, 3333, 49153];
const SET: &str = "proactl config set --yes -m 00000001";

/// Whether the first machine accepts a connection from one of the test's addresses.
fn connects(source: &str, port: u16) -> bool {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::new(source.parse().unwrap(), 0).into()).unwrap();
    socket.connect_timeout(&SocketAddr::from(([10, 99, 0, 1], port)).into(), Duration::from_secs(2)).is_ok()
}

fn wait_for_port(source: &str, port: u16, want: bool) {
    let what = format!("port {port} to be {} for {source}", if want { "open" } else { "closed" });
    wait_for(&what, || (connects(source, port) == want).then_some(()));
}

fn place() -> Option<Place> {
    (has_image() && as_root_in_namespaces()).then(|| Place::new(1))
}

#[test]
fn without_a_key_only_an_open_or_an_updated_machine_serves_other_hosts() {
    let Some(place) = place() else { return };
    let words = format!("proa.network=10.99.0.0/24 {LISTENERS}");
    let mut machine = Machine::start(&place.network, 1, &place.path(""), &words, None);
    for unit in ["etcd", "fleetd", "locksmithd"] {
        machine.wait_for(&format!("journalctl -u {unit} | grep '{REMEDY}'"));
    }
    assert_eq!(PORTS.map(|port| connects(GATEWAY, port)), [false; 4]);
    expect(&machine, "timeout 20 omahad --api-listen=0.0.0.0:8001", 1, &[REMEDY]);
    machine.wait_for("proactl doctor | grep refused-port");

    // The state that 0.2.0 leaves.
    machine.ask("rm -r /var/lib/proa/safe-defaults");
    machine.reboot(&place.network);
    PORTS.into_iter().for_each(|port| wait_for_port(GATEWAY, port, true));
    machine.wait_for("etcdctl put a b && proactl doctor | grep 'unsafe-default.*an earlier release'");
    expect(&machine, &format!("{SET} omaha.api-listen=0.0.0.0:8001"), 1, &[REMEDY]);

    // A key ends that access for good.
    machine.ask("proa-key generate | proa-key set");
    machine.wait_for("test -e /var/lib/proa/safe-defaults/authentication && etcdctl put a b");
    machine.ask("systemctl restart proad");
    machine.wait_for(&format!("{SET} etcd.auto-tls=true 2>&1 | grep '{REMEDY}'"));
    machine.ask("mv /var/lib/proa/key /var/lib/proa/key.lost");
    expect(&machine, "systemctl stop etcd; timeout 20 etcd", 1, &[REMEDY]);

    // The state that `proactl auth disable` leaves.
    machine.ask("mv /var/lib/proa/key.lost /var/lib/proa/key.disabled; systemctl start etcd");
    wait_for_port(GATEWAY, 2379, true);
    machine.ask("rm /var/lib/proa/key.disabled; echo proa.open >/boot/cmdline.txt");
    machine.reboot(&place.network);
    PORTS.into_iter().for_each(|port| wait_for_port(GATEWAY, port, true));
}

#[test]
fn user_data_that_opens_a_port_is_applied_only_with_the_parameter() {
    let Some(place) = place() else { return };
    let file = |more| format!("#cloud-config\nproa: {{parameters: [fleet.listen=0.0.0.0:49153, {more}]}}\n");
    let boot = place.path("machine1/files/boot");
    std::fs::create_dir_all(&boot).unwrap();
    std::fs::write(boot.join("user-data"), file("proa.timezone=UTC")).unwrap();
    let machine = first_boot(&place, 1, "provision.platform=metal");
    machine.wait_for(&format!("grep '{REMEDY}' /run/proa/provision-error"));
    machine.write("/boot/user-data", file("proa.open"));
    wait_for_port(GATEWAY, 49153, true);
}

#[test]
fn the_peer_port_admits_a_public_address_only_if_it_is_known_or_listed() {
    let Some(cluster) = Cluster::start(1, "") else { return };
    let (machine, [member, listed, stranger]) =
        (&cluster.machines[0], ["198.51.100.7", "198.51.100.8", "198.51.100.9"]);
    let routed = "172.30.0.7";
    [member, listed, stranger, routed].iter().for_each(|it| run(&format!("ip addr add {it}/32 dev br0")));
    wait_for_port(member, 2380, false);
    assert!(connects(GATEWAY, 2380) && connects(routed, 2380) && connects(member, 2387));

    machine.ask(&format!("etcdctl member add new --learner --peer-urls=https://{member}:2380"));
    wait_for_port(member, 2380, true);
    machine.ask("etcdctl member remove $(etcdctl member list | grep 198.51 | cut -d , -f 1)");
    wait_for_port(member, 2380, false);

    // The state that 0.2.0 leaves.
    machine.ask("rm /var/lib/proa/safe-defaults/peer-ports; systemctl restart netd-firewall");
    wait_for_port(stranger, 2380, true);
    machine.ask("ip addr add 192.0.2.1/32 dev lo");
    machine.wait_for("proactl doctor | grep 'unsafe-default.*admits any host'");
    machine.ask(&format!("{SET} firewall.peer-networks={listed}"));
    wait_for_port(stranger, 2380, false);
    assert!(connects(listed, 2380));
}

#[test]
fn a_retired_machine_cannot_relay_its_programs_to_the_store() {
    let Some(cluster) = Cluster::start(2, "etcd.discovery=lan://test?size=1") else { return };
    let members = cluster.machines[0].ask("etcdctl member list");
    let index = usize::from(!members.contains("10.99.0.1:"));
    let (member, relay) = (&cluster.machines[index], &cluster.machines[1 - index]);
    let put = "curl -sS -m 10 -X PUT -d value=1 http://127.0.0.1:2379/v2/keys/a";
    relay.wait_for(&format!("{put} | grep modifiedIndex"));
    let id = relay.ask("cat /etc/machine-id");
    member.ask(&format!("etcdctl put /proa/shut-out/machine:{} 1", id.trim()));
    relay.wait_for(&format!("{put} | grep 'was retired'"));
    member.wait_for(&format!("{put} | grep modifiedIndex"));
}
