//! The firewall on three machines with a private `eth0` and a public `eth1`.

mod isolation;
mod ports;

use std::{
    fs::File,
    net::{TcpListener, TcpStream},
    os::fd::AsRawFd,
    thread,
    time::Duration,
};

use proa_test_support::{
    etcd::wait_for,
    namespaces::run,
    userland::{Cluster, Machine},
};
use serde_json::json;

use super::replica::{self, Replica, TIMEOUT, get, inside};
use crate::services::expect;

const PARAMETERS: &str = "firewall.cluster-networks=10.99.0.0/24 firewall.cluster-ports=9002,8082 \
                          etcd.listen-client-urls=http://0.0.0.0:2379 etcd.listen-metrics-urls=http://0.0.0.0:2381";
/// The wait for a connection that must not succeed. It covers one retransmission.
const SILENCE: Duration = Duration::from_secs(2);

struct Site {
    cluster: Cluster,
    /// 192.0.2.254, on the machines' public link. Machine 1 is its gateway.
    neighbour: File,
    /// The only replica with published ports, on machine 2.
    web: Replica,
}

fn new_namespace() -> File {
    let create = || {
        // SAFETY: the call takes no pointer.
        assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET) }, 0);
        File::open("/proc/thread-self/ns/net").unwrap()
    };
    thread::spawn(create).join().unwrap()
}

fn namespace_of(machine: &Machine, pid: &str) -> File {
    File::open(machine.host_path(&format!("/proc/{}/ns/net", pid.trim()))).unwrap()
}

/// Creates the interface `name` in a namespace, and its peer in a machine.
fn plug(namespace: &File, name: &str, machine: &Machine, peer: &str) {
    let other = namespace_of(machine, "1");
    let path = format!("/proc/{}/fd/{}", std::process::id(), other.as_raw_fd());
    inside(namespace, || run(&format!("ip link add {name} up type veth peer name {peer} netns {path}")));
    machine.ask(&format!("ip link set {peer} up"));
}

fn listen(machine: &Machine, address: &str) -> TcpListener {
    inside(&namespace_of(machine, "1"), || TcpListener::bind(address).unwrap())
}

fn connects(address: &str, timeout: Duration) -> bool {
    TcpStream::connect_timeout(&address.parse().unwrap(), timeout).is_ok()
}

fn set_netd_variable(machine: &Machine, variable: &str) {
    machine.write(
        "/run/systemd/system/netd.service.d/test.conf",
        format!("[Service]\nEnvironment={variable}\n"),
    );
    machine.ask("systemctl daemon-reload; systemctl restart netd");
}

fn start() -> Option<Site> {
    let (cluster, neighbour) = (Cluster::start(3, PARAMETERS)?, new_namespace());
    inside(&neighbour, || {
        run("ip link set lo up; ip link add public up type bridge; ip addr add 192.0.2.254/24 dev public")
    });
    // The others have no setting, and must take the range of the first machine.
    set_netd_variable(&cluster.machines[0], "NETD_RANGE=10.212.0.0/14");
    cluster.machines[0].wait_for("netd status");
    for (machine, number) in cluster.machines.iter().zip(1..) {
        plug(&neighbour, &format!("port{number}"), machine, "eth1");
        inside(&neighbour, || run(&format!("ip link set port{number} master public")));
        machine.ask(&format!("ip addr add 192.0.2.{number}/24 dev eth1"));
        replica::prepare(machine);
    }
    inside(&neighbour, || run("ip route add default via 192.0.2.1"));
    run(
        "for network in 192.0.2.0/24 172.16.0.0/12 10.212.0.0/14; do ip route add $network via 10.99.0.1; done",
    );
    for machine in &cluster.machines {
        machine.wait_for("[ $(netd status | grep -c ' 10.21[2-5].*encrypted$') = 2 ]");
    }
    let network = json!({
        "networks": { "front": { "names": ["web"] }, "back": { "names": ["web"], "internal": true } },
        "ports": [
            { "published": 8080, "target": 80, "protocol": "tcp" },
            { "published": 8081, "target": 80, "protocol": "tcp", "address": "10.99.0.1" },
            { "published": 8082, "target": 80, "protocol": "tcp" },
        ],
    });
    let web = Replica::start(&cluster.machines[1], "shop-web@1", &network);
    Some(Site { cluster, neighbour, web })
}

#[test]
fn machines_with_a_public_interface_admit_only_what_the_manual_lists() {
    let Some(site) = start() else { return };
    isolation::check(&site);
    a_vpn_client_in_the_range_is_an_outside_host(&site);
    a_bridge_of_the_operator_carries_its_frames(&site);
    ports::one_source_port_reaches_a_replica_through_all_machines(&site);
    ports::a_program_keeps_its_port(&site);
    conntrack_is_set_up(&site);
    a_machine_routes_on_request(&site);
    a_machine_behind_nat_has_tunnels(&site);
}

