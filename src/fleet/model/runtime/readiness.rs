//! The readiness check, which decides whether a replica gets its service's traffic. It does not affect health.

use serde_json::Value;

use super::health_check;
use crate::service::container::{HealthCheck, STATUS_NOT_READY, STATUS_READY};

/// A file in a replica's runtime directory. A unit that version 0.2 has stored leaves rotation without it.
pub const MARKER_FILE: &str = "readiness";
/// Much shorter than a health check's, because clients wait for a failover to be noticed.
const DEFAULT_INTERVAL_MS: u64 = 1_000;
const DEFAULT_TIMEOUT_MS: u64 = 5_000;
const DEFAULT_RETRIES: u32 = 2;

/// A readiness check, with defaults applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// The pause between two probes.
    pub interval_ms: u64,
    /// The timeout of one probe.
    pub timeout_ms: u64,
    retries: u32,
}

impl Check {
    /// `None` if the check has no command. `image` is the `config` object of the image's configuration.
    pub fn new(check: &HealthCheck, image: &Value) -> Option<Self> {
        // The image's own test is a health check.
        check.test.as_ref().filter(|test| !test.is_empty())?;
        Some(Self {
            command: health_check::command(check, image)?,
            interval_ms: check.interval_ms.unwrap_or(DEFAULT_INTERVAL_MS),
            timeout_ms: check.timeout_ms.unwrap_or(DEFAULT_TIMEOUT_MS),
            retries: check.retries.unwrap_or(DEFAULT_RETRIES),
        })
    }
}

/// The state of a readiness check. A replica starts as not ready.
#[derive(Clone, Copy, Debug, Default)]
pub struct Readiness {
    /// The number of consecutive failures that make it not ready.
    failures_left: u32,
}

impl Readiness {
    /// Records the result of a probe.
    pub fn record(&mut self, check: &Check, has_passed: bool) {
        self.failures_left =
            if has_passed { check.retries.max(1) } else { self.failures_left.saturating_sub(1) };
    }

    /// Whether the replica gets traffic.
    pub fn is_ready(self) -> bool {
        self.failures_left > 0
    }
}

/// A running replica's status text, from that of its health and the result of its readiness check.
pub fn status_text(health: &str, readiness: Option<bool>) -> String {
    let suffix = readiness.map_or("", |is_ready| if is_ready { STATUS_READY } else { STATUS_NOT_READY });
    format!("{health}{suffix}")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn one_success_makes_ready_and_only_consecutive_failures_count() {
        #[rustfmt::skip]
        let cases = [
            (None,    "--+-+--+", "00111101"),
            (Some(1), "+-+--",    "10100"),
            (Some(3), "+--+---",  "1111110"),
        ];
        for (retries, probes, want) in cases {
            let test = Some(vec!["CMD".into(), "true".into()]);
            let check =
                Check::new(&HealthCheck { test, retries, ..HealthCheck::default() }, &Value::Null).unwrap();
            let mut readiness = Readiness::default();
            let states = probes.chars().map(|probe| {
                readiness.record(&check, probe == '+');
                if readiness.is_ready() { '1' } else { '0' }
            });
            assert_eq!(states.collect::<String>(), want, "{probes}");
        }
    }

    #[test]
    fn the_images_health_check_is_not_a_readiness_check() {
        let image = json!({"Healthcheck": {"Test": ["CMD", "true"]}});
        assert_eq!(Check::new(&HealthCheck::default(), &image), None);
    }
}
