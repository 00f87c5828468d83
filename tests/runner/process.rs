//! Lists the compiled tests, and runs one job.

use std::fs::{self, File};
use std::io::{self, IsTerminal};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use serde_json::Value;

use crate::plan::{Job, Test, Work};

/// The exit status of timeout(1) after the deadline.
const TIMED_OUT: i32 = 124;

/// The tests of all binaries in Cargo's JSON messages.
pub fn list_tests(messages: &str) -> io::Result<Vec<Test>> {
    let mut tests = Vec::new();
    for line in messages.lines() {
        let message: Value = serde_json::from_str(line)?;
        let fields = ["/executable", "/target/name", "/target/src_path", "/manifest_path"];
        let fields = fields.map(|field| message.pointer(field)?.as_str());
        let [Some(program), Some(target), Some(crate_root), Some(manifest)] = fields else { continue };
        if message["profile"]["test"] == true {
            let ignored = list(program, &["--ignored"])?;
            tests.extend(list(program, &[])?.iter().map(|path| Test {
                id: format!("{target}::{path}"),
                program: program.to_owned(),
                directory: Path::new(manifest).with_file_name(""),
                crate_root: crate_root.into(),
                is_ignored: ignored.contains(path),
            }));
        }
    }
    tests.sort_by(|a, b| a.id.cmp(&b.id));
    Ok(tests)
}

fn list(program: &str, flags: &[&str]) -> io::Result<Vec<String>> {
    let text = output(Command::new(program).args(["--list", "--format=terse"]).args(flags))?;
    Ok(text.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Passed,
    /// A prerequisite is missing; see `tests/support/prerequisites.rs`.
    Skipped,
    Failed,
    Timeout,
}

pub struct Outcome {
    pub verdict: Verdict,
    pub wall_s: f64,
    /// Without processes that outlived their parent.
    pub cpu_s: f64,
    pub output: String,
}

/// Appends env(1) with `variables` and the job's program to a command, and sets its directory.
pub fn append_job(command: &mut Command, job: &Job, variables: &[String]) {
    command.arg("env").args(variables);
    match &job.work {
        Work::Script(script) => command.args(["bash", "-euo", "pipefail", "-c", script]),
        Work::Test(test) => command
            .args([&test.program, "--exact", test.path(), "--include-ignored", "--nocapture"])
            .current_dir(&test.directory),
    };
}

/// The output of a command that must succeed. Its errors go to the terminal.
pub fn output(command: &mut Command) -> io::Result<String> {
    let output = command.stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        let words = Vec::from_iter([command.get_program()].into_iter().chain(command.get_args()));
        return Err(io::Error::other(format!("{}: {}", words.join(" ".as_ref()).display(), output.status)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs a job with `variables`. Its process group ends after `timeout_s`, or when the runner exits.
pub fn run(job: &Job, variables: &[String], timeout_s: u64, log: &Path) -> io::Result<Outcome> {
    let (start, file) = (Instant::now(), File::create(log)?);
    let mut command = Command::new("setpriv");
    command.arg("--pdeathsig=TERM");
    // The kernel's autogroups share the CPU between sessions, and each daemon of a test has its own. In the
    // runner's session, all other jobs would get one share together. sudo's cached password needs the terminal.
    if !io::stdin().is_terminal() {
        command.arg("setsid");
        if job.cpu_percent == 0 {
            command.args(["sh", "-c", "echo 19 2>/dev/null >/proc/self/autogroup; exec \"$@\"", "sh"]);
        }
    }
    command.args(["timeout", "--kill-after=10", &timeout_s.to_string()]);
    command.args(["nice", "-n", if job.cpu_percent == 0 { "19" } else { "0" }]);
    append_job(&mut command, job, variables);
    let pid = command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).spawn()?.id();
    // SAFETY: all zero is a valid value of this plain structure.
    let (mut status, mut usage) = (0, unsafe { std::mem::zeroed::<libc::rusage>() });
    // SAFETY: both pointers outlive the call, and nothing else waits for this child.
    if unsafe { libc::wait4(pid.cast_signed(), &mut status, 0, &mut usage) } < 0 {
        return Err(io::Error::last_os_error());
    }
    let output = String::from_utf8_lossy(&fs::read(log)?).into_owned();
    let verdict = match libc::WIFEXITED(status).then(|| libc::WEXITSTATUS(status)) {
        Some(0) if output.contains("SKIPPED ") => Verdict::Skipped,
        Some(0) if !has_selected_no_test(&output) => Verdict::Passed,
        Some(TIMED_OUT) => Verdict::Timeout,
        Some(_) | None => Verdict::Failed,
    };
    let seconds = |time: libc::timeval| time.tv_sec as f64 + time.tv_usec as f64 / 1e6;
    let cpu_s = seconds(usage.ru_utime) + seconds(usage.ru_stime);
    Ok(Outcome { verdict, wall_s: start.elapsed().as_secs_f64(), cpu_s, output })
}

/// A test binary succeeds if its filter matches nothing, for example after a test is renamed.
fn has_selected_no_test(output: &str) -> bool {
    let mut results = output.lines().filter_map(|line| line.strip_prefix("test result: ")).peekable();
    results.peek().is_some() && results.all(|result| result.starts_with("ok. 0 passed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_job_that_ran_and_succeeded_passes() -> io::Result<()> {
        let log = tempfile::NamedTempFile::new()?;
        for (script, timeout_s, want) in [
            ("test $A = 1", 60, Verdict::Passed),
            ("echo SKIPPED a: requires b >&2", 60, Verdict::Skipped),
            ("echo SKIPPED a; false", 60, Verdict::Failed),
            ("echo test result: ok. 0 passed", 60, Verdict::Failed),
            ("echo test result: ok. 0 passed; echo test result: ok. 1 passed", 60, Verdict::Passed),
            ("kill -9 $$", 60, Verdict::Failed),
            ("sleep 60", 1, Verdict::Timeout),
        ] {
            let job = Job::new(Work::Script(script.into()));
            assert_eq!(run(&job, &["A=1".into()], timeout_s, log.path())?.verdict, want, "{script}");
        }
        Ok(())
    }
}
