//! Turns `tests/plan.txt` and the list of compiled tests into stages of jobs.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::str::FromStr;

/// The longest expected duration of a stage of `make prove` on two CPUs.
const STAGE_LIMIT_S: u64 = 30 * 60;
/// The longest expected duration of all its stages.
const PROVE_LIMIT_S: u64 = 5 * 3600;

/// The make target that runs a stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// CI. It runs every test that is not ignored, and no other.
    Test,
    /// The long tests. Only their results are kept.
    Prove,
    /// Further random iterations, with a new seed each time.
    Nightly,
    /// Benchmarks.
    Bench,
}

impl FromStr for Target {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "test" => Ok(Self::Test),
            "prove" => Ok(Self::Prove),
            "nightly" => Ok(Self::Nightly),
            "bench" => Ok(Self::Bench),
            _ => Err("expected the target test, prove, nightly or bench"),
        }
    }
}

/// The Cargo profile of the programs under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// That of `make run`.
    Quick,
    /// That of `make dist`.
    Shipped,
}

/// A compiled test.
#[derive(Clone, Debug, Default)]
pub struct Test {
    /// `TARGET::PATH`, such as `store::kill::no_write_is_lost`.
    pub id: String,
    pub program: String,
    /// The directory of its package.
    pub directory: PathBuf,
    /// The root file of its crate.
    pub crate_root: PathBuf,
    pub is_ignored: bool,
}

impl Test {
    /// Its name inside its crate.
    pub fn path(&self) -> &str {
        self.id.split_once("::").map_or("", |(_, path)| path)
    }
}

/// The work of a job.
#[derive(Clone, Debug)]
pub enum Work {
    Test(Test),
    /// A bash script.
    Script(String),
}

/// One process in the queue.
#[derive(Clone, Debug)]
pub struct Job {
    pub work: Work,
    /// Its weight; 100 is one CPU. With 0, it runs at the lowest priority.
    pub cpu_percent: u64,
    pub expected_s: u64,
    /// Whether it may boot virtual machines, which run the image's binary instead of `PROA_BIN`.
    pub boots_image: bool,
    /// Assignments for env(1). The value `SEED` is still to be replaced.
    pub variables: Vec<String>,
}

impl Job {
    /// A job without a line in the plan.
    pub fn new(work: Work) -> Self {
        Self { work, cpu_percent: 100, expected_s: 0, boots_image: false, variables: Vec::new() }
    }

    /// The ID of its test, or its script.
    pub fn name(&self) -> &str {
        match &self.work {
            Work::Test(test) => &test.id,
            Work::Script(script) => script,
        }
    }

    /// Leaves enough time for a slow host, and for a test's own deadline, whose message is more useful.
    pub fn timeout_s(&self) -> u64 {
        3 * self.expected_s + 330
    }
}

/// Jobs that share one queue.
#[derive(Debug)]
pub struct Stage {
    pub target: Target,
    pub name: String,
    pub profile: Profile,
    pub jobs: Vec<Job>,
    /// The first line that selects no test. That is an error only if all tests are compiled.
    unused_line: Option<usize>,
}

