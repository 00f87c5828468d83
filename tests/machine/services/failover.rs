//! Stateless replicas leave a dead machine before its lease expires, and stay through network and store faults.

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use proa_test_support::{
    demo,
    etcd::{wait_for, wait_within},
    traffic,
    userland::{Cluster, Machine},
};

use super::{index_of, replicas};

/// Longer than the detection of a dead machine, and the start of its replacements.
const FAULT: Duration = Duration::from_secs(12);
const STORE_PAUSE: Duration = Duration::from_secs(5);

/// Deploys the service `app-web`, which publishes port 8080.
pub(super) fn deploy(machine: &Machine, count: usize, version: u32) {
    let compose = format!(
        "services:\n  web:\n    image: demo.proa.test/busybox\n    init: true\n    ports: ['8080:80']\n    \
         command: [sh, -c, 'echo {version} >/tmp/index.html; exec httpd -f -h /tmp']\n    \
         deploy: {{replicas: {count}, update_config: {{parallelism: {}, monitor: 1s}}}}\n",
        count.div_ceil(10)
    );
    machine.write("/app/compose.yaml", compose);
    machine.ask("fleetctl up --timeout 10m /app/compose.yaml");
}

/// The names of the replicas. A replacement has a new one.
fn units(machine: &Machine) -> String {
    machine.wait_for("fleetctl list-unit-files --no-legend --fields=unit | grep app-web")
}

/// The number of the service's containers that run on a machine.
pub(super) fn running(machine: &Machine) -> usize {
    let count = "systemctl list-units --no-legend --state=running 'app-web@*' | wc -l";
    machine.ask(count).trim().parse().unwrap()
}

fn filter(machine: &Machine, rule: &str) {
    machine.ask(&format!(
        "nft 'add table inet fault; add chain inet fault input {{ type filter hook input priority -10; }}; \
         add rule inet fault input {rule}'"
    ));
}

fn heal(cluster: &Cluster) {
    for machine in &cluster.machines {
        machine.ask("nft 'add table inet fault; delete table inet fault'");
    }
    cluster
        .machines
        .iter()
        .for_each(|it| drop(it.wait_for("netd status && ! netd status | grep unreachable")));
}

fn faults_move_nothing(cluster: &Cluster, pauses: usize) {
    let [first, second, third] = &cluster.machines[..] else { unreachable!() };
    let before = units(first);
    for (fault, victim, rule) in [
        ("a one-sided partition", second, "ip saddr 10.99.0.1 drop"),
        ("blocked tunnels", third, "udp dport { 2383, 2384 } drop"),
    ] {
        filter(victim, rule);
        first.wait_for(&format!("netd status | grep '{} .*unreachable'", victim.address()));
        sleep(FAULT);
        heal(cluster);
        assert_eq!(units(first), before, "{fault}");
    }
    let signal = |name: &str| {
        cluster.machines.iter().for_each(|it| drop(it.ask(&format!("systemctl kill --signal={name} etcd"))));
    };
    cluster.machines.iter().for_each(|it| filter(it, "iifname eth0 numgen random mod 100 < 5 drop"));
    for _ in 0..pauses {
        signal("STOP");
        sleep(STORE_PAUSE);
        signal("CONT");
        sleep(STORE_PAUSE * 2);
    }
    heal(cluster);
    assert_eq!(units(first), before, "packet loss and a pausing store");
    println!("no replica moved in {:?} of 5% packet loss", STORE_PAUSE * 3 * pauses as u32);
}

/// Returns a machine that is still on.
fn cut_power(cluster: &mut Cluster, victim: usize) -> &Machine {
    let is_scheduler = "journalctl -u fleetd -b | grep \"the cluster's scheduler\" | tail -1 | grep 'is now'";
    let was_scheduler = cluster.machines[victim].run(is_scheduler).status.success();
    let (start, others) = (Instant::now(), [(victim + 1) % 3, (victim + 2) % 3]);
    cluster.machines[victim].power_cut();
    let others = others.map(|index| &cluster.machines[index]);
    wait_for("the replacement", || (others.map(running).iter().sum::<usize>() == 3).then_some(()));
    println!(
        "a replacement ran {:.1?} after the power cut; scheduler lost: {was_scheduler}",
        start.elapsed()
    );
    others[0]
}

