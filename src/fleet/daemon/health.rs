//! The health monitor: collects what the agent and the disk probe observe, and derives the
//! [`Degradation`] for this machine's record.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        mpsc::{self, Receiver, RecvTimeoutError, SyncSender},
    },
    thread,
    time::{Duration, Instant},
};

use proa_fleet_model::{
    agent::Desired,
    health::{Fault, Health, Progress, Symptoms},
    registry::{Degradation, Millis},
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use crate::{disk_probe, schedule::Schedule, watchdog};

/// Between two assessments, and so between two writes of the machine's record.
const ASSESS_INTERVAL: Duration = Duration::from_millis(500);
/// Between two probes that nobody requested. Each writes one block and flushes the disk.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// How long one pass of the agent waits for a probe before it postpones its starts.
const PROBE_WAIT: Duration = Duration::from_secs(1);

/// A handle to the monitor.
#[derive(Clone)]
pub struct Monitor {
    shared: Arc<Shared>,
    probe_requests: Option<SyncSender<()>>,
}

struct Shared {
    epoch: Instant,
    state: Mutex<State>,
    /// When the last completed probe began.
    probed: watch::Sender<Option<Instant>>,
}

#[derive(Default)]
struct State {
    symptoms: Symptoms,
    health: Health,
    progress: Option<Progress>,
}

impl Monitor {
    /// Starts the probe thread. It is not one of the runtime's, whose shutdown would wait for a hung disk.
    ///
    /// # Errors
    /// When no thread can be created.
    pub fn start(units_directory: PathBuf) -> io::Result<Self> {
        let Self { shared, .. } = Self::without_disks();
        let (probe_requests, requests) = mpsc::sync_channel(1);
        let for_thread = Arc::clone(&shared);
        let probe = move || for_thread.keep_probing(&units_directory, &requests);
        thread::Builder::new().name("disk-probe".to_owned()).spawn(probe)?;
        Ok(Self { shared, probe_requests: Some(probe_requests) })
    }

    /// A monitor that probes nothing.
    pub fn without_disks() -> Self {
        let probed = watch::Sender::new(None);
        Self {
            shared: Arc::new(Shared { epoch: Instant::now(), state: Mutex::default(), probed }),
            probe_requests: None,
        }
    }

    /// Keeps `degradation` current until the task is dropped.
    pub async fn run(
        self,
        schedule: watch::Receiver<Option<Arc<Schedule>>>,
        degradation: watch::Sender<Option<Degradation>>,
    ) {
        let nothing = Desired::new();
        loop {
            watchdog::progress(ASSESS_INTERVAL);
            let schedule = schedule.borrow().clone();
            let desired = schedule.as_ref().map_or(&nothing, |schedule| &schedule.units);
            let current = {
                let state = self.shared.assess();
                state.health.degradation(desired, state.progress.as_ref())
            };
            let before = degradation.borrow().clone();
            if current != before {
                log_change(before.as_ref(), current.as_ref());
                degradation.send_replace(current);
            }
            sleep(proa_base::tick::until_next(ASSESS_INTERVAL)).await;
        }
    }

    /// Whether the machine is degraded, by all that has been observed so far.
    pub fn is_degraded(&self) -> bool {
        self.shared.assess().health.fault().is_some()
    }

    /// Whether a disk probe that began after `moment` has completed, successfully or not; waits a little for one.
    pub async fn has_probed_after(&self, moment: Instant) -> bool {
        let Some(requests) = &self.probe_requests else { return true };
        // A full queue holds a request already.
        let _ = requests.try_send(());
        let mut probed = self.shared.probed.subscribe();
        let is_recent = |began: &Option<Instant>| began.is_some_and(|began| began >= moment);
        timeout(PROBE_WAIT, probed.wait_for(is_recent)).await.is_ok()
    }

    /// Records what the agent found in the units directory, and that it now queries systemd.
    pub fn query_begins(&self, progress: Progress) {
        let mut state = self.shared.lock();
        state.progress = Some(progress);
        state.symptoms.querying_since = Some(self.shared.now());
    }

    /// Records that the query has returned, with a result or an error.
    pub fn query_ends(&self) {
        self.shared.lock().symptoms.querying_since = None;
    }

    /// Records how a pass of the agent ended.
    pub fn pass_ends(&self, fault: Option<Fault>) {
        let failing = &mut self.shared.lock().symptoms.failing;
        let since = failing.as_ref().map_or_else(|| self.shared.now(), |(_, since)| *since);
        *failing = fault.map(|fault| (fault, since));
    }
}

fn log_change(before: Option<&Degradation>, now: Option<&Degradation>) {
    match now {
        None => tracing::info!("this machine has recovered and accepts units again"),
        Some(now) if before.is_some_and(|before| before.reason == now.reason) => {}
        Some(now) => tracing::warn!("this machine is degraded and accepts no new units: {}", now.reason),
    }
}

impl Shared {
    fn now(&self) -> Millis {
        Millis(u64::try_from(self.epoch.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn assess(&self) -> MutexGuard<'_, State> {
        let mut state = self.lock();
        state.health = state.health.next(&state.symptoms, self.now());
        state
    }

    /// Returns when the last [`Monitor`] has been dropped.
    fn keep_probing(&self, units_directory: &Path, requests: &Receiver<()>) {
        loop {
            let began = Instant::now();
            let announce = |path: &str| self.lock().symptoms.probing = Some((path.to_owned(), self.now()));
            let found = disk_probe::probe(units_directory, announce);
            {
                let symptoms = &mut self.lock().symptoms;
                symptoms.probing = None;
                symptoms.probe_fault = found.as_ref().err().cloned();
                symptoms.free = found.unwrap_or_default();
            }
            self.probed.send_replace(Some(began));
            if requests.recv_timeout(PROBE_INTERVAL) == Err(RecvTimeoutError::Disconnected) {
                return;
            }
        }
    }
}
