//! The agent: brings what systemd runs to what the schedule says, again and again.
//!
//! It looks every second, and at once when systemd or the store hints at a
//! change. Without a schedule it only looks: a store that does not answer, or a
//! fleetd that was just started, stops nothing.

mod actions;
mod reloads;
mod support;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use proa_fleet_model::{
    agent::{self, Action, ActiveState, Desired, Have, LoadState, Observed, Why},
    health::{Fault, Progress},
    registry::{Millis, ScheduleRecord, StateRecord},
    unit_file::UnitHash,
    unit_name::UnitName,
};
use tokio::{sync::watch, time::sleep};

use crate::{
    health::Monitor,
    journal::{self, Scope},
    quadlet::{self, Generator},
    reporter::States,
    schedule::Schedule,
    systemd::{self, ServiceManager, UnitStatus},
    units_dir::{self, OnDisk, UnitsDir},
    watchdog,
};
use reloads::PostponedReloads;
pub use support::Support;

/// Between two looks while hints keep coming: at most 25 a second.
const PAUSE: Duration = Duration::from_millis(40);
/// The pause after a quiet time. It doubles up to [`PAUSE`], so that a single change is prompt and many are batched.
const FIRST_PAUSE: Duration = Duration::from_millis(2);
/// A unit whose step failed is tried again after this, then after twice as long, and so on.
const FIRST_RETRY: Duration = Duration::from_secs(1);
/// The longest pause between two attempts on one unit.
const LAST_RETRY: Duration = Duration::from_secs(30);

/// Why a pass ended early.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Systemd(#[from] systemd::Error),
    #[error(transparent)]
    Files(#[from] units_dir::Error),
    #[error(transparent)]
    Quadlet(#[from] quadlet::Error),
    #[error("{0}")]
    Prerequisite(String),
}

impl Error {
    /// The machine's fault, if the error is not about a single unit.
    fn fault(&self) -> Option<Fault> {
        match self {
            Self::Systemd(systemd::Error::Unavailable { .. }) => Some(Fault::Systemd),
            Self::Files(error) => Some(Fault::UnitsDirectory(error.to_string())),
            Self::Systemd(systemd::Error::Refused { .. }) | Self::Quadlet(_) | Self::Prerequisite(_) => None,
        }
    }
}

/// One machine's agent.
pub struct Agent<M> {
    systemd: M,
    dir: UnitsDir,
    generator: Generator,
    schedule: watch::Receiver<Option<Arc<Schedule>>>,
    states: watch::Sender<Option<Arc<States>>>,
    /// Whether systemd may not have read all files.
    reload_due: bool,
    postponed: PostponedReloads,
    failures: BTreeMap<UnitName, Failure>,
    /// What systemd says against files that it cannot use.
    complaints: BTreeMap<UnitName, (Option<UnitHash>, Option<String>)>,
    scope: Scope,
    seen: BTreeMap<UnitName, ([String; 3], Millis)>,
    monitor: Monitor,
    support: Support,
    /// Since when starts have been waiting for a disk probe.
    starts_waiting_since: Option<Instant>,
    /// Units that were first started while the machine was degraded, and whether each is failing now.
    on_trial: BTreeMap<UnitName, bool>,
}

/// A unit whose last step did not succeed.
#[derive(Clone, Debug)]
struct Failure {
    again_at: Instant,
    pause: Duration,
    text: String,
    /// What the unit was to be. Anything else is tried at once.
    wanted: Option<ScheduleRecord>,
    /// What the registry is told if the step was to put the unit's file in place.
    refused: Option<StateRecord>,
}

fn now() -> Millis {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Millis(u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX))
}

