//! The agent's work on a unit besides its file: secrets, locks, timer stamps and the details of its state.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    path::PathBuf,
    time::{Duration, Instant, UNIX_EPOCH},
};

use proa_fleet_model::agent::{self, Action, Desired, Observed};
use proa_fleet_model::registry::{Detail, Millis};
use proa_fleet_model::unit_name::{UnitName, UnitType};
use proa_fleet_model::{service::observation::parse_status, service::start_order};
use proa_fleet_registry::config::Config;

use crate::systemd::{Error, ServiceManager, unit_path};
use crate::{fence::Fence, host, reporter::States, schedule::Schedule, secret_files::SecretFiles};

/// The age at which details are read again, although no signal has announced a change.
const REFRESH: Duration = Duration::from_secs(30);

/// The longest wait for a dependency after a reboot: the time that a deployment gives a replica to become healthy.
const DEPENDENCY_TIMEOUT: Duration = Duration::from_secs(300);

pub struct Support {
    /// The first schedule and its time. The leader has ordered all later starts itself.
    first: Option<(Desired, Instant)>,
    pub secrets: SecretFiles,
    fence: Fence,
    timers: PathBuf,
    /// Each unit's details, with its state words and the time when they were read.
    details: BTreeMap<UnitName, ([String; 3], Instant, Detail)>,
}

impl Support {
    pub fn new(config: &Config) -> Self {
        Self {
            secrets: SecretFiles::new(host::runtime_directory(config).join("fleet/secrets")),
            first: None,
            fence: Fence::new(config),
            timers: host::timers_directory(config),
            details: BTreeMap::new(),
        }
    }

    /// The lock that a unit needs and does not hold.
    fn missing_lock<'a>(&self, unit: &UnitName, schedule: &'a Schedule) -> Option<&'a String> {
        schedule.requirements.get(unit)?.lock.as_ref().filter(|lock| !self.fence.permits(unit, lock))
    }

    /// Whether an action must wait for a lock. Even an installed file could be started, by a timer.
    pub fn blocks(&self, action: &Action, schedule: &Schedule) -> bool {
        matches!(action, Action::Write(unit, _) | Action::Start(unit, _) if self.missing_lock(unit, schedule).is_some())
    }

    /// Removes the starts that must wait for other replicas on this machine.
    pub fn order_starts(
        &mut self,
        plan: &mut Vec<(Action, agent::Why)>,
        schedule: &Schedule,
        observed: &Observed,
    ) {
        let (first, since) = self.first.get_or_insert_with(|| (schedule.units.clone(), Instant::now()));
        plan.retain(|(action, _)| {
            let Action::Start(unit, launched) = action else { return true };
            let (file, desired) = (&schedule.files[&launched.hash], &schedule.units);
            let is_reboot = since.elapsed() < DEPENDENCY_TIMEOUT && first.get(unit) == desired.get(unit);
            !(start_order::awaits_orphan(file, desired, observed)
                || (is_reboot && start_order::awaits_dependency(file, desired, observed)))
        });
    }

    /// Provides what a unit needs to start. The error is for users.
    pub fn prepare_start(&mut self, unit: &UnitName, schedule: &Schedule) -> Result<(), String> {
        if let Some(last_run) = schedule.last_runs.get(unit).filter(|it| Some(**it) > self.last_run(unit)) {
            self.set_last_run(unit, *last_run)
                .map_err(|error| format!("cannot restore the timer's last run: {error}"))?;
        }
        self.secrets.write(unit, &schedule.secrets)
    }

    fn stamp(&self, timer: &UnitName) -> PathBuf {
        self.timers.join(format!("stamp-{timer}"))
    }

    fn last_run(&self, timer: &UnitName) -> Option<Millis> {
        let modified = fs::metadata(self.stamp(timer)).ok()?.modified().ok()?;
        modified.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok().map(Millis)
    }

    fn set_last_run(&self, timer: &UnitName, time: Millis) -> io::Result<()> {
        fs::create_dir_all(&self.timers)?;
        File::create(self.stamp(timer))?.set_modified(UNIX_EPOCH + Duration::from_millis(time.0))
    }

    /// Reads the details of the units that may have changed.
    pub async fn refresh(
        &mut self,
        systemd: &mut impl ServiceManager,
        words: &BTreeMap<UnitName, [String; 3]>,
    ) -> Result<(), Error> {
        let signaled = systemd.take_signaled();
        self.details.retain(|unit, (seen, at, _)| {
            words.get(unit) == Some(seen)
                && at.elapsed() < REFRESH
                && (signaled.is_empty() || !signaled.contains(&unit_path(unit.as_str())))
        });
        for (unit, words) in words {
            if self.details.contains_key(unit) || words[1] == "inactive" {
                continue;
            }
            let mut detail = Detail::default();
            if unit.unit_type() == UnitType::Timer {
                detail.last_run = self.last_run(unit);
            } else if unit.unit_type() == UnitType::Service {
                let (restarts, status) = systemd.restarts_and_status(unit.as_str()).await?;
                detail = Detail { restarts, ..parse_status(&status) };
            }
            self.details.insert(unit.clone(), (words.clone(), Instant::now(), detail));
        }
        Ok(())
    }

    /// Adds the details to the states, and a state for each unit that waits for its lock.
    pub fn annotate(&self, states: &mut States, schedule: Option<&Schedule>) {
        for (unit, state) in states.iter_mut() {
            if let Some((.., detail)) = self.details.get(unit) {
                state.detail = Detail { idle: state.detail.idle, ..detail.clone() };
            }
        }
        let Some(schedule) = schedule else { return };
        for (unit, want) in &schedule.units {
            let is_idle = states.get(unit).is_none_or(|it| it.detail.idle.is_some());
            if let Some(lock) = self.missing_lock(unit, schedule).filter(|_| is_idle) {
                states.insert(unit.clone(), agent::waiting_for_lock(want, lock));
            }
        }
    }
}
