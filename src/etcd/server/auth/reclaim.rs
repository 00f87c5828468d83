//! Decides whether a write that exceeds the app quota is refused, or waits for a merge (a RocksDB compaction).

use std::time::{Duration, Instant};

/// Shortest time between two merges, unless a large write is settling.
const MERGE_INTERVAL: Duration = Duration::from_secs(2);
/// For this long after a large write, merges repeat at the shorter interval. The versions that it replaced
/// become garbage only once history is compacted, which happens asynchronously.
const SETTLING_PERIOD: Duration = Duration::from_secs(3);
const SETTLING_MERGE_INTERVAL: Duration = Duration::from_millis(200);
/// Longest wait for merges, which only a slow disk reaches. By default, a proposal waits as long for the disk.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(7);

/// The events that determine when the next merge is worthwhile.
#[derive(Clone, Copy, Debug, Default)]
pub struct Merges {
    pub last: Option<Merge>,
    pub last_large_write: Option<Instant>,
}

/// One merge that the quota has requested.
#[derive(Clone, Copy, Debug)]
pub struct Merge {
    pub started: Instant,
    /// `None` while it runs.
    pub ended: Option<Instant>,
}

/// The next action for a write that does not fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Start a merge that includes the write buffer.
    MergeAll,
    /// Start a merge that may omit a small write buffer.
    MergeFlushed,
    Wait,
    Refuse,
}

impl Merges {
    /// Plans for a write that has waited since `arrived`.
    ///
    /// It is refused only after a merge that *started* once the last large write had settled, so a slow disk
    /// delays it instead, for up to [`RECLAIM_TIMEOUT`]. Writes that are admitted after its arrival do not extend
    /// the settling period.
    pub fn step(&self, arrived: Instant, now: Instant) -> Step {
        if now >= arrived + RECLAIM_TIMEOUT {
            return Step::Refuse;
        }
        let settled = self.last_large_write.map(|at| at.min(arrived) + SETTLING_PERIOD);
        let is_settling = settled.is_some_and(|at| self.last.is_none_or(|merge| merge.started < at));
        let (interval, merge, otherwise) = match is_settling {
            true => (SETTLING_MERGE_INTERVAL, Step::MergeAll, Step::Wait),
            false => (MERGE_INTERVAL, Step::MergeFlushed, Step::Refuse),
        };
        match self.last.map(|merge| merge.ended) {
            Some(None) => Step::Wait,
            Some(Some(ended)) if now < ended + interval => otherwise,
            Some(Some(_)) | None => merge,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_refused_only_after_a_merge_that_could_free_its_space() {
        let origin = Instant::now();
        let at = |ms: u64| origin + Duration::from_millis(ms);
        let arrived = at(10_000);
        #[rustfmt::skip]
        let rows = [
            // The last large write, the last merge's start and end, and the current time.
            ("no merge yet",               None,         None,                         10_000, Step::MergeFlushed),
            ("a merge is running",         None,         Some((10_000, None)),         15_000, Step::Wait),
            ("it takes too long",          None,         Some((10_000, None)),         17_000, Step::Refuse),
            ("a recent merge",             None,         Some((9_000, Some(9_100))),   10_000, Step::Refuse),
            ("an old merge",               None,         Some((7_000, Some(7_100))),   10_000, Step::MergeFlushed),
            ("no merge since a write",     Some(1_000),  None,                         10_000, Step::MergeAll),
            ("settling, between merges",   Some(9_990),  Some((10_000, Some(10_100))), 10_200, Step::Wait),
            ("settling, the next merge",   Some(9_990),  Some((10_000, Some(10_100))), 10_300, Step::MergeAll),
            ("a slow merge started early", Some(9_990),  Some((10_000, Some(14_000))), 14_200, Step::MergeAll),
            ("settled",                    Some(9_990),  Some((13_000, Some(13_100))), 13_100, Step::Refuse),
            ("others keep writing",        Some(13_050), Some((13_000, Some(13_100))), 13_100, Step::Refuse),
        ];
        for (name, large_write, merge, now, want) in rows {
            let last = merge.map(|(started, ended)| Merge { started: at(started), ended: ended.map(at) });
            let merges = Merges { last, last_large_write: large_write.map(at) };
            assert_eq!(merges.step(arrived, at(now)), want, "{name}");
        }
    }
}