impl<M: ServiceManager> Agent<M> {
    /// An agent that has not looked yet.
    pub fn new(
        systemd: M,
        dir: UnitsDir,
        generator: Generator,
        schedule: watch::Receiver<Option<Arc<Schedule>>>,
        states: watch::Sender<Option<Arc<States>>>,
        monitor: Monitor,
        support: Support,
    ) -> Self {
        let scope = if generator.is_user { Scope::User } else { Scope::System };
        let (failures, complaints, seen) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        // A former fleetd may have died between a file and the reload.
        let reload_due = true;
        Self {
            systemd,
            dir,
            generator,
            schedule,
            states,
            reload_due,
            postponed: PostponedReloads::default(),
            failures,
            complaints,
            scope,
            seen,
            monitor,
            support,
            starts_waiting_since: None,
            on_trial: BTreeMap::new(),
        }
    }

    /// Works until the task is dropped.
    pub async fn run(mut self) {
        let changed = self.systemd.changed();
        let mut trouble: Option<String> = None;
        let mut pause = FIRST_PAUSE;
        loop {
            watchdog::progress(M::POLL_INTERVAL);
            let passed = self.pass().await;
            self.monitor.pass_ends(passed.as_ref().err().and_then(Error::fault));
            let again_soon = match passed {
                Ok(acted) => {
                    if trouble.take().is_some() {
                        tracing::info!("systemd and the units directory are usable again");
                    }
                    acted
                }
                Err(error) => {
                    let text = proa_base::cli::chain(&error);
                    if trouble.as_ref() != Some(&text) {
                        tracing::warn!("{text}; leaving units unchanged and retrying");
                        trouble = Some(text);
                    }
                    false
                }
            };
            sleep(pause).await;
            pause = (pause * 2).min(PAUSE);
            if again_soon {
                continue;
            }
            let idle_since = Instant::now();
            tokio::select! {
                () = sleep(proa_base::tick::until_next(M::POLL_INTERVAL)) => {}
                () = changed.notified() => {}
                Ok(()) = self.schedule.changed() => {}
            }
            if idle_since.elapsed() > PAUSE {
                pause = FIRST_PAUSE;
            }
        }
    }

    /// Looks, plans and acts once; says whether anything was done.
    async fn pass(&mut self) -> Result<bool, Error> {
        let latest = self.schedule.borrow().clone();
        let on_disk = self
            .dir
            .read(|name| latest.as_ref().is_some_and(|schedule| schedule.units.contains_key(name)))?;
        self.reload_due &= !on_disk.is_empty();
        let names: Vec<&str> = on_disk.keys().map(UnitName::as_str).collect();
        self.monitor.query_begins(self.progress(&on_disk));
        let rows = self.systemd.list(&names).await;
        self.monitor.query_ends();
        let rows = rows?;
        if self.postponed.is_due() {
            self.reload().await?;
        }
        let schedule = self.schedule.borrow_and_update().clone();
        let desired = schedule.as_ref().map(|schedule| &schedule.units);
        let (mut observed, words) = observe(&on_disk, rows, desired, self.reload_due);
        if let Some(desired) = desired {
            self.failures.retain(|name, failure| failure.wanted == desired.get(name).copied());
        }
        self.review_trials(&observed);
        self.hear_complaints(&observed).await;
        self.support.refresh(&mut self.systemd, &words).await?;
        self.publish(&observed, &words, schedule.as_deref());
        let Some(schedule) = schedule else { return Ok(false) };
        self.support.secrets.sync(&schedule.secrets, |name| on_disk.contains_key(name));
        observed.retain(|name, _| !schedule.unreadable.contains(name));
        let mut plan = agent::plan(&schedule.units, &observed);
        self.support.order_starts(&mut plan, &schedule, &observed);
        proa_metrics::set(
            "fleet_agent_units",
            "Units scheduled on this machine.",
            schedule.units.len() as f64,
        );
        self.perform(plan, &schedule, &on_disk).await
    }

    fn progress(&self, on_disk: &BTreeMap<UnitName, OnDisk>) -> Progress {
        let having = |has: fn(&OnDisk) -> bool| {
            on_disk.iter().filter(|(_, unit)| has(unit)).map(|(name, _)| name.clone()).collect()
        };
        let failed = self.on_trial.iter().filter(|(_, is_failing)| **is_failing);
        Progress {
            loaded: having(|unit| unit.has_file),
            launched: having(|unit| unit.launched.is_some()),
            failed: failed.map(|(name, _)| name.clone()).collect(),
        }
    }

