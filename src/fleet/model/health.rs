//! Whether a machine can run units, and which units it returns to the engine when it cannot.
//!
//! A degraded machine is given no units. It returns only units that have never run on it: moving one
//! that has would separate it from its volumes, and a unit that fills a disk would fill the next one.

use std::collections::BTreeSet;

use crate::agent::Desired;
use crate::registry::{Degradation, DesiredState, Millis};
use crate::unit_name::UnitName;

/// How long the agent's passes must fail. A restart of the message bus or a `daemon-reexec` is shorter.
const FAILING_MS: u64 = 3_000;
/// How long a query to systemd or a disk probe may stay unanswered.
const UNANSWERED_MS: u64 = 10_000;
/// How long a machine must show no fault before it takes units again.
const RECOVERY_MS: u64 = 10_000;
/// Free space below which a disk is full. A degraded machine needs twice as much to recover.
const MIN_FREE_BYTES: u64 = 32 << 20;
/// The same limit for inodes: a container needs some dozens, a small image some hundreds.
const MIN_FREE_INODES: u64 = 256;
/// Most units in one record: 1000 names of at most 255 bytes are far below the store's request limit.
const MAX_RETURNED: usize = 1000;

/// Why a machine cannot run units. The text contains no measurements, so it is written only once.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// Calls to systemd fail or get no response.
    #[error("systemd is not responding")]
    Systemd,
    /// The units directory cannot be read or written; the operating system's error.
    #[error("the units directory is unusable: {0}")]
    UnitsDirectory(String),
    /// A write to this path has not completed.
    #[error("{0} does not complete writes")]
    Hung(String),
    /// The file system at this path is read-only.
    #[error("{0} is read-only")]
    ReadOnly(String),
    /// A write to this path failed with this error.
    #[error("{0} is not writable: {1}")]
    Unwritable(String, String),
    /// The file system at this path has no free blocks.
    #[error("{0} is full")]
    Full(String),
    /// The file system at this path has no free inodes.
    #[error("{0} is full (no free inodes)")]
    NoInodes(String),
}

impl Fault {
    /// Whether the agent cannot even attempt to start a unit.
    fn prevents_starts(&self) -> bool {
        match self {
            Self::Systemd | Self::UnitsDirectory(_) | Self::Hung(_) => true,
            Self::ReadOnly(_) | Self::Unwritable(..) | Self::Full(_) | Self::NoInodes(_) => false,
        }
    }
}

/// What containers may still use of one file system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FreeSpace {
    /// Where it is mounted.
    pub path: String,
    /// Without the reserved blocks.
    pub bytes: u64,
    /// `None` if their number is not fixed.
    pub inodes: Option<u64>,
}

/// The latest observations of the agent and the disk probe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Symptoms {
    /// Why the agent's passes fail, and since when.
    pub failing: Option<(Fault, Millis)>,
    /// When the pending query to systemd was sent.
    pub querying_since: Option<Millis>,
    /// The path that is being probed, and since when.
    pub probing: Option<(String, Millis)>,
    /// Why the last probe failed.
    pub probe_fault: Option<Fault>,
    /// The free space that the last probe found.
    pub free: Vec<FreeSpace>,
}

impl Symptoms {
    /// The fault that they show. Those that prevent starts come first.
    fn fault(&self, is_degraded: bool, now: Millis) -> Option<Fault> {
        let lasted = |since: Millis, limit_ms: u64| now.0.saturating_sub(since.0) >= limit_ms;
        let failing = self.failing.as_ref().filter(|(_, since)| is_degraded || lasted(*since, FAILING_MS));
        let silent = self.querying_since.filter(|since| lasted(*since, UNANSWERED_MS));
        let hung = self.probing.as_ref().filter(|(_, since)| lasted(*since, UNANSWERED_MS));
        let factor = if is_degraded { 2 } else { 1 };
        let short = |free: &FreeSpace| {
            let no_inodes = free.inodes.is_some_and(|inodes| inodes < MIN_FREE_INODES * factor);
            let full = (free.bytes < MIN_FREE_BYTES * factor).then(|| Fault::Full(free.path.clone()));
            full.or_else(|| no_inodes.then(|| Fault::NoInodes(free.path.clone())))
        };
        (failing.map(|(fault, _)| fault.clone()))
            .or(silent.map(|_| Fault::Systemd))
            .or_else(|| hung.map(|(path, _)| Fault::Hung(path.clone())))
            .or_else(|| self.probe_fault.clone())
            .or_else(|| self.free.iter().find_map(short))
    }
}

/// How far the units on this machine have come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Units with a file in the units directory.
    pub loaded: BTreeSet<UnitName>,
    /// Units with a launch record.
    pub launched: BTreeSet<UnitName>,
    /// Units that were first started while the machine was degraded, and have failed.
    pub failed: BTreeSet<UnitName>,
}

/// A machine's health, with hysteresis.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    fault: Option<Fault>,
    /// Since when `fault` has not been seen.
    clear_since: Option<Millis>,
}

impl Health {
    /// The health after one more observation. `now` never goes back.
    #[must_use]
    pub fn next(&self, symptoms: &Symptoms, now: Millis) -> Self {
        if let Some(fault) = symptoms.fault(self.fault.is_some(), now) {
            return Self { fault: Some(fault), clear_since: None };
        }
        let clear_since = self.clear_since.unwrap_or(now);
        if self.fault.is_none() || now.0.saturating_sub(clear_since.0) >= RECOVERY_MS {
            return Self::default();
        }
        Self { fault: self.fault.clone(), clear_since: Some(clear_since) }
    }

    /// Why the machine is degraded, if it is.
    pub fn fault(&self) -> Option<&Fault> {
        self.fault.as_ref()
    }

    /// What the machine's record says. `progress` is `None` while it is not known what runs here.
    pub fn degradation(&self, desired: &Desired, progress: Option<&Progress>) -> Option<Degradation> {
        let fault = self.fault.as_ref()?;
        let is_blocked = fault.prevents_starts() && self.clear_since.is_none();
        let is_returned = |name: &UnitName, state: DesiredState| {
            progress.is_some_and(|progress| {
                let done = match state {
                    DesiredState::Launched => &progress.launched,
                    DesiredState::Loaded | DesiredState::Inactive => &progress.loaded,
                };
                progress.failed.contains(name) || (is_blocked && !done.contains(name))
            })
        };
        let returned = desired.iter().filter(|(name, want)| is_returned(name, want.desired));
        let returned = returned.take(MAX_RETURNED).map(|(name, _)| name.to_string()).collect();
        Some(Degradation { reason: fault.to_string(), returned })
    }
}
