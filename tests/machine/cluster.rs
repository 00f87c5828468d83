//! The main journey, on the image that users get: three machines boot, find each other,
//! serve a page from a container, lose the machine that does, and get it back, while the
//! store takes writes.
//!
//! `PROA_IMAGE_DIR` names the folder of the image (build), `PROA_BIN` the binary whose
//! fleetctl is used (the one of this test's build).

use proa_etcd_client::{
    Client, Timeouts,
    api::etcdserverpb::{PutRequest, RangeRequest},
    prefix_range,
};
use proa_qemu::{Image, Outside, machine::CONTAINERS_MEMORY_MIB};
use proa_test_support::{emulated::Emulated, prerequisites::has_image};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{Read, Write as _},
    net::TcpStream,
    path::Path,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

/// The promise: three machines are listed this soon after power-on, emulated on 2 cores.
const LISTED_WITHIN: Duration = Duration::from_secs(90);

/// The longest that the store may refuse writes when a machine dies: an election under
/// emulation (3 to 6 s) and a client's request that runs into its deadline before it.
const LONGEST_GAP: Duration = Duration::from_secs(30);

const UNIT: &str = "page.service";

fn boot() -> Emulated {
    let parameters = "etcd.nonsense=1 update.nonsense=1";
    Emulated::new(tempfile::tempdir().unwrap(), 3, parameters, Outside::Closed)
        .power_on(Some(CONTAINERS_MEMORY_MIB))
}

fn wait_for_three(bench: &Emulated, machine: usize) {
    let fleet = bench.fleet(machine);
    bench.wait_for("three machines listed", || match fleet.machines()? {
        lines if lines.len() == 3 => Ok(()),
        lines => Err(format!("listed: {lines:?}")),
    });
}

/// Waits until the unit runs on a machine other than `not`, and returns that one.
fn wait_for_unit(bench: &Emulated, ask: usize, not: Option<usize>) -> usize {
    let fleet = bench.fleet(ask);
    bench.wait_for("the unit runs", || {
        let line = fleet.unit(UNIT)?.ok_or("not listed")?;
        let words: Vec<_> = line.split_whitespace().collect();
        let [_, machine, "active", "running"] = words[..] else { return Err(line) };
        let number = bench.number_of(&machine[..8]);
        if Some(number) == not { Err(line) } else { Ok(number) }
    })
}

/// What Debian's etcdctl prints about one machine's member.
fn etcdctl(bench: &Emulated, machine: usize, arguments: &[&str]) -> Result<String, String> {
    let endpoint = format!("--endpoints=127.0.0.1:{}", bench.cluster.machines[machine].etcd_port());
    let mut command = Command::new("/usr/bin/etcdctl");
    command.env_clear().env("ETCDCTL_API", "3").arg(endpoint).args(arguments);
    let output = command.output().expect("the package etcd-client is installed");
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout).unwrap()),
        false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
    }
}

/// The three lines of `member list`, in a fixed order, once every member has told its
/// name: it does so when it serves, which may be after its fleetd is listed.
fn members(bench: &Emulated, machine: usize) -> BTreeSet<String> {
    bench.wait_for("three started members", || {
        let list = etcdctl(bench, machine, &["member", "list"])?;
        let members: BTreeSet<_> = list.lines().map(str::to_owned).collect();
        let started = members.iter().filter(|member| member.contains(", started,")).count();
        if (members.len(), started) == (3, 3) { Ok(members) } else { Err(list) }
    })
}

/// What a writer saw.
#[derive(Default)]
struct Written {
    /// Every key whose put was acknowledged, with its value.
    acknowledged: BTreeMap<String, String>,
    /// The longest time between two acknowledgements.
    longest_gap: Duration,
}

/// Puts one key after another through some members until it is told to stop.
struct Writer {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Written>,
}

impl Writer {
    fn start(endpoints: Vec<String>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let told = Arc::clone(&stop);
        let thread = thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(write(&endpoints, &told))
        });
        Self { stop, thread }
    }

    fn finish(self) -> Written {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap()
    }
}

async fn write(endpoints: &[String], stop: &AtomicBool) -> Written {
    let client = Client::with_timeouts(endpoints, Timeouts::default()).unwrap();
    let mut written = Written::default();
    let mut last = Instant::now();
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        number += 1;
        let (key, value) = (format!("journey/{number:06}"), format!("value {number}"));
        let put =
            PutRequest { key: key.clone().into(), value: value.clone().into(), ..PutRequest::default() };
        // A put without an answer may have happened or not: nothing is claimed about it.
        if client.put(put).await.is_ok() {
            written.acknowledged.insert(key, value);
            written.longest_gap = written.longest_gap.max(last.elapsed());
            last = Instant::now();
        }
        // A steady trickle; emulated machines have other work to do.
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    written.longest_gap = written.longest_gap.max(last.elapsed());
    written
}

/// Every key below `journey/`, read through one member.
fn read_all(bench: &Emulated, machine: usize) -> BTreeMap<String, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let client = Client::connect(&[bench.cluster.machines[machine].etcd_endpoint()]).unwrap();
    let (key, range_end) = prefix_range(b"journey/");
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let answer = bench.wait_for("reading every key", || {
        let request =
            RangeRequest { key: key.clone(), range_end: range_end.clone(), ..RangeRequest::default() };
        runtime.block_on(client.range(request)).map_err(|error| error.to_string())
    });
    answer.kvs.iter().map(|pair| (text(&pair.key), text(&pair.value))).collect()
}

/// The memory the guest's kernel found, from its line `Memory: 1K/2K available`.
fn kernel_memory_kib(console: &str) -> u64 {
    let total = console.split("Memory: ").nth(1).and_then(|rest| rest.split('/').nth(1));
    let digits = total.and_then(|rest| rest.split('K').next());
    digits.and_then(|digits| digits.parse().ok()).expect("the kernel tells its memory")
}

