//! Waits for many units together, and reports on them in the order of the command line.

use std::time::{Duration, Instant};

use proa_base::text::printable;
use proa_fleet_model::{
    api::{Unit, UnitState},
    lookup::{Files, UnitReport},
    registry::DesiredState,
    unit_name::UnitName,
    view::{Style, machine_legend},
};
use tokio::time::sleep;

use super::{
    Error,
    change::{LOOK, Waiting},
    progress_bar::ProgressBar,
    remote::Remote,
};

/// A reason why a unit has no machine is worth telling after this long: the
/// engine needs a moment to place it.
const PATIENCE: Duration = Duration::from_secs(3);
/// A program that cannot even be executed has failed by then.
const SETTLE: Duration = Duration::from_millis(700);
/// The pause between polls grows with the number of units, so that a client requests at most 4,000 a second.
const PAUSE_PER_UNIT: Duration = Duration::from_micros(250);

/// The condition that a unit is awaited for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Goal {
    /// It has this state on a machine.
    Reached(DesiredState),
    /// It has not failed a moment after its start.
    Healthy,
    /// The same for a global unit.
    HealthyEverywhere,
    Unloaded,
    Destroyed,
}

/// One unit of a command.
pub struct Waiter {
    name: UnitName,
    /// `None` once the wait is over.
    goal: Option<Goal>,
    since: Instant,
    attempts: u64,
    /// The last reason that was printed.
    reason: String,
    /// Its line for standard output.
    line: Option<String>,
}

impl Waiter {
    /// A unit whose desired state the command `verb` has set.
    pub fn changed(
        name: UnitName,
        is_global: bool,
        (verb, desired): (&str, DesiredState),
        waiting: Waiting,
    ) -> Self {
        let (goal, line) = if is_global && desired != DesiredState::Inactive {
            let is_watched = waiting.blocks && desired == DesiredState::Launched;
            (
                is_watched.then_some(Goal::HealthyEverywhere),
                Some(format!("Triggered global unit {name} {verb}")),
            )
        } else if !waiting.blocks {
            (None, Some(format!("Triggered unit {name} {verb}")))
        } else if desired == DesiredState::Inactive {
            (Some(Goal::Unloaded), None)
        } else {
            (Some(Goal::Reached(desired)), None)
        };
        Self::new(name, goal, line)
    }

    pub fn destroyed(name: UnitName, waiting: Waiting) -> Self {
        let line = (!waiting.blocks).then(|| format!("Destroyed {name}"));
        Self::new(name, waiting.blocks.then_some(Goal::Destroyed), line)
    }

    fn new(name: UnitName, goal: Option<Goal>, line: Option<String>) -> Self {
        Self { name, goal, since: Instant::now(), attempts: 0, reason: String::new(), line }
    }

    fn is_settling(&self) -> bool {
        matches!(self.goal, Some(Goal::Healthy | Goal::HealthyEverywhere))
    }

    fn is_due(&self) -> bool {
        self.goal.is_some() && (!self.is_settling() || self.since.elapsed() >= SETTLE)
    }

    /// Returns the next goal.
    fn observe(&mut self, goal: Goal, report: &UnitReport, waiting: Waiting) -> Result<Option<Goal>, Error> {
        let name = self.name.clone();
        let legend =
            |unit: &Unit| machine_legend(&unit.machine_id, report.machine.as_slice(), Style::default());
        let (wanted, instead) = match (goal, &report.unit) {
            // What `submit` leaves alone may well run.
            (Goal::Unloaded, Some(unit)) if unit.desired_state != DesiredState::Inactive.as_str() => {
                return Ok(None);
            }
            (Goal::Unloaded | Goal::Healthy, None) => return Ok(None),
            (Goal::Unloaded | Goal::Destroyed, _) => {
                let is_destroyed = goal == Goal::Destroyed;
                let Some(state) = report.states.first() else {
                    self.line = Some(if is_destroyed {
                        format!("Destroyed {name}")
                    } else {
                        format!("Unit {name} inactive")
                    });
                    return Ok(None);
                };
                (
                    if is_destroyed { "destroyed" } else { "inactive" },
                    format!("it is {} on {}", state.systemd_active_state, state.machine_id),
                )
            }
            (Goal::Reached(_) | Goal::HealthyEverywhere, None) => {
                return Err(Error::Unknown { unit: name.to_string(), hint: " any more" });
            }
            (Goal::Reached(desired), Some(unit)) => {
                if unit.current_state == desired.as_str() && !unit.machine_id.is_empty() {
                    self.line = Some(format!("Unit {name} {desired} on {}", printable(&legend(unit))));
                    self.since = Instant::now();
                    return Ok((desired == DesiredState::Launched).then_some(Goal::Healthy));
                }
                self.explain(unit);
                (
                    desired.as_str(),
                    if unit.reason.is_empty() {
                        format!("it is {}", unit.current_state)
                    } else {
                        unit.reason.clone()
                    },
                )
            }
            (Goal::HealthyEverywhere, Some(unit)) if report.states.is_empty() => {
                return Ok((!self.explain(unit)).then_some(goal));
            }
            (Goal::Healthy | Goal::HealthyEverywhere, Some(unit)) => {
                return self.check_health(goal, unit, &report.states, legend(unit));
            }
        };
        self.attempts += 1;
        if self.attempts == waiting.attempts {
            return Err(Error::NotReached {
                unit: name.to_string(),
                wanted,
                attempts: self.attempts,
                instead,
            });
        }
        Ok(Some(goal))
    }

