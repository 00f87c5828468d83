//! The age limit of the raft log's cache.
//!
//! With size limits alone, a member that writes little would still grow for hours, until it has as many entries as
//! a busy one needs. A follower that needs an expired entry gets a snapshot instead.

use std::collections::VecDeque;

/// The newest entries, which stay for followers that are a little behind. Source: etcd's
/// `DefaultSnapshotCatchUpEntries`.
pub const CATCH_UP_ENTRIES: u64 = 5_000;
/// One minute with the default heartbeat interval.
const PERIOD_TICKS: u32 = 600;
/// The periods for which an entry stays. They cover the reboot of a follower.
const KEPT_PERIODS: usize = 5;

/// The applied index at the end of each recent period, oldest first.
#[derive(Default)]
pub(crate) struct Expiry {
    ticks: u32,
    applied: VecDeque<u64>,
}

impl Expiry {
    /// Counts a tick. At the end of a period, returns the last index that has expired.
    pub(crate) fn tick(&mut self, applied: u64) -> Option<u64> {
        self.ticks = (self.ticks + 1) % PERIOD_TICKS;
        if self.ticks != 0 {
            return None;
        }
        self.applied.push_back(applied);
        let old = if self.applied.len() > KEPT_PERIODS { self.applied.pop_front() } else { None };
        old.map(|index| index.min(applied.saturating_sub(CATCH_UP_ENTRIES)))
    }
}
