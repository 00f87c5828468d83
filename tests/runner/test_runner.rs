//! Runs the stages of `tests/plan.txt`, each test in its own process, or a single test. The Makefile starts it.
//!
//! cargo-nextest is not in Debian, and compiling it would take longer than it saves on a new machine.

mod inputs;
mod one;
mod plan;
mod process;
mod queue;
mod records;
mod stage;
mod subject;
mod workspace;

use std::error::Error;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::process::ExitCode;
use std::{env, fs};

use plan::{Profile, Stage, Target};
use records::Records;
use stage::Runner;
use subject::Subject;

const PLAN: &str = "tests/plan.txt";
const LOGS: &str = "target/test-logs";
const USAGE: &str =
    "usage: test-runner test|prove|nightly|bench CARGO_MESSAGES RECORDS_DIRECTORY, or test-runner one NAME";

fn new_seed() -> u64 {
    RandomState::new().hash_one(()) >> 16
}

/// The stages of a make target, narrowed by the variables `STAGES` and `ONLY`.
fn selected_stages(target: Target, messages: &str) -> Result<Vec<Stage>, Box<dyn Error>> {
    let tests = process::list_tests(&fs::read_to_string(messages)?)?;
    let stages = plan::parse(&fs::read_to_string(PLAN)?, &tests)
        .and_then(|stages| plan::check(&stages, &tests).map(|()| stages))
        .map_err(|cause| format!("{PLAN}: {cause}"))?;
    let [names, parts] = ["STAGES", "ONLY"].map(|name| env::var(name).unwrap_or_default());
    let [names, parts] =
        [&names, &parts].map(|it| Vec::from_iter(it.split([' ', ',']).filter(|it| !it.is_empty())));
    Ok(plan::select(stages, target, &names, &parts)?)
}

/// Runs the stages of a target, or with `DRY_RUN` lists the jobs that would run.
fn run_stages(name: &str, messages: &str, directory: &str) -> Result<bool, Box<dyn Error>> {
    let target = name.parse()?;
    let stages = selected_stages(target, messages)?;
    let records = (target == Target::Prove).then(|| Records::read(directory)).transpose()?;
    let is_dry_run = env::var_os("DRY_RUN").is_some_and(|value| !value.is_empty() && value != "0");
    if stages.iter().any(|stage| stage.profile == Profile::Shipped) {
        subject::make("media")?;
    }
    let logs = if target == Target::Test { LOGS.into() } else { Path::new(LOGS).join(name) };
    let (mut runner, mut left_s) = (Runner::new(logs), 0);
    for profile in [Profile::Quick, Profile::Shipped] {
        let stages = Vec::from_iter(stages.iter().filter(|stage| stage.profile == profile));
        if stages.is_empty() {
            continue;
        }
        let mut subject = Subject::of(profile)?;
        let digest = records.as_ref().map(|_| subject.digest()).transpose()?;
        match target {
            Target::Nightly => subject.seed = new_seed(),
            Target::Test | Target::Prove | Target::Bench => subject.seed_from_binary()?,
        }
        if !is_dry_run {
            subject.probe_accelerator()?;
            println!("== testing {} with the seed {}", workspace::relative(&subject.binary), subject.seed);
        }
        for stage in stages {
            let jobs = stage::pending(stage, |job| Some(records.as_ref()?.of(job, digest.as_ref()?)));
            if is_dry_run {
                jobs.iter().for_each(|(job, _)| println!("    {}", job.name()));
                left_s += plan::expected_s(jobs.iter().map(|(job, _)| *job));
            } else {
                runner.run(stage, &subject, &jobs, |job| {
                    Ok(Records::read(directory)?.of(job, &subject.digest()?))
                })?;
            }
        }
    }
    if is_dry_run {
        println!("== nothing was run; these tests are planned for {} min", left_s.div_ceil(60));
    }
    Ok(is_dry_run || runner.summarize(target))
}

fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let result = match &arguments[..] {
        [command, name] if command == "one" => one::run(name),
        [target, messages, records] => run_stages(target, messages, records),
        _ => Err(USAGE.into()),
    };
    match result.inspect_err(|error| eprintln!("test-runner: {error}")) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) | Err(_) => ExitCode::FAILURE,
    }
}
