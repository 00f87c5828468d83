//! What was asked for last is what runs, after any order of commands.
//!
//! Many units get random commands at the same time, while fleetd is killed and the store is away
//! now and then. Units take up to 3 s to stop. `PROA_SEQUENCES` says how many sequences there are
//! at least, `PROA_SEED` repeats a run.
//!
//! Needs root and systemd on this host.

use std::{
    env, fs,
    path::{Path, PathBuf},
    thread,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use proa_test_support::fleet::{Machine, PATIENCE, Store, can_run_machines, stderr, wait_until};

/// Units that are commanded at the same time: one sequence each in every round.
const UNITS: usize = 20;
/// Commands in a round, over all units.
const COMMANDS: usize = 60;

/// Numbers that a seed gives: splitmix64.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ (mixed >> 31)) % limit as u64).unwrap()
    }
}

fn now_ns() -> u128 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos()
}

/// One unit, and what was asked of it.
struct Unit {
    name: String,
    path: PathBuf,
    diary: PathBuf,
    /// Whether it should run, and since when at the earliest.
    wanted: Option<u128>,
    commands: Vec<&'static str>,
}

impl Unit {
    /// A unit that writes down when it starts and ends, and takes its time to end.
    fn write(root: &Path, number: usize) -> Self {
        let name = format!("u{number}.service");
        let (path, diary) = (root.join(&name), root.join(format!("u{number}.diary")));
        let script = root.join(format!("u{number}.sh"));
        let note = |word: &str| format!("echo {word} $(date +%s%N) >>{}", diary.display());
        let (up, down, stop_s) = (note("up"), note("down"), number % 4);
        fs::write(
            &script,
            format!(
                "end() {{ sleep {stop_s}; {down}; exit 0; }}\ntrap end TERM\n{up}\nsleep 100000 & wait\n"
            ),
        )
        .unwrap();
        fs::write(&path, format!("[Service]\nKillMode=mixed\nExecStart=/bin/sh {}\n", script.display()))
            .unwrap();
        Self { name, path, diary, wanted: None, commands: Vec::new() }
    }

    /// Since when it runs, by its own words.
    fn runs_since(&self) -> Option<u128> {
        let text = fs::read_to_string(&self.diary).unwrap_or_default();
        text.lines().last()?.strip_prefix("up ")?.parse().ok()
    }

    fn is_right(&self) -> bool {
        match (self.wanted, self.runs_since()) {
            (None, None) => true,
            (Some(earliest), Some(since)) => since >= earliest,
            _ => false,
        }
    }

    /// Gives it one command; a command that is refused changes nothing.
    fn command(&mut self, machine: &Machine, random: &mut Random) {
        let word = ["submit", "start", "start", "stop", "destroy", "restart"][random.below(6)];
        let at = now_ns();
        let path = self.path.display().to_string();
        let args: &[&str] = match word {
            "submit" => &["submit", &path],
            "start" => &["start", "--no-block", &path],
            _ => &[word, "--no-block", &self.name],
        };
        let output = machine.fleetctl(args);
        let is_done = output.status.success();
        self.commands.push(if is_done { word } else { "refused" });
        let text = stderr(&output);
        let is_clear = is_done || text.contains("not in the cluster") || text.contains("in state inactive");
        assert!(is_clear, "{word} {}: {text}", self.name);
        match word {
            "start" if is_done => self.wanted = self.wanted.or(Some(at)),
            "restart" if is_done => self.wanted = Some(at),
            "stop" | "destroy" if is_done => self.wanted = None,
            _ => {}
        }
    }
}

#[test]
fn what_was_asked_for_last_is_what_runs() {
    if !can_run_machines() {
        return;
    }
    let number = |name: &str| env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let seed = number("PROA_SEED").unwrap_or_else(|| u64::try_from(now_ns() & 0xffff_ffff).unwrap());
    let sequences = usize::try_from(number("PROA_SEQUENCES").unwrap_or(40)).unwrap();
    println!("PROA_SEED={seed} PROA_SEQUENCES={sequences}");
    let mut random = Random(seed);

    let root = tempfile::tempdir().unwrap();
    let mut store = Store::start(root.path());
    let machine = Machine::with_systemd(root.path(), 1, &store);
    wait_until("the machine is listed", || {
        !machine.fleetctl(&["list-machines", "--no-legend"]).stdout.is_empty()
    });
    let mut units: Vec<Unit> = (0..UNITS).map(|number| Unit::write(root.path(), number)).collect();
    for round in 0..sequences.div_ceil(UNITS) {
        units.iter_mut().for_each(|unit| unit.commands.clear());
        let (trouble, trouble_at) = (random.below(3), random.below(COMMANDS));
        for step in 0..COMMANDS {
            if step == trouble_at {
                match trouble {
                    0 => machine.signal_fleetd(["-KILL", "-TERM"][random.below(2)]),
                    1 => {
                        store.down();
                        thread::sleep(Duration::from_millis(random.below(4000) as u64));
                        store.up();
                    }
                    _ => {}
                }
                wait_until("commands are taken again", || machine.fleetctl(&["list-units"]).status.success());
            }
            let unit = random.below(UNITS);
            units[unit].command(&machine, &mut random);
            thread::sleep(Duration::from_millis([0, 0, 20, 300][random.below(4)]));
        }
        let deadline = std::time::Instant::now() + PATIENCE;
        while let Some(wrong) = units.iter().find(|unit| !unit.is_right()) {
            let now = machine.fleetctl(&["list-units", "--full"]).stdout;
            assert!(
                std::time::Instant::now() < deadline,
                "round {round}, {}: wanted {:?}, runs since {:?} after {:?}\n{}\n{}\n{}",
                wrong.name,
                wrong.wanted,
                wrong.runs_since(),
                wrong.commands,
                fs::read_to_string(&wrong.diary).unwrap_or_default(),
                String::from_utf8_lossy(&now),
                machine.log()
            );
            thread::sleep(Duration::from_millis(100));
        }
        println!("round {round}: {UNITS} sequences, {COMMANDS} commands, all as asked");
    }
}
