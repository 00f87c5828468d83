//! The readiness check's loop. It has its own thread, because a health check or a hook must not delay a failover.

use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use proa_fleet_model::runtime::process;
use proa_fleet_model::runtime::readiness::{Check, Readiness};
use proa_system::process::readable;
use serde_json::Value;

use crate::commands::{Container, Verdict};
use crate::{network, replica::Status};

/// Runs a readiness check, and reports its results to netd and systemd.
pub struct Monitor<'a> {
    container: &'a Container<'a>,
    status: &'a Status,
    check: &'a Check,
    process: Value,
    readiness: Readiness,
    /// The result that netd has, unless the last report has failed.
    reported: Option<bool>,
}

impl<'a> Monitor<'a> {
    pub fn new(container: &'a Container<'a>, status: &'a Status, check: &'a Check) -> Self {
        let process = process::like_main(&container.process, &check.command);
        Self { container, status, check, process, readiness: Readiness::default(), reported: Some(false) }
    }

    /// Returns when `cancel` is readable or the container has exited.
    pub fn run(&mut self, cancel: BorrowedFd) {
        let mut is_first = true;
        loop {
            let was_ready = self.readiness.is_ready();
            let verdict = self.container.probe(&self.process, self.check.timeout_ms, cancel);
            if !matches!(verdict, Verdict::Inconclusive) {
                self.readiness.record(self.check, matches!(verdict, Verdict::Passed));
                self.report();
            }
            if std::mem::take(&mut is_first) || self.readiness.is_ready() != was_ready {
                self.log(&verdict);
            }
            let interval = Duration::from_millis(self.check.interval_ms);
            if readable(&[cancel, self.container.init.as_fd()], Some(interval)).is_some() {
                return;
            }
        }
    }

    /// Probes once more without retries, so that the clients leave at once if a hook has given up the primary role.
    pub fn recheck(&mut self) {
        if self.readiness.is_ready()
            && let verdict @ Verdict::Failed(_) =
                self.container.probe(&self.process, self.check.timeout_ms, self.container.init.as_fd())
        {
            self.readiness = Readiness::default();
            self.report();
            self.log(&verdict);
        }
    }

    fn report(&mut self) {
        let is_ready = self.readiness.is_ready();
        if self.reported == Some(is_ready) {
            return;
        }
        match network::set_readiness(self.container.replica, is_ready) {
            Ok(()) => {
                self.reported = Some(is_ready);
                self.status.set_readiness(is_ready);
            }
            Err(error) if self.reported.take().is_some() => {
                eprintln!("warning: {}; retrying", proa_base::cli::chain(&error));
            }
            Err(_) => {}
        }
    }

    fn log(&self, verdict: &Verdict) {
        match verdict {
            Verdict::Passed => eprintln!("the container is ready"),
            Verdict::Failed(failure) => {
                eprintln!("the container is not ready: {}", self.container.explain(failure))
            }
            Verdict::Inconclusive => {}
        }
    }
}
