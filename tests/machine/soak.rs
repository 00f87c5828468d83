//! Random deployments, backups and faults, while clients write to SQLite and to the store.
//!
//! `PROA_SOAK_MINUTES` sets the duration, and `PROA_SOAK_COMMAND` replaces the random commands.
//!
//! The daemons of the first machine are never restarted, so that a leak shows.
//! The test reads the whole store through the second machine: these responses grow with the data, and their memory
//! stays resident for 10 s.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use fastrand::Rng;
use proa_test_support::debian_image::Image;
use proa_test_support::prerequisites::skip;
use proa_test_support::{namespaces, operator::Operator, place::Enough, place::Place, userland::Machine};

use crate::{backups::setting, site::Site};

const EXAMPLE: &str = "docs/examples/sqlite";
const OVERRIDE: &str = "services:
  app: {image: notes, pull_policy: never, environment: [APP=0], deploy: {update_config: {monitor: 1s}}}
  web: {image: bb, pull_policy: never, init: true, command: httpd -f -h /www, ports: ['8080:80'],
    environment: [WEB=0], deploy: {replicas: 3, update_config: {monitor: 1s}}}
";
const PREVIEW: &str = "services:
  web: {image: bb, pull_policy: never, init: true, command: sleep 9999, deploy: {update_config: {monitor: 1s}}}
";
/// `$N` is the round's number, and `$TO` a machine.
const COMMANDS: [&str; 9] = [
    DEPLOY_WEB,
    DEPLOY_APP,
    "fleetctl rollback notes-web",
    "fleetctl scale notes-web=$((N % 5 + 1))",
    "fleetctl run --rm web true",
    "fleetctl up -p preview$N preview.yaml; fleetctl down preview$N",
    "fleetctl drain $TO",
    "proactl backup run",
    MOVE_VOLUME,
];
const DEPLOY_WEB: &str = "sed -i s/WEB=[0-9]*/WEB=$N/ compose.override.yaml; fleetctl up";
const DEPLOY_APP: &str = "sed -i s/APP=[0-9]*/APP=$N/ compose.override.yaml; fleetctl up";
const MOVE_VOLUME: &str = "proactl volume move -y notes-app --to $TO; proactl trash purge -y --all";
/// Each bounded history: the prefix of its keys, their maximum number, and a command that adds one.
const HISTORIES: [(&str, usize, &str); 3] = [
    ("/proa/fleet/versions/notes-web/", 10, DEPLOY_WEB),
    ("/proa/fleet/versions/notes-app/", 10, DEPLOY_APP),
    ("/proa/fleet/volume-work/", 20, MOVE_VOLUME),
];
/// Undoes what a command has left behind, or what a fault kept it from finishing.
const SETTLE: &str = "fleetctl uncordon 00000001 00000002 00000003
    for it in $(fleetctl list-services --no-legend | grep -o '^preview[0-9]*'); do fleetctl down $it; done
    fleetctl up --timeout 30s; curl -fsS -m 5 -d probe http://10.99.0.1:8000/; echo ' settled'";
const DAEMONS: [&str; 6] = ["etcd", "fleetd", "netd", "proad", "proad-worker", "locksmithd"];
const FAULT: Duration = Duration::from_secs(15);
/// Caches fill up for 20 minutes. A shorter run cannot tell that from a leak.
const GROWTH_MINUTES: u64 = 60;
/// An unused ciphertext is deleted within 20 minutes. How many are younger depends only on the recent commands.
const CIPHERTEXT_AGE: Duration = Duration::from_secs(25 * 60);
/// A command may fail during a fault, but must not hang.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
/// The store's client writes this many consecutive numbers under one prefix.
const BATCH: u64 = 500;
/// Besides the first batch, this many of the newest stay in the store.
const BATCHES_KEPT: u64 = 4;

/// A client that writes consecutive numbers, and records those that were acknowledged.
struct Writer {
    name: &'static str,
    /// Writes `$N`, which belongs to `$BATCH`, through the machine at `$AT`.
    write: &'static str,
    /// Prints all stored numbers, one per line.
    read: &'static str,
    acknowledged: Mutex<BTreeSet<u64>>,
}

impl Writer {
    fn run(&self, operator: &Operator, is_done: &AtomicBool) {
        for number in (0_u64..).take_while(|_| !is_done.load(Relaxed)) {
            let variables = format!("N={number} BATCH={} AT=10.99.0.{}", number / BATCH, number % 3 + 1);
            if operator.attempt(&format!("{variables}; {}", self.write)).0 {
                self.acknowledged.lock().unwrap().insert(number);
            }
            sleep(WRITE_INTERVAL);
        }
    }

    /// Returns the number of acknowledged writes.
    fn verify(&self, operator: &Operator) -> usize {
        let acknowledged = self.acknowledged.lock().unwrap().clone();
        let output = operator.wait_for(&format!("{}; echo complete", self.read), &["complete"]);
        let stored = BTreeSet::from_iter(output.lines().filter_map(|line| line.parse().ok()));
        let lost = Vec::from_iter(acknowledged.difference(&stored));
        assert!(lost.is_empty(), "{} has lost {lost:?}", self.name);
        acknowledged.len()
    }
}