#[test]
fn only_a_dead_machine_loses_its_replicas_before_its_lease_expires() {
    let Some(mut cluster) = demo::start_cluster(3, "fleet.agent-ttl=10m") else { return };
    deploy(&cluster.machines[0], 3, 1);
    faults_move_nothing(&cluster, 1);

    cluster.machines[0].write("/plain.service", "[Service]\nExecStart=/bin/sleep infinity\n");
    cluster.machines[0].ask("fleetctl start /plain.service");
    let plain = "fleetctl list-unit-files --no-legend --fields=unit,target | grep plain | awk '{print $2}'";
    let victim = index_of(&cluster.machines[0].ask(plain));
    cluster.machines[(victim + 1) % 3].ask("systemd-run --unit=events fleetctl events --since 1h");
    cluster.machines[(victim + 1) % 3].wait_for("journalctl -u events | grep 'Started app-web@'");
    let survivor = cut_power(&mut cluster, victim);
    survivor.wait_for("journalctl -u events | grep 'app-web: .*machine .* is down'");
    survivor.wait_for("journalctl -u events | grep 'Started app-web@4'");
    survivor.ask("fleetctl events --since 1h --until 0s 2>&1 | grep 'journal of machine .*: it is down'");
    survivor.wait_for("[ $(fleetctl list-machines --no-legend | wc -l) = 3 ]");
    assert_eq!(index_of(&survivor.ask(plain)), victim, "a plain unit waits for the lease");

    cluster.machines[victim].boot(&cluster.place.network);
    wait_for_spread(&cluster);
}

fn wait_for_spread(cluster: &Cluster) {
    cluster.wait_until_ready();
    wait_for("one replica on each machine", || {
        // By itself, the scheduler waits until the machine has been stable for minutes.
        cluster.machines[0].run("fleetctl rebalance");
        let is_spread = cluster.machines.iter().all(|it| running(it) == 1);
        (is_spread && replicas(&cluster.machines[0], "app-web").len() == 3).then_some(())
    });
}

#[test]
#[ignore = "a benchmark"]
fn benchmark_of_the_time_until_a_replacement_runs() {
    let Some(mut cluster) = demo::start_cluster(3, "") else { return };
    deploy(&cluster.machines[0], 3, 1);
    for victim in [0, 1, 2].repeat(2) {
        cut_power(&mut cluster, victim);
        cluster.machines[victim].boot(&cluster.place.network);
        wait_for_spread(&cluster);
    }
}

#[test]
#[ignore = "takes eleven minutes"]
fn ten_minutes_of_packet_loss_and_store_pauses_move_no_replica() {
    let Some(cluster) = demo::start_cluster(3, "") else { return };
    deploy(&cluster.machines[0], 3, 1);
    faults_move_nothing(&cluster, 40);
}

#[test]
#[ignore = "takes ten minutes"]
fn a_hundred_services_regain_their_balance_without_a_failed_request() {
    let Some(cluster) = demo::start_cluster(3, "") else { return };
    let (first, ports) = (&cluster.machines[0], 8000..8100);
    let service = |port| {
        format!(
            "  web{port}: {{image: demo.proa.test/busybox, init: true, ports: ['{port}:80'], \
             command: [sh, -c, 'hostname >/tmp/index.html; exec httpd -f -h /tmp']}}\n"
        )
    };
    first.write("/app/compose.yaml", format!("services:\n{}", String::from_iter(ports.clone().map(service))));
    first.ask("fleetctl up --timeout 10m /app/compose.yaml");
    let count = "systemctl list-units --no-legend --state=running 'app-web*' | wc -l";
    let loads =
        || Vec::from_iter(cluster.machines.iter().map(|it| it.ask(count).trim().parse::<usize>().unwrap()));
    let (start, victim) = (Instant::now(), &cluster.machines[2]);
    victim.cut_link();
    sleep(Duration::from_secs(7));
    victim.restore_link();
    first.wait_for(
        "[ $(fleetctl ps -a app | grep -cw healthy) = 100 ] && [ $(fleetctl ps -a app | grep -c @) = 100 ]",
    );
    println!("{:?} after the failure: {:?}", start.elapsed(), loads());
    assert_eq!(loads()[2], 0);

    let addresses =
        Vec::from_iter(ports.map(|port| format!("{}:{port}", cluster.machines[port % 3].address())));
    traffic::without_failures("rebalancing", &Vec::from_iter(addresses.iter().map(String::as_str)), || {
        wait_within(Duration::from_mins(15) - start.elapsed(), "an even load", || {
            sleep(Duration::from_secs(5));
            loads().iter().all(|it| (27..=40).contains(it)).then_some(())
        });
    });
    println!("{:?} after the failure: {:?}", start.elapsed(), loads());
}
