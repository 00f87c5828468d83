//! Many complete machines with three members of the store. `PROA_MACHINES` sets their number.

use std::{
    fs,
    thread::sleep,
    time::{Duration, Instant},
};

use proa_test_support::{
    demo, traffic,
    userland::{Cluster, Machine},
};

use super::failover::{deploy, running};
use crate::backups::setting;

const DAEMONS: [&str; 6] = ["etcd", "fleetd", "netd", "proad", "locksmithd", "update_engine"];
const IDLE: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(300);

fn timed<T>(what: &str, work: impl FnOnce() -> T) -> T {
    let (start, result) = (Instant::now(), work());
    println!("{what}: {:.1?}", start.elapsed());
    result
}

fn wait_until(what: &str, condition: impl FnMut() -> bool) {
    proa_test_support::wait::until(TIMEOUT, Duration::from_secs(1), what, condition);
}

/// The CPU seconds and the private MiB of a daemon; `None` if it does not run.
fn usage(machine: &Machine, daemon: &str) -> Option<(f64, f64)> {
    let pid = machine.ask(&format!("systemctl show --value --property MainPID {daemon}"));
    let process = machine.host_path(&format!("/proc/{}", pid.trim()));
    let number = |text: &str| text.split_whitespace().next()?.parse::<f64>().ok();
    let threads = fs::read_dir(process.join("task")).ok()?.flatten();
    let cpu_ns: f64 =
        threads.filter_map(|it| number(&fs::read_to_string(it.path().join("schedstat")).ok()?)).sum();
    let private_kib = number(fs::read_to_string(process.join("status")).ok()?.split_once("RssAnon:")?.1)?;
    Some((cpu_ns / 1e9, private_kib / 1024.0))
}

fn sent_packets(machine: &Machine) -> f64 {
    machine.ask("cat /sys/class/net/eth0/statistics/tx_packets").trim().parse().unwrap()
}

/// Prints the idle cost of a machine, and returns the packets that it sends per second.
fn measure_idle(label: &str, machine: &Machine) -> f64 {
    let (before, packets, start) =
        (DAEMONS.map(|it| usage(machine, it)), sent_packets(machine), Instant::now());
    sleep(IDLE);
    let rate = (sent_packets(machine) - packets) / start.elapsed().as_secs_f64();
    println!("idle {label}: {rate:.0} packets per second");
    for (daemon, before) in DAEMONS.into_iter().zip(before) {
        if let Some(((before_s, _), (cpu_s, mib))) = before.zip(usage(machine, daemon)) {
            let percent = (cpu_s - before_s) * 100.0 / start.elapsed().as_secs_f64();
            println!("  {daemon}: {percent:.2}% of a core, {mib:.1} MiB");
        }
    }
    rate
}

fn is_member(machine: &Machine) -> bool {
    machine.ask("etcdctl member list").contains(&format!("//{}:", machine.address()))
}

fn assert_all_serve(cluster: &Cluster, version: &str) {
    for machine in &cluster.machines {
        let page = traffic::get(&format!("{}:8080", machine.address())).unwrap();
        assert!(page.trim_end().ends_with(version), "{}: {page}", machine.address());
    }
}

#[test]
#[ignore = "needs 10 GiB of memory, and net.ipv4.neigh.default.gc_thresh3 above the square of the machines"]
fn the_machines_run_two_replicas_each_roll_them_and_lose_a_tenth() {
    let count = setting("PROA_MACHINES", 50);
    let start = Instant::now();
    let Some(mut cluster) = demo::start_cluster(count, "etcd.discovery=lan://test?size=3") else { return };
    println!("{count} machines form a cluster: {:.1?}", start.elapsed());
    cluster.machines.sort_by_cached_key(|it| !is_member(it));
    assert_eq!(cluster.machines.iter().filter(|it| is_member(it)).count(), 3);

    timed(&format!("{} replicas start", 2 * count), || deploy(&cluster.machines[0], 2 * count, 1));
    assert_all_serve(&cluster, "1");
    timed("they are replaced, a tenth at a time", || deploy(&cluster.machines[0], 2 * count, 2));
    assert_all_serve(&cluster, "2");
    for machine in &cluster.machines {
        machine.ask("! journalctl -u netd | grep 'timed out waiting'");
    }
    measure_idle("member", &cluster.machines[0]);
    assert!(measure_idle("other machine", &cluster.machines[count - 1]) <= 100.0);

    let mut dead = cluster.machines.split_off(count - count.div_ceil(10));
    let (first, lost) = (&cluster.machines[0], dead.len());
    let has_noticed = format!("[ $(netd status | grep -c '/24 .*unreachable') = {lost} ]");
    dead.iter().for_each(Machine::cut_link);
    timed(&format!("the replicas of {lost} dead machines run again"), || {
        timed("they leave one machine's rotation", || first.wait_for(&has_noticed));
        dead.clear();
        wait_until("all replicas run", || cluster.machines.iter().map(running).sum::<usize>() == 2 * count);
    });
    cluster.machines.iter().for_each(|machine| drop(machine.ask(&has_noticed)));
    assert_all_serve(&cluster, "2");
}
