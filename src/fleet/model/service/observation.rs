//! The condition of a replica, derived from the state that its machine reports.
//!
//! A stop is confirmed by launch number. A report that merely says "inactive" may be from before the start.

use proa_base::ids::MachineId;
use serde::{Deserialize, Serialize};

use super::container::{
    STATUS_HEALTHY, STATUS_NOT_READY, STATUS_PULLED, STATUS_PULLING, STATUS_READY, STATUS_STARTING,
    STATUS_UNHEALTHY, STATUS_VOLUMES, STATUS_WAITING,
};
use crate::cluster::Cluster;
use crate::registry::{DesiredState, Detail, StateRecord, UnitRecord};
use crate::unit_name::UnitName;

/// The condition of a unit on one machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Health {
    /// The machine has not acted on the latest request, or is down.
    Pending,
    /// It is pulling its image.
    Pulling,
    /// It runs but has not been healthy yet.
    Starting,
    /// It runs and passes its health check, if it has one.
    Healthy,
    /// It runs and fails its health check.
    Unhealthy,
    /// It has exited with status 0.
    Exited,
    /// It has exited, and systemd will restart it.
    Restarting,
    /// It has failed and will not be restarted.
    Failed,
    /// It does not run, and has not failed or was asked to stop.
    Stopped,
}

impl Health {
    /// Whether the unit does its work or has done it.
    pub fn is_ready(self) -> bool {
        matches!(self, Self::Healthy | Self::Exited)
    }
}

/// A unit's health with the state that it was derived from.
#[derive(Clone, Copy, Debug)]
pub struct Observation<'a> {
    /// The condition.
    pub health: Health,
    /// The state, if it is about the unit's current file.
    pub state: Option<&'a StateRecord>,
    /// The unit's desired state, if it exists.
    pub desired: Option<DesiredState>,
}

impl<'a> Observation<'a> {
    /// Observes a unit on a machine.
    pub fn of(cluster: &'a Cluster, unit: &UnitName, machine: MachineId) -> Self {
        let record = cluster.known_unit(unit).map(|known| known.record);
        let state = cluster.states().get(unit).and_then(|on| on.get(&machine));
        let desired = record.map(|record| record.desired);
        match record.zip(state).filter(|(record, state)| record.hash == state.hash) {
            Some((record, state)) => Self { health: health(&record, state), state: Some(state), desired },
            None => Self { health: Health::Pending, state: None, desired },
        }
    }

    /// The number of automatic restarts.
    pub fn restarts(&self) -> u32 {
        self.state.map_or(0, |state| state.detail.restarts)
    }

    /// Whether its main process runs.
    pub fn is_executing(&self) -> bool {
        self.state.is_some_and(|it| matches!(it.sub.as_str(), "start" | "running"))
            && self.waiting().is_none()
    }

    /// Whether it passes its readiness check, and so gets the service's traffic. `None` if it has no such
    /// check or does not run. This is independent of its health.
    pub fn readiness(&self) -> Option<bool> {
        self.state?.detail.readiness.filter(|_| self.is_executing())
    }

    /// The reason why its machine does not give it its data, or the network that it shares.
    pub fn waiting(&self) -> Option<&'a str> {
        self.state?.detail.status.strip_prefix(STATUS_WAITING)
    }

    /// The image reference that a pull has resolved.
    pub fn pulled(&self) -> Option<&'a str> {
        self.state?.detail.status.strip_prefix(STATUS_PULLED).filter(|_| self.health == Health::Exited)
    }
}

/// The part of a unit's status text that has a meaning here. Others are not reported, because they may change often.
pub fn parse_status(text: &str) -> Detail {
    const MAX_BYTES: usize = 4096;
    for (suffix, is_ready) in [(STATUS_READY, true), (STATUS_NOT_READY, false)] {
        if let Some(health @ (STATUS_STARTING | STATUS_HEALTHY | STATUS_UNHEALTHY)) =
            text.strip_suffix(suffix)
        {
            return Detail { readiness: Some(is_ready), ..parse_status(health) };
        }
    }
    let is_pull = text.starts_with(STATUS_PULLED);
    let is_known = is_pull
        || text.starts_with(STATUS_WAITING)
        || [STATUS_PULLING, STATUS_STARTING, STATUS_UNHEALTHY].contains(&text);
    if !is_known || text.len() > MAX_BYTES {
        return Detail::default();
    }
    let (status, volumes) = text.split_once(STATUS_VOLUMES).filter(|_| is_pull).unwrap_or((text, "[]"));
    let image_volumes = serde_json::from_str(volumes).ok().filter(|_| is_pull);
    Detail { status: status.to_owned(), image_volumes, ..Detail::default() }
}

fn health(record: &UnitRecord, state: &StateRecord) -> Health {
    let is_idle = state.detail.idle == Some(record.launch);
    if record.desired != DesiredState::Launched {
        return if is_idle { Health::Stopped } else { Health::Pending };
    }
    if state.problem.is_some() && is_idle && state.reached == DesiredState::Launched {
        return Health::Failed;
    }
    if state.launch != record.launch {
        return Health::Pending;
    }
    match (state.active.as_str(), state.sub.as_str(), state.detail.status.as_str()) {
        (_, sub, _) if sub.contains("auto-restart") => Health::Restarting,
        ("failed", ..) if is_idle => Health::Failed,
        ("inactive", ..) if is_idle => Health::Stopped,
        ("active", "exited", _) => Health::Exited,
        ("active" | "activating", _, STATUS_UNHEALTHY) => Health::Unhealthy,
        ("active", _, status) if status.starts_with(STATUS_WAITING) => Health::Pending,
        ("active" | "reloading", ..) => Health::Healthy,
        ("activating", _, STATUS_PULLING) => Health::Pulling,
        ("activating", _, STATUS_STARTING) => Health::Starting,
        _ => Health::Pending,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readiness_is_reported_apart_from_health() {
        #[rustfmt::skip]
        let cases = [
            ("healthy",             "",                  None),
            ("healthy, ready",      "",                  Some(true)),
            ("starting, not ready", "starting",          Some(false)),
            ("unhealthy, ready",    "unhealthy",         Some(true)),
            ("listening, ready",    "",                  None),
            ("waiting: a, ready",   "waiting: a, ready", None),
        ];
        for (text, status, readiness) in cases {
            let detail = parse_status(text);
            assert_eq!((detail.status.as_str(), detail.readiness), (status, readiness), "{text}");
        }
    }
}
