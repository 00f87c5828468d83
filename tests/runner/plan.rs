//! Turns `tests/plan.txt` and the list of compiled tests into stages of jobs.

use std::collections::BTreeSet;
use std::path::PathBuf;

/// The stage of `make test`. It runs no ignored test. All others belong to `make prove`.
pub const CI_STAGE: &str = "test";
/// The longest expected duration of a stage of `make prove` on two CPUs.
const STAGE_LIMIT_S: u64 = 30 * 60;

/// A compiled test.
#[derive(Clone, Default)]
pub struct Test {
    /// `TARGET::PATH`, such as `store::kill::no_write_is_lost`.
    pub id: String,
    pub program: String,
    /// The directory of its package.
    pub directory: PathBuf,
    pub is_ignored: bool,
}

/// One process in the queue.
#[derive(Clone, Debug, Default)]
pub struct Job {
    pub name: String,
    /// Its weight; 100 is one CPU. With 0, it runs at the lowest priority.
    pub cpu_percent: u64,
    pub expected_s: u64,
    /// Arguments for env(1): variables, then a program with its arguments.
    pub command: Vec<String>,
    pub directory: PathBuf,
}

impl Job {
    /// Leaves enough time for a slow host, and for a test's own deadline, whose message is more useful.
    pub fn timeout_s(&self) -> u64 {
        3 * self.expected_s + 330
    }
}

#[derive(Debug)]
pub struct Stage {
    pub name: String,
    pub jobs: Vec<Job>,
}

impl Stage {
    /// Its expected duration on two CPUs.
    pub fn expected_s(&self) -> u64 {
        let longest = self.jobs.iter().map(|job| job.expected_s).max().unwrap_or(0);
        longest.max(self.jobs.iter().map(|job| job.expected_s * job.cpu_percent).sum::<u64>() / 200)
    }

    fn add(&mut self, line: &str, tests: &[Test]) -> Result<(), &'static str> {
        const EXPECTED: &str = "expected CPU_PERCENT SECONDS, then PATTERN [VARIABLE=VALUE...] or $ COMMAND";
        let words: Vec<&str> = line.split_whitespace().collect();
        let [cpu_percent, seconds, pattern, rest @ ..] = &words[..] else { return Err(EXPECTED) };
        let (Ok(cpu_percent), Ok(expected_s)) = (cpu_percent.parse(), seconds.parse()) else {
            return Err(EXPECTED);
        };
        let job = |name: &str, command: &[&str], directory: PathBuf| {
            let command = command.iter().map(|word| (*word).to_owned()).collect();
            Job { name: name.to_owned(), cpu_percent, expected_s, command, directory }
        };
        if *pattern == "$" {
            let script = rest.join(" ");
            self.jobs.push(job(&script, &["bash", "-euo", "pipefail", "-c", &script], ".".into()));
            return Ok(());
        }
        if !rest.iter().all(|word| word.contains('=')) {
            return Err(EXPECTED);
        }
        let taken: BTreeSet<String> = self.jobs.iter().map(|job| job.name.clone()).collect();
        let before = self.jobs.len();
        for test in tests.iter().filter(|test| matches(pattern, &test.id) && !taken.contains(&test.id)) {
            if !(test.is_ignored && self.name == CI_STAGE) {
                let path = test.id.split_once("::").map_or("", |(_, path)| path);
                let command =
                    [rest, &[&test.program, "--exact", path, "--include-ignored", "--nocapture"]].concat();
                self.jobs.push(job(&test.id, &command, test.directory.clone()));
            }
        }
        if self.jobs.len() == before { Err("the pattern selects no test") } else { Ok(()) }
    }
}

/// A pattern is the start of an ID, or any part of it after `*`.
fn matches(pattern: &str, id: &str) -> bool {
    pattern.strip_prefix('*').map_or_else(|| id.starts_with(pattern), |part| id.contains(part))
}

/// The stages of a plan.
///
/// # Errors
/// A line is invalid, a test would never run, or a stage of `make prove` is too long.
pub fn stages(plan: &str, tests: &[Test]) -> Result<Vec<Stage>, String> {
    let mut stages: Vec<Stage> = Vec::new();
    for (number, line) in (1..).zip(plan.lines()).filter(|(_, it)| !it.is_empty() && !it.starts_with('#')) {
        match line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            Some(name) => stages.push(Stage { name: name.to_owned(), jobs: Vec::new() }),
            None => {
                let added = stages.last_mut().ok_or("expected [STAGE]").and_then(|it| it.add(line, tests));
                added.map_err(|cause| format!("line {number}: {cause}"))?;
            }
        }
    }
    let planned: BTreeSet<(&str, bool)> = stages
        .iter()
        .flat_map(|it| it.jobs.iter().map(|job| (job.name.as_str(), it.name == CI_STAGE)))
        .collect();
    if let Some(test) = tests.iter().find(|test| !planned.contains(&(&test.id, !test.is_ignored))) {
        let target = if test.is_ignored { "prove" } else { "test" };
        return Err(format!("`make {target}` does not run {}; add it to a stage", test.id));
    }
    match stages.iter().find(|stage| stage.name != CI_STAGE && stage.expected_s() > STAGE_LIMIT_S) {
        Some(stage) => Err(format!("the stage {} takes more than {STAGE_LIMIT_S} s; split it", stage.name)),
        None => Ok(stages),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(plan: &str) -> String {
        let tests = ["a::one", "a::long", "b::two"].map(|id| Test {
            id: id.into(),
            is_ignored: id == "a::long",
            ..Test::default()
        });
        let jobs =
            |stage: Stage| stage.jobs.into_iter().map(|job| format!("{}/{}", job.name, job.cpu_percent));
        let stages = stages(&plan.replace("; ", "\n"), &tests);
        stages.map_or_else(|error| error, |it| it.into_iter().flat_map(jobs).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn every_test_runs_with_its_first_matching_line() {
        #[rustfmt::skip]
        let rows = [
            ("[test]; 9 1 *two A=1; 5 1 *; [p]; 7 1 a::; 1 1 $ x y", "b::two/9 a::one/5 a::one/7 a::long/7 x y/1"),
            ("[test]; 5 1 *",                                        "`make prove` does not run a::long"),
            ("[test]; 5 1 a; [p]; 5 1 *",                            "`make test` does not run b::two"),
            ("[test]; 5 1 *; 5 1 b",                                 "line 3: the pattern selects no test"),
            ("[test]; 5 1 a true",                                   "line 2: expected CPU_PERCENT"),
            ("[test]; 5 1 *; [p]; 200 601 *",                        "the stage p takes more than 1800 s"),
        ];
        for (plan, want) in rows {
            assert!(check(plan).starts_with(want), "{plan}: {}", check(plan));
        }
    }
}
