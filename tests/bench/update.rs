//! How fast an update is, the whole system and the difference to the one that runs,
//! against `dd` of the same bytes into the same slot: same machine, same run, in
//! alternating rounds. The slot holds the release before the one that runs, as it does
//! from a machine's second update on; a machine's first one finds it empty.
//!
//! What is timed of the update is everything between the first byte of the
//! payload and the flags: fetching, unpacking, writing, flushing, reading back,
//! hashing, the tree. What is timed of `dd` is writing the slot's bytes, in pieces as
//! large as the updater's, and flushing them: through the page cache and past it, the
//! faster counts. A second time is that of another `dd`, which reads the slot back: of
//! the two together an update can take less, since it does both at once. The file that
//! is the disk has no holes, as a disk has none: to fill one is work of the file system
//! that it lies on.

#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

mod median;

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    time::Instant,
};

use median::median;
use proa_test_support::updater::{Machine, Publisher, Release, Server, Wish, system};

const MIB: u64 = 1 << 20;
const SYSTEM_BYTES: u64 = 160 * MIB;
const ROUNDS: usize = 5;
/// A slot is larger by its hash tree.
const SLOT_BYTES: u64 = SYSTEM_BYTES + 8 * MIB;
/// Where the passive slot begins.
const SLOT_B: u64 = MIB + SLOT_BYTES;

/// What an empty slot is filled with: a disk has no holes.
const NOTHING: &str = "/dev/zero";

/// Of the system, what another build changes: the time in its first block, and some
/// bytes here and there in its last part. As large a part of it as the binary is of
/// Proa's own slot.
const CHANGED_BYTES: u64 = SYSTEM_BYTES * 3 / 10;

fn rebuilt(old: &[u8]) -> Vec<u8> {
    let mut new = old.to_vec();
    let (first, last) = new.split_at_mut((SYSTEM_BYTES - CHANGED_BYTES) as usize);
    first[8] = first[8].wrapping_add(1);
    last.iter_mut().step_by(499).for_each(|byte| *byte = byte.wrapping_add(1));
    new
}

/// One update from its offer to the flags, in seconds.
fn update(machine: &Machine, server: &Server, release: &Release, before: &str) -> (f64, String) {
    machine.reset();
    fill(machine, before);
    let mut engine = machine.start(server, &[]);
    engine.wait_for("the transfer", |engine| engine.log().contains(" is available"));
    let begun = Instant::now();
    engine.wait_for("the update", |_| machine.is_updated());
    let seconds = begun.elapsed().as_secs_f64();
    let (own, kernel) = engine.processor_s().unwrap_or_default();
    let peak = engine.kill().unwrap_or(0);
    machine.assert_updated(release);
    (seconds, format!("{seconds:.3} s (processor {own:.2} + {kernel:.2} s, peak {peak} KiB)"))
}

fn dd(arguments: &str) {
    let done = Command::new("dd").args(arguments.split(' ')).stderr(Stdio::null()).status().unwrap();
    assert!(done.success());
}

/// Fills the passive slot, on the medium alone.
fn fill(machine: &Machine, before: &str) {
    let (disk, slot, count) = (machine.disk.display(), SLOT_B / MIB, SYSTEM_BYTES / MIB);
    dd(&format!("if={before} of={disk} bs=1M count={count} seek={slot} conv=notrunc,fsync oflag=direct"));
}

/// Copying the slot's bytes to where an update writes them, and then reading them back
/// as well, in seconds.
fn copy(machine: &Machine, bytes: &Path, how: &str) -> [f64; 2] {
    machine.reset();
    fill(machine, NOTHING);
    // What is copied is in memory, as what is fetched is.
    assert!(!fs::read(bytes).unwrap().is_empty());
    let (bytes, disk) = (bytes.display(), machine.disk.display());
    let (slot, count) = (SLOT_B / MIB, SYSTEM_BYTES / MIB);
    let begun = Instant::now();
    dd(&format!("if={bytes} of={disk} bs=1M count={count} seek={slot} conv=notrunc,fsync{how}"));
    let written = begun.elapsed().as_secs_f64();
    dd(&format!("if={disk} of=/dev/null bs=1M count={count} skip={slot} iflag=direct"));
    [written, begun.elapsed().as_secs_f64()]
}

/// What is measured, in seconds, beside `dd` and `dd` with another that reads back.
const UPDATES: [&str; 3] = ["whole", "difference", "whole into an empty slot"];

fn tell(rounds: &[[f64; UPDATES.len() + 2]]) {
    let median = |which: usize| median(rounds.iter().map(|times| times[which]));
    let speed = |seconds: f64| SYSTEM_BYTES as f64 / MIB as f64 / seconds;
    let (copied, read_back) = (median(UPDATES.len()), median(UPDATES.len() + 1));
    println!("dd {:.0} MiB/s, with reading back {:.0} MiB/s", speed(copied), speed(read_back));
    for (which, name) in UPDATES.iter().enumerate() {
        let seconds = median(which);
        let (of_copied, of_both) = (100.0 * copied / seconds, 100.0 * read_back / seconds);
        println!(
            "{name} {:.0} MiB/s: {of_copied:.0} % of dd, {of_both:.0} % of dd with reading back",
            speed(seconds)
        );
    }
}

fn main() {
    let folder = tempfile::tempdir_in(std::env::var_os("PROA_BENCH_DIR").unwrap_or(".".into())).unwrap();
    let publisher = Publisher::new(&folder.path().join("keys"));
    let oldest = system(SYSTEM_BYTES, 1);
    let before = folder.path().join("before");
    fs::write(&before, &oldest).unwrap();
    let before = before.to_str().unwrap();
    let old = rebuilt(&oldest);
    let origin = publisher.release(&old, None, &Wish { version: "1.0.0", ..Wish::default() });
    let both = publisher.release(&rebuilt(&old), Some(&origin), &Wish::default());
    let whole = Release { difference: None, ..both.clone() };
    let machine = Machine::new(&folder.path().join("machine"), SLOT_BYTES / MIB, &publisher, &old);
    let servers = [Server::honest(whole.clone()), Server::honest(both.clone())];
    let updates = [(&servers[0], before), (&servers[1], before), (&servers[0], NOTHING)];
    let bytes = folder.path().join("bytes");
    fs::write(&bytes, &whole.slot).unwrap();
    let mut rounds = Vec::new();
    for round in 1..=ROUNDS {
        let mut times = Vec::new();
        for ((server, before), name) in updates.iter().zip(UPDATES) {
            let (seconds, text) = update(&machine, server, &both, before);
            println!("round {round}: {name} {text}");
            times.push(seconds);
        }
        let [cached, direct] = ["", " oflag=direct"].map(|how| copy(&machine, &bytes, how));
        let [written, read] = [0, 1].map(|which| cached[which].min(direct[which]));
        println!("round {round}: dd {written:.3} s, with reading back {read:.3} s");
        times.extend([written, read]);
        rounds.push(times.try_into().unwrap());
    }
    tell(&rounds);
}
