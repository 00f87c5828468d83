//! Runs the stages of `tests/plan.txt`, each test in its own process. `tests/run.sh` starts it.
//!
//! cargo-nextest is not in Debian, and compiling it would take longer than it saves on a new machine.

mod plan;
mod process;
mod queue;

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::mpsc;
use std::time::Instant;
use std::{env, thread};

use proa_qemu::{Accel, Image};

use plan::{CI_STAGE, Job, Stage};
use process::{Outcome, Verdict};
use queue::Queue;

const PLAN: &str = "tests/plan.txt";
/// Has a directory per stage, with each job's output and `durations.tsv`.
const LOGS: &str = "target/test-logs";
/// How much of a failed job's output is printed.
const FAILURE_LINES: usize = 150;

struct Runner {
    logs: PathBuf,
    /// The directory that records the passed jobs of this source tree, in a file per stage.
    records: Option<PathBuf>,
    variables: Vec<String>,
    results: Vec<(Verdict, String)>,
}

impl Runner {
    fn run(&mut self, stage: &Stage) -> io::Result<()> {
        let record = self.records.as_ref().map(|directory| directory.join(&stage.name));
        let passed = record.as_ref().and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default();
        let (done, jobs): (Vec<_>, Vec<_>) =
            stage.jobs.iter().partition(|job| passed.lines().any(|name| name == job.name));
        self.results.extend(done.iter().map(|job| (Verdict::Passed, job.name.clone())));
        println!("== stage {}: {} to run, {} passed earlier", stage.name, jobs.len(), done.len());
        let (start, count, logs) = (Instant::now(), jobs.len(), self.logs.join(&stage.name));
        fs::create_dir_all(&logs)?;
        let durations = logs.join("durations.tsv");
        if done.is_empty() {
            fs::write(&durations, "seconds\tcpu_seconds\tresult\ttest\n")?;
        }
        let mut queue = Queue::new(jobs, 100 * thread::available_parallelism()?.get() as u64);
        let (sender, outcomes) = mpsc::channel();
        for _ in 0..count {
            while let Some((rank, job)) = queue.start() {
                let (job, sender, variables) = (job.clone(), sender.clone(), self.variables.clone());
                let log = log_path(&logs, &job);
                thread::spawn(move || {
                    // The receiver is gone only after an error that ends the runner.
                    let _ = sender.send((rank, process::run(&job, &variables, job.timeout_s(), &log), job));
                });
            }
            let (rank, outcome, job) = outcomes.recv().map_err(io::Error::other)?;
            queue.finish(rank);
            let outcome @ Outcome { verdict, wall_s, cpu_s, .. } = outcome?;
            report(&job, &outcome, &log_path(&logs, &job));
            append(&durations, &format!("{wall_s:.2}\t{cpu_s:.2}\t{verdict:?}\t{}", job.name))?;
            if let (Some(record), Verdict::Passed) = (&record, verdict) {
                append(record, &job.name)?;
            }
            self.results.push((verdict, job.name));
        }
        println!("== stage {}: {} s; see {}", stage.name, start.elapsed().as_secs(), durations.display());
        Ok(())
    }

    /// Prints the totals; whether nothing failed.
    fn summarize(&self) -> bool {
        for (verdict, name) in self.results.iter().filter(|(verdict, _)| *verdict != Verdict::Passed) {
            println!("{verdict:?}: {name}");
        }
        let [passed, skipped] = [Verdict::Passed, Verdict::Skipped]
            .map(|wanted| self.results.iter().filter(|(verdict, _)| *verdict == wanted).count());
        let failed = self.results.len() - passed - skipped;
        println!("{passed} passed, {failed} failed, {skipped} skipped");
        failed == 0
    }
}

fn append(path: &Path, line: &str) -> io::Result<()> {
    File::options().create(true).append(true).open(path)?.write_all(format!("{line}\n").as_bytes())
}

fn log_path(logs: &Path, job: &Job) -> PathBuf {
    let words = job.name.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').filter(|it| !it.is_empty());
    logs.join(format!("{:.240}.log", words.collect::<Vec<_>>().join("-")))
}

