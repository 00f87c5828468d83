//! A machine that cannot serve repairs itself or gives up its traffic.

use std::{
    io::{BufReader, ErrorKind, Read, Write},
    net::TcpStream,
    thread::sleep,
    time::{Duration, Instant},
};

use proa_test_support::{
    demo,
    etcd::wait_for,
    traffic,
    userland::{Cluster, Machine},
};

use super::{
    deploy,
    failover::{ADDRESSES, holder, holders},
    server::read_head,
    wait_for_pages,
};

const SETTINGS: &str = "network.floating-ip=10.99.0.100 network.health-listen=0.0.0.0:2389 network.shutdown-delay=6s \
     network.proxy-protocol=10.99.0.253";
const BREAK_PROXY: &str = "chmod 0 /run/netd/proxy/haproxy.cfg; systemctl kill --signal=KILL netd-proxy";
const REPAIR_PROXY: &str = "chmod 644 /run/netd/proxy/haproxy.cfg; systemctl restart netd-proxy";
const UNBLOCK: &str = "nft delete table ip fault";

fn block(matches: &[&str]) -> String {
    let rules: String =
        matches.iter().map(|it| format!("; add rule ip fault input iif eth0 {it} drop")).collect();
    format!(
        "nft 'add table ip fault; add chain ip fault input {{ type filter hook input priority -300; }}{rules}'"
    )
}

fn wait_for_health(machine: &Machine, want: &str) {
    machine.wait_for(&format!(
        "curl -sS -m 5 -w '%{{http_code}}' {}:2389/health | xargs | grep '{want}'",
        machine.address()
    ));
}

fn wait_until_all_pass(cluster: &Cluster) {
    cluster.machines.iter().for_each(|machine| drop(machine.wait_for("grep -v true /run/netd/health.json")));
    cluster.machines.iter().for_each(|machine| wait_for_health(machine, "ok 200"));
}

fn wait_for_finding(machine: &Machine, finding: &str) {
    machine.wait_for(&format!("proactl doctor | grep '{finding}'"));
}

fn wait_for_successor(cluster: &Cluster, old: usize) {
    wait_for("the next holder", || (holder(cluster) != old).then_some(()));
    // A request can still reach the old holder, which never responds. Its timeout is no part of the recovery.
    let get = |address: &str| {
        let stream = traffic::connect(address)?;
        stream.set_read_timeout(Some(Duration::from_secs(1)))?;
        traffic::get_on(stream)
    };
    ADDRESSES.iter().for_each(|address| drop(wait_for(address, || get(address).ok())));
}

/// Injects a fault, and measures the time until `recover` returns.
fn recovers(machine: &Machine, bound: Option<Duration>, fault: &str, recover: impl FnOnce()) {
    machine.ask(fault);
    let start = Instant::now();
    recover();
    println!("{:.2?} to recover from: {fault}", start.elapsed());
    assert!(bound.is_none_or(|bound| start.elapsed() < bound));
}

pub(super) fn start() -> Option<Cluster> {
    let cluster = demo::start_cluster(3, SETTINGS)?;
    wait_until_all_pass(&cluster);
    deploy(&cluster.machines[0], "");
    wait_for_pages(ADDRESSES);
    Some(cluster)
}

#[test]
fn traffic_avoids_a_machine_that_cannot_serve() {
    let Some(mut cluster) = start() else { return };
    frozen_daemons_are_restarted(&cluster, None);
    the_address_leaves_a_broken_proxy_unless_all_are_broken(&cluster, None);
    the_address_leaves_a_broken_tunnel(&cluster, None);
    keep_alive_clients_follow_a_handover(&cluster);
    the_address_leaves_a_machine_that_misses_a_change(&cluster);
    clients_of_a_lost_machine_are_reset(&cluster);

    let machine = &mut cluster.machines[0];
    machine.run("systemctl reboot");
    wait_for("a failing health check", || {
        let mut stream = traffic::connect("10.99.0.1:2389").unwrap();
        stream.write_all(b"GET /health HTTP/1.0\r\n\r\n").unwrap();
        read_head(&mut BufReader::new(stream)).starts_with("HTTP/1.1 503").then_some(())
    });
    traffic::connect("10.99.0.1:80").expect("the proxy outlasts the health check");
    machine.wait_until_off();
}

#[test]
#[ignore = "measures speed: make prove"]
fn requests_succeed_within_10_s_of_a_fault_on_the_holder() {
    let Some(cluster) = start() else { return };
    let bound = Some(Duration::from_secs(10));
    frozen_daemons_are_restarted(&cluster, bound);
    the_address_leaves_a_broken_proxy_unless_all_are_broken(&cluster, bound);
    (0..3).for_each(|_| the_address_leaves_a_broken_tunnel(&cluster, bound));
}

#[test]
#[ignore = "measures speed: make prove"]
fn traffic_avoids_a_holder_that_loses_half_of_its_packets() {
    let Some(cluster) = start() else { return };
    let machine = &cluster.machines[holder(&cluster)];
    machine.ask(
        "nft 'add table netdev fault; add chain netdev fault input { type filter hook ingress device eth0 priority 0; }; \
         add rule netdev fault input numgen random mod 100 < 50 drop'",
    );
    sleep(Duration::from_secs(10));
    let ((), samples) = traffic::record(ADDRESSES, || sleep(Duration::from_secs(30)));
    let failed =
        samples.iter().filter(|it| it.result.is_err() || it.latency > Duration::from_secs(2)).count();
    println!("{failed} of {} requests failed or took more than 2 s", samples.len());
    assert!(failed * 100 <= samples.len());
    machine.ask("nft delete table netdev fault");
    wait_for_finding(machine, "unreliable-machine");
    machine.wait_for("proactl status | grep -w unreliable");
    wait_until_all_pass(&cluster);
}

