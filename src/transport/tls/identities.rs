//! This process's knowledge of identities: which are revoked, and which have connected.
//!
//! A process serves one cluster, so all its [`super::Door`]s share this state. The daemon connects it to
//! the store, by calling [`set_revoked`] and running [`record_seen`].
//!
//! A member reads the revocation list from its own database. The file next to the key is only a cache.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use proa_base::file;
use proa_key::{IdentityRecord, ShutOut, Sighting, kept};
use tokio::sync::Notify;

use super::out_file;
use crate::lock;

/// Identities that are remembered as seen, and that may wait to be recorded: some 100 bytes each.
const MAX_SEEN: usize = 4096;
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// `None` until the store has been read.
static REVOKED: Mutex<Option<ShutOut>> = Mutex::new(None);
static SEEN: Mutex<Seen> = Mutex::new(Seen { keys: BTreeSet::new(), unrecorded: VecDeque::new() });
static NEWLY_SEEN: Notify = Notify::const_new();

struct Seen {
    keys: BTreeSet<String>,
    unrecorded: VecDeque<(IdentityRecord, Sighting)>,
}

/// Enforces this revocation list at every door of the process.
///
/// A changed list is also saved beside `key_file`, for daemons that start while the store is unavailable.
/// Enforcement neither waits for that nor depends on it: the disk may be full, hung or read-only.
pub fn set_revoked(key_file: &Path, list: ShutOut) {
    let mut current = lock(&REVOKED);
    if current.as_ref() == Some(&list) {
        return;
    }
    *current = Some(list);
    let path = out_file(key_file);
    tokio::task::spawn_blocking(move || {
        if let Err(error) = save(&path) {
            tracing::warn!("cannot save the revocation list to {}: {error}", path.display());
        }
    });
}

fn save(path: &Path) -> io::Result<()> {
    static SAVING: Mutex<()> = Mutex::new(());
    let _saving = lock(&SAVING);
    let text = lock(&REVOKED).as_ref().map(ShutOut::render).unwrap_or_default();
    if std::fs::read_to_string(path).unwrap_or_default() == text {
        return Ok(());
    }
    // Several daemons write this file, so each needs a temporary one of its own.
    let own = path.with_extension(format!("out-{}.tmp", std::process::id()));
    file::replace_secret(&own, text.as_bytes())?;
    std::fs::rename(own, path)
}

/// Whether the list of [`set_revoked`] has the identity of this name and time of issue.
pub(super) fn is_revoked(name: &str, made_unix_s: u64, now_unix_s: u64) -> bool {
    lock(&REVOKED).as_ref().is_some_and(|list| list.has(name, made_unix_s, now_unix_s))
}

/// Whether the list of [`set_revoked`] keeps a certificate for as long as `key` is trusted.
pub(super) fn is_kept(key: &str, fingerprint: &str) -> bool {
    lock(&REVOKED).as_ref().is_some_and(|list| kept::has(list, key, fingerprint))
}

/// Notes an identity that has authenticated.
pub(super) fn note_seen((record, sighting): (IdentityRecord, Sighting)) {
    let mut seen = lock(&SEEN);
    if seen.keys.len() >= MAX_SEEN {
        seen.keys.clear();
    }
    if seen.unrecorded.len() < MAX_SEEN && seen.keys.insert(record.key()) {
        seen.unrecorded.push_back((record, sighting));
        NEWLY_SEEN.notify_one();
    }
}

/// Calls `record` for each identity that connects to this process for the first time, until it returns
/// `true` for it. Runs until it is dropped.
pub async fn record_seen<F: Future<Output = bool>>(record: impl Fn(IdentityRecord, Sighting) -> F) {
    loop {
        let next = lock(&SEEN).unrecorded.pop_front();
        let Some((next, sighting)) = next else {
            NEWLY_SEEN.notified().await;
            continue;
        };
        while !record(next.clone(), sighting.clone()).await {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}
