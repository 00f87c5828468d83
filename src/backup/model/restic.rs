//! The meaning of restic's messages, exit statuses and keys.
//!
//! Status 0 does not mean success. In restic 0.18, `snapshots` leaves out what it cannot list or read, `key list` and
//! `unlock` skip unreadable files, and `forget` continues after a failed deletion; each only prints a line. So every
//! line on standard error is a failure, unless it is known to be harmless.

use std::time::Duration;

use proa_machine_api::{Code, Error, Result};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;

/// The start of the host name in Proa's locks and keys, and the host of its snapshots.
pub const HOST: &str = "proa-backup";
/// restic doubles its delay with each failure of one request. This one follows about four in a row.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(8);
const MAX_CAUSES: usize = 3;
/// Parts of lines that report no failure of their own.
const HARMLESS: [&str; 3] =
    [" operation successful after ", "unable to open cache", "at least one source file could not be read"];
/// The ends of errors for an entry that was deleted or replaced between its listing and its reading.
const VANISHED: [&str; 3] =
    [": no such file or directory", ": not a directory", "changed type, refusing to archive"];

/// The treatment of files that disappear during a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Vanished {
    /// They are errors, because nothing should change the files.
    #[default]
    Fail,
    /// They are left out.
    Accept,
}

/// The standard error of one process.
#[derive(Debug, Default)]
pub struct Messages {
    vanished: Vanished,
    causes: Vec<String>,
    has_failure: bool,
    has_vanished: bool,
}

impl Messages {
    /// No messages yet.
    pub fn new(vanished: Vanished) -> Self {
        Self { vanished, ..Self::default() }
    }

    /// Takes the next line, which may be JSON.
    ///
    /// # Errors
    /// restic keeps retrying one request, which it would do for 15 minutes.
    pub fn add(&mut self, line: &str) -> Result {
        let json: Value = serde_json::from_str(line).unwrap_or_default();
        let text = json["message"].as_str().or(json["error"]["message"].as_str()).unwrap_or(line);
        let text = text.lines().next().unwrap_or_default().trim().trim_start_matches("Fatal: ");
        let is_about_source = json["message_type"] == "error" && json["item"].is_string();
        if self.vanished == Vanished::Accept
            && is_about_source
            && VANISHED.iter().any(|it| text.ends_with(it))
        {
            self.has_vanished = true;
            return Ok(());
        }
        if text.is_empty() || HARMLESS.iter().any(|it| text.contains(it)) {
            return Ok(());
        }
        // These explain a failure, but the request may still succeed.
        let relayed =
            text.strip_prefix("subprocess ").map(|it| it.split_once(':').map_or(it, |(_, rest)| rest));
        let (delay, cause) = retry(text).or(relayed.map(|it| (Duration::ZERO, it))).unzip();
        self.has_failure |= cause.is_none();
        let cause: String = cause.unwrap_or(text).trim().chars().take(300).collect();
        if !cause.is_empty() && self.causes.len() < MAX_CAUSES && !self.causes.contains(&cause) {
            self.causes.push(cause);
        }
        match delay >= Some(MAX_RETRY_DELAY) {
            true => Err(format!("the target keeps failing: {}", self.causes.join("; ")).into()),
            false => Ok(()),
        }
    }

    /// The result of a process that has exited with `status`, or by a signal. Source: restic's manual, "Exit codes".
    ///
    /// # Errors
    /// The status or a message reports a failure.
    pub fn verdict(&self, status: Option<i32>) -> Result {
        let code = match status {
            Some(0) if !self.has_failure => return Ok(()),
            Some(3) if !self.has_failure && self.has_vanished => return Ok(()),
            Some(10) => Code::NotFound,
            Some(11) => Code::Locked,
            Some(12) => Code::Unauthenticated,
            Some(_) | None => Code::Failed,
        };
        let text = match (&self.causes[..], status) {
            ([], Some(status)) => format!("exit status {status}"),
            ([], None) => "it was killed".to_owned(),
            (causes, _) => causes.join("; "),
        };
        Err(Error::new(code, format!("restic: {text}")))
    }
}