fn frozen_daemons_are_restarted(cluster: &Cluster, bound: Option<Duration>) {
    let machine = &cluster.machines[holder(cluster)];
    recovers(machine, bound, "systemctl kill --signal=STOP netd-proxy", || {
        machine.wait_for("curl -fsS -m 1 -H Host:shop.test localhost");
        wait_for_pages(ADDRESSES);
    });
    recovers(machine, bound, "systemctl freeze netd-dns", || {
        machine.wait_for("timeout 1 busybox nslookup -type=a web 127.0.0.1:2386 2>&1 | grep REFUSED");
    });
    wait_for_finding(machine, "hung-daemon.: netd-proxy on");
    wait_for_finding(machine, "hung-daemon.: netd-dns on");
    wait_until_all_pass(cluster);
}

fn the_address_leaves_a_broken_proxy_unless_all_are_broken(cluster: &Cluster, bound: Option<Duration>) {
    let old = holder(cluster);
    let machine = &cluster.machines[old];
    recovers(machine, bound, BREAK_PROXY, || wait_for_successor(cluster, old));
    wait_for_health(machine, "the proxy does not respond 503");
    wait_for_finding(machine, "cannot-serve.*the proxy does not respond");

    let others = cluster.machines.iter().enumerate().filter(|(index, _)| *index != old);
    others.for_each(|(_, machine)| drop(machine.ask(BREAK_PROXY)));
    for machine in &cluster.machines {
        machine.wait_for("netd status | grep 'cannot serve traffic'");
    }
    wait_for_health(machine, "ok 200");
    holder(cluster);
    wait_for_pages(&ADDRESSES[..1]);
    cluster.machines.iter().for_each(|machine| drop(machine.ask(REPAIR_PROXY)));
    wait_until_all_pass(cluster);
}

fn the_address_leaves_a_broken_tunnel(cluster: &Cluster, bound: Option<Duration>) {
    let old = holder(cluster);
    let machine = &cluster.machines[old];
    recovers(machine, bound, &block(&["udp dport 2383-2384"]), || wait_for_successor(cluster, old));
    wait_for_health(machine, "reachable 503");
    wait_for_finding(machine, "broken-overlay");
    machine.ask(UNBLOCK);
    wait_until_all_pass(cluster);
    cluster.machines.iter().for_each(|machine| drop(machine.wait_for("! netd status | grep unreachable")));
}

fn keep_alive_clients_follow_a_handover(cluster: &Cluster) {
    let is_closed = |mut stream: &TcpStream| {
        stream.write_all(b"HEAD / HTTP/1.1\r\nHost: shop.test\r\n\r\n").unwrap();
        let head = read_head(&mut BufReader::new(stream));
        assert!(head.starts_with("HTTP/1.1 200"), "{head}");
        head.contains("connection: close")
    };
    let old = &cluster.machines[holder(cluster)];
    let [floating, direct] =
        [ADDRESSES[1], &format!("{}:80", old.address())].map(|it| traffic::connect(it).unwrap());
    assert!(!is_closed(&floating));
    old.ask("netd handover");
    wait_for("the end of the connection", || is_closed(&floating).then_some(()));
    assert!(!is_closed(&direct));
}

fn the_address_leaves_a_machine_that_misses_a_change(cluster: &Cluster) {
    let old = holder(cluster);
    let (machine, other) = (&cluster.machines[old], &cluster.machines[(old + 1) % 3]);
    machine.ask(&block(&["tcp dport { 2379, 2380 }", "tcp sport { 2379, 2380 }"]));
    // A replica that starts on another machine asks all machines for a confirmation.
    other.wait_for("etcdctl put /probe 1");
    other.ask("systemd-run --unit probe netd register probe@1.service");
    wait_for_health(machine, "missed changes in the store 503");
    wait_for_successor(cluster, old);
    machine.ask(UNBLOCK);
    other.ask("systemctl stop probe; netd unregister probe@1.service");
    wait_until_all_pass(cluster);
}

fn clients_of_a_lost_machine_are_reset(cluster: &Cluster) {
    let has_replica = |machine: &&Machine| machine.run("docker ps | grep shop-web").status.success();
    let victim = cluster.machines[1..].iter().find(has_replica).unwrap();
    // Round robin leads these to both replicas.
    let open = [(); 2].map(|()| traffic::connect("10.99.0.1:8080").unwrap());
    victim.cut_link();
    open.iter().for_each(|stream| stream.set_nonblocking(true).unwrap());
    let is_reset = |mut stream: &TcpStream| {
        stream.read(&mut [0]).is_err_and(|it| it.kind() == ErrorKind::ConnectionReset)
    };
    wait_for("a reset", || open.iter().any(is_reset).then_some(()));
    victim.restore_link();
    wait_for("one holder", || (holders(cluster).len() == 1).then_some(()));
}
