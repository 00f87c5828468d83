//! Keeps the thread of a single write awake, if its answer will soon be there.
//!
//! To wake a processor takes some 25 us in a virtual machine, a tenth of a write to a fast disk. So the
//! task asks for its answer again and again, and lets all other tasks run in between. It does not if the
//! last answer was slow: little would be gained, for much processor time.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// For so long a thread stays awake.
const LIMIT: Duration = Duration::from_micros(500);

/// Seen by those who write, and by who answers them.
pub(super) struct Vigil {
    /// Zero on a single processor, which is needed for the answer.
    limit: Duration,
    /// Whether the last answer came within the limit.
    was_quick: AtomicBool,
    is_kept: AtomicBool,
}

impl Vigil {
    /// For the machine that this process runs on.
    pub(super) fn new() -> Self {
        let has_others = std::thread::available_parallelism().is_ok_and(|count| count.get() > 1);
        Self::up_to(if has_others { LIMIT } else { Duration::ZERO })
    }

    fn up_to(limit: Duration) -> Self {
        Self { limit, was_quick: AtomicBool::new(false), is_kept: AtomicBool::new(false) }
    }

    /// Whether somebody stays awake just now, and needs no [`super::courier`].
    pub(super) fn is_kept(&self) -> bool {
        self.is_kept.load(Relaxed)
    }

    /// Returns when an answer that was `asked` for then `is_there`, or it is better to sleep.
    pub(super) async fn keep(&self, asked: Instant, is_there: impl Fn() -> bool) {
        if !self.was_quick.load(Relaxed) || self.is_kept.swap(true, Relaxed) {
            return;
        }
        let _kept = Kept(&self.is_kept);
        while !is_there() && asked.elapsed() < self.limit {
            tokio::task::yield_now().await;
        }
    }

    /// Notes how long an answer took.
    pub(super) fn answered(&self, took: Duration) {
        self.was_quick.store(took < self.limit, Relaxed);
    }
}

/// Ends a vigil, also that of a client which went away.
struct Kept<'a>(&'a AtomicBool);

impl Drop for Kept<'_> {
    fn drop(&mut self) {
        self.0.store(false, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    /// How often it looks for an answer that is there at the third look.
    async fn looks(vigil: &Vigil) -> u32 {
        let count = Cell::new(0);
        vigil.keep(Instant::now(), || count.replace(count.get() + 1) == 2).await;
        count.get()
    }

    #[tokio::test]
    async fn a_thread_stays_awake_only_after_a_quick_answer() {
        for (limit, took, want) in [(HOUR, LIMIT, 3), (HOUR, HOUR, 0), (Duration::ZERO, Duration::ZERO, 0)] {
            let vigil = Vigil::up_to(limit);
            assert_eq!(looks(&vigil).await, 0, "nothing is known of the disk");
            vigil.answered(took);
            assert_eq!(looks(&vigil).await, want, "after {took:?} of {limit:?}");
        }
    }

    #[tokio::test]
    async fn it_ends_without_an_answer() {
        let vigil = Vigil::up_to(LIMIT);
        vigil.answered(Duration::ZERO);
        assert!(tokio::time::timeout(HOUR / 60, vigil.keep(Instant::now(), || false)).await.is_ok());
    }

    #[tokio::test]
    async fn others_run_meanwhile_and_one_that_is_dropped_is_over() {
        let vigil = Vigil::up_to(HOUR);
        vigil.answered(LIMIT);
        let second = async { (looks(&vigil).await, vigil.is_kept()) };
        tokio::select! {
            biased;
            () = vigil.keep(Instant::now(), || false) => panic!("it has no answer"),
            found = second => assert_eq!(found, (0, true), "one stays awake, not two"),
        }
        assert!(!vigil.is_kept());
        assert_eq!(looks(&vigil).await, 3);
    }
}
