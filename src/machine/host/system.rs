//! Files, child processes and timeouts.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Stdio;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proa_machine_api::{About, Code, Error, Result};
pub use proa_system::systemd::property;
use serde::{Serialize, de::DeserializeOwned};
use tokio::process::Command;

/// The time that a status request waits for a daemon that may be hung.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// A file's text; empty if it cannot be read.
pub fn read(path: impl AsRef<Path>) -> String {
    proa_base::text::decode_any(&std::fs::read(path).unwrap_or_default())
}

/// A JSON file, unless it is missing or damaged.
pub fn load<T: DeserializeOwned>(path: impl AsRef<Path>) -> Option<T> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

/// Durably replaces a JSON file that only root may read.
pub async fn save(path: impl AsRef<Path>, value: &impl Serialize) -> Result {
    let (path, bytes) = (path.as_ref().to_owned(), serde_json::to_vec(value)?);
    blocking(move || proa_base::file::replace_secret(&path, &bytes).about(path.display())).await
}

/// Removes a file durably, if it exists.
pub async fn remove(path: &'static str) -> Result {
    blocking(move || proa_base::file::remove_durably(path.as_ref()).about(path)).await
}

/// Runs disk I/O on another thread, so that a hung disk does not block the API.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await?
}

/// Waits for a daemon or a disk that may be hung, for a few seconds.
pub async fn probe<T, E: Into<Error>>(work: impl Future<Output = std::result::Result<T, E>>) -> Result<T> {
    tokio::time::timeout(PROBE_TIMEOUT, work)
        .await
        .map_err(|_| Error::new(Code::Unavailable, "timed out"))?
        .map_err(Into::into)
}

/// Locks a mutex, and ignores poisoning.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A command in root's login environment, with piped output. `words` must not be empty.
pub fn command(words: &[impl AsRef<OsStr>]) -> Command {
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).env_clear().envs([
        ("PATH", "/usr/sbin:/usr/bin:/opt/bin:/usr/local/sbin:/usr/local/bin"),
        ("HOME", "/root"),
        ("USER", "root"),
    ]);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

/// The standard output of a command that must succeed.
pub async fn output(words: &[&str]) -> Result<String> {
    let output = command(words).output().await.about(words[0])?;
    if !output.status.success() {
        return Err(format!("{} failed: {}", words[0], String::from_utf8_lossy(&output.stderr).trim()).into());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs systemctl with space-separated arguments, which must not come from a request.
pub async fn systemctl(arguments: &str) -> Result<String> {
    output(&["systemctl"].into_iter().chain(arguments.split(' ')).collect::<Vec<_>>()).await
}

/// Starts a reboot. The shutdown may kill systemctl before it exits.
pub async fn reboot() -> Result {
    match command(&proa_machine_api::task::Task::RebootNow.command()).output().await?.status.code() {
        None | Some(0) => Ok(()),
        Some(code) => Err(format!("cannot reboot: systemctl exited with status {code}").into()),
    }
}

/// This machine's ID. It changes if the machine turns out to be a clone.
pub fn machine_id() -> String {
    read("/etc/machine-id").trim().to_owned()
}

/// A field of `/proc/meminfo`.
pub fn meminfo_bytes(text: &str, name: &str) -> Option<u64> {
    let kib =
        text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse::<u64>().ok());
    kib.map(|it| it << 10)
}
