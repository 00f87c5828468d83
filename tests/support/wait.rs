//! The loop of all tests that wait for a condition.

use std::time::{Duration, Instant};

/// Repeats `attempt` until it succeeds. After the timeout, returns its last error.
pub fn retry<T, E>(
    timeout: Duration,
    interval: Duration,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let start = Instant::now();
    loop {
        match attempt() {
            Err(_) if start.elapsed() < timeout => std::thread::sleep(interval),
            result => return result,
        }
    }
}

/// Waits until `condition` holds, and panics with `what` after the timeout.
#[track_caller]
pub fn until(timeout: Duration, interval: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let result = retry(timeout, interval, || condition().then_some(()).ok_or(()));
    assert!(result.is_ok(), "timed out after {timeout:?} waiting until {what}");
}
