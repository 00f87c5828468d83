//! Unit files that people wrote for CoreOS run as they are on a machine of the image.
//!
//! `UNITS` names a folder of unit files that belong together, or a folder of such folders
//! (tests/units). Each folder is handed over as a whole, as a person would do it with fleetctl.
//! Every image is a stand-in that a registry of this test has. What a person would have
//! prepared is prepared: the keys that units read and none writes, and the files of variables
//! that they name, as long as the machine lets people write there. If a unit needs another one
//! that nobody has published, or the answer of a program, something plain stands in for that.
//! An instance of a template is called 1, or by the machine's id if the author calls it so.
//!
//! A unit has started when it is active, its container (if any) runs in its cgroup, and its journal
//! reports no missing program, option or host name. Authors had several machines: some units ask for
//! different metadata, or for the same port. Those that did not start beside the others are started
//! again when the others have left. Every unit is tried. One that fails is excused if it asks for
//! something that only its author has, and is printed with both the excuse and the failure.

use crate::unit_bench::{Bench, Found};
use crate::unit_folder;
use crate::unit_folder::Folder;
use proa_test_support::prerequisites::has_image;
use std::{collections::BTreeMap, env, fmt, path::PathBuf};

/// The part of the units that must start, in percent. Excused failures do not count.
const MOST_START: usize = 95;

/// How often the units of a folder are started: those that exclude each other one after the
/// other, and each at most twice.
const ROUNDS: usize = 5;
const TRIES: usize = 2;

/// Starts the units of a folder, and says what became of each.
fn try_folder(bench: &mut Bench, folder: &Folder, names: Vec<String>) -> BTreeMap<String, Found> {
    bench.prepare(folder);
    let mut results: BTreeMap<String, Found> = BTreeMap::new();
    let mut tries: BTreeMap<String, usize> = BTreeMap::new();
    let mut waiting = names;
    for round in 1..=ROUNDS {
        bench.describe(folder.metadata(waiting.iter()));
        let all = with_needed(folder, &waiting);
        let first = with_needed(folder, &folder.first(&all));
        if !first.is_empty() && first.len() < all.len() {
            bench.start(folder, &first);
        }
        let found = bench.start(folder, &all);
        bench.clear(folder, &all);
        for (name, found) in &found {
            if round > 1 || *found != Found::Active {
                println!("  round {round}  {name}{found}");
            }
            *tries.entry(name.clone()).or_default() += usize::from(!matches!(found, Found::Unplaced(_)));
            results.entry(name.clone()).or_insert_with(|| found.clone()).improve(found);
        }
        waiting.retain(|name| results[name] != Found::Active && tries[name] < TRIES);
        // Those that found no place come first: the machine is described as they want it.
        waiting.sort_by_key(|name| !matches!(found[name], Found::Unplaced(_)));
        if waiting.is_empty() {
            break;
        }
    }
    results
}

/// These units and those of the folder that they need, or whose containers, whatever those need
/// included.
fn with_needed(folder: &Folder, names: &[String]) -> Vec<String> {
    let mut all = names.to_vec();
    let mut at = 0;
    while let Some(name) = all.get(at).cloned() {
        let unit = folder.unit(&name).into_iter();
        let needed =
            unit.flat_map(|unit| unit.needs().chain(folder.makers_for(unit)).chain(folder.asked_by(unit)));
        let new: Vec<&str> = needed.filter(|name| folder.unit(name).is_some()).collect();
        for name in new {
            if !all.iter().any(|known| known == name) {
                all.push(name.to_owned());
            }
        }
        at += 1;
    }
    all
}

/// How many units with a container there were.
#[derive(Default)]
struct Count {
    all: usize,
    active: usize,
    outside: usize,
}

impl Count {
    /// Prints what became of each unit, and counts those with a container.
    fn add(
        &mut self,
        folder: &Folder,
        outside: &BTreeMap<String, String>,
        results: &BTreeMap<String, Found>,
    ) {
        for unit in folder.units.iter().filter(|unit| !unit.is_stand_in) {
            let name = &unit.name;
            let (mark, text) = match (outside.get(name), &results[name]) {
                (_, Found::Active) => ("active", String::new()),
                (None, found) => ("FAILED", found.to_string()),
                (Some(reason), found) => ("outside", format!(" ({reason}){found}")),
            };
            let apart = if unit.runs_container() { "" } else { " (no docker run)" };
            println!("  {mark:8} {name}{apart}{text}");
            if unit.runs_container() {
                self.all += 1;
                self.active += usize::from(mark == "active");
                self.outside += usize::from(mark == "outside");
            }
        }
    }

    /// The part of the units that could start which did.
    fn percent(&self) -> usize {
        100 * self.active / (self.all - self.outside).max(1)
    }
}

impl fmt::Display for Count {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { all, active, outside } = self;
        let part = 100 * active / (*all).max(1);
        write!(out, "of {all} units with docker run {active} became active ({part} %); ")?;
        write!(out, "{outside} ask for what only their author has; of the rest {} %", self.percent())
    }
}

#[test]
#[ignore = "long: make prove"]
fn unit_files_run_as_they_were_written() {
    if !has_image() {
        return;
    }
    let place = env::var("UNITS").ok().filter(|text| !text.is_empty()).unwrap_or("tests/units".into());
    let folders = unit_folder::folders(&PathBuf::from(place));
    let mut bench = Bench::boot(&folders);
    let mut count = Count::default();
    let mut left = Vec::new();
    for path in folders {
        let folder = Folder::read(&path, &bench.machine);
        let outside = folder.outside();
        bench.note(&format!("{}: {} units", folder.name, folder.units.len()));
        let names: Vec<String> = folder.units.iter().map(|unit| unit.name.clone()).collect();
        // Separately, so that a unit that cannot work does not take the port or name of one that can.
        let (doubtful, others): (Vec<_>, Vec<_>) =
            names.into_iter().partition(|name| outside.contains_key(name));
        let mut results = BTreeMap::new();
        for names in [others, doubtful].into_iter().filter(|names| !names.is_empty()) {
            for (name, found) in try_folder(&mut bench, &folder, names) {
                results.entry(name).or_insert_with(|| found.clone()).improve(&found);
            }
        }
        count.add(&folder, &outside, &results);
        left.extend(bench.take_left().into_iter().map(|line| format!("{}: {line}", folder.name)));
        bench.note(&count.to_string());
    }
    assert!(left.is_empty(), "fleetctl destroy has left:\n{}", left.join("\n"));
    assert!(count.percent() >= MOST_START, "less than {MOST_START} % of the units that could start did");
}