impl Stage {
    fn from_header(header: &str) -> Result<Self, &'static str> {
        let (target, name, profile) = match header.split(' ').collect::<Vec<_>>()[..] {
            ["test"] => ("test", "test", Profile::Quick),
            [target, name] => (target, name, Profile::Quick),
            [target, name, "shipped"] => (target, name, Profile::Shipped),
            _ => return Err("expected [test], [TARGET STAGE] or [TARGET STAGE shipped]"),
        };
        Ok(Self { target: target.parse()?, name: name.into(), profile, jobs: Vec::new(), unused_line: None })
    }

    fn add(&mut self, number: usize, line: &str, tests: &[Test]) -> Result<(), &'static str> {
        const EXPECTED: &str =
            "expected CPU_PERCENT SECONDS, then [vm] PATTERN [VARIABLE=VALUE...] or $ COMMAND";
        let words: Vec<&str> = line.split_whitespace().collect();
        let [cpu_percent, seconds, rest @ ..] = &words[..] else { return Err(EXPECTED) };
        let (Ok(cpu_percent), Ok(expected_s)) = (cpu_percent.parse(), seconds.parse()) else {
            return Err(EXPECTED);
        };
        let job = |work, boots_image| Job { cpu_percent, expected_s, boots_image, ..Job::new(work) };
        let (boots_image, pattern, variables) = match rest {
            ["$", script @ ..] if !script.is_empty() => {
                self.jobs.push(job(Work::Script(script.join(" ")), true));
                return Ok(());
            }
            ["vm", pattern, variables @ ..] => (true, pattern, variables),
            [pattern, variables @ ..] => (false, pattern, variables),
            [] => return Err(EXPECTED),
        };
        if !variables.iter().all(|word| word.contains('=')) {
            return Err(EXPECTED);
        }
        let variables = Vec::from_iter(variables.iter().map(|word| (*word).to_owned()));
        let taken: BTreeSet<String> = self.jobs.iter().map(|job| job.name().to_owned()).collect();
        let before = self.jobs.len();
        for test in tests.iter().filter(|test| matches(pattern, &test.id) && !taken.contains(&test.id)) {
            if !(test.is_ignored && self.target == Target::Test) {
                let job = job(Work::Test(test.clone()), boots_image);
                self.jobs.push(Job { variables: variables.clone(), ..job });
            }
        }
        self.unused_line = self.unused_line.or((self.jobs.len() == before).then_some(number));
        Ok(())
    }
}

/// The expected duration of jobs in one queue, on two CPUs.
pub fn expected_s<'a>(jobs: impl Iterator<Item = &'a Job> + Clone) -> u64 {
    let longest = jobs.clone().map(|job| job.expected_s).max().unwrap_or(0);
    longest.max(jobs.map(|job| job.expected_s * job.cpu_percent).sum::<u64>() / 200)
}

/// A pattern is the start of an ID, or any part of it after `*`.
fn matches(pattern: &str, id: &str) -> bool {
    pattern.strip_prefix('*').map_or_else(|| id.starts_with(pattern), |part| id.contains(part))
}

/// The stages of a plan, with the jobs of those `tests` that its lines select.
///
/// # Errors
/// A line is invalid.
pub fn parse(plan: &str, tests: &[Test]) -> Result<Vec<Stage>, String> {
    let mut stages: Vec<Stage> = Vec::new();
    for (number, line) in (1..).zip(plan.lines()).filter(|(_, it)| !it.is_empty() && !it.starts_with('#')) {
        match line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            Some(header) => Stage::from_header(header).map(|stage| stages.push(stage)),
            None => stages.last_mut().ok_or("expected [STAGE]").and_then(|it| it.add(number, line, tests)),
        }
        .map_err(|cause| format!("line {number}: {cause}"))?;
    }
    Ok(stages)
}

/// Checks a plan against all tests of the workspace.
///
/// # Errors
/// A line selects nothing, a test would never run, or `make prove` is too long.
pub fn check(stages: &[Stage], tests: &[Test]) -> Result<(), String> {
    if let Some(number) = stages.iter().find_map(|stage| stage.unused_line) {
        return Err(format!("line {number}: the pattern selects no test"));
    }
    let planned: BTreeSet<(&str, bool)> = stages
        .iter()
        .flat_map(|stage| stage.jobs.iter().map(|job| (job.name(), stage.target == Target::Test)))
        .collect();
    if let Some(test) = tests.iter().find(|test| !planned.contains(&(&test.id, !test.is_ignored))) {
        let stage = if test.is_ignored { "a stage of prove, nightly or bench" } else { "the stage test" };
        return Err(format!("nothing runs {}; add it to {stage}", test.id));
    }
    let proofs = || stages.iter().filter(|stage| stage.target == Target::Prove);
    if let Some(stage) = proofs().find(|stage| expected_s(stage.jobs.iter()) > STAGE_LIMIT_S) {
        return Err(format!("the stage {} takes more than {STAGE_LIMIT_S} s; split it", stage.name));
    }
    match proofs().map(|stage| expected_s(stage.jobs.iter())).sum::<u64>() {
        ..=PROVE_LIMIT_S => Ok(()),
        total_s => Err(format!(
            "`make prove` takes {total_s} s, more than {PROVE_LIMIT_S}; merge tests, or move them to nightly"
        )),
    }
}

