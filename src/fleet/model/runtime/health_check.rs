//! A replica's readiness probe, its schedule, and the health status that results.
//!
//! Times are milliseconds since the container started. Until the first success, probes run more often
//! than Docker's, so that a deploy does not wait for a whole interval. The additional probes can only
//! help: a failure counts only if Docker would have run a probe by then.

use serde_json::Value;

use crate::service::container::{HealthCheck, Instance, STATUS_HEALTHY, STATUS_STARTING, STATUS_UNHEALTHY};
use crate::service::network::Protocol;

/// Docker's default interval and timeout.
const DEFAULT_MS: u64 = 30_000;
const DEFAULT_RETRIES: u32 = 3;
/// The time after which a container counts as ready although none of its [`Probe::Ports`] is open.
pub const PORT_TIMEOUT_MS: u64 = 30_000;
/// One failure is logged after this time even if it does not count, to explain a slow deploy.
const EXPLAIN_AFTER_MS: u64 = 10_000;

/// The condition under which a container is ready.
#[derive(Debug, PartialEq, Eq)]
pub enum Probe {
    /// This command succeeds in the container.
    Command(Vec<String>, Schedule),
    /// It listens on one of these TCP ports.
    RequiredPorts(Vec<u16>),
    /// It listens on one of these TCP ports, or has run for [`PORT_TIMEOUT_MS`].
    Ports(Vec<u16>),
    /// It runs.
    Running,
    /// It has exited with status 0.
    Completed,
}

/// The timing of a health check, with defaults applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// The timeout of one probe.
    pub timeout_ms: u64,
    interval_ms: u64,
    start_period_ms: u64,
    start_interval_ms: Option<u64>,
    retries: u32,
}

/// Selects the probe. `image` is the `config` object of the image's configuration.
pub fn probe(instance: &Instance, check: &HealthCheck, image: &Value) -> Probe {
    if instance.job {
        return Probe::Completed;
    }
    if let Some(command) = command(check, image) {
        return Probe::Command(command, schedule(check, &image["Healthcheck"]));
    }
    let tcp = instance.network.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
    let proxied = instance.network.routes.iter().filter(|route| route.is_proxied());
    let routed = proxied.filter_map(|route| route.port.or_else(|| exposed_port(image)));
    let ports: Vec<u16> = tcp.map(|port| port.target).chain(routed).collect();
    let container = &instance.container;
    // A standby may not listen, and a rollback must not interrupt a long conversion of data.
    if container.requires_port
        && !ports.is_empty()
        && !container.has_readiness_check
        && !container.writes_data()
    {
        return Probe::RequiredPorts(ports);
    }
    // Not the image's ports: a worker often has the image of its web server.
    let exposed = instance.container.options.iter().filter_map(|it| it.strip_prefix("--expose="));
    let exposed = exposed.filter_map(|it| it.trim_end_matches("/tcp").parse().ok());
    let ports = if ports.is_empty() { exposed.collect() } else { ports };
    if ports.is_empty() { Probe::Running } else { Probe::Ports(ports) }
}

/// The lowest TCP port that an image exposes.
pub fn exposed_port(image: &Value) -> Option<u16> {
    image["ExposedPorts"].as_object()?.keys().flat_map(|port| port.trim_end_matches("/tcp").parse()).min()
}

pub(super) fn command(check: &HealthCheck, image: &Value) -> Option<Vec<String>> {
    let strings = |value: &Value| serde_json::from_value::<Vec<String>>(value.clone()).ok();
    let own = check.test.clone().filter(|test| !test.is_empty());
    let test = own.or_else(|| strings(&image["Healthcheck"]["Test"]))?;
    let (kind, arguments) = test.split_first().filter(|(_, arguments)| !arguments.is_empty())?;
    let prefix = match kind.as_str() {
        "CMD" => Vec::new(),
        "CMD-SHELL" => strings(&image["Shell"]).unwrap_or_else(|| vec!["/bin/sh".into(), "-c".into()]),
        _ => return None,
    };
    Some([&prefix, arguments].concat())
}

/// As in Docker, zero means unset. An image's durations are in nanoseconds.
fn schedule(check: &HealthCheck, image: &Value) -> Schedule {
    let duration = |own_ms: Option<u64>, key: &str| {
        let image_ms = image[key].as_u64().map(|ns| ns.div_ceil(1_000_000));
        own_ms.into_iter().chain(image_ms).find(|ms| *ms > 0)
    };
    let image_retries = image["Retries"].as_u64().and_then(|count| u32::try_from(count).ok());
    Schedule {
        timeout_ms: duration(check.timeout_ms, "Timeout").unwrap_or(DEFAULT_MS),
        interval_ms: duration(check.interval_ms, "Interval").unwrap_or(DEFAULT_MS),
        start_period_ms: duration(check.start_period_ms, "StartPeriod").unwrap_or(0),
        start_interval_ms: duration(check.start_interval_ms, "StartInterval"),
        retries: check.retries.into_iter().chain(image_retries).find(|n| *n > 0).unwrap_or(DEFAULT_RETRIES),
    }
}

/// The pause between probes of a starting container. It adds about a fifth to the startup time at most.
pub fn startup_delay_ms(now_ms: u64) -> u64 {
    (now_ms / 5).clamp(100, 5_000)
}

