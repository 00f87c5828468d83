//! The parts of a group's default policy that grow with the number of machines.

use super::{IN_PROGRESS_MAX, Records, Refusal, Rollout};
use crate::reboot::concurrency::MAX_SLOTS;

/// Half as many again as the reboot lock admits, so that some machines download while others reboot.
const UPDATING_PERCENT: usize = 15;
const MAX_UPDATING: usize = MAX_SLOTS * 3 / 2;
/// The rate at which all waiting machines together retry. Each request is a write to the store.
const RETRIES_PER_S: usize = 5;

/// The number of machines that may update at the same time. An automatic limit grows by one with each success.
pub(super) fn concurrency_limit(records: &Records, rollout: &Rollout) -> usize {
    match records.group.max_concurrent as usize {
        0 => IN_PROGRESS_MAX,
        base if records.group.auto_concurrency => {
            let ceiling = (records.machines * UPDATING_PERCENT / 100).min(MAX_UPDATING);
            base.saturating_add(rollout.completed).min(ceiling).max(base)
        }
        limit => limit.min(IN_PROGRESS_MAX),
    }
}

/// The time after which a machine that only waits for its turn should poll again.
pub fn retry_after_s(records: &Records, refusal: &Refusal) -> Option<u32> {
    let is_queued = matches!(refusal, Refusal::FirstMachine(_) | Refusal::Concurrent(_));
    let waiting = records.machines.saturating_sub(records.rollout.completed);
    (is_queued && records.group.poll_interval_s.is_none()).then(|| (waiting / RETRIES_PER_S).max(60) as u32)
}

#[cfg(test)]
mod tests {
    use super::super::world_test::records;
    use super::*;

    #[test]
    fn only_an_automatic_limit_grows() {
        #[rustfmt::skip]
        let cases = [
            ("",                                     1000, 5,   15),
            ("",                                     1000, 900, 150),
            ("",                                     30,   20,  10),
            ("max-concurrent=10",                    1000, 900, 10),
            ("max-concurrent=2;max-concurrent=auto", 5000, 900, 192),
        ];
        for (settings, machines, completed, want) in cases {
            let mut world = records(settings);
            (world.machines, world.rollout.completed) = (machines, completed);
            assert_eq!(concurrency_limit(&world, &world.rollout), want, "{settings}");
            world.group =
                serde_json::from_str(r#"{"max-concurrent":10}"#).expect("an older release's record");
            assert_eq!(concurrency_limit(&world, &world.rollout), 10);
        }
    }
}
