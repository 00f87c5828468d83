//! Journal queries, and the entries of replicas.

use std::{fmt, str::FromStr};

use serde::Deserialize;
use serde_json::Value;

use crate::unit_name::UnitName;

/// The most lines of a journal that one request may ask for.
pub const MAX_LINES: u32 = 100_000;

/// How a line of the journal looks. Source: journalctl(1), `--output`; the binary
/// `export` is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Output(&'static str);

impl Output {
    /// What fleetctl asks for when nobody says otherwise.
    pub const SHORT: Self = Self("short");
    /// One JSON object for each entry.
    pub const JSON: Self = Self("json");
    const ALL: [&'static str; 14] = [
        "short",
        "short-full",
        "short-iso",
        "short-iso-precise",
        "short-precise",
        "short-monotonic",
        "short-delta",
        "short-unix",
        "verbose",
        "json",
        "json-pretty",
        "json-seq",
        "cat",
        "with-unit",
    ];
}

impl Output {
    /// Whether it prints all fields of an entry, and not only the message.
    pub fn has_fields(self) -> bool {
        self.0 == "verbose" || self.0.starts_with("json")
    }
}

/// The fields of an entry that viewers get. Others, such as `_CMDLINE`, may contain a secret.
pub const VIEWER_FIELDS: &str = "MESSAGE,MESSAGE_ID,PRIORITY,SYSLOG_FACILITY,SYSLOG_IDENTIFIER,UNIT,USER_UNIT,_GID,\
                                 _HOSTNAME,_MACHINE_ID,_PID,_SYSTEMD_INVOCATION_ID,_SYSTEMD_UNIT,_SYSTEMD_USER_UNIT,\
                                 _TRANSPORT,_UID";

/// A text that is no [`Output`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "unknown journal output {0:?}; expected short, short-iso, short-precise, cat, json, verbose \
     or with-unit"
)]
pub struct BadOutput(String);

impl FromStr for Output {
    type Err = BadOutput;

    fn from_str(text: &str) -> Result<Self, BadOutput> {
        let known = Self::ALL.into_iter().find(|known| *known == text);
        known.map(Self).ok_or_else(|| BadOutput(text.to_owned()))
    }
}

impl fmt::Display for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

/// One entry of a unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its time, by its machine's clock.
    pub time_unix_us: u64,
    /// The unit.
    pub unit: UnitName,
    /// Whether systemd wrote it about the unit, such as for a start or an exit.
    pub is_event: bool,
    /// Its text.
    pub message: String,
}

impl Entry {
    /// Parses a line of [`Output::JSON`]. journalctl's own messages are not entries.
    pub fn parse(line: &[u8]) -> Option<Self> {
        let json: Value = serde_json::from_slice(line).ok()?;
        // Any process can set UNIT, but only journald sets _PID.
        let is_event = json["_PID"] == "1";
        // A message with unprintable characters is an array of bytes.
        let bytes = || Vec::<u8>::deserialize(&json["MESSAGE"]).unwrap_or_default();
        Some(Self {
            time_unix_us: json["__REALTIME_TIMESTAMP"].as_str()?.parse().ok()?,
            unit: json[if is_event { "UNIT" } else { "_SYSTEMD_UNIT" }].as_str()?.parse().ok()?,
            is_event,
            message: json["MESSAGE"]
                .as_str()
                .map_or_else(|| String::from_utf8_lossy(&bytes()).into_owned(), str::to_owned),
        })
    }
}
