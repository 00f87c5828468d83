//! How long three machines take from power-on until they list each other, open and closed by a key:
//! the same image in the same run, in pairs of changing order. It is emulated unless there is KVM.
//! The processor time of all of QEMU stands beside it: it says what a start costs, and hangs less on
//! who else is busy. Before both stands when the last machine came as far as each of [`STEPS`].
//!
//! `PROA_IMAGE_DIR` names the folder of the image (build), `PROA_BIN` the binary whose fleetctl asks,
//! `PROA_ROUNDS` how many pairs there are (6).

#![allow(clippy::unwrap_used, reason = "a benchmark stops at the first surprise")]

mod median;

use std::{
    env, fs,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use median::median;
use proa_qemu::{Accel, Cluster, Fleet, Image, Machine, Outside};

const MACHINES: u8 = 3;
/// What a machine says on its way, in the order in which it does.
const STEPS: [&str; 4] =
    ["looking for cluster", "bootstrapped cluster", "is the leader in term", "joined the cluster"];
/// Has the journal on the console, where this program reads it.
const TELL: &str = "systemd.journald.forward_to_console=1";
/// Longer than any start on a busy host.
const PATIENCE: Duration = Duration::from_secs(300);

/// Seconds of processor time that children took which have ended.
fn children_s() -> f64 {
    let stat = fs::read_to_string("/proc/self/stat").unwrap();
    // Source: proc_pid_stat(5), fields 16 and 17, in hundredths; the second ends with a bracket.
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
    fields[13..15].iter().map(|ticks| ticks.parse::<f64>().unwrap() / 100.0).sum()
}

/// What one start takes, in seconds.
#[derive(Clone, Copy)]
struct Took {
    wall: f64,
    processor: f64,
    steps: [f64; STEPS.len()],
}

/// When the last machine said each of [`STEPS`] for the first time, in seconds since it was switched
/// on; the console has them as `[   12.345678] etcd[123]: words`.
fn steps(consoles: &[String]) -> [f64; STEPS.len()] {
    let said = |console: &String, words: &str| -> Option<f64> {
        let line = console.lines().find(|line| line.contains(words))?;
        line.split_once('[')?.1.split_once(']')?.0.trim().parse().ok()
    };
    STEPS.map(|words| consoles.iter().filter_map(|console| said(console, words)).fold(0.0, f64::max))
}

/// From power-on until each machine is listed.
fn start(image: &Image, accel: Accel, proa: &Path, is_closed: bool) -> Took {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(image, accel, MACHINES, TELL, Outside::Closed, dir.path()).unwrap();
    let identity = is_closed.then(|| cluster.close(proa, dir.path()).unwrap());
    let (begun, before) = (Instant::now(), children_s());
    cluster.power_on().unwrap();
    let fleet = Fleet { proa: proa.to_owned(), endpoint: cluster.machines[0].fleet_endpoint(), identity };
    while fleet.machines().map_or(0, |machines| machines.len()) < usize::from(MACHINES) {
        assert!(begun.elapsed() < PATIENCE, "no cluster: {}", cluster.machines[0].serial_text());
        thread::sleep(Duration::from_millis(100));
    }
    let wall = begun.elapsed().as_secs_f64();
    let consoles: Vec<String> = cluster.machines.iter().map(Machine::serial_text).collect();
    drop(cluster);
    Took { wall, processor: children_s() - before, steps: steps(&consoles) }
}

impl Took {
    /// All that is printed of it, in the order of the table's columns.
    fn columns(&self) -> Vec<f64> {
        [&self.steps[..], &[self.wall, self.processor]].concat()
    }
}

fn print(name: &str, columns: &[f64]) {
    let columns: Vec<String> = columns.iter().map(|seconds| format!("{seconds:.1}")).collect();
    println!("| {name} | {} |", columns.join(" | "));
}

fn medians(starts: &[Took]) -> Vec<f64> {
    let column = |column: usize| starts.iter().map(move |took| took.columns()[column]);
    (0..STEPS.len() + 2).map(|number| median(column(number))).collect()
}

/// How much longer the closed cluster takes than the open one. The second start of a pair takes longer
/// than the first, so both orders count alike.
fn difference(open: &[Took], closed: &[Took]) -> Vec<f64> {
    let of_order = |order: usize, column: usize| {
        let pairs = open.iter().zip(closed).skip(order).step_by(2);
        let all: Vec<f64> =
            pairs.map(|(open, closed)| closed.columns()[column] - open.columns()[column]).collect();
        all.iter().sum::<f64>() / all.len() as f64
    };
    (0..STEPS.len() + 2).map(|column| f64::midpoint(of_order(0, column), of_order(1, column))).collect()
}

fn main() {
    let image_dir = env::var("PROA_IMAGE_DIR").unwrap_or_else(|_| "build".into());
    let dir = tempfile::tempdir().unwrap();
    let image = Image::open(Path::new(&image_dir)).unwrap().unpacked(dir.path()).unwrap();
    let proa = proa_test_support::etcd::proa();
    let accel = Accel::find(&image, dir.path()).unwrap();
    println!("{MACHINES} machines, {}, seconds from power-on\n", accel.name());
    println!("| round | {} | all are listed | processor time |", STEPS.join(" | "));
    println!("|---|{}", "---|".repeat(STEPS.len() + 2));
    let (mut open, mut closed) = (Vec::new(), Vec::new());
    let rounds: usize = env::var("PROA_ROUNDS").map_or(6, |rounds| rounds.parse().unwrap());
    for round in 1..=rounds {
        for is_closed in [round % 2 == 0, round % 2 != 0] {
            let took = start(&image, accel, &proa, is_closed);
            let (kind, starts) = if is_closed { ("closed", &mut closed) } else { ("open", &mut open) };
            print(&format!("{round}, {kind}"), &took.columns());
            starts.push(took);
        }
    }
    print("median, open", &medians(&open));
    print("median, closed", &medians(&closed));
    if rounds > 1 {
        print("closed takes longer by", &difference(&open, &closed));
    }
}