fn a_vpn_client_in_the_range_is_an_outside_host(Site { neighbour, cluster, .. }: &Site) {
    let one = &cluster.machines[0];
    one.ask("ip route replace default via 192.0.2.254");
    inside(neighbour, || {
        run("ip addr add 10.212.134.200/32 dev public; ip route add 192.0.2.1 dev public src 10.212.134.200");
        assert_eq!(get("192.0.2.1:8080/cgi-bin/client").unwrap(), "10.212.134.200");
        let _program = listen(one, "0.0.0.0:9100");
        assert!(connects("192.0.2.1:9100", TIMEOUT));
        run("ip route del 192.0.2.1");
    });
    one.ask("ip route replace default via 10.99.0.254");
}

fn a_bridge_of_the_operator_carries_its_frames(Site { cluster, .. }: &Site) {
    let (machine, guests) = (&cluster.machines[2], [new_namespace(), new_namespace()]);
    machine.ask("ip link add guests up type bridge");
    for (guest, number) in guests.iter().zip(1..) {
        plug(guest, "eth0", machine, &format!("tap{number}"));
        machine.ask(&format!("ip link set tap{number} master guests"));
        inside(guest, || run(&format!("ip addr add 192.168.7.{number}/24 dev eth0")));
    }
    let _server = inside(&guests[0], || TcpListener::bind("0.0.0.0:80").unwrap());
    assert!(inside(&guests[1], || connects("192.168.7.1:80", TIMEOUT)));
}

fn conntrack_is_set_up(Site { cluster, .. }: &Site) {
    let machine = &cluster.machines[1];
    assert_eq!(machine.ask("cat /proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait"), "3600\n");
    let entries = machine.ask("cat /proc/net/nf_conntrack");
    assert!(entries.contains("dport=80 ") && !entries.contains("dport=2384 "), "{entries}");
    let checks =
        machine.ask(&format!("curl -sf --unix-socket {} localhost/v1/checks", proa_machine_api::SOCKET));
    let checks: proa_machine_api::status::Checks = serde_json::from_str(&checks).unwrap();
    assert!((1..checks.conntrack_limit).contains(&checks.conntrack_entries), "{checks:?}");
}

fn a_machine_routes_on_request(Site { cluster, neighbour, web }: &Site) {
    let (one, _server) = (&cluster.machines[0], TcpListener::bind("0.0.0.0:9100").unwrap());
    let _public_server = inside(neighbour, || TcpListener::bind("0.0.0.0:9100").unwrap());
    let inwards = |address: &str| inside(neighbour, || connects(address, SILENCE));
    let set = |parameter| format!("proactl config set --yes -m 00000001 {parameter}");
    expect(one, &set("firewall.forward=true"), 1, &["expected containers, all, or"]);

    one.ask(&set("firewall.forward=eth0"));
    wait_for("routing from the private network", || connects("192.0.2.254:9100", SILENCE).then_some(()));
    assert!(!inwards("10.99.0.254:9100"));
    one.ask(&set("firewall.forward=all"));
    wait_for("routing in both directions", || inwards("10.99.0.254:9100").then_some(()));
    assert!(!inwards(&format!("{}:80", web.address)));

    // The boot loader's parameters take precedence over `proactl config`.
    one.write(
        "/run/systemd/system/netd-firewall.service.d/test.conf",
        "[Service]\nExecStart=\nExecStart=/usr/bin/netd firewall --cluster-networks=\n",
    );
    one.ask("systemctl daemon-reload; systemctl restart netd-firewall");
    wait_for("the open port", || inwards("192.0.2.1:2387").then_some(()));
    one.wait_for("proactl doctor | grep 'broken-firewall.*cluster-ports has no effect'");
}

/// The machine's own rules stand in for a provider's 1:1 NAT.
fn a_machine_behind_nat_has_tunnels(Site { cluster, .. }: &Site) {
    let [one, two, three] = &cluster.machines[..] else { unreachable!() };
    for machine in [one, two] {
        machine.ask("ip route add 10.99.0.203 via 10.99.0.3");
    }
    three.ask(
        "nft 'add table ip provider
              add chain ip provider incoming { type filter hook prerouting priority -500; }
              add chain ip provider outgoing { type filter hook postrouting priority 500; }
              add rule ip provider incoming ip daddr 10.99.0.203 ip daddr set 10.99.0.3
              add rule ip provider outgoing oifname eth0 udp dport 2383-2384 ip saddr set 10.99.0.203'",
    );
    set_netd_variable(three, "FLEET_PUBLIC_IP=10.99.0.203");
    for machine in [two, three] {
        machine.wait_for("netd status | grep 10.99.0.203");
    }
    assert_eq!(get("10.99.0.3:8080").unwrap(), "shop-web@1");
}
