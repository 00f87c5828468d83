//! Runs the jobs of stages from a queue, and reports their results.

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use std::time::Instant;

use crate::plan::{Job, Stage, Target};
use crate::process::{self, Outcome, Verdict};
use crate::queue::Queue;
use crate::records::Record;
use crate::subject::Subject;

/// How much of a failed job's output is printed.
const FAILURE_LINES: usize = 150;

/// The results of the stages that have run.
pub struct Runner {
    /// Has a directory per stage, with each job's output and `durations.tsv`.
    logs: PathBuf,
    results: Vec<(Verdict, String)>,
}

/// The jobs of a stage that have yet to pass, each with its record if results are kept.
pub fn pending(stage: &Stage, record: impl Fn(&Job) -> Option<Record>) -> Vec<(&Job, Option<Record>)> {
    let jobs = stage.jobs.iter().map(|job| (job, record(job)));
    let jobs = Vec::from_iter(jobs.filter(|(_, record)| !record.as_ref().is_some_and(Record::exists)));
    println!(
        "== stage {}: {} to run, {} passed earlier",
        stage.name,
        jobs.len(),
        stage.jobs.len() - jobs.len()
    );
    jobs
}

impl Runner {
    pub fn new(logs: PathBuf) -> Self {
        Self { logs, results: Vec::new() }
    }

