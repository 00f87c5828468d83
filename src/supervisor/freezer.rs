//! Timeouts that do not advance while a container is frozen, as it is for the last pass of a backup.

use std::fs;
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use proa_fleet_model::runtime::process::freezable_cgroups;
use proa_system::process::readable;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time for which a stop waits for a thaw. It covers the usual freeze of a backup, which must repeat its last
/// pass if the container is thawed earlier.
const MAX_STOP_DELAY: Duration = Duration::from_secs(35);

/// The result of [`Freezer::poll`].
pub struct Polled {
    /// The index of the readable descriptor, or `None` after the timeout.
    pub readable: Option<usize>,
    pub was_frozen: bool,
}

/// A container's `cgroup.freeze` files.
pub struct Freezer {
    files: Vec<PathBuf>,
    /// The unit's stop timeout, once a stop has begun.
    stop_limit: OnceLock<Duration>,
    /// The time at which that stop first found the container frozen.
    delayed_since: Mutex<Option<Instant>>,
}

impl Freezer {
    pub fn of_process(pid: libc::pid_t) -> Self {
        let text = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
        let files =
            freezable_cgroups(&text).into_iter().map(|it| format!("/sys/fs/cgroup{it}/cgroup.freeze").into());
        Self { files: files.collect(), stop_limit: OnceLock::new(), delayed_since: Mutex::default() }
    }

    pub fn is_frozen(&self) -> bool {
        self.files.iter().any(|file| fs::read(file).is_ok_and(|value| value.starts_with(b"1")))
    }

    /// From now on, [`Self::poll`] thaws a container that stays frozen.
    pub fn begin_stop(&self, limit: Duration) {
        let _ = self.stop_limit.set(limit);
    }

    /// Waits for a descriptor, or until the container has run for the time `left`, which it reduces.
    pub fn poll(&self, descriptors: &[BorrowedFd], left: &mut Duration) -> Polled {
        let mut was_frozen = false;
        loop {
            let (is_frozen, started) = (self.is_frozen(), Instant::now());
            was_frozen |= is_frozen;
            if is_frozen {
                self.limit_stop_delay();
            }
            let readable =
                readable(descriptors, Some(if is_frozen { POLL_INTERVAL } else { POLL_INTERVAL.min(*left) }));
            let is_frozen = is_frozen || self.is_frozen();
            if !is_frozen {
                *left = left.saturating_sub(started.elapsed());
            }
            if readable.is_some() || (!is_frozen && left.is_zero()) {
                return Polled { readable, was_frozen: was_frozen || is_frozen };
            }
        }
    }

    /// Waits until the container is not frozen. Returns `false` if a descriptor is readable first.
    pub fn wait_for_thaw(&self, descriptors: &[BorrowedFd]) -> bool {
        self.poll(descriptors, &mut Duration::default()).readable.is_none()
    }

    fn limit_stop_delay(&self) {
        let Some(limit) = self.stop_limit.get() else { return };
        let mut since = self.delayed_since.lock().unwrap_or_else(PoisonError::into_inner);
        let since = since.get_or_insert_with(|| {
            eprintln!("the container is frozen; the stop waits up to {} s", MAX_STOP_DELAY.as_secs());
            let extension_us = limit.saturating_add(MAX_STOP_DELAY).as_micros();
            let _ = proa_base::notify::notify(&format!("EXTEND_TIMEOUT_USEC={extension_us}"));
            Instant::now()
        });
        if since.elapsed() >= MAX_STOP_DELAY {
            // If this fails, systemd's timeout ends the stop: SIGKILL works on a frozen process.
            self.files.iter().for_each(|file| drop(fs::write(file, "0")));
        }
    }
}