/// Deletes the oldest batch of verified keys other than the first, once it is no longer among the newest.
/// That bounds the number of keys, but not the history. Returns the number of acknowledged writes deleted.
fn delete_old_batch(writer: &Writer, operator: &Operator) -> usize {
    let mut acknowledged = writer.acknowledged.lock().unwrap();
    let (Some(oldest), Some(newest)) = (acknowledged.range(BATCH..).next(), acknowledged.last()) else {
        return 0;
    };
    let (batch, before) = (oldest / BATCH, acknowledged.len());
    if batch + BATCHES_KEPT > newest / BATCH {
        return 0;
    }
    acknowledged.retain(|number| number / BATCH != batch);
    let deleted = before - acknowledged.len();
    drop(acknowledged);
    operator.wait_for(&format!("etcdctl del --prefix /soak/{batch}/ && echo deleted"), &["deleted"]);
    deleted
}

/// Runs a round's command. If it hangs, SIGKILL keeps it from cleaning up, so that its state can be shown.
fn run_command(operator: &Operator, script: &str) {
    let start = Instant::now();
    let (succeeded, text) = operator.attempt_within(COMMAND_TIMEOUT, "KILL", script);
    if !succeeded {
        println!("  failed: {}", text.lines().last().unwrap_or_default());
    }
    let show =
        "fleetctl list-services --replicas; fleetctl list-units; fleetctl events --since 6m --until 0s";
    assert!(start.elapsed() < COMMAND_TIMEOUT, "{script} hangs:\n{text}\n{}", operator.attempt(show).1);
}

/// Fills the bounded histories. The random commands can take most of an hour for that, which looks like a leak.
fn fill_histories(operator: &Operator) {
    for (prefix, limit, command) in HISTORIES {
        // One more than the limit, because the first move may find the volume in place.
        for round in 0..=limit {
            operator.run(&format!("N={} TO=0000000{}; {command}", 1_000_000 + round, round % 3 + 1));
        }
        let count = format!("etcdctl get --prefix --keys-only {prefix} | grep -c '/[0-9][0-9]*$'");
        operator.wait_for(&format!("echo \"has $({count}) keys\""), &[&format!("has {limit} keys")]);
    }
}

fn inject_fault(machines: &mut [Machine], place: &Place, random: &mut Rng) {
    let (any, other, daemon) = (random.usize(..3), random.usize(1..3), random.choice(DAEMONS).unwrap());
    sleep(Duration::from_millis(random.u64(..3000)));
    match random.u8(..8) {
        0 => {
            println!("  power cut of machine {}", other + 1);
            machines[other].power_cut();
            sleep(FAULT.mul_f64(random.f64()));
            machines[other].boot(&place.network);
        }
        1 => {
            println!("  partition of machine {}", any + 1);
            machines[any].cut_link();
            sleep(FAULT.mul_f64(random.f64()));
            machines[any].restore_link();
        }
        2 => {
            println!("  pause of {daemon} on machine {}", any + 1);
            machines[any].ask(&format!(
                "p=$(systemctl show --value --property MainPID {daemon}); kill -STOP $p; sleep 3; kill -CONT $p"
            ));
        }
        3 => {
            println!("  SIGKILL for {daemon} on machine {}", other + 1);
            machines[other].ask(&format!("systemctl kill --kill-whom=main --signal=KILL {daemon}"));
        }
        _ => {}
    }
}

/// Counts the store's keys, other than the writer's and recent ciphertexts.
fn count_keys(machine: &Machine, first_seen: &mut BTreeMap<String, Instant>) -> u64 {
    let keys = machine.wait_for("etcdctl get --prefix --keys-only /");
    let mut is_recent = |key: &str| {
        key.starts_with("/proa/secrets/proa/fleet/values/")
            && first_seen.entry(key.to_owned()).or_insert_with(Instant::now).elapsed() < CIPHERTEXT_AGE
    };
    keys.split_whitespace().filter(|key| !key.starts_with("/soak/") && !is_recent(key)).count() as u64
}

/// Each measurement, with its unit and the increase that counts as noise.
fn sample(machine: &Machine, keys: u64) -> Vec<((String, u64), u64)> {
    let number = |line: &str| machine.wait_for(line).trim().parse::<u64>().unwrap();
    let mut all = vec![(("store keys".to_owned(), 5), keys)];
    for daemon in DAEMONS {
        let process = format!("/proc/$(systemctl show --value --property MainPID {daemon})");
        let memory = format!("awk '/RssAnon/ {{ print $2 }}' {process}/status");
        all.push(((format!("{daemon} KiB"), 2048), number(&memory)));
        all.push(((format!("{daemon} descriptors"), 5), number(&format!("ls {process}/fd | wc -l"))));
    }
    all
}

/// Whether the median has risen by more than `noise` into both the third and the last quarter.
fn keeps_growing(medians: [u64; 4], noise: u64) -> bool {
    medians[1..].windows(2).all(|pair| pair[1] > pair[0] + noise)
}

