//! Postpones the `daemon-reload` for replicas, which would otherwise run twice in each step of a rollout.
//!
//! systemd loads a unit with a new name on demand, and forgets a stopped one by itself. The reload still
//! follows, once the changes have ended, because `systemctl` warns until then.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use proa_fleet_model::{service::container_unit, unit_file::UnitFile, unit_name::UnitName};

const QUIET_PERIOD: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct PostponedReloads {
    /// The installed replicas, and the units that remove volumes.
    replicas: BTreeSet<UnitName>,
    /// Removed units whose old files systemd may still have in memory.
    removed: BTreeSet<UnitName>,
    last_change: Option<Instant>,
}

impl PostponedReloads {
    /// Records a written file. Returns whether the reload can wait, given that the unit had no file.
    pub fn write(&mut self, unit: &UnitName, file: &UnitFile) -> bool {
        self.last_change = Some(Instant::now());
        (container_unit::instance(file).is_ok() || container_unit::volume(file).is_ok())
            && self.replicas.insert(unit.clone())
            && !self.removed.contains(unit)
    }

    /// Records a removed file. Returns whether the reload can wait.
    pub fn remove(&mut self, unit: &UnitName) -> bool {
        self.last_change = Some(Instant::now());
        self.removed.insert(unit.clone());
        self.replicas.remove(unit)
    }

    pub fn is_pending(&self) -> bool {
        self.last_change.is_some()
    }

    pub fn is_due(&self) -> bool {
        self.last_change.is_some_and(|at| at.elapsed() >= QUIET_PERIOD)
    }

    pub fn reloaded(&mut self) {
        self.removed.clear();
        self.last_change = None;
    }
}
