//! Runs of the simulation: fresh seeds, one seed again, planted bugs.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::plan::{Fault, Plan, SECOND};
use super::world::World;
use super::{Counts, Planted, history, watching};
use crate::lock;
use crate::node::shared::ToCore;
use crate::node::types::MemberChange;

const PLANTED: [Planted; 7] = [
    Planted::AckBeforeFsync,
    Planted::IndexApartFromData,
    Planted::ReadContextReused,
    Planted::TornTailCutTooFar,
    Planted::ConfChangeTwice,
    Planted::CacheFilledFromOldSnapshot,
    Planted::InlineWriteNotSynced,
];
/// Seeds within which each planted bug must be found.
const PLANTED_SEEDS: u64 = 2_000;
/// Runs that a failure may take to be made smaller.
const SHRINK_RUNS: usize = 120;

/// A run that broke a law.
struct Failure {
    law: String,
    trace: Vec<String>,
}

/// What the code under test panicked with last.
static PANIC: Mutex<String> = Mutex::new(String::new());

fn last_panic() -> String {
    lock(&PANIC).clone()
}

/// A panic is a failure like others: what it says is kept and not printed.
fn keep_panics() {
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let is_ours = std::thread::current().name().is_some_and(|name| name.contains("simulation"));
        if is_ours {
            let mut said = panic.to_string();
            if std::env::var_os("RUST_BACKTRACE").is_some() {
                said += &std::backtrace::Backtrace::force_capture().to_string();
            }
            *lock(&PANIC) = said;
        } else {
            before(panic);
        }
    }));
}

/// The plan of a seed. A planted bug is found sooner in a run that no disk holds up.
fn plan_of(seed: u64, planted: Option<Planted>) -> Plan {
    if planted.is_some() { Plan::new(seed) } else { Plan::new(seed).with_disk_faults() }
}

/// Runs a plan to its end.
fn run(plan: &Plan, planted: Option<Planted>, traced: bool) -> Result<Counts, Failure> {
    let mut world = World::new(plan.clone(), planted, traced);
    let outcome = catch_unwind(AssertUnwindSafe(|| live(&mut world)));
    let outcome = outcome.unwrap_or_else(|_| Err(format!("panicked: {}", last_panic())));
    let mut counts = world.counts;
    counts.virtual_us = world.now;
    let trace = world.trace.take().unwrap_or_default();
    // A broken world may panic once more when it is taken apart.
    let _ = catch_unwind(AssertUnwindSafe(|| drop(world)));
    outcome.map(|()| counts).map_err(|law| Failure { law, trace })
}

fn live(world: &mut World) -> Result<(), String> {
    world.run_until(world.plan.end_us)?;
    world.make_peace()?;
    for watcher in 0..world.plan.watchers {
        let Some(at) = world.leader() else { return Err("nobody leads in peace".into()) };
        for _ in 0..10_000 {
            let before = world.counts.watched;
            world.look(watcher, at)?;
            if world.counts.watched == before {
                break;
            }
        }
    }
    for at in 0..world.machines.len() {
        world.keep_announced(at);
    }
    let read_at = history::revisions_read(&world.operations);
    let replayed = history::replay(world.chosen.values(), &read_at)?;
    history::check(&world.operations, &replayed)?;
    for watched in world.clients.watchers.iter().flatten() {
        if watched.next <= replayed.head.revision {
            return Err(format!("a watcher stays at {} of {:?}", watched.next, replayed.head));
        }
        watching::check(watched, &replayed.events)?;
    }
    for (began, announced) in &world.clients.announced {
        watching::check_announced(*began, announced, &replayed.events)?;
    }
    Ok(())
}

/// Leaves out what a failure does not need: faults, clients, time.
fn shrink(plan: &Plan, planted: Option<Planted>) -> (Plan, Failure) {
    let mut best = plan.clone();
    let mut failure = run(&best, planted, true).expect_err("it failed before");
    let mut runs = 0;
    let mut size = best.faults.len().div_ceil(2).max(1);
    let mut at = 0;
    while runs < SHRINK_RUNS && size > 0 {
        if at >= best.faults.len() {
            (at, size) = (0, size / 2);
            continue;
        }
        let mut less = best.clone();
        less.faults.drain(at..(at + size).min(less.faults.len()));
        runs += 1;
        match run(&less, planted, true) {
            Err(found) => (best, failure) = (less, found),
            Ok(_) => at += size,
        }
    }
    while best.clients > 1 && runs < SHRINK_RUNS {
        let less = Plan { clients: best.clients - 1, ..best.clone() };
        runs += 1;
        match run(&less, planted, true) {
            Err(found) => (best, failure) = (less, found),
            Ok(_) => break,
        }
    }
    (best, failure)
}