/// Whether `/proc/PID/net/tcp` or `tcp6` lists a listener on one of `ports` that is not bound to loopback.
///
/// Listeners come first, so the remaining lines are not read. Source: the kernel's `proc_net_tcp` page.
pub fn is_listening(lines: impl Iterator<Item = String>, ports: &[u16]) -> bool {
    let mut listeners = lines.skip(1).take_while(|line| line.split_whitespace().nth(3) == Some("0A"));
    listeners.any(|line| {
        let local = line.split_whitespace().nth(1).and_then(|local| local.split_once(':'));
        local.is_some_and(|(address, port)| {
            let address = address.trim_start_matches("0000000000000000FFFF0000");
            let is_loopback = address == "00000000000000000000000001000000"
                || (address.len() == 8 && address.ends_with("7F"));
            !is_loopback && u16::from_str_radix(port, 16).is_ok_and(|port| ports.contains(&port))
        })
    })
}

/// The state of a health check.
#[derive(Debug)]
pub struct Health {
    schedule: Schedule,
    has_passed: bool,
    is_explained: bool,
    failures: u32,
    /// A failed probe that started before this time does not count.
    counts_from_ms: u64,
}

impl Health {
    /// The state of a container that has just started.
    pub fn new(schedule: Schedule) -> Self {
        let counts_from_ms =
            if schedule.start_period_ms > 0 { schedule.start_period_ms } else { schedule.interval_ms };
        Self { schedule, has_passed: false, is_explained: false, failures: 0, counts_from_ms }
    }

    /// Records a successful probe.
    pub fn pass(&mut self) {
        (self.has_passed, self.failures, self.counts_from_ms) = (true, 0, 0);
    }

    /// Records a failed probe. Returns whether to log it.
    pub fn fail(&mut self, started_ms: u64, now_ms: u64) -> bool {
        let should_log = if started_ms >= self.counts_from_ms {
            self.failures = self.failures.saturating_add(1);
            self.counts_from_ms = now_ms.saturating_add(self.schedule.interval_ms);
            self.failures == 1 || self.failures == self.schedule.retries
        } else {
            !self.is_explained && now_ms >= EXPLAIN_AFTER_MS
        };
        self.is_explained |= should_log;
        should_log
    }

    /// The unit's status text.
    pub fn status(&self) -> &'static str {
        match (self.failures >= self.schedule.retries, self.has_passed) {
            (true, _) => STATUS_UNHEALTHY,
            (false, true) => STATUS_HEALTHY,
            (false, false) => STATUS_STARTING,
        }
    }

    /// The pause before the next probe.
    pub fn delay_ms(&self, now_ms: u64) -> u64 {
        if self.has_passed {
            return self.schedule.interval_ms;
        }
        let delay_ms = self.schedule.start_interval_ms.unwrap_or_else(|| startup_delay_ms(now_ms));
        delay_ms.min(self.counts_from_ms.saturating_sub(now_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// The status changes in five minutes, for a check that passes during `passing`.
    fn changes(start_period_ms: u64, passing: std::ops::Range<u64>) -> String {
        let check = HealthCheck { start_period_ms: Some(start_period_ms), ..HealthCheck::default() };
        let (mut health, mut now_ms, mut changes) = (Health::new(schedule(&check, &Value::Null)), 0, vec![]);
        while now_ms < 300_000 {
            let before = health.status();
            if passing.contains(&now_ms) {
                health.pass();
            } else {
                health.fail(now_ms, now_ms);
            }
            if health.status() != before {
                changes.push(format!("{} {}", health.status(), now_ms / 1000));
            }
            now_ms += health.delay_ms(now_ms);
        }
        changes.join(", ")
    }

    #[test]
    fn success_is_seen_early_and_failures_count_on_dockers_schedule() {
        assert_eq!(changes(0, 0..0), "unhealthy 90");
        assert_eq!(changes(120_000, 0..0), "unhealthy 180");
        assert_eq!(changes(0, 2_000..u64::MAX), "healthy 2");
        assert_eq!(changes(0, 100_000..u64::MAX), "unhealthy 90, healthy 100");
        assert_eq!(changes(200_000, 0..1), "healthy 0, unhealthy 90", "a success ends the start period");
    }

    #[test]
    fn the_service_overrides_the_image_field_by_field() {
        let image =
            json!({"Healthcheck": {"Test": ["CMD-SHELL", "a b"], "Interval": 2_000_000, "Retries": 9}});
        let mut check = HealthCheck { retries: Some(1), ..HealthCheck::default() };
        assert_eq!(command(&check, &image).unwrap_or_default(), ["/bin/sh", "-c", "a b"]);
        let merged = schedule(&check, &image["Healthcheck"]);
        assert_eq!((merged.interval_ms, merged.retries, merged.timeout_ms), (2, 1, 30_000));
        check.test = Some(vec!["NONE".into()]);
        assert_eq!(command(&check, &image), None);
    }

    #[test]
    fn only_a_reachable_listener_counts() {
        for (local, state, want) in [
            ("00000000:0050", "0A", true),
            ("00000000000000000000000000000000:0050", "0A", true),
            ("0100007F:0050", "0A", false),
            ("0000000000000000FFFF00000100007F:0050", "0A", false),
            ("00000000:0051", "0A", false),
            ("0200000A:0050", "01", false),
        ] {
            let lines = ["header".to_owned(), format!(" 0: {local} 00000000:0000 {state} 0")];
            assert_eq!(is_listening(lines.into_iter(), &[80]), want, "{local} {state}");
        }
    }
}
