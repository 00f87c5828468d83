//! An operator's computer: a home directory, and a shell with Proa's commands and no flags or variables.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::etcd::proa;

const TIMEOUT: Duration = Duration::from_secs(300);

/// Scripts have the host names of the machines in `$M1`, `$M2` and so on.
pub struct Operator {
    /// The home and working directory.
    pub home: PathBuf,
    /// The host names.
    pub names: Vec<String>,
    start: Instant,
}

impl Operator {
    /// Creates the home directory.
    pub fn new(home: &Path) -> Self {
        fs::create_dir_all(home.join("bin")).unwrap();
        for name in ["etcdctl", "fleetctl", "locksmithctl", "omahactl", "proa-key", "proactl"] {
            std::os::unix::fs::symlink(fs::canonicalize(proa()).unwrap(), home.join("bin").join(name))
                .unwrap();
        }
        Self { home: home.to_owned(), names: Vec::new(), start: Instant::now() }
    }

    /// A bash script that stops at its first error.
    pub fn command(&self, script: &str) -> Command {
        let mut command = Command::new("bash");
        command
            .args(["--norc", "-euc", &format!("exec 2>&1; {script}")])
            .current_dir(&self.home)
            .stdin(Stdio::null());
        command.env_clear().env("HOME", &self.home).env("USER", "anna");
        command.env("PATH", format!("{}/bin:/usr/bin:/usr/sbin:/bin", self.home.display()));
        command.envs((1..).zip(&self.names).map(|(number, name)| (format!("M{number}"), name)));
        command
    }

    /// Whether a script succeeds, and its output. It is killed after five times the timeout.
    pub fn attempt(&self, script: &str) -> (bool, String) {
        self.attempt_within(5 * TIMEOUT, "TERM", script)
    }

    /// Like [`Self::attempt`], but sends the script `signal` after `limit`.
    pub fn attempt_within(&self, limit: Duration, signal: &str, script: &str) -> (bool, String) {
        let limited = format!("exec timeout -s {signal} {} bash --norc -euc \"$0\"", limit.as_secs());
        let output = self.command(&limited).arg(script).output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
    }

    fn log(&self, script: &str) {
        println!("{:4} s $ {script}", self.start.elapsed().as_secs());
    }

    /// The output of a script that must succeed.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        self.log(script);
        let (succeeded, output) = self.attempt(script);
        assert!(succeeded, "{script}\n{output}");
        output.lines().take(12).for_each(|line| println!("         {line:.200}"));
        output
    }

    /// Runs a script that must succeed and print `want`.
    #[track_caller]
    pub fn expect(&self, script: &str, want: &str) {
        let output = self.run(script);
        assert!(output.contains(want), "{script}: no {want:?} in:\n{output}");
    }

    /// Runs a script that must fail and print `want`.
    #[track_caller]
    pub fn expect_error(&self, script: &str, want: &str) {
        self.log(script);
        let (succeeded, output) = self.attempt(script);
        assert!(!succeeded && output.contains(want), "{script}: no error with {want:?}:\n{output}");
        println!("         {}", output.lines().last().unwrap_or_default());
    }

    /// Repeats a script until its output has all of `wanted`, whatever its exit status.
    #[track_caller]
    pub fn wait_for(&self, script: &str, wanted: &[&str]) -> String {
        self.log(script);
        let attempt = || match self.attempt(script) {
            (_, output) if wanted.iter().all(|want| output.contains(want)) => Ok(output),
            (_, output) => Err(output),
        };
        match crate::wait::retry(TIMEOUT, Duration::from_secs(1), attempt) {
            Ok(output) => output,
            Err(output) => panic!("{script}: timed out waiting for {wanted:?}:\n{output}"),
        }
    }

    /// Waits until doctor finds nothing in a cluster that deliberately follows no feed. If the image's packages
    /// are really old, as those of a stale mirror, it must find exactly that.
    #[track_caller]
    pub fn wait_for_no_findings(&self) {
        self.wait_for("proactl update follow off --yes", &["The cluster follows no feed."]);
        let date =
            fs::read_to_string(crate::prerequisites::image_dir().join("root/usr/share/proa/packages-date"));
        let date = date.ok().and_then(|it| it.trim().parse().ok()).map(Duration::from_secs);
        let age = date.and_then(|it| (std::time::UNIX_EPOCH + it).elapsed().ok());
        match age > Some(Duration::from_secs(45 * 86_400)) {
            true => self.wait_for(
                "echo found $(proactl doctor | grep -o '^[a-z]* [[][a-z-]*]').",
                &["found warning [old-release]."],
            ),
            false => self.wait_for("proactl doctor && echo status 0", &["No problems found.\nstatus 0"]),
        };
    }

    /// Waits until `proactl status` lists `count` healthy machines.
    #[track_caller]
    pub fn wait_until_healthy(&self, count: usize) {
        self.wait_for("echo healthy=$(proactl status | grep -c ' healthy$')", &[&format!("healthy={count}")]);
    }

    /// Kills a command with SIGKILL as soon as it prints `marker`.
    #[track_caller]
    pub fn kill_at(&self, command: &str, marker: &str) {
        self.log(command);
        let mut child = self.command(&format!("exec {command}")).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        let was_printed =
            lines.by_ref().inspect(|line| println!("         {line}")).any(|line| line.contains(marker));
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(was_printed, "{command} exited without printing {marker:?}");
    }

    /// Writes a file in the home directory.
    pub fn write(&self, name: &str, text: &str) {
        fs::write(self.home.join(name), text).unwrap();
    }
}
