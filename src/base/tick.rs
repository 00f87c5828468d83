//! A common phase for the periodic work of a process.
//!
//! Waking up costs an idle daemon more than its checks do, above all in a virtual machine. Loops that sleep for
//! [`until_next`] wake up together if their periods have common multiples. Each process has a phase of its own, so
//! the machines of a cluster do not act in unison.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The time until the next multiple of `period`. It can be short, so do not use it to limit retries.
pub fn until_next(period: Duration) -> Duration {
    remaining(EPOCH.elapsed(), period)
}

fn remaining(elapsed: Duration, period: Duration) -> Duration {
    let passed_ns = elapsed.as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
    period - Duration::from_nanos(passed_ns as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sleep_ends_at_the_next_multiple() {
        for (elapsed_ms, period_ms, want_ms) in
            [(0, 500, 500), (1, 500, 499), (500, 500, 500), (1700, 500, 300), (1700, 1000, 300), (7, 0, 0)]
        {
            let [elapsed, period, want] = [elapsed_ms, period_ms, want_ms].map(Duration::from_millis);
            assert_eq!(remaining(elapsed, period), want, "{elapsed:?} of {period:?}");
        }
    }
}