    /// Runs the [`pending`] jobs of a stage. `current` finds a job's record again, for the files as they are then:
    /// a pass does not count if an edit or a build has changed its inputs meanwhile.
    pub fn run(
        &mut self,
        stage: &Stage,
        subject: &Subject,
        jobs: &[(&Job, Option<Record>)],
        current: impl Fn(&Job) -> Result<Record, Box<dyn Error>>,
    ) -> Result<(), Box<dyn Error>> {
        self.results.extend((jobs.len()..stage.jobs.len()).map(|_| (Verdict::Passed, String::new())));
        if jobs.is_empty() {
            return Ok(());
        }
        let (start, logs) = (Instant::now(), self.logs.join(&stage.name));
        fs::create_dir_all(&logs)?;
        let durations = logs.join("durations.tsv");
        if jobs.len() == stage.jobs.len() || !durations.exists() {
            fs::write(&durations, "seconds\tcpu_seconds\tresult\ttest\n")?;
        }
        let capacity_percent = 100 * thread::available_parallelism()?.get() as u64;
        let mut queue = Queue::new(jobs.iter().map(|(job, _)| *job).collect(), capacity_percent);
        let (sender, outcomes) = mpsc::channel();
        for _ in jobs {
            while let Some((rank, job)) = queue.start() {
                let (job, sender, variables) = (job.clone(), sender.clone(), subject.variables(job));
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
            let row = format!("{wall_s:.2}\t{cpu_s:.2}\t{verdict:?}\t{}\n", job.name());
            File::options().append(true).open(&durations)?.write_all(row.as_bytes())?;
            let record = jobs.iter().find(|(it, _)| it.name() == job.name()).and_then(|(_, it)| it.as_ref());
            match record.filter(|_| verdict == Verdict::Passed) {
                Some(record) if current(&job).is_ok_and(|now| now == *record) => record.write(&job)?,
                Some(_) => println!("    its inputs have changed during the run, so the next run repeats it"),
                None => {}
            }
            self.results.push((verdict, job.name().to_owned()));
        }
        println!("== stage {}: {} s; see {}", stage.name, start.elapsed().as_secs(), durations.display());
        Ok(())
    }

    /// Prints the totals, and returns whether the target has passed. `make prove` accepts no skipped test.
    pub fn summarize(&self, target: Target) -> bool {
        for (verdict, name) in self.results.iter().filter(|(verdict, _)| *verdict != Verdict::Passed) {
            println!("{verdict:?}: {name}");
        }
        let [passed, skipped] = [Verdict::Passed, Verdict::Skipped]
            .map(|wanted| self.results.iter().filter(|(verdict, _)| *verdict == wanted).count());
        let failed = self.results.len() - passed - skipped;
        println!("{passed} passed, {failed} failed, {skipped} skipped");
        let is_incomplete = skipped > 0 && target == Target::Prove;
        if is_incomplete {
            println!("== a skipped test proves nothing; see \"Optional inputs\" in CONTRIBUTING.md");
        }
        failed == 0 && !is_incomplete
    }
}

fn log_path(logs: &Path, job: &Job) -> PathBuf {
    let words =
        job.name().split(|c: char| !c.is_ascii_alphanumeric() && c != '_').filter(|it| !it.is_empty());
    logs.join(format!("{:.240}.log", words.collect::<Vec<_>>().join("-")))
}

fn report(job: &Job, Outcome { verdict, wall_s, output, .. }: &Outcome, log: &Path) {
    let lines: Vec<&str> = output.lines().collect();
    if *verdict != Verdict::Passed || *wall_s >= 5.0 {
        println!("{:7} {wall_s:5.0} s  {}", format!("{verdict:?}"), job.name());
    }
    match verdict {
        Verdict::Passed => {}
        Verdict::Skipped => {
            // Without the marker, which would also make a run that contains this one count as skipped.
            let skips = lines.iter().filter_map(|line| line.split_once("SKIPPED "));
            skips.for_each(|(_, reason)| println!("    {reason}"));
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan;
    use crate::records::{Digest, Records};

    /// Runs a stage whose scripts have `directory` in `$D`, and returns whether it has passed. The page's text
    /// is the first character of `page` when the stage starts, and the last one afterwards.
    fn prove(directory: &Path, plan: &str, (binary, page): (&str, &str)) -> Result<bool, Box<dyn Error>> {
        let plan = plan.replace("$D", &directory.display().to_string());
        let stage = plan::parse(&plan, &[])?.remove(0);
        let record = |job: &Job, text: &str| {
            let (tree, outside) = Default::default();
            let mut records = Records { directory: directory.join("records"), tree, outside };
            records.tree.files.insert("docs/page.md".into(), text.into());
            records.of(job, &Digest::default().with(binary))
        };
        let jobs = pending(&stage, |job| Some(record(job, &page[..1])));
        let mut runner = Runner::new(directory.join("logs"));
        runner.run(&stage, &Subject::default(), &jobs, |job| Ok(record(job, &page[page.len() - 1..])))?;
        assert_eq!(runner.results.len(), stage.jobs.len());
        Ok(runner.summarize(stage.target))
    }

    #[test]
    fn a_job_is_repeated_until_it_passes_and_when_its_inputs_change() -> Result<(), Box<dyn Error>> {
        let directory = tempfile::tempdir()?;
        let plan = "[prove a]\n1 1 $ printf g >>$D/log\n1 1 $ printf p >>$D/log; : docs/page.md\n\
                    1 1 $ printf f >>$D/log; test -e $D/fixed\n\
                    1 1 $ printf s >>$D/log; test -e $D/installed || echo SKIP''PED s";
        #[rustfmt::skip]
        let rows = [
            ("the first run",       "other",     ("1", "1"), false, "fgps"),
            ("a skip is no pass",   "fixed",     ("1", "1"), false, "fs"),
            ("the prerequisite",    "installed", ("1", "1"), true,  "s"),
            ("no change",           "other",     ("1", "1"), true,  ""),
            ("an edit of the page", "other",     ("1", "2"), true,  "p"),
            ("another binary",      "other",     ("2", "2"), true,  "fgps"),
            ("an edit in the run",  "other",     ("2", "34"), true, "p"),
            ("the edit is undone",  "other",     ("2", "3"), true,  "p"),
        ];
        for (name, new_file, inputs, passes, want) in rows {
            [new_file, "log"].iter().try_for_each(|file| fs::write(directory.path().join(file), ""))?;
            assert_eq!(prove(directory.path(), plan, inputs)?, passes, "{name}");
            let mut log = fs::read(directory.path().join("log"))?;
            log.sort_unstable();
            assert_eq!(String::from_utf8(log)?, want, "{name}");
        }
        Ok(())
    }
}
