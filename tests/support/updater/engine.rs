//! The updater as a process, looked at from outside.

use std::{
    fs,
    path::PathBuf,
    process::{Child, Command},
    time::{Duration, Instant},
};

use super::PATIENCE;

/// The updater as a process; killed when dropped.
pub struct Engine {
    pub(super) child: Child,
    pub(super) log: PathBuf,
    /// See [`Engine::anonymous_peak_kib`].
    seen_kib: u64,
}

impl Engine {
    /// Of a child that was just spawned. Until it has a name of its own, the kernel may still show the
    /// memory of the test as the child's.
    pub(super) fn new(child: Child, log: PathBuf) -> Self {
        let name = |of: &str| fs::read(format!("/proc/{of}/comm")).unwrap();
        let mut engine = Self { child, log, seen_kib: 0 };
        engine.wait_for("its own name", |engine| name(&engine.child.id().to_string()) != name("thread-self"));
        engine.seen_kib = 0;
        engine
    }

    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// The most memory without the pages of files, in KiB: how many of those it has is up to the kernel,
    /// too. The kernel keeps no such peak, so this is of now and of each look while it was waited for.
    pub fn anonymous_peak_kib(&self) -> Option<u64> {
        Some(self.status_kib("RssAnon:")?.max(self.seen_kib))
    }

    /// A figure of the kernel's about it. Source: proc(5), `status`.
    fn status_kib(&self, name: &str) -> Option<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        line.trim().trim_end_matches(" kB").parse().ok()
    }

    /// Seconds that it had of a processor, for itself and in the kernel.
    pub fn processor_s(&self) -> Option<(f64, f64)> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.child.id())).ok()?;
        let mut words = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
        // In hundredths, whatever the kernel counts in: USER_HZ.
        let mut seconds = || words.next()?.parse::<f64>().ok().map(|ticks| ticks / 100.0);
        Some((seconds()?, seconds()?))
    }

    pub fn kill(mut self) -> Option<u64> {
        let peak = self.anonymous_peak_kib();
        self.child.kill().unwrap();
        self.child.wait().unwrap();
        peak
    }

    /// Ends as it does when the machine goes down in order.
    pub fn terminate(mut self) {
        let told = Command::new("kill").arg(self.child.id().to_string()).status().unwrap();
        assert!(told.success() && self.child.wait().unwrap().success(), "{}", self.log());
    }

    /// Until `look` finds something; panics with the log when it never does.
    pub fn wait_for(&mut self, what: &str, mut look: impl FnMut(&Self) -> bool) {
        let begun = Instant::now();
        while !look(self) {
            self.seen_kib = self.anonymous_peak_kib().unwrap_or(self.seen_kib);
            let ended = self.child.try_wait().unwrap();
            assert!(ended.is_none(), "{what}: update_engine ended with {ended:?}:\n{}", self.log());
            assert!(begun.elapsed() < PATIENCE, "waited too long for {what}:\n{}", self.log());
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