    fn review_trials(&mut self, observed: &Observed) {
        let is_degraded = self.monitor.is_degraded();
        self.on_trial.retain(|name, is_failing| {
            let Some(have) = observed.get(name) else { return false };
            *is_failing = have.active == ActiveState::Failed || have.sub.starts_with("auto-restart");
            is_degraded
        });
    }

    /// Whether units may be started now: not while the disk is unresponsive, because systemd would report a
    /// unit as running while its program hangs.
    async fn may_start(&mut self) -> bool {
        let since = *self.starts_waiting_since.get_or_insert_with(Instant::now);
        let has_probed = self.monitor.has_probed_after(since).await;
        self.starts_waiting_since.take_if(|_| has_probed);
        has_probed
    }

    /// Asks once for each file that systemd cannot use what is wrong with it.
    async fn hear_complaints(&mut self, observed: &Observed) {
        let is_bad = |have: &Have| have.load == LoadState::Unusable && !have.stale;
        self.complaints.retain(|name, (hash, _)| {
            observed.get(name).is_some_and(|have| is_bad(have) && have.hash == *hash)
        });
        for (name, have) in observed.iter().filter(|(_, have)| is_bad(have)) {
            if !self.complaints.contains_key(name) {
                watchdog::progress(M::POLL_INTERVAL);
                let complaint = journal::complaint(name, self.scope).await;
                self.complaints.insert(name.clone(), (have.hash, complaint));
            }
        }
    }

    fn publish(
        &mut self,
        observed: &Observed,
        words: &BTreeMap<UnitName, [String; 3]>,
        schedule: Option<&Schedule>,
    ) {
        let now = now();
        self.seen.retain(|name, _| words.contains_key(name));
        let mut states = States::new();
        for (name, have) in observed {
            let Some(words) = words.get(name) else { continue };
            let seen = self.seen.entry(name.clone()).or_insert_with(|| (words.clone(), now));
            if seen.0 != *words {
                *seen = (words.clone(), now);
            }
            let refusal = self.failures.get(name).map(|failure| failure.text.clone());
            let complaint =
                || self.complaints.get(name)?.1.as_ref().map(|text| format!("systemd error: {text}"));
            let refusal = refusal.or_else(complaint);
            let want = schedule.and_then(|schedule| schedule.units.get(name));
            let report = agent::report(have, want, &words[0], &words[1], seen.1, refusal);
            states.extend(report.map(|state| (name.clone(), state)));
        }
        for (name, failure) in &self.failures {
            let Some(refused) = &failure.refused else { continue };
            if states.get(name).is_none_or(|state| state.hash != refused.hash) {
                states.insert(name.clone(), refused.clone());
            }
        }
        self.support.annotate(&mut states, schedule);
        self.states.send_if_modified(|published| {
            let is_new = published.as_deref() != Some(&states);
            if is_new {
                *published = Some(Arc::new(states));
            }
            is_new
        });
    }