/// Prints a failure so that it can be understood and had again, and fails.
fn report(seed: u64, planted: Option<Planted>) -> ! {
    let plan = plan_of(seed, planted);
    let law = run(&plan, planted, false).expect_err("a seed fails every time").law;
    let (least, failure) = shrink(&plan, planted);
    eprintln!("seed {seed} breaks a law: {law}");
    eprintln!(
        "made smaller: {} of {} faults, {} of {} clients: {}",
        least.faults.len(),
        plan.faults.len(),
        least.clients,
        plan.clients,
        failure.law
    );
    let skipped = failure.trace.len().saturating_sub(60);
    failure.trace.iter().skip(skipped).for_each(|line| eprintln!("  {line}"));
    eprintln!(
        "again: PROA_SEED={seed} cargo test -p {} --lib simulation::runs::one_seed -- --nocapture",
        env!("CARGO_PKG_NAME")
    );
    panic!("seed {seed}: {law}");
}

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text}: it must be a number")))
}

/// A first seed that no run had, or the one that was asked for.
fn first_seed() -> u64 {
    let fresh = || {
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        now.map_or(1, |now| now.as_micros() as u64)
    };
    number("PROA_SEED").unwrap_or_else(fresh)
}

#[test]
fn fresh_seeds_break_no_law() {
    keep_panics();
    let patience = Duration::from_secs(number("PROA_SIMULATION_S").unwrap_or(5));
    let (first, began) = (first_seed(), Instant::now());
    let next = AtomicU64::new(first);
    let (sums, failed) = (Mutex::new(Counts::default()), Mutex::new(None));
    let live = || {
        while began.elapsed() < patience || next.load(Ordering::Relaxed) == first {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            match run(&plan_of(seed, None), None, false) {
                Ok(counts) => lock(&sums).add(&counts),
                Err(failure) => {
                    eprintln!("seed {seed} breaks a law: {}", failure.law);
                    *lock(&failed) = Some(seed);
                }
            }
            if lock(&failed).is_some() {
                return;
            }
        }
    };
    // Seeds have nothing to do with each other: one for each processor.
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for number in 0..processors {
            let named = std::thread::Builder::new().name(format!("simulation {number}"));
            named.spawn_scoped(scope, live).expect("a thread can be started");
        }
    });
    if let Some(seed) = *lock(&failed) {
        report(seed, None);
    }
    let (sums, ran) = (*lock(&sums), next.load(Ordering::Relaxed) - first);
    let (seconds, real) = (sums.virtual_us / SECOND, began.elapsed().as_secs_f64());
    eprintln!("simulation: {ran} seeds from {first}, {seconds} virtual s in {real:.1} s: {sums:?}");
    assert!(ran < 20 || (sums.crashes > ran && sums.snapshots > 0 && sums.changes > 0), "{sums:?}");
    assert!(sums.answers > 10 * ran, "clients were served: {sums:?}");
}

/// The way back to a failure; without `PROA_SEED` the first seed of all.
/// `PROA_PLANTED=AckBeforeFsync` and so on puts a bug in.
#[test]
fn one_seed() {
    keep_panics();
    let seed = number("PROA_SEED").unwrap_or(1);
    let wanted = std::env::var("PROA_PLANTED").ok();
    let planted = wanted.map(|name| {
        let found = PLANTED.into_iter().find(|planted| format!("{planted:?}") == name);
        found.unwrap_or_else(|| panic!("PROA_PLANTED={name}: it must be one of {PLANTED:?}"))
    });
    match run(&plan_of(seed, planted), planted, false) {
        Ok(counts) => eprintln!("seed {seed} breaks no law: {counts:?}"),
        Err(_) => report(seed, planted),
    }
}

#[test]
fn a_seed_is_the_same_run_every_time() {
    keep_panics();
    for seed in 1..4 {
        let once = run(&plan_of(seed, None), None, true).map(|counts| format!("{counts:?}"));
        let again = run(&plan_of(seed, None), None, true).map(|counts| format!("{counts:?}"));
        assert_eq!(once.map_err(|it| (it.law, it.trace)), again.map_err(|it| (it.law, it.trace)), "{seed}");
    }
}

#[test]
fn planted_bugs_are_found() {
    keep_panics();
    std::thread::scope(|scope| {
        for planted in PLANTED {
            let named = std::thread::Builder::new().name(format!("simulation {planted:?}"));
            named.spawn_scoped(scope, move || find(planted)).expect("a thread can be started");
        }
    });
}

/// Runs seeds until one fails with the bug.
fn find(planted: Planted) {
    // Only a single member writes inline.
    let can_show = |seed: &u64| planted != Planted::InlineWriteNotSynced || Plan::new(*seed).members == 1;
    for seed in (1..=PLANTED_SEEDS).filter(can_show) {
        if let Err(Failure { law, .. }) = run(&Plan::new(seed), Some(planted), false) {
            let law: String = law.chars().take(160).collect();
            return eprintln!("{planted:?} is found at seed {seed}: {law}");
        }
    }
    panic!("{planted:?} is not found within {PLANTED_SEEDS} seeds");
}

