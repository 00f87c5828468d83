//! Journal queries, audit entries and the syslog format.

use proa_base::utc::utc;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The units of Proa's daemons.
pub const DAEMONS: [&str; 7] =
    ["etcd", "fleetd", "locksmithd", "netd", "proad", "proad-worker", "update-engine"];
/// The limit for a forwarded message, which fits rsyslog's default of 8 KiB with its header.
const MAX_MESSAGE_BYTES: usize = 7680;

/// A selection of journal entries.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Query {
    /// Only these units, and the replicas of these services.
    pub units: Vec<String>,
    /// Only the kernel.
    pub kernel: bool,
    /// Only the previous boot.
    pub previous_boot: bool,
    /// The earliest time, in journalctl's syntax.
    pub since: Option<String>,
    /// The number of the newest entries; `None` for all.
    pub lines: Option<u32>,
    /// Whether to wait for new entries.
    pub follow: bool,
}

impl Query {
    /// The program and its arguments.
    pub fn command(&self) -> Vec<String> {
        let flags = [(self.kernel, "--dmesg"), (self.previous_boot, "--boot=-1"), (self.follow, "--follow")];
        let flags = flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag));
        let fixed = ["journalctl", "--no-pager", "--quiet", "--no-hostname", "--output=short-iso"];
        let mut words: Vec<String> = fixed.into_iter().chain(flags).map(str::to_owned).collect();
        words.extend(self.units.iter().map(|unit| format!("--unit={unit}")));
        let services = self.units.iter().filter(|name| !name.contains('@') && !name.ends_with(".service"));
        words.extend(services.map(|name| format!("--unit={name}@*.service")));
        words.extend(self.since.iter().map(|since| format!("--since={since}")));
        words.extend(self.lines.map(|lines| format!("--lines={lines}")));
        words
    }
}

/// Converts an age such as `5m`, which `fleetctl logs` accepts, to journalctl's syntax. Other times stay.
pub fn journal_time(text: &str) -> String {
    proa_backup_model::time::parse_duration_s(text)
        .map_or_else(|| text.to_owned(), |age_s| format!("{age_s}s ago"))
}

/// A line of the audit log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AuditEntry {
    /// Its time.
    pub time_unix_us: u64,
    /// The host name of the machine that logged it.
    pub machine: String,
    /// Its fields, starting with `user=`.
    pub text: String,
}

impl AuditEntry {
    /// The audit entry in an object from `journalctl --output=json`.
    pub fn of(entry: &Value) -> Option<Self> {
        let message = field(entry, "MESSAGE");
        let (_level, line) = message.trim_start().split_once(' ')?;
        let text = line.strip_prefix("audit: ")?.to_owned();
        Some(Self {
            time_unix_us: field(entry, "__REALTIME_TIMESTAMP").parse().ok()?,
            machine: field(entry, "_HOSTNAME"),
            text,
        })
    }
}

/// journalctl prints a value with unprintable characters as an array of bytes.
fn field(entry: &Value, name: &str) -> String {
    let bytes = || Vec::<u8>::deserialize(&entry[name]).unwrap_or_default();
    entry[name].as_str().map_or_else(|| String::from_utf8_lossy(&bytes()).into_owned(), str::to_owned)
}

/// An object from `journalctl --output=json` as one line of RFC 5424, without the line break.
pub fn syslog(entry: &Value) -> String {
    let number = |name, default: u64| field(entry, name).parse().unwrap_or(default);
    let header = |name, limit| {
        let text: String = field(entry, name).chars().filter(char::is_ascii_graphic).take(limit).collect();
        if text.is_empty() { "-".to_owned() } else { text }
    };
    let priority = number("SYSLOG_FACILITY", 3).min(23) * 8 + number("PRIORITY", 6).min(7);
    let time_us = number("__REALTIME_TIMESTAMP", 0);
    let time = format!("{:.19}.{:06}Z", utc(time_us / 1_000_000).replace(' ', "T"), time_us % 1_000_000);
    let message = field(entry, "MESSAGE").replace('\n', "\\n");
    let message = String::from_utf8_lossy(&message.as_bytes()[..message.len().min(MAX_MESSAGE_BYTES)]);
    let [host, program, pid, unit] =
        [("_HOSTNAME", 255), ("SYSLOG_IDENTIFIER", 48), ("_PID", 16), ("_SYSTEMD_UNIT", 32)]
            .map(|(name, limit)| header(name, limit));
    format!("<{priority}>1 {time} {host} {program} {pid} {unit} - {message}")
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_age_becomes_a_time_in_the_past() {
        let rows =
            [("5m", "300s ago"), ("2d", "172800s ago"), ("10 min ago", "10 min ago"), ("12:00", "12:00")];
        for (text, want) in rows {
            assert_eq!(super::journal_time(text), want);
        }
    }

    #[test]
    fn a_message_cannot_forge_a_syslog_line_or_header() {
        let entry = serde_json::json!({
            "__REALTIME_TIMESTAMP": "86400000007", "PRIORITY": "3", "_HOSTNAME": "m1",
            "SYSLOG_IDENTIFIER": "a b\n", "MESSAGE": b"x\n<0>1",
        });
        assert_eq!(super::syslog(&entry), "<27>1 1970-01-02T00:00:00.000007Z m1 ab - - - x\\n<0>1");
    }
}