    /// Does a plan in order; a unit whose step failed is left alone for the rest of it.
    async fn perform(
        &mut self,
        plan: Vec<(Action, Why)>,
        schedule: &Schedule,
        on_disk: &BTreeMap<UnitName, OnDisk>,
    ) -> Result<bool, Error> {
        let now = Instant::now();
        let waiting = |failure: &&Failure| failure.again_at > now;
        let mut skipped: BTreeSet<UnitName> = self
            .failures
            .iter()
            .filter(|(_, failure)| waiting(failure))
            .map(|(name, _)| name.clone())
            .collect();
        let in_plan: BTreeSet<UnitName> =
            plan.iter().filter_map(|(action, _)| action.unit().cloned()).collect();
        self.failures.retain(|name, _| in_plan.contains(name));
        let mut acted = false;
        let mut may_start = None;
        for (action, why) in plan {
            // Planned for a file whose writing was put off: there is nothing new to read.
            if matches!(action, Action::Reload) && !self.reload_due {
                continue;
            }
            let unit = action.unit().cloned();
            if unit.as_ref().is_some_and(|unit| skipped.contains(unit)) {
                continue;
            }
            if self.support.blocks(&action, schedule) {
                skipped.extend(unit);
                continue;
            }
            watchdog::progress(M::POLL_INTERVAL);
            if let Action::Start(name, _) = &action {
                if may_start.is_none() {
                    may_start = Some(self.may_start().await);
                }
                if may_start == Some(false) {
                    continue;
                }
                let is_first = on_disk.get(name).is_none_or(|unit| unit.launched.is_none());
                if is_first && self.monitor.is_degraded() {
                    self.on_trial.insert(name.clone(), false);
                }
            }
            match self.act(&action, schedule, on_disk).await {
                Ok(()) => tracing::info!("{action:?} (reason: {why:?})"),
                Err(error @ Error::Systemd(systemd::Error::Unavailable { .. })) => return Err(error),
                Err(error) => {
                    tracing::warn!("{action:?} (reason: {why:?}) failed: {error}");
                    let Some(unit) = unit else { return Err(error) };
                    self.note_failure(&unit, schedule.units.get(&unit), &action, &error);
                    skipped.insert(unit);
                }
            }
            acted = true;
        }
        self.starts_waiting_since.take_if(|_| may_start.is_none());
        Ok(acted)
    }

    fn note_failure(
        &mut self,
        unit: &UnitName,
        wanted: Option<&ScheduleRecord>,
        action: &Action,
        error: &Error,
    ) {
        let before = self.failures.remove(unit);
        let pause = before.as_ref().map_or(FIRST_RETRY, |before| (before.pause * 2).min(LAST_RETRY));
        let text = proa_base::cli::chain(error);
        let since = before.and_then(|before| Some(before.refused?.since));
        let refused = match (action, wanted) {
            (Action::Write(..), Some(want)) => {
                Some(agent::refused(want, since.unwrap_or_else(now), text.clone()))
            }
            _ => None,
        };
        let (again_at, wanted) = (Instant::now() + pause, wanted.copied());
        self.failures.insert(unit.clone(), Failure { again_at, pause, text, wanted, refused });
    }
}

/// Puts together what the directory and systemd say; also systemd's own words (load, active, sub).
fn observe(
    on_disk: &BTreeMap<UnitName, OnDisk>,
    rows: Vec<UnitStatus>,
    desired: Option<&Desired>,
    reload_due: bool,
) -> (Observed, BTreeMap<UnitName, [String; 3]>) {
    let mut rows: BTreeMap<String, UnitStatus> =
        rows.into_iter().map(|row| (row.name.clone(), row)).collect();
    let mut observed = Observed::new();
    let mut words = BTreeMap::new();
    for (name, on_disk) in on_disk {
        let (load, active, sub, job) = match rows.remove(name.as_str()) {
            Some(row) => (row.load, row.active, row.sub, row.job),
            None => ("not-found".to_owned(), "inactive".to_owned(), "dead".to_owned(), String::new()),
        };
        // A file that systemd does not find after it has read all files has
        // lost its link. For a unit that is to go that makes no difference.
        let is_wanted = desired.is_some_and(|desired| desired.contains_key(name));
        let is_unlinked = load == "not-found" && !reload_due && is_wanted;
        let have = Have {
            hash: on_disk.hash.filter(|_| !is_unlinked),
            load: LoadState::from_systemd(&load),
            active: ActiveState::from_systemd(&active).with_job(&job),
            sub: sub.clone(),
            stale: reload_due,
            launched: on_disk.launched,
        };
        observed.insert(name.clone(), have);
        words.insert(name.clone(), [load, active, sub]);
    }
    (observed, words)
}
