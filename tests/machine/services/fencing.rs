//! A unit with `AtMostOnce=true` never runs on two machines, and a timer keeps its last run.

use std::time::{Duration, Instant};

use proa_test_support::userland::Cluster;

use super::{expect, index_of};

/// Logs the time ten times a second, and ignores SIGTERM. The machines share the host's clock.
const UNIT: &str = "[Service]\nRestart=always\nTimeoutStopSec=20s\n\
    ExecStart=/bin/sh -c 'trap \"\" TERM; while :; do cut -d\" \" -f1 /proc/uptime >>/var/beats; sleep 0.1; done'\n\
    [X-Fleet]\nAtMostOnce=true\n";

/// The machines in the order in which they ran the unit. An overlap makes them alternate.
fn turns(cluster: &Cluster) -> Vec<usize> {
    let mut beats = Vec::new();
    for (index, machine) in cluster.machines.iter().enumerate() {
        let text = machine.ask("touch /var/beats; cat /var/beats");
        beats.extend(text.lines().map(|time| (time.replace('.', "").parse::<u64>().unwrap(), index)));
    }
    beats.sort_unstable();
    beats.dedup_by_key(|(_, index)| *index);
    beats.into_iter().map(|(_, index)| index).collect()
}

/// Waits for the `count`th turn, and for `duration`. Returns the machine whose turn it is.
fn watch(cluster: &Cluster, count: usize, duration: Duration) -> usize {
    let started = Instant::now();
    loop {
        let turns = turns(cluster);
        assert!(turns.len() <= count, "the unit ran twice: {turns:?}");
        if turns.len() == count && started.elapsed() >= duration {
            return turns[count - 1];
        }
        assert!(started.elapsed() < duration + Duration::from_secs(120), "no failover: {turns:?}");
        std::thread::sleep(Duration::from_millis(500));
    }
}

fn never_twice(parameters: &str, fault: Duration) {
    let Some(cluster) = Cluster::start(3, parameters) else { return };
    cluster.machines[0].write("/once.service", UNIT);
    expect(&cluster.machines[0], "fleetctl start /once.service", 0, &["launched"]);
    let isolated = &cluster.machines[watch(&cluster, 1, Duration::ZERO)];
    isolated.cut_link();
    let hung = &cluster.machines[watch(&cluster, 2, fault)];
    isolated.ask("systemctl start once; ! systemctl is-active once");
    isolated.restore_link();
    isolated.wait_for("! systemctl is-active fleet-fence");

    // A restart of fleetd leaves the unit alone. Without its watchdog, the hang then lasts.
    let invocation = "systemctl show --property InvocationID once";
    let before = hung.ask(invocation);
    hung.write("/run/systemd/system/fleetd.service.d/hang.conf", "[Service]\nWatchdogSec=0\n");
    hung.ask("systemctl daemon-reload; systemctl restart fleetd; touch /tmp/restarted");
    hung.wait_for("[ /run/fleet/units/.fence/deadlines/once.service -nt /tmp/restarted ]");
    assert_eq!(hung.ask(invocation), before);
    hung.ask("systemctl kill --signal=STOP fleetd");
    let drained = &cluster.machines[watch(&cluster, 3, fault)];
    hung.ask("systemctl kill --signal=CONT fleetd");

    drained.write("/run/systemd/system/once.service.d/stop.conf", "[Service]\nTimeoutStopSec=4s\n");
    drained.ask("systemctl daemon-reload; fleetctl drain self");
    watch(&cluster, 4, Duration::ZERO);
    drained.wait_for("[ ! -e /run/fleet/units/once.service ]");
    watch(&cluster, 4, Duration::ZERO);
}

#[test]
fn a_partition_a_hung_fleetd_and_a_drain_never_run_a_unit_twice() {
    never_twice("fleet.agent-ttl=10s", Duration::ZERO);
}

#[test]
#[ignore = "takes five minutes"]
fn faults_of_two_minutes_never_run_a_unit_twice() {
    never_twice("", Duration::from_secs(120));
}

#[test]
fn a_timer_that_moves_neither_repeats_nor_loses_a_run() {
    let Some(cluster) = Cluster::start(2, "") else { return };
    let first = &cluster.machines[0];
    first.write("/job.service", "[Service]\nType=oneshot\nExecStart=/bin/sh -c 'echo >>/var/runs'\n");
    first.write(
        "/job.timer",
        "[Timer]\nOnCalendar=*-06-15 03:17\nPersistent=true\n[X-Fleet]\nMachineOf=job.service\n",
    );
    let runs =
        || cluster.machines.iter().map(|it| it.ask("touch /var/runs; cat /var/runs").len()).sum::<usize>();
    // The last run was years ago, on a machine that is gone. One of these machines has an even older stamp.
    first.ask(
        "fleetctl load /job.service /job.timer && etcdctl put /proa/fleet/timers/job.timer 1600000000000",
    );
    let home = index_of(&first.ask("fleetctl list-units --no-legend --fields machine"));
    let (from, to) = (&cluster.machines[home], &cluster.machines[1 - home]);
    to.ask("mkdir -p /var/lib/systemd/timers; touch -t 201901010000 /var/lib/systemd/timers/stamp-job.timer");
    first.ask("fleetctl start job.timer");
    from.wait_for("[ -s /var/runs ]");
    first.wait_for("[ $(etcdctl get --print-value-only /proa/fleet/timers/job.timer) != 1600000000000 ]");
    from.ask("fleetctl drain self");
    to.wait_for("systemctl show job.timer | grep NextElapseUSecRealtime=.*-06-15");
    let stamp = "stat -c %Y /var/lib/systemd/timers/stamp-job.timer";
    assert_eq!(to.ask(stamp), from.ask(stamp));
    assert_eq!(runs(), 1);
}
