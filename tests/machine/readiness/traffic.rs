//! The traffic and names of a service whose replica is ready while its machine has the file `/var/log/primary`.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use proa_test_support::etcd::wait_for;
use proa_test_support::userland::{Cluster, Machine};

use super::{BASE, ready_machine};
use crate::services::expect;

/// Port 81 sends the machine's number, and then echoes.
const SERVER: &str = "command: [nc, -ll, -p, '81', -e, cat, /log/number, '-'], ports: ['81:81']";
const READINESS: &str = "readiness: {test: test -e /log/primary, interval: 200ms}";

fn deploy(cluster: &Cluster, keys: &str) {
    for (number, machine) in (1..).zip(&cluster.machines) {
        machine.import_busybox("bb");
        machine.write("/var/log/number", format!("{number}"));
    }
    let file = format!("services: {{db: {{<<: {{{BASE}}}, {SERVER}, {keys}}}}}\nvolumes: {{data: }}");
    cluster.machines[0].write("/shop/compose.yaml", file);
    expect(&cluster.machines[0], "fleetctl up /shop", 0, &["shop-db: running"]);
}

/// A connection to a machine's published port, and the number of the machine that serves it.
fn connect(machine: &Machine) -> io::Result<(TcpStream, u8)> {
    let address = format!("{}:81", machine.address()).parse().unwrap();
    let (mut stream, mut number) = (TcpStream::connect_timeout(&address, Duration::from_secs(2))?, [0]);
    stream.set_read_timeout(Some(Duration::from_secs(20)))?;
    stream.read_exact(&mut number)?;
    Ok((stream, number[0] - b'0'))
}

fn is_refused(machine: &Machine) -> bool {
    connect(machine).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}

/// Makes one machine's replica the only ready one, and waits until every machine sends all connections there.
fn switch_to(cluster: &Cluster, number: u8) {
    let started = Instant::now();
    for (own, machine) in (1..).zip(&cluster.machines) {
        machine.ask(if own == number { "touch /var/log/primary" } else { "rm -f /var/log/primary" });
    }
    let has_switched = |machine| (0..3).all(|_| connect(machine).is_ok_and(|(_, served)| served == number));
    wait_for("the switchover", || cluster.machines.iter().all(has_switched).then_some(()));
    println!("traffic moved to machine {number} in {:.2?}", started.elapsed());
}

/// The client sends nothing, as if it waited for a response.
#[track_caller]
fn assert_is_reset(mut stream: TcpStream) {
    assert_eq!(stream.read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
}

fn in_replica(script: &str) -> String {
    format!("podman exec $(podman ps -q) sh -ec '{script}'")
}

/// The addresses of the three replicas, as a machine's replica resolves them.
fn addresses(machine: &Machine) -> String {
    let script = "for name in db-1 db-2 shop-db-3; do nslookup -type=a $name | grep \"^Address: \"; done";
    machine.wait_for(&in_replica(script))
}

#[test]
fn traffic_follows_the_ready_replica_even_without_a_quorum() {
    let Some(mut cluster) = Cluster::start(3, "") else { return };
    deploy(
        &cluster,
        &format!(
            "scale: 3, volumes: ['/var/log:/log', 'data:/data'], x-proa: {{stateful: true, {READINESS}}}"
        ),
    );
    let first = &cluster.machines[0];
    first.wait_for("[ $(fleetctl list-services --replicas | grep -c 'healthy, not ready') = 3 ]");
    assert!(cluster.machines.iter().all(is_refused));
    expect(first, &in_replica("wget -T 2 db:81"), 1, &["refused"]);
    expect(first, "curl -m 2 $(netd status | awk '/shop-db@1/ { print $3 }'):81", 7, &[]);
    let before = addresses(first);
    let served = first.ask(&in_replica("for slot in 1 2 3; do nc db-$slot 81 </dev/null; done"));
    assert!(["1", "2", "3"].iter().all(|number| served.contains(number)), "{served}");

    switch_to(&cluster, 2);
    assert_eq!(ready_machine(first, "shop-db"), 1);
    assert_eq!(first.ask(&in_replica("nc db 81 </dev/null")), "2");
    let (idle, _) = connect(first).unwrap();
    switch_to(&cluster, 3);
    assert_is_reset(idle);

    let (mut kept, _) = connect(first).unwrap();
    cluster.machines[1..].iter().for_each(|it| drop(it.ask("systemctl stop etcd")));
    first.ask("! etcdctl --command-timeout 3s put key value");
    kept.write_all(b"x").and_then(|()| kept.read_exact(&mut [0])).unwrap();
    switch_to(&cluster, 2);
    assert_is_reset(kept);

    let (idle, _) = connect(first).unwrap();
    cluster.machines[1].power_cut();
    let (first, started) = (&cluster.machines[0], Instant::now());
    assert_is_reset(idle);
    println!("the connection to a lost machine was reset after {:.2?}", started.elapsed());
    assert!(is_refused(first));

    cluster.machines[0].power_cut();
    cluster.machines[0].boot(&cluster.place.network);
    let first = &cluster.machines[0];
    assert_eq!(addresses(first), before, "after a reboot without a quorum");
    assert!(is_refused(first));
}
