//! Pings systemd's watchdog for as long as every loop of fleetd makes progress.
//!
//! A loop calls [`progress`] on each iteration, failed ones included: an outage of the store or of
//! systemd makes requests time out, and is no hang.

use std::{
    collections::BTreeMap,
    future::{Future, pending},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use proa_base::notify::{watchdog_interval, watchdog_ping};
use tokio::time::sleep;

/// The longest step without the store: podman's generator and four calls to systemd, 20 s + 4 × 25 s.
const LONGEST_STEP: Duration = Duration::from_secs(120);
/// The most requests to the store in one step: reading a registry of 500,000 keys.
const REQUESTS_PER_STEP: u32 = 30;

tokio::task_local! {
    static SUPERVISED: (Watchdog, &'static str);
}

/// The deadline of each supervised loop.
#[derive(Clone)]
pub struct Watchdog {
    deadlines: Arc<Mutex<BTreeMap<&'static str, Instant>>>,
    step: Duration,
}

impl Watchdog {
    /// A watchdog for loops whose requests to the store time out after `request_timeout`.
    pub fn new(request_timeout: Duration) -> Self {
        Self { deadlines: Arc::default(), step: LONGEST_STEP.max(request_timeout * REQUESTS_PER_STEP) }
    }

    /// Runs `task` as the loop `name`, which is supervised from its first call of [`progress`] on.
    pub fn supervise<F: Future>(
        &self,
        name: &'static str,
        task: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        SUPERVISED.scope((self.clone(), name), task)
    }

    /// Pings until the task is dropped. If the whole runtime is stuck, so is this task.
    pub async fn run(self) {
        let Some(interval) = watchdog_interval() else { return pending().await };
        loop {
            match self.overdue(Instant::now()) {
                None => watchdog_ping(),
                Some(name) => {
                    tracing::error!("the {name} loop is stuck; systemd will restart fleetd")
                }
            }
            sleep(interval).await;
        }
    }

    fn overdue(&self, now: Instant) -> Option<&'static str> {
        self.deadlines().iter().find(|(_, deadline)| **deadline < now).map(|(name, _)| *name)
    }

    fn deadlines(&self) -> MutexGuard<'_, BTreeMap<&'static str, Instant>> {
        self.deadlines.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Promises that the calling loop will call again after waiting for at most `pause` and doing one step.
pub fn progress(pause: Duration) {
    // Nothing to do in a task that is not supervised.
    let _ = SUPERVISED.try_with(|(watchdog, name)| {
        watchdog.deadlines().insert(name, Instant::now() + pause + watchdog.step);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_loop_is_overdue_after_its_pause_and_one_step() {
        let watchdog = Watchdog::new(Duration::from_secs(1));
        let minute = Duration::from_secs(60);
        progress(Duration::ZERO);
        watchdog.supervise("agent", async { progress(minute) }).await;
        watchdog.supervise("engine", async { progress(minute * 10) }).await;
        let later = Instant::now() + LONGEST_STEP + minute * 2;
        assert_eq!(watchdog.overdue(later - minute * 2), None);
        assert_eq!(watchdog.overdue(later), Some("agent"));
        watchdog.supervise("agent", async { progress(minute * 10) }).await;
        assert_eq!(watchdog.overdue(later), None);
    }
}