fn medians_by_quarter(values: &[u64]) -> [u64; 4] {
    std::array::from_fn(|index| {
        let mut quarter = values[values.len() * index / 4..values.len() * (index + 1) / 4].to_vec();
        quarter.sort_unstable();
        quarter[quarter.len() / 2]
    })
}

#[test]
#[ignore = "long: make prove STAGES=services"]
fn no_write_is_lost() {
    soak(setting("PROA_SOAK_MINUTES", 10) as u64);
}

#[test]
#[ignore = "long: make soak"]
fn no_daemon_keeps_growing() {
    let minutes = setting("PROA_SOAK_MINUTES", GROWTH_MINUTES as usize) as u64;
    let Some(mut samples) = soak(minutes) else { return };
    if minutes < GROWTH_MINUTES {
        return skip(&format!("a run of {GROWTH_MINUTES} minutes; this one has checked only the writes"));
    }
    samples.retain(|(_, noise), values| keeps_growing(medians_by_quarter(values), *noise));
    assert!(samples.is_empty(), "these keep growing: {:?}", samples.keys());
}

/// Checks that no write is lost, and returns the values of each [`sample`]. `None` if it has not run in this process.
fn soak(minutes: u64) -> Option<BTreeMap<(String, u64), Vec<u64>>> {
    let (image, seed) = (Image::of_example(EXAMPLE), setting("PROA_SEED", 1) as u64);
    let mut site = Site::start_on_lossy_disks(3)?;
    println!("PROA_SEED={seed}");
    let Site { machines, operator, place, .. } = &mut site;
    let (operator, mut random) = (&*operator, Rng::with_seed(seed));
    machines.iter().for_each(|machine| image.import(machine, "notes"));
    machines.iter().for_each(|machine| drop(machine.ask("sync -f /var")));
    namespaces::run(&format!("cp {EXAMPLE}/* '{}'", operator.home.display()));
    operator.write("compose.override.yaml", OVERRIDE);
    operator.write("preview.yaml", PREVIEW);
    operator.write(".env", "IMAGE=notes\n");
    operator.run("proactl backup target set $M1:/srv/backups --keep-last 3; fleetctl up");
    if minutes >= GROWTH_MINUTES {
        fill_histories(operator);
    }
    let identify = format!("systemctl show --value --property MainPID {}", DAEMONS.join(" "));
    let processes = machines[0].ask(&identify);

    let writer = |name, write, read| Writer { name, write, read, acknowledged: Mutex::default() };
    let writers = [
        writer(
            "SQLite",
            "curl -fsS -m 2 -d $N http://$AT:8000/",
            "fleetctl exec notes-app python3 -c \"import sqlite3
for row in sqlite3.connect('/data/notes.db', timeout=30).execute('select * from notes'): print(row[1])\"",
        ),
        writer(
            "the store",
            "timeout 2 etcdctl put /soak/$BATCH/$N $N",
            "etcdctl --endpoints 10.99.0.2:2379 get --prefix --print-value-only /soak/",
        ),
    ];
    let (is_done, start, mut samples) =
        (AtomicBool::new(false), Instant::now(), BTreeMap::<_, Vec<_>>::new());
    let (mut ciphertexts, mut deleted) = (BTreeMap::new(), 0);
    scope(|threads| {
        let _stop = Enough(&is_done);
        for writer in &writers {
            threads.spawn(|| writer.run(operator, &is_done));
        }
        for round in (1..).take_while(|_| start.elapsed().as_secs() < minutes * 60) {
            let (command, to) = (random.choice(COMMANDS).unwrap(), random.u8(1..=3));
            let command = std::env::var("PROA_SOAK_COMMAND").unwrap_or_else(|_| command.to_owned());
            println!("{:.0?} N={round} TO={to} {command}", start.elapsed());
            scope(|threads| {
                threads.spawn(|| run_command(operator, &format!("N={round} TO=0000000{to}; {command}")));
                inject_fault(machines, place, &mut random);
            });
            operator.wait_until_healthy(3);
            operator.wait_for(SETTLE, &[" settled"]);
            for writer in &writers {
                writer.verify(operator);
            }
            deleted += delete_old_batch(&writers[1], operator);
            for (what, value) in sample(&machines[0], count_keys(&machines[1], &mut ciphertexts)) {
                samples.entry(what).or_default().push(value);
            }
        }
    });
    for (writer, deleted) in writers.iter().zip([0, deleted]) {
        let count = writer.verify(operator) + deleted;
        println!("{} has lost none of {count} acknowledged writes", writer.name);
        assert!(count as u64 > minutes * 30, "most writes have failed");
    }
    operator.run("proactl backup run; proactl backup check");
    let kinds = "etcdctl get --prefix --keys-only / | cut -d/ -f 2-4 | grep -v '^soak\\|^$' | uniq -c";
    println!("{}", machines[0].ask(kinds));
    samples.iter().for_each(|((name, _), values)| println!("{name}: {:?}", medians_by_quarter(values)));
    assert_eq!(machines[0].ask(&identify), processes, "a daemon of the first machine has restarted");
    Some(samples)
}