fn check_consoles(bench: &Emulated) {
    for machine in &bench.cluster.machines {
        let console = machine.serial_text();
        let name = machine.name();
        for key in ["etcd.nonsense", "update.nonsense"] {
            assert!(
                console.contains(&format!("unknown key {key} on the kernel command line")),
                "{name} does not name the unknown key {key} on its console"
            );
        }
        assert!(
            kernel_memory_kib(&console) <= u64::from(CONTAINERS_MEMORY_MIB) * 1024,
            "{name} has too much memory"
        );
    }
    assert_eq!(CONTAINERS_MEMORY_MIB, 512);
}

fn start_unit(bench: &Emulated) -> usize {
    let file = "tests/machine/page.service";
    bench.wait_for("the unit is started", || bench.fleet(0).ask(&["start", "--no-block", file]));
    let runs_on = wait_for_unit(bench, 0, None);
    bench.note(&format!("{UNIT} runs on machine-{}", runs_on + 1));
    let journal = bench.wait_for("its journal", || {
        let text = bench.fleet(0).ask(&["journal", "--lines=50", UNIT])?;
        if text.contains("hello from proa-") { Ok(text) } else { Err(text) }
    });
    bench.note(&format!("its journal is read: {} lines", journal.lines().count()));
    runs_on
}

/// The page that the unit's container serves on `machine`, read through a port of this host.
fn read_page(bench: &Emulated, machine: usize) {
    let port = bench.cluster.machines[machine].unit_port();
    let page = bench.wait_for("the page", || {
        let told = |error: std::io::Error| error.to_string();
        let mut page = String::new();
        let mut connection = TcpStream::connect(("127.0.0.1", port)).map_err(told)?;
        connection.set_read_timeout(Some(LONGEST_GAP)).map_err(told)?;
        connection.write_all(b"GET / HTTP/1.0\r\n\r\n").map_err(told)?;
        connection.read_to_string(&mut page).map_err(told)?;
        if page.contains("Hello from a container on proa-") { Ok(page) } else { Err(page) }
    });
    bench.note(&format!("machine-{} serves: {}", machine + 1, page.lines().last().unwrap_or_default()));
}

/// The member on `machine` is healthy and has applied what the others have.
fn wait_for_member(bench: &Emulated, machine: usize, other: usize) {
    bench.wait_for("the member is healthy", || etcdctl(bench, machine, &["endpoint", "health"]));
    let revision = |machine: usize| -> Result<u64, String> {
        let status = etcdctl(bench, machine, &["endpoint", "status", "--write-out=json"])?;
        let status: serde_json::Value = serde_json::from_str(&status).map_err(|error| error.to_string())?;
        status[0]["Status"]["header"]["revision"].as_u64().ok_or_else(|| status.to_string())
    };
    let goal = bench.wait_for("a revision", || revision(other));
    bench.wait_for("the member has caught up", || match revision(machine)? {
        at if at >= goal => Ok(()),
        at => Err(format!("at revision {at} of {goal}")),
    });
}

#[test]
#[ignore = "long: make prove"]
fn a_cluster_boots_runs_a_unit_and_survives_a_machine() {
    if !has_image() {
        return;
    }
    let mut bench = boot();
    wait_for_three(&bench, 0);
    bench.note("three machines are listed");
    if bench.start.elapsed() > LISTED_WITHIN {
        println!("         on an idle host of 2 cores that takes less than {LISTED_WITHIN:?}");
    }
    check_consoles(&bench);
    let victim = start_unit(&bench);
    read_page(&bench, victim);
    let (a, b) = ((victim + 1) % 3, (victim + 2) % 3);
    let before = members(&bench, a);

    let survivors = [a, b].map(|number| bench.cluster.machines[number].etcd_endpoint());
    let writer = Writer::start(survivors.to_vec());
    bench.cluster.machines[victim].power_off();
    bench.note(&format!("machine-{} lost power", victim + 1));
    let heir = wait_for_unit(&bench, a, Some(victim));
    bench.note(&format!("{UNIT} runs on machine-{}", heir + 1));
    read_page(&bench, heir);

    bench.cluster.machines[victim].power_on().unwrap();
    wait_for_three(&bench, a);
    bench.note(&format!("machine-{} is back and listed", victim + 1));
    wait_for_member(&bench, victim, a);
    assert_eq!(members(&bench, victim), before, "the same members as before");
    bench.note("its member is healthy and has caught up");

    let written = writer.finish();
    let count = written.acknowledged.len();
    bench.note(&format!("{count} writes, at most {:?} apart", written.longest_gap));
    assert!(count > 0 && written.longest_gap <= LONGEST_GAP, "the store did not take writes all the while");
    let stored = read_all(&bench, victim);
    for (key, value) in &written.acknowledged {
        assert_eq!(stored.get(key), Some(value), "the acknowledged write of {key}");
    }
    bench.note("every acknowledged write is there");

    let processes: Vec<_> = bench.cluster.machines.iter().filter_map(|machine| machine.pid()).collect();
    assert_eq!(processes.len(), 3);
    drop(bench);
    let left: Vec<_> = processes.iter().filter(|pid| Path::new(&format!("/proc/{pid}")).exists()).collect();
    assert!(left.is_empty(), "QEMU still runs: {left:?}");
}

#[test]
fn a_missing_image_is_one_clear_line() {
    let dir = tempfile::tempdir().unwrap();
    let line = Image::open(dir.path()).unwrap_err().to_string();
    assert!(
        line.ends_with("vmlinuz is missing; run `make image` to build it") && !line.contains('\n'),
        "{line}"
    );
}
