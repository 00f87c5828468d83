//! The PostgreSQL example through deployments, reboots and failures.

use std::fs;
use std::process::Command;
use std::time::Duration;

use proa_test_support::page::script;
use proa_test_support::prerequisites::{as_root_in_namespaces, has_image};
use proa_test_support::userland::{Cluster, Machine};
use proa_test_support::{debian_image::Image, etcd::wait_for, place::Place};

use super::postgres::{Database, EXAMPLE, Machines, UP};

type Postgres = Database<Cluster>;

impl Machines for Cluster {
    fn command(&self, index: usize, line: &str) -> Command {
        self.machines[index].command(line)
    }
}

fn start() -> Option<Postgres> {
    let image = has_image().then(|| Image::of_example(EXAMPLE))?;
    let place = as_root_in_namespaces().then(|| Place::new(4))?;
    Some(Database::deploy(Cluster::start_in(place, 3, "update.lock-interval=2s"), image, ""))
}

fn deploy(database: &mut Postgres) -> Option<usize> {
    let (primary, _) = database.primary();
    let output = database.run(&format!("echo '#' >>/srv/postgres/patroni.yml; {UP}"));
    let last = output.lines().rfind(|it| it.contains("stopping"));
    assert!(last.is_some_and(|it| it.contains(&primary)), "the primary {primary} must be updated last");
    None
}

/// When a machine's replica first began to stop after `since`, and when it was healthy again, in Unix time.
fn downtime(database: &Postgres, index: usize, since: &str) -> (f64, f64) {
    let journal = format!("journalctl -o short-unix --since @{since} | grep ' postgres-db@'");
    let times = "/running pre_stop hook/ && !down { down = $1 } /container is healthy/ && down { print down, $1; exit }";
    let line = database.wait_for(index, &format!("{journal} | awk '{times}' | grep ."));
    let (down, up) = line.trim().split_once(' ').unwrap();
    (down.parse().unwrap(), up.parse().unwrap())
}

/// Asks for the reboots at the same time, and boots each machine once it is off. A machine releases the lock before
/// its replica is healthy, and the next one must wait for that.
pub(super) fn reboot(database: &mut Postgres, indexes: &[usize]) -> Option<usize> {
    let since = database.run("date +%s");
    for index in indexes {
        database.wait_for(*index, "systemd-run locksmithctl reboot");
    }
    let mut waiting = indexes.to_vec();
    while !waiting.is_empty() {
        let Cluster { machines, place } = &mut database.machines;
        let has_left = |index: &usize| !machines[*index].run("systemctl is-active fleetd").status.success();
        let index = waiting.remove(wait_for("a reboot", || {
            std::thread::sleep(Duration::from_millis(500));
            waiting.iter().position(has_left)
        }));
        machines[index].wait_until_off();
        machines[index].boot(&place.network);
        // locksmithd releases the lock after the boot health check, which needs a slot.
        database.wait_for(index, "systemctl is-active fleetd && locksmithctl unlock $(cat /etc/machine-id)");
    }
    // All three are healthy too briefly between two reboots for a poll to see it.
    let mut downtimes: Vec<_> = indexes.iter().map(|it| downtime(database, *it, since.trim())).collect();
    downtimes.sort_by(|a, b| a.0.total_cmp(&b.0));
    assert!(downtimes.windows(2).all(|it| it[0].1 < it[1].0), "two replicas were down: {downtimes:?}");
    None
}

/// Waits until a machine other than the primary's commits again.
fn wait_for_failover(database: &Postgres, failed: usize) {
    database.wait_for_commits_on(*database.members.iter().find(|it| **it != failed).unwrap());
}

fn cut_power(database: &mut Postgres) -> Option<usize> {
    let (_, index) = database.primary();
    database.machines.machines[index].power_cut();
    wait_for_failover(database, index);
    let Cluster { machines, place } = &mut database.machines;
    machines[index].boot(&place.network);
    database.wait_for_commits_on(index);
    None
}

fn cut_link(database: &mut Postgres) -> Option<usize> {
    let (_, index) = database.primary();
    database.machines.machines[index].cut_link();
    wait_for_failover(database, index);
    database.machines.machines[index].restore_link();
    database.wait_for_commits_on(index);
    Some(index)
}

fn lose_quorum(database: &mut Postgres) -> Option<usize> {
    let machines = &database.machines.machines;
    machines[1..].iter().for_each(|it| drop(it.ask("systemctl stop etcd")));
    machines[0].ask("! etcdctl --command-timeout=3s put probe 1");
    std::thread::sleep(Duration::from_secs(120));
    machines[1..].iter().for_each(|it| drop(it.ask("systemctl start --no-block etcd")));
    machines[0].wait_for("etcdctl put probe 1");
    // Long enough for a lease that was not renewed to expire.
    (0..5).for_each(|_| database.members.iter().for_each(|it| database.wait_for_commits_on(*it)));
    None
}

fn destroy_and_replace(database: &mut Postgres) -> Option<usize> {
    let (replica, index) = database.primary();
    database.machines.machines[index].power_cut();
    wait_for_failover(database, index);
    let read = |name: &str| {
        fs::read_to_string(database.machines.place.path(&format!("machine{}/{name}", index + 1))).unwrap()
    };
    let (log, parameters, key) = (read("disk/var/log/committed"), read("cmdline"), read("key"));
    database.remember(&log);
    database.members.retain(|it| *it != index);
    let Cluster { machines, place } = &mut database.machines;
    machines.push(Machine::start(&place.network, 4, &place.path(""), parameters.trim(), Some(&key)));
    database.wait_for(3, "systemctl is-active docker");
    database.prepare(&[3]);
    database.members.push(3);
    database.wait_for(
        database.members[0],
        &format!("fleetctl list-services | grep 'fleetctl replace {replica}'"),
    );
    let machine = format!("0000000{} --yes", index + 1);
    database.run(&script(
        "docs/databases.md",
        "fleetctl replace",
        &[("postgres-db-2", &replica), ("MACHINE", &machine)],
    ));
    None
}

#[test]
fn postgresql_loses_no_commit_in_a_deployment_a_reboot_and_a_power_cut() {
    let Some(database) = &mut start() else { return };
    database.measure("deploy", deploy);
    database.measure("reboot of the primary's machine", |it| reboot(it, &[it.primary().1]));
    database.measure("the primary's machine loses power", cut_power);
}

#[test]
#[ignore = "benchmark: make bench STAGES=databases"]
fn postgresql_pauses_only_briefly_in_every_event() {
    let Some(database) = &mut start() else { return };
    database.run(&script("docs/databases.md", "patronictl list", &[]));
    let pauses = [
        (database.measure("deploy", deploy), 5.0),
        (database.measure("reboot of each machine in turn", |it| reboot(it, &[0, 1, 2])), 4.0),
        (database.measure("the primary's machine loses power", cut_power), 30.0),
        (database.measure("the primary's machine is cut off", cut_link), 30.0),
        (database.measure("the store has no quorum for 2 minutes", lose_quorum), 5.0),
        (database.measure("the primary's machine is destroyed and replaced", destroy_and_replace), 30.0),
    ];
    assert!(pauses.iter().all(|(pause_s, limit_s)| pause_s <= limit_s), "{pauses:?}");
}
