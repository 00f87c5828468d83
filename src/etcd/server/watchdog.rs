//! Pings systemd's watchdog while the process makes progress.
//!
//! Progress means that the event loop runs tasks and, once there is a member, that its raft thread
//! ticks. A missing leader, a wait for peers or a long snapshot is no hang: a restart would not help.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use proa_base::notify::{watchdog_interval, watchdog_ping};
use proa_etcd_member::node::{Fault, Node};

/// Times per ping interval that the event loop shows that it runs.
const BEATS_PER_INTERVAL: u32 = 2;
/// A process that uses this fraction of a CPU while it applies entries is working on them.
const BUSY_FRACTION: u32 = 20;

/// The handle with which a member is added to what is watched.
#[derive(Clone, Default)]
pub(crate) struct Watchdog {
    node: Arc<OnceLock<Node>>,
}

/// What happened during one ping interval.
#[derive(Clone, Copy)]
struct Activity {
    event_loop_ran: bool,
    raft_ran: bool,
    /// One very large request can block both for long. After a restart it would be replayed, forever.
    is_applying_busily: bool,
}

impl Activity {
    fn is_progress(self) -> bool {
        (self.event_loop_ran && self.raft_ran) || self.is_applying_busily
    }
}

impl Watchdog {
    /// Watches the current runtime. Does nothing unless systemd asks for pings.
    pub(crate) fn start() -> Self {
        let watchdog = Self::default();
        let Some(interval) = watchdog_interval() else { return watchdog };
        let beat = Arc::new(AtomicBool::new(false));
        let (watched, seen) = (watchdog.clone(), Arc::clone(&beat));
        tokio::spawn(async move {
            loop {
                beat.store(true, Relaxed);
                tokio::time::sleep(interval / BEATS_PER_INTERVAL).await;
            }
        });
        let thread = std::thread::Builder::new().name("etcd-watchdog".into());
        if let Err(error) = thread.spawn(move || watched.run(interval, &seen)) {
            tracing::error!("cannot start the thread that pings systemd's watchdog: {error}");
        }
        watchdog
    }

    /// Also watches the raft thread of `node`.
    pub(crate) fn watch(&self, node: &Node) {
        let _ = self.node.set(node.clone());
        tokio::spawn(log_blocked_raft_thread(node.clone()));
    }

    /// Runs until the runtime has dropped the task that sets `beat`.
    fn run(&self, interval: Duration, beat: &Arc<AtomicBool>) {
        while Arc::strong_count(beat) > 1 {
            let cpu_before = cpu_time();
            std::thread::sleep(interval);
            let node = self.node.get();
            let is_busy = cpu_time().saturating_sub(cpu_before) >= interval / BUSY_FRACTION;
            let activity = Activity {
                event_loop_ran: beat.swap(false, Relaxed),
                raft_ran: node.is_none_or(|node| node.since_last_tick() < interval || waits_for_space(node)),
                is_applying_busily: is_busy && node.is_some_and(Node::is_applying),
            };
            if activity.is_progress() {
                watchdog_ping();
            } else {
                let part = if activity.raft_ran { "event loop" } else { "raft thread" };
                tracing::error!(
                    "the {part} has made no progress for {interval:?}; not pinging systemd's watchdog"
                );
            }
        }
    }
}

/// Whether the raft thread of a single member waits for disk space. It still serves reads, but could
/// not start again.
fn waits_for_space(node: &Node) -> bool {
    node.is_applying() && node.health().fault == Some(Fault::DiskFull)
}

/// Logs a fault that the raft thread cannot report, because it is itself blocked on the disk.
async fn log_blocked_raft_thread(node: Node) {
    let mut seconds = 0_u64;
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let fault = node.health().fault.filter(|_| node.now().health.fault.is_none());
        seconds = if fault.is_some() { seconds + 1 } else { 0 };
        // Not the first time: after a pause of the whole process, this task may run first.
        if let Some(fault) = fault.filter(|_| seconds == 2) {
            tracing::error!("this member is degraded: {fault}");
        }
    }
}

/// The CPU time that this process has used.
fn cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the clock exists on every Linux, and `time` is valid for writing.
    unsafe { libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut time) };
    Duration::new(time.tv_sec.cast_unsigned(), time.tv_nsec as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_thread_is_a_hang_unless_a_large_request_is_being_applied() {
        #[rustfmt::skip]
        let cases = [
            ("idle",               true,  true,  false, true),
            ("event loop blocked", false, true,  false, false),
            ("raft blocked",       true,  false, false, false),
            ("large request",      false, false, true,  true),
        ];
        for (name, event_loop_ran, raft_ran, is_applying_busily, want) in cases {
            assert_eq!(
                Activity { event_loop_ran, raft_ran, is_applying_busily }.is_progress(),
                want,
                "{name}"
            );
        }
    }
}
