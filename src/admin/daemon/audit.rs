//! The audit log. The daemons write it to the journal, where containers' output displaces it, so it is copied to
//! a file of its own whenever the journal starts a new file.

use std::collections::VecDeque;
use std::ffi::CString;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::FromRawFd;
use std::time::Duration;

use proa_admin_model::logs::{AuditEntry, DAEMONS};
use proa_machine_api::Result;
use proa_machine_host::system;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader, Interest, unix::AsyncFd};

const FILE: &str = "/var/lib/proa/audit.json";
/// About 2 MiB.
const MAX_SAVED: usize = 10_000;
const MAX_LISTED: usize = 200;
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default, Serialize, Deserialize)]
struct Archive {
    /// The journal's position of the last entry.
    cursor: Option<String>,
    entries: VecDeque<AuditEntry>,
}

/// The newest of the entries that `select` keeps.
pub async fn list(
    select: impl FnOnce(VecDeque<AuditEntry>) -> VecDeque<AuditEntry>,
) -> Result<VecDeque<AuditEntry>> {
    let mut entries = select(update().await?.entries);
    Ok(entries.split_off(entries.len().saturating_sub(MAX_LISTED)))
}

async fn update() -> Result<Archive> {
    static UPDATING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let _updating = UPDATING.lock().await;
    let mut archive: Archive = system::blocking(|| Ok(system::load(FILE).unwrap_or_default())).await?;
    let mut command =
        system::command(&["journalctl", "--output=json", "--all", "--output-fields=MESSAGE,_HOSTNAME"]);
    // Only the daemons' journal.
    command.arg("--namespace=");
    // Not `--after-cursor`, which may skip an entry if the one at the cursor is gone.
    command.args(archive.cursor.iter().map(|it| format!("--cursor={it}")));
    // journald sets the unit itself, so containers cannot forge an entry.
    let mut child = command.args(DAEMONS.map(|unit| format!("_SYSTEMD_UNIT={unit}.service"))).spawn()?;
    let (mut lines, saved) =
        (BufReader::new(child.stdout.take().expect("the output is piped")).lines(), archive.cursor.clone());
    while let Some(line) = lines.next_line().await? {
        let record: Value = serde_json::from_str(&line).unwrap_or_default();
        let cursor = record["__CURSOR"].as_str().map(str::to_owned);
        if let Some(entry) = AuditEntry::of(&record).filter(|_| cursor != saved) {
            archive.entries.drain(..archive.entries.len().saturating_sub(MAX_SAVED - 1));
            archive.entries.push_back(entry);
            archive.cursor = cursor;
        }
    }
    if archive.cursor != saved
        && let Err(error) = system::probe(system::save(FILE, &archive)).await
    {
        tracing::warn!("cannot save the audit log: {error}");
    }
    Ok(archive)
}

/// An inotify descriptor that reports each archived file of the journal.
fn watch() -> io::Result<AsyncFd<File>> {
    let path = CString::new(format!("/var/log/journal/{}", system::machine_id()))?;
    let check = |result| if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) };
    // SAFETY: the descriptor is new and gets one owner, and the path outlives the call.
    unsafe {
        let descriptor = check(libc::inotify_init1(libc::IN_CLOEXEC | libc::IN_NONBLOCK))?;
        let file = File::from_raw_fd(descriptor);
        check(libc::inotify_add_watch(descriptor, path.as_ptr(), libc::IN_MOVED_TO))?;
        Ok(AsyncFd::register(file)?)
    }
}

pub async fn preserve() {
    let follow = async || -> Result {
        let events = watch()?;
        loop {
            events.async_io(Interest::READABLE, |mut file| file.read(&mut [0; 4096])).await?;
            update().await?;
        }
    };
    while let Err(error) = follow().await {
        tracing::debug!("cannot follow the journal for the audit log: {error}");
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
