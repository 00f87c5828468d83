//! Journal queries, and the entries of replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::{fmt, str::FromStr};

use proa_base::percent::component;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{service::name::Name, unit_name::UnitName};

/// The journal namespace that has the output of replicas.
pub const NAMESPACE: &str = "services";
/// The request header with which a client accepts the records of a store that has no quorum.
pub const ALLOW_STALE: (&str, &str) = ("proa-allow-stale", "1");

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

/// A line without the escape sequences of a terminal.
pub fn without_colors(line: &str) -> String {
    let mut parts = line.split("\x1b[");
    let first = parts.next().unwrap_or_default();
    [first]
        .into_iter()
        .chain(
            parts.map(|it| it.split_once(|it: char| it.is_ascii_alphabetic()).map_or("", |(_, rest)| rest)),
        )
        .collect()
}

/// One entry of a unit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Its time, by its machine's clock.
    pub time_unix_us: u64,
    /// Its number in its journal. The lines of a burst share a time.
    pub sequence: u64,
    /// The unit.
    pub unit: UnitName,
    /// Whether systemd wrote it about the unit, such as for a start or an exit.
    pub is_event: bool,
    /// Its text, without colors.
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
            sequence: json["__SEQNUM"].as_str().and_then(|it| it.parse().ok()).unwrap_or_default(),
            unit: json[if is_event { "UNIT" } else { "_SYSTEMD_UNIT" }].as_str()?.parse().ok()?,
            is_event,
            message: json["MESSAGE"]
                .as_str()
                .map_or_else(|| without_colors(&String::from_utf8_lossy(&bytes())), without_colors),
        })
    }
}

/// A request for the log of some services on one machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query {
    /// The services, which may have been removed.
    pub services: Vec<Name>,
    /// Whether it wants systemd's entries instead of the replicas' own.
    pub wants_events: bool,
    /// The number of the newest lines of each service; `None` for all.
    pub tail: Option<u32>,
    /// The time of the earliest entry.
    pub since_unix_us: Option<u64>,
    /// The time of the latest entry.
    pub until_unix_us: Option<u64>,
    /// A text that the line must contain, in any case, or the whole name of its unit.
    pub search: String,
}

impl Query {
    /// Its path below `/fleet/`. The response has a [`Line`] on each line, oldest first.
    pub fn path(&self, machine: &str) -> String {
        let numbers = [
            ("tail", self.tail.map(u64::from)),
            ("since-us", self.since_unix_us),
            ("until-us", self.until_unix_us),
        ];
        let numbers =
            String::from_iter(numbers.into_iter().filter_map(|(name, it)| Some(format!("&{name}={}", it?))));
        let services = Vec::from_iter(self.services.iter().map(Name::as_str)).join(",");
        format!(
            "v1/machines/{machine}/log?services={services}&events={}&search={}{numbers}",
            self.wants_events,
            component(&self.search)
        )
    }

    /// Parses the decoded parameters of [`Self::path`].
    ///
    /// # Errors
    /// One of them is unknown or invalid.
    pub fn parse(parameters: &[(String, String)]) -> Result<Self, String> {
        let mut query = Self::default();
        for (key, value) in parameters {
            let invalid = |expected: &str| format!("{key} {:?}: expected {expected}", format!("{value:.80}"));
            let time = || value.parse().map(Some).map_err(|_| invalid("microseconds since 1970"));
            match key.as_str() {
                "services" => {
                    query.services = value
                        .split(',')
                        .map(str::parse)
                        .collect::<Result<_, _>>()
                        .map_err(|_| invalid("names of services"))?
                }
                "events" => query.wants_events = value.parse().map_err(|_| invalid("true or false"))?,
                "tail" => {
                    let count = value.parse().ok().filter(|it| *it <= MAX_LINES);
                    query.tail =
                        Some(count.ok_or_else(|| invalid(&format!("a whole number up to {MAX_LINES}")))?);
                }
                "since-us" => query.since_unix_us = time()?,
                "until-us" => query.until_unix_us = time()?,
                "search" => query.search = value.to_lowercase(),
                _ => {
                    return Err(invalid(
                        "the parameter services, events, tail, since-us, until-us or search",
                    ));
                }
            }
        }
        Ok(query)
    }

    /// Whether an entry has the text that it searches for.
    pub fn matches(&self, entry: &Entry) -> bool {
        self.search.is_empty()
            || entry.unit.as_str() == self.search
            || entry.message.to_lowercase().contains(&self.search)
    }
}

/// One line of the response to a [`Query`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Line {
    /// An entry.
    Entry(Entry),
    /// The machine has deleted the lines before this time, in Unix seconds, to make space.
    Expired(u64),
    /// The machine cannot read the rest.
    Error(String),
}

/// The response to `GET /absent`: what is no longer in the cluster, but may have logs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Absent {
    /// The project of each service that was removed.
    pub services: BTreeMap<Name, Name>,
    /// The IDs of the machines that are down.
    pub machines: BTreeSet<String>,
}