    fn check_health(
        &self,
        goal: Goal,
        unit: &Unit,
        states: &[UnitState],
        legend: String,
    ) -> Result<Option<Goal>, Error> {
        let is_global = goal == Goal::HealthyEverywhere;
        let mut states = states.iter().filter(|state| is_global || state.machine_id == unit.machine_id);
        let Some(state) = states.find(|state| has_failed(&self.name, state) || !unit.reason.is_empty())
        else {
            return Ok(None);
        };
        let machine = if is_global { state.machine_id.clone() } else { legend };
        if unit.reason.is_empty() {
            return Err(failed(&self.name, state, machine));
        }
        // What it needs may come a moment later.
        if self.since.elapsed() <= PATIENCE {
            return Ok(Some(goal));
        }
        Err(Error::Refused { unit: self.name.to_string(), machine, reason: unit.reason.clone() })
    }

    /// Prints each new reason why an overdue unit waits. Returns whether it is overdue.
    fn explain(&mut self, unit: &Unit) -> bool {
        let is_overdue = self.since.elapsed() > PATIENCE;
        if is_overdue && !unit.reason.is_empty() && unit.reason != self.reason {
            eprintln!("Unit {} is waiting: {}", self.name, printable(&unit.reason));
            self.reason.clone_from(&unit.reason);
        }
        is_overdue
    }
}

/// Polls until every unit has reached its goal or failed. Returns the failures.
pub async fn all(remote: &Remote, mut waiters: Vec<Waiter>, waiting: Waiting) -> Vec<Error> {
    let (mut errors, mut bar) = (Vec::new(), ProgressBar::new("Waiting", waiters.len()));
    loop {
        let due: Vec<&mut Waiter> = waiters.iter_mut().filter(|waiter| waiter.is_due()).collect();
        let names: Vec<UnitName> = due.iter().map(|waiter| waiter.name.clone()).collect();
        let reports = remote.lookup(&names, Files::Summarized).await;
        bar.erase();
        match reports {
            Ok(reports) => {
                for (waiter, report) in due.into_iter().zip(&reports) {
                    let next = waiter.goal.map_or(Ok(None), |goal| waiter.observe(goal, report, waiting));
                    waiter.goal = next.unwrap_or_else(|error| {
                        errors.push(error);
                        None
                    });
                }
            }
            Err(error) => {
                errors.push(error.into());
                waiters.iter_mut().for_each(|waiter| waiter.goal = None);
            }
        }
        let has_arrived = |waiter: &Waiter| waiter.goal.is_none() || waiter.is_settling();
        for line in waiters.iter_mut().take_while(|it| has_arrived(it)).filter_map(|it| it.line.take()) {
            println!("{line}");
        }
        if waiters.iter().all(|waiter| waiter.goal.is_none()) {
            return errors;
        }
        bar.show(waiters.iter().filter(|it| has_arrived(it)).count());
        sleep(LOOK.max(PAUSE_PER_UNIT * names.len() as u32)).await;
    }
}

fn has_failed(name: &UnitName, state: &UnitState) -> bool {
    let is_dead = state.systemd_active_state == "inactive";
    // A service may have done its work by then.
    let is_service = name.as_str().ends_with(".service");
    state.systemd_active_state == "failed"
        || state.systemd_sub_state == "auto-restart"
        || !matches!(state.systemd_load_state.as_str(), "loaded" | "")
        || (is_dead && !is_service)
}

fn failed(name: &UnitName, state: &UnitState, machine: String) -> Error {
    let UnitState { systemd_load_state: load, systemd_active_state: active, systemd_sub_state: sub, .. } =
        state;
    Error::Failed { unit: name.to_string(), state: format!("is {load} {active} {sub}"), machine }
}