/// The stages of a target. `names` selects stages, and `parts` the jobs with one of them in their name.
///
/// # Errors
/// A name or a part selects nothing.
pub fn select(
    mut stages: Vec<Stage>,
    target: Target,
    names: &[&str],
    parts: &[&str],
) -> Result<Vec<Stage>, String> {
    stages.retain(|stage| stage.target == target);
    let known: Vec<&str> = stages.iter().map(|stage| stage.name.as_str()).collect();
    if let Some(name) = names.iter().find(|name| !known.contains(name)) {
        return Err(format!("unknown stage {name}; expected one of: {}", known.join(" ")));
    }
    stages.retain(|stage| names.is_empty() || names.contains(&stage.name.as_str()));
    let is_found =
        |part: &str| stages.iter().flat_map(|stage| &stage.jobs).any(|job| job.name().contains(part));
    if let Some(part) = parts.iter().find(|part| !is_found(part)) {
        return Err(format!("ONLY: no test of the selected stages has {part} in its name"));
    }
    for stage in &mut stages {
        stage.jobs.retain(|job| parts.is_empty() || parts.iter().any(|part| job.name().contains(part)));
    }
    stages.retain(|stage| !stage.jobs.is_empty());
    Ok(stages)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(plan: &str) -> Result<String, String> {
        let tests = ["a::one", "a::long", "b::two"].map(|id| Test {
            id: id.into(),
            is_ignored: id == "a::long",
            ..Test::default()
        });
        let stages = parse(&plan.replace("; ", "\n"), &tests)?;
        check(&stages, &tests)?;
        let describe = |job: &Job| {
            format!("{}/{}{}", job.name(), job.cpu_percent, if job.boots_image { "v" } else { "" })
        };
        Ok(stages.iter().flat_map(|stage| &stage.jobs).map(describe).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn every_test_runs_with_its_first_matching_line() {
        let too_long = format!("[test]; 5 1 *{}", "; [prove p]; 200 1800 a::long".repeat(11));
        #[rustfmt::skip]
        let rows = [
            ("[test]; 9 1 *two A=1; 5 1 *; [prove p]; 7 1 vm a::; 1 1 $ x y", "b::two/9 a::one/5 a::one/7v a::long/7v x y/1v"),
            ("[test]; 5 1 *; [nightly n shipped]; 1 9999 a::l", "a::one/5 b::two/5 a::long/1"),
            ("[test]; 5 1 *",                       "nothing runs a::long"),
            ("[test]; 5 1 a; [prove p]; 5 1 *",     "nothing runs b::two"),
            ("[test]; 5 1 *; 5 1 b",                "line 3: the pattern selects no test"),
            ("[test]; 5 1 a true",                  "line 2: expected CPU_PERCENT"),
            ("[prove]",                             "line 1: expected [test]"),
            ("[proof p]",                           "line 1: expected the target"),
            ("[test]; 5 1 *; [prove p]; 200 601 *", "the stage p takes more than 1800 s"),
            (&too_long,                             "`make prove` takes 19800 s"),
        ];
        for (plan, want) in rows {
            let (Ok(got) | Err(got)) = describe(plan);
            assert!(got.starts_with(want), "{plan}: {got}");
        }
    }
}
