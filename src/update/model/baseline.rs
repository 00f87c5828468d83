//! What worked on a machine before an update, and must therefore work after it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Keeps the updater's state file below its limit: a unit's name has at most 255 bytes.
const MAX_SERVICES: usize = 700;
/// The start of a working replica's status text. Source: `src/fleet/model/service/container.rs`.
const HEALTHY: &str = "healthy";
/// The starts of its other status texts.
const NOT_WORKING: [&str; 4] = ["starting", "unhealthy", "pulling", "waiting: "];

/// The state of a machine shortly before it reboots into a release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Baseline {
    /// The systemd services that were healthy: daemons, plain units and replicas.
    pub services: BTreeMap<String, Proof>,
    /// Whether a container could be started.
    pub starts_containers: bool,
}

/// The way in which a service shows that it works.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Proof {
    /// It is active. Its status text is free: locksmithd's says that it is waiting for this very health check.
    Active,
    /// It is a replica, whose status text has the result of its health check.
    Status,
}

/// A service whose main process runs.
#[derive(Clone, Debug)]
pub struct Running {
    /// Its unit.
    pub unit: String,
    /// The time since it became active.
    pub uptime: Duration,
    /// Its systemd status text.
    pub status: String,
}

/// The scheduler's wish for a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// It is to run on this machine.
    Here,
    /// It has been stopped or moved.
    Elsewhere,
    /// It is not bound to one machine, or is none of fleet's.
    Unknown,
}

impl Proof {
    /// Whether an active service with this status text works.
    pub fn holds(self, status: &str) -> bool {
        self == Self::Active || status.starts_with(HEALTHY)
    }
}

/// The services for a [`Baseline`]. One that has run for less than `good_after` may be in a crash loop.
pub fn healthy(running: Vec<Running>, good_after: Duration) -> BTreeMap<String, Proof> {
    let is_working = |it: &Running| !NOT_WORKING.iter().any(|start| it.status.starts_with(start));
    let entry =
        |it: Running| (it.unit, if it.status.starts_with(HEALTHY) { Proof::Status } else { Proof::Active });
    let healthy = running.into_iter().filter(|it| it.uptime >= good_after && is_working(it));
    healthy.map(entry).take(MAX_SERVICES).collect()
}

/// The reason why a service of the baseline that does not work fails the boot, if it does. `state` is systemd's.
pub fn regression(unit: &str, state: &str, placement: Placement) -> Option<String> {
    match (state, placement) {
        // An inactive one starts on demand, or has finished.
        (_, Placement::Elsewhere)
        | ("inactive" | "masked" | "reloading", _)
        | ("not-found", Placement::Unknown) => None,
        ("not-found", Placement::Here) => Some(format!("{unit} has not been started")),
        ("active", _) => Some(format!("{unit} is not healthy")),
        _ => Some(format!("{unit} is {state}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_that_was_broken_before_is_not_in_the_baseline() {
        let running = [
            ("proad", 3600, ""),
            ("standby", 45, "healthy, not ready"),
            ("crashes", 44, "healthy"),
            ("sick", 3600, "unhealthy, ready"),
            ("no-data", 3600, "waiting: its volume is missing"),
        ]
        .map(|(unit, uptime_s, status)| Running {
            unit: unit.into(),
            uptime: Duration::from_secs(uptime_s),
            status: status.into(),
        });
        let services = healthy(running.into(), Duration::from_secs(45));
        assert_eq!(Vec::from_iter(services.keys()), ["proad", "standby"]);
        assert!(services["proad"].holds("waiting: only a replica's status text counts"));
        assert!(
            services["standby"].holds("healthy, ready") && !services["standby"].holds("starting, not ready")
        );
    }

    #[test]
    fn only_a_service_that_should_still_run_here_fails_the_boot() {
        #[rustfmt::skip]
        let cases = [
            ("activating", Placement::Unknown,   Some("a is activating")),
            ("failed",     Placement::Here,      Some("a is failed")),
            ("active",     Placement::Here,      Some("a is not healthy")),
            ("not-found",  Placement::Here,      Some("a has not been started")),
            ("not-found",  Placement::Unknown,   None),
            ("inactive",   Placement::Here,      None),
            ("failed",     Placement::Elsewhere, None),
        ];
        for (state, placement, want) in cases {
            assert_eq!(regression("a", state, placement).as_deref(), want, "{state} {placement:?}");
        }
    }
}