/// Only one plan in ten starts with a single member, and a short run of fresh seeds may have none.
#[test]
fn single_members_write_and_apply_inline_and_break_no_law() {
    keep_panics();
    let mut sums = Counts::default();
    for mut plan in (1..).map(Plan::new).filter(|plan| plan.members == 1).take(12) {
        // So that writes overlap, and the power fails during some of them.
        let crash = |second| (second * SECOND, Fault::Crash { machines: vec![0], down_us: SECOND / 100 });
        plan.faults.extend((3..plan.end_us / SECOND).step_by(5).map(crash));
        plan.clients = 16;
        match run(&plan, None, false) {
            Ok(counts) => sums.add(&counts),
            Err(failure) => {
                eprintln!("plan {} with more crashes and clients breaks a law: {}", plan.seed, failure.law);
                panic!("{}", failure.law);
            }
        }
    }
    eprintln!("{sums:?}");
    assert!(sums.inline_writes > 500 && sums.inline_entries > 500 && sums.torn_inline_writes > 3, "{sums:?}");
}

/// Its reads ask nobody, and must not come before what it had answered is there again.
#[test]
fn who_is_alone_and_starts_again_knows_what_it_had_answered() {
    keep_panics();
    let mut plan = Plan::new(1);
    (plan.members, plan.machines, plan.clients, plan.end_us) = (1, 3, 9, 40 * SECOND);
    let slow = Fault::SlowApply { machine: 0, apply_us: SECOND / 5, us: plan.end_us };
    let crash = |second| (second * SECOND, Fault::Crash { machines: vec![0], down_us: SECOND / 100 });
    plan.faults = std::iter::once((SECOND, slow)).chain((2..40).step_by(2).map(crash)).collect();
    let law = match run(&plan, None, false) {
        Ok(counts) if counts.answers > 100 => return,
        Ok(counts) => format!("few were served: {counts:?}"),
        Err(failure) => failure.law,
    };
    eprintln!("{law}");
    panic!("{law}");
}

/// The learner may be ahead of the only voter, and answers clients too.
#[test]
fn who_votes_alone_reads_what_its_learner_has_answered() {
    keep_panics();
    let mut plan = Plan::new(1);
    (plan.members, plan.machines, plan.clients, plan.end_us) = (1, 2, 9, 30 * SECOND);
    plan.faults = vec![(6 * SECOND, Fault::SlowApply { machine: 0, apply_us: SECOND / 5, us: plan.end_us })];
    let mut world = World::new(plan, None, false);
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        world.run_until(4 * SECOND)?;
        let url = world.machines[1].url();
        world.ask(0, MemberChange::Add { peer_urls: vec![url], learner: true });
        live(&mut world)
    }));
    let outcome = outcome.unwrap_or_else(|_| Err(last_panic()));
    eprintln!("{outcome:?}, {:?}", world.counts);
    assert!(outcome.is_ok() && world.counts.answers > 100);
}

/// In this plan, the only voter restarts twice while its log is stalled and a learner is running.
#[test]
fn a_sole_voter_replicates_nothing_before_its_term_is_durable() {
    let result = run(&plan_of(87_808_370_910_735, None), None, false);
    assert_eq!(result.map(drop).map_err(|failure| failure.law), Ok(()));
}

/// A member is off while another joins and takes the lead.
#[test]
fn who_was_off_when_the_leader_joined_catches_up() {
    let mut plan = Plan::new(1);
    (plan.members, plan.machines, plan.faults) = (3, 4, Vec::new());
    plan.end_us = 20 * SECOND;
    let mut world = World::new(plan, None, false);
    let lasts =
        |world: &mut World, seconds: u64| world.run_until(world.now + seconds * SECOND).expect("lawful");
    lasts(&mut world, 4);
    let leader = world.leader().expect("a majority");
    let off = (0..3).find(|at| *at != leader).expect("two follow");
    world.crash(off);
    let url = world.machines[3].url();
    world.ask(leader, MemberChange::Add { peer_urls: vec![url], learner: false });
    lasts(&mut world, 4);
    let joined = world.machines[3].identity.expect("it was added").member_id;
    let leader = world.leader().expect("a majority");
    world.tell(leader, ToCore::Transfer { to: joined });
    world.turn(leader).expect("lawful");
    lasts(&mut world, 2);
    assert_eq!(world.leader(), Some(3), "{}", world.describe());
    world.restart(off).expect("its data is whole");
    lasts(&mut world, 5);
    assert!(
        world.applied(off) > world.applied(3).map(|index| index.saturating_sub(20)),
        "{}",
        world.describe()
    );
}
