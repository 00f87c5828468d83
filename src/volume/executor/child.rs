//! Child processes.

use std::io::{self, Read};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::{Error, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_MESSAGE_BYTES: u64 = 600;

fn failure(command: &Command, message: &[u8]) -> Error {
    let lines: Vec<String> = String::from_utf8_lossy(message).lines().take(3).map(str::to_owned).collect();
    Error::Program(command.get_program().display().to_string(), lines.join("; "))
}

/// The output of a command that must succeed.
pub fn output(command: &mut Command) -> Result<Vec<u8>> {
    proa_system::command::output(command, proa_system::command::WORK_TIMEOUT)
        .map_err(|error| Error::Invalid(error.to_string()))
}

/// Runs a command that fills `directory`. It is killed once the job file is gone, or before the disk is so full
/// that running services would fail. Returns its error together with its exit status.
pub fn fill(mut command: Command, directory: &Path, job: &Path) -> Result<Option<(i32, Error)>> {
    command.stdout(Stdio::null());
    let failure = supervise(command, || check_job(directory, job))?;
    // A fast disk can fill up between two checks.
    check_space(directory, 0).map(|()| failure)
}

/// Runs a command, and kills it as soon as `check` fails. Returns its error together with its exit status.
pub fn supervise(mut command: Command, check: impl Fn() -> Result) -> Result<Option<(i32, Error)>> {
    let spawned = command.process_group(0).stderr(Stdio::piped()).spawn();
    let mut child = spawned.map_err(Error::file("start", command.get_program()))?;
    // It must not inherit the daemon's protection from the OOM killer. It may have exited already.
    let _ = std::fs::write(format!("/proc/{}/oom_score_adj", child.id()), "500");
    let mut errors = child.stderr.take().expect("it is piped");
    let reader = std::thread::spawn(move || {
        let mut message = Vec::new();
        let _ = (&mut errors).take(MAX_MESSAGE_BYTES).read_to_end(&mut message);
        let _ = io::copy(&mut errors, &mut io::sink());
        message
    });
    let status = loop {
        if let Some(status) = child.try_wait().map_err(Error::io("wait for a child process"))? {
            break status;
        }
        if let Err(error) = check() {
            // SAFETY: no pointer is involved, and the child has not been reaped, so the group is its own.
            unsafe { libc::killpg(child.id().cast_signed(), libc::SIGKILL) };
            let _ = child.wait();
            return Err(error);
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    let error = || (status.code().unwrap_or(-1), failure(&command, &reader.join().unwrap_or_default()));
    Ok((!status.success()).then(error))
}

/// Makes a command yield the CPU and the disk to the store and the services.
pub fn lower_priority(command: &mut Command) {
    // The lowest level of the best-effort class. The idle class could starve a backup. Source: ioprio_set(2).
    const IO_PRIORITY: libc::c_int = 2 << 13 | 7;
    const IOPRIO_WHO_PROCESS: libc::c_int = 1;
    // SAFETY: the closure makes only async-signal-safe calls, without pointers.
    unsafe {
        command.pre_exec(|| {
            libc::setpriority(libc::PRIO_PROCESS, 0, 10);
            libc::syscall(libc::SYS_ioprio_set, IOPRIO_WHO_PROCESS, 0, IO_PRIORITY);
            Ok(())
        });
    }
}

/// Checks that a job may continue to fill `directory`.
pub fn check_job(directory: &Path, job: &Path) -> Result {
    if job.exists() { check_space(directory, 0) } else { Err(Error::Ended) }
}

/// Checks that 2 % of a file system, up to 1 GiB, stay free after `needed_bytes` more.
pub fn check_space(directory: &Path, needed_bytes: u64) -> Result {
    let usage = proa_base::disk::usage(directory).map_err(Error::file("measure", directory))?;
    match usage.available_bytes >= needed_bytes + (usage.size_bytes / 50).min(1 << 30) {
        true => Ok(()),
        false => Err(Error::Invalid(
            "its disk lacks the free space for the data; see proactl trash list and proactl disk usage"
                .into(),
        )),
    }
}
