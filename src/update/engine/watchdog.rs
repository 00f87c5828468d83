//! systemd's watchdog for `update_engine` and `locksmithd`.
//!
//! The pings come from a task on the main loop's own thread, so they stop when that thread blocks.
//! They also stop when the loop is stuck in an `await`: it must report [`progress`] within
//! [`STEP_LIMIT`]. Requests have timeouts, so an outage of the store or the network is progress.

use std::{
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use proa_base::notify::{watchdog_interval, watchdog_ping};

/// Longest step of a main loop. A round of locksmithd in which every call times out takes about
/// two minutes; a hung holder is restarted well before its lock's lease of 15 minutes expires.
const STEP_LIMIT: Duration = Duration::from_secs(5 * 60);

/// The time by which the main loop must report again. systemd watches a process as a whole.
static DEADLINE: Mutex<Option<Instant>> = Mutex::new(None);

/// Starts the pings, if systemd watches this process.
pub fn start() {
    if let Some(interval) = watchdog_interval() {
        progress();
        tokio::spawn(ping_until(&DEADLINE, interval, watchdog_ping));
    }
}

/// Reports that the main loop has begun another step.
pub fn progress() {
    progress_after(Duration::ZERO);
}

/// [`progress`], for a step that waits for `wait` on purpose.
pub fn progress_after(wait: Duration) {
    let deadline = Instant::now().checked_add(wait.saturating_add(STEP_LIMIT));
    *DEADLINE.lock().unwrap_or_else(PoisonError::into_inner) = deadline;
}

/// Sleeps without counting as a hang.
pub async fn sleep(wait: Duration) {
    progress_after(wait);
    tokio::time::sleep(wait).await;
}

async fn ping_until(deadline: &Mutex<Option<Instant>>, interval: Duration, ping: impl Fn()) {
    loop {
        let deadline = *deadline.lock().unwrap_or_else(PoisonError::into_inner);
        match deadline.is_some_and(|deadline| Instant::now() > deadline) {
            true => tracing::error!("the main loop is stuck; not pinging systemd's watchdog"),
            false => ping(),
        }
        tokio::time::sleep(interval).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn pings_stop_when_the_main_loop_misses_its_deadline() {
        let now = Instant::now();
        for (deadline, want) in [(now + STEP_LIMIT, 1), (now - Duration::from_millis(1), 0)] {
            let (deadline, pings) = (Mutex::new(Some(deadline)), Cell::new(0));
            ping_until(&deadline, STEP_LIMIT, || pings.set(pings.get() + 1)).now_or_never();
            assert_eq!(pings.get(), want);
        }
    }
}