fn report(job: &Job, Outcome { verdict, wall_s, output, .. }: &Outcome, log: &Path) {
    let lines: Vec<&str> = output.lines().collect();
    if *verdict != Verdict::Passed || *wall_s >= 5.0 {
        println!("{:7} {wall_s:5.0} s  {}", format!("{verdict:?}"), job.name);
    }
    match verdict {
        Verdict::Passed => {}
        Verdict::Skipped => {
            lines.iter().filter(|it| it.contains("SKIPPED ")).for_each(|it| println!("    {it}"))
        }
        Verdict::Failed | Verdict::Timeout => {
            // The cause can be followed by long console logs.
            let panic = lines.iter().position(|line| line.contains(" panicked at ")).unwrap_or(usize::MAX);
            let first =
                lines.len().saturating_sub(FAILURE_LINES).min(panic.saturating_sub(FAILURE_LINES / 5));
            lines[first..].iter().take(FAILURE_LINES).for_each(|line| println!("    {line:.400}"));
            println!("    (the whole output is in {})", log.display());
        }
    }
}

/// The stages of a make target, narrowed by the variables `STAGES` and `ONLY`.
fn select(mut stages: Vec<Stage>, target: &str) -> Result<Vec<Stage>, String> {
    let [names, parts] = ["STAGES", "ONLY"].map(|name| env::var(name).unwrap_or_default());
    let [names, parts] =
        [&names, &parts].map(|it| Vec::from_iter(it.split([' ', ',']).filter(|it| !it.is_empty())));
    stages.retain(|stage| (stage.name == CI_STAGE) == (target == CI_STAGE));
    let known: Vec<&str> = stages.iter().map(|stage| stage.name.as_str()).collect();
    if let Some(name) = names.iter().find(|name| !known.contains(name)) {
        return Err(format!("unknown stage {name}; expected one of: {}", known.join(" ")));
    }
    stages.retain(|stage| names.is_empty() || names.contains(&stage.name.as_str()));
    let is_found =
        |part: &str| stages.iter().flat_map(|stage| &stage.jobs).any(|job| job.name.contains(part));
    if let Some(part) = parts.iter().find(|part| !is_found(part)) {
        return Err(format!("ONLY: no test of `make {target}` has {part} in its name"));
    }
    for stage in &mut stages {
        stage.jobs.retain(|job| parts.is_empty() || parts.iter().any(|part| job.name.contains(part)));
    }
    stages.retain(|stage| !stage.jobs.is_empty());
    Ok(stages)
}

fn run() -> Result<bool, Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [target, messages, seed, records] = &arguments[..] else {
        return Err("usage: test-runner test|prove CARGO_MESSAGES SEED RECORDS_DIRECTORY".into());
    };
    let tests = process::list_tests(&fs::read_to_string(messages)?)?;
    let plan = fs::read_to_string(PLAN)?.replace("=SEED", &format!("={seed}"));
    let stages = select(plan::stages(&plan, &tests).map_err(|cause| format!("{PLAN}: {cause}"))?, target)?;
    let records = (target != CI_STAGE).then(|| PathBuf::from(records));
    records.iter().chain([&LOGS.into()]).try_for_each(fs::create_dir_all)?;
    // Otherwise every test would spend seconds on probing a broken /dev/kvm.
    let accel = Accel::find(&Image::open(Path::new("build"))?, Path::new(LOGS))?;
    let variables = vec![format!("PROA_ACCEL={}", accel.name())];
    let mut runner = Runner { logs: LOGS.into(), records, variables, results: Vec::new() };
    stages.iter().try_for_each(|stage| runner.run(stage))?;
    Ok(runner.summarize())
}

fn main() -> ExitCode {
    match run().inspect_err(|error| eprintln!("test-runner: {error}")) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) | Err(_) => ExitCode::FAILURE,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_run_repeats_only_what_has_not_passed() -> Result<(), Box<dyn Error>> {
        let temporary = tempfile::tempdir()?;
        let directory = temporary.path();
        let plan = "[a]\n1 1 $ echo >>$D/good\n1 1 $ echo >>$D/bad; test -e $D/fixed";
        for want in [false, true, true] {
            let (variables, records) = (vec![format!("D={}", directory.display())], Some(directory.into()));
            let mut runner = Runner { logs: directory.join("logs"), records, variables, results: Vec::new() };
            runner.run(&plan::stages(plan, &[])?[0])?;
            assert_eq!((runner.summarize(), runner.results.len()), (want, 2));
            fs::write(directory.join("fixed"), "")?;
        }
        assert_eq!((fs::read(directory.join("good"))?.len(), fs::read(directory.join("bad"))?.len()), (1, 2));
        Ok(())
    }
}
