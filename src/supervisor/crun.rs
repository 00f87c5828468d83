//! Processes in a running container. Unlike `podman exec`, crun starts in milliseconds, writes nothing to
//! disk, and leaves a child process that can be killed.

use std::path::Path;
use std::process::{Command, Stdio};

use proa_podman_executor::STORAGE;
use proa_system::process::Process;
use serde_json::Value;

use crate::{Error, files, syscall::adopting_orphans};

/// The socket in the working directory to which crun sends the master of a process's terminal.
pub const CONSOLE_SOCKET: &str = "console";

fn crun() -> Command {
    let mut command = Command::new("/usr/bin/crun");
    command.env_clear();
    command
}

/// The container's OCI runtime configuration.
pub fn configuration(id: &str) -> Result<Value, Error> {
    let path = format!("{STORAGE}/overlay-containers/{id}/userdata/config.json");
    serde_json::from_str(&files::read_trimmed(&path)?).map_err(|error| Error::invalid(&path, error))
}

/// The PID of the container's first process, if it is running or frozen.
pub fn main_pid(id: &str) -> Option<u64> {
    let state: Value = serde_json::from_slice(&crun().args(["state", id]).output().ok()?.stdout).ok()?;
    state["pid"].as_u64().filter(|_| state["status"] == "running" || state["status"] == "paused")
}

/// Starts an OCI `process` as a child of this one, using the private `directory` for files.
///
/// Returns `None` if crun could not start it, and has written the reason to the last of the `streams`.
pub fn spawn(
    id: &str,
    process: &Value,
    directory: &Path,
    streams: [Stdio; 3],
) -> Result<Option<Process>, Error> {
    let (process_file, pid_file) = (directory.join("exec.json"), directory.join("exec.pid"));
    files::write(&process_file, &process.to_string())?;
    let mut command = crun();
    command.args(["exec", "--detach", "--process"]).arg(process_file).arg("--pid-file").arg(&pid_file);
    if process["terminal"] == true {
        command.args(["--tty", "--console-socket"]).arg(directory.join(CONSOLE_SOCKET));
    }
    let [stdin, stdout, stderr] = streams;
    command.arg(id).stdin(stdin).stdout(stdout).stderr(stderr);
    if !adopting_orphans(|| command.status()).map_err(Error::io("start crun"))?.success() {
        return Ok(None);
    }
    Process::open(files::read_pid(&pid_file)?).map(Some).map_err(Error::io("watch the command"))
}
