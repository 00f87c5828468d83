//! Checks and hooks: commands with a timeout that several threads run in one container.

use std::fs::{self, File};
use std::os::fd::{AsFd, BorrowedFd};
use std::process::Stdio;
use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

use proa_fleet_model::{runtime::redact::redact, service::container::MountSource};
use proa_system::process::Process;
use serde_json::Value;

use crate::output::{self, Relay};
use crate::replica::{self, Replica};
use crate::{Error, crun, freezer::Freezer, syscall};

/// The output of a check that is searched for secrets. It exceeds the logged part by the largest
/// environment variable, so that none is cut in half.
const MAX_OUTPUT_BYTES: usize = 132 << 10;

/// The end of a command.
pub enum Exit {
    Status(u8),
    /// The output has crun's reason.
    NotStarted,
    TimedOut,
    Canceled,
}

impl Exit {
    /// The reason for a failure, given the command's timeout.
    pub fn describe(&self, timeout_ms: u64) -> String {
        match self {
            Self::Status(status) => format!("exit status {status}"),
            Self::NotStarted => "cannot start the command".to_owned(),
            Self::TimedOut => format!("timed out after {timeout_ms} ms"),
            Self::Canceled => "canceled".to_owned(),
        }
    }
}

/// The result of one probe of a check.
pub enum Verdict {
    Passed,
    Failed(Failure),
    /// It was canceled, or has failed while the container was frozen.
    Inconclusive,
}

/// The reason and the unredacted output of a failed probe.
pub struct Failure(String, Vec<u8>);

/// A running container.
pub struct Container<'a> {
    pub replica: &'a Replica,
    /// Its first process.
    pub init: Process,
    /// The OCI process of the container.
    pub process: Value,
    pub freezer: Freezer,
    id: String,
    /// The children that a thread waits for. The lock is also held while crun runs, which uses fixed file names
    /// and makes the whole process a subreaper.
    children: Mutex<Vec<libc::pid_t>>,
}

impl<'a> Container<'a> {
    pub fn new(replica: &'a Replica, id: String, init: Process, process: Value, monitor: &Process) -> Self {
        let (freezer, children) = (Freezer::of_process(init.pid), Mutex::new(vec![monitor.pid]));
        Self { replica, init, process, freezer, id, children }
    }

    fn children(&self) -> MutexGuard<'_, Vec<libc::pid_t>> {
        self.children.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reaps the children that no thread waits for, unless crun is running.
    pub fn reap_orphans(&self) {
        if let Ok(children) = self.children.try_lock() {
            syscall::reap_orphans(&children);
        }
    }

    /// Runs a command until it exits, has used up the time `left`, or `cancel` is readable. Also returns
    /// whether the container was frozen in the meantime.
    pub fn execute(
        &self,
        process: &Value,
        left: &mut Duration,
        cancel: BorrowedFd,
        sink: impl FnMut(&[u8]) + Send + 'static,
    ) -> Result<(Exit, bool), Error> {
        let failed = || Error::io("run a command in the container");
        let (reader, writer) = output::pipe().map_err(failed())?;
        let _relay = Relay::start(reader, sink).map_err(failed())?;
        let command = loop {
            if !self.freezer.wait_for_thaw(&[cancel, self.init.as_fd()]) {
                return Ok((Exit::Canceled, false));
            }
            match self.spawn(process, &writer)? {
                Some(command) => break command,
                None if self.freezer.is_frozen() => {}
                None => return Ok((Exit::NotStarted, false)),
            }
        };
        let (pid, polled) = (command.pid, self.freezer.poll(&[command.as_fd(), cancel], left));
        if polled.readable != Some(0) {
            command.signal_group(libc::SIGKILL);
        }
        let status = command.reap();
        self.children().retain(|child| *child != pid);
        let exit = match (status.map_err(failed())?, polled.readable) {
            (status @ 0, _) | (status, Some(0)) => Exit::Status(status),
            (_, Some(_)) => Exit::Canceled,
            (_, None) => Exit::TimedOut,
        };
        Ok((exit, polled.was_frozen))
    }

    fn spawn(&self, process: &Value, output: &File) -> Result<Option<Process>, Error> {
        let stream = || output.try_clone().map(Stdio::from).map_err(Error::io("duplicate a pipe"));
        let (streams, mut children) = ([Stdio::null(), stream()?, stream()?], self.children());
        let command = crun::spawn(&self.id, process, &replica::directory(&self.replica.unit), streams)?;
        children.extend(command.as_ref().map(|command| command.pid));
        Ok(command)
    }

    /// Runs a check's command once, as soon as the container is not frozen.
    pub fn probe(&self, process: &Value, timeout_ms: u64, cancel: BorrowedFd) -> Verdict {
        let ((sender, chunks), mut length) = (mpsc::channel(), 0);
        let collect = move |bytes: &[u8]| {
            if length < MAX_OUTPUT_BYTES && sender.send(bytes.to_vec()).is_ok() {
                length += bytes.len();
            }
        };
        let reason = match self.execute(process, &mut Duration::from_millis(timeout_ms), cancel, collect) {
            Ok((Exit::Status(0), _)) => return Verdict::Passed,
            // The command's own timeouts have continued during a freeze.
            Ok((Exit::Canceled, _) | (_, true)) => return Verdict::Inconclusive,
            Ok((exit, false)) => exit.describe(timeout_ms),
            Err(error) => proa_base::cli::chain(&error),
        };
        Verdict::Failed(Failure(reason, chunks.into_iter().flatten().collect()))
    }

    /// The failure with its output, without the service's secrets.
    pub fn explain(&self, Failure(reason, output): &Failure) -> String {
        let secrets = self.replica.instance.container.mounts.iter().filter_map(|mount| match &mount.source {
            MountSource::Secret(name, _) => Some(fs::read(self.replica.secret_path(name.as_str()))),
            MountSource::Volume { .. } | MountSource::Host { .. } | MountSource::Shipped(_) => None,
        });
        match (self.replica.confidential(), secrets.collect::<Result<Vec<_>, _>>()) {
            (Ok(confidential), Ok(secrets)) if !output.is_empty() => {
                format!("{reason}: {}", redact(&String::from_utf8_lossy(output), &confidential, &secrets))
            }
            _ => reason.clone(),
        }
    }
}