/// The delay and the cause in a message such as `Save(x) returned error, retrying after 1.2s: CAUSE`.
fn retry(message: &str) -> Option<(Duration, &str)> {
    let (delay, cause) = message.split_once(", retrying after ")?.1.split_once(": ")?;
    Some((proa_base::duration::parse(delay).ok()?, cause))
}

/// The result of `restic backup --json`.
#[derive(Debug, Deserialize)]
pub struct Summary {
    /// The ID of the new snapshot.
    pub snapshot_id: String,
    /// The uploaded bytes.
    pub data_added_packed: u64,
}

/// The summary in the last line of a command's JSON output.
pub fn summary<T: DeserializeOwned>(output: &[u8]) -> Option<T> {
    serde_json::from_slice(output.trim_ascii().rsplit(|byte| *byte == b'\n').next()?).ok()
}

/// An entry of `restic key list`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Key {
    id: String,
    host_name: String,
    current: bool,
}

/// The IDs of a repository's cluster keys. The key in use and those that users have added are not among them.
pub fn cluster_keys(keys: &[Key]) -> impl Iterator<Item = &str> {
    keys.iter().filter(|key| !key.current && key.host_name.starts_with(HOST)).map(|key| key.id.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    const GONE: &str = r#"{"message_type":"error","error":{"message":"lstat data/a: no such file or directory"},"during":"archival","item":"/data/a"}"#;
    const DAMAGED: &str = r#"{"message_type":"error","error":{"message":"read data/b: input/output error"},"during":"archival","item":"/data/b"}"#;
    const INCOMPLETE: &str = r#"{"message_type":"exit_error","code":3,"message":"Warning: at least one source file could not be read"}"#;
    const RETRY: &str = "Save(<data/0a>) returned error, retrying after 0.5s: EOF";

    #[test]
    fn only_known_messages_leave_a_success() {
        use Vanished::{Accept, Fail};
        #[rustfmt::skip]
        let rows: [(&str, _, &[&str], _, _); 11] = [
            ("silence",            Fail,   &[""],                                     Some(0),  ""),
            ("a skipped snapshot", Fail,   &["Ignoring \"1f\": permission denied"],   Some(0),  "Ignoring"),
            ("a failed listing",   Fail,   &["could not load snapshots: EOF"],        Some(0),  "could not load"),
            ("a repeated request", Fail,   &[RETRY, "Save(x) operation successful after 1 retries"], Some(0), ""),
            ("a server's banner",  Fail,   &["subprocess ssh: Welcome"],              Some(0),  ""),
            ("a server's refusal", Fail,   &["subprocess ssh: Permission denied"],    Some(1),  "restic: Permission"),
            ("a signal",           Fail,   &[],                                       None,     "killed"),
            ("gone from a copy",   Fail,   &[GONE, INCOMPLETE],                       Some(3),  "data/a"),
            ("gone while live",    Accept, &[GONE, GONE, INCOMPLETE],                 Some(3),  ""),
            ("gone and damaged",   Accept, &[GONE, DAMAGED, INCOMPLETE],              Some(3),  "data/b"),
            ("an unexplained gap", Accept, &[INCOMPLETE],                             Some(3),  "exit status 3"),
        ];
        for (name, vanished, lines, status, want) in rows {
            let mut messages = Messages::new(vanished);
            assert!(lines.iter().all(|line| messages.add(line).is_ok()), "{name}");
            let error = messages.verdict(status).err().map(|error| error.message).unwrap_or_default();
            assert!(error.contains(want) && error.is_empty() == want.is_empty(), "{name}: {error}");
        }
    }

    #[test]
    fn a_long_delay_ends_the_retries() {
        let error = Messages::default().add(&RETRY.replace("0.5s", "9.5s")).err();
        assert_eq!(error.map(|error| error.message).as_deref(), Some("the target keeps failing: EOF"));
    }

    #[test]
    fn a_rotation_removes_only_the_cluster_keys() {
        let key = |id: &str, host: &str| Key { id: id.into(), host_name: host.into(), current: id == "1" };
        let keys = [key("1", HOST), key("2", "proa-backup-1f"), key("3", "laptop"), key("4", HOST)];
        assert_eq!(Vec::from_iter(cluster_keys(&keys)), ["2", "4"]);
    }
}
