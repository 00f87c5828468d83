//! The number of machines that may reboot into a release at the same time.
//!
//! A lock with the default maximum of 1 scales automatically: each successful reboot adds a slot, up to a tenth
//! of the cluster. The stored maximum stays 1, and the additional holders make the count of free slots
//! negative, as lowering the maximum does. Older clients therefore wait until the lock is empty, and while
//! one of them or an operator holds it, nobody joins.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::lease::{Intent, PREFIX, Phase, Record};
use super::semaphore::Semaphore;

/// At most one in this many machines reboots, so the others need about 11% of spare capacity.
const MACHINES_PER_SLOT: usize = 10;
/// Every holder polls the records of all holders, so the store's load grows with the square of this.
pub const MAX_SLOTS: usize = 128;
/// The releases whose successes are remembered, for update groups that follow different channels.
const MAX_RELEASES: usize = 4;

/// The key of [`Progress`].
pub fn progress_key() -> String {
    format!("{PREFIX}progress")
}

/// The key that exists while an operator has set the maximum of the cluster-wide lock.
pub fn fixed_key() -> String {
    format!("{PREFIX}fixed-max")
}

/// The limit on a lock's holders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Concurrency {
    /// The semaphore's own maximum.
    Fixed,
    /// This many, if all of them share the lock.
    Automatic(usize),
}

impl Concurrency {
    /// The number of machines that may still take the lock.
    pub fn free_slots(self, semaphore: &Semaphore, records: &BTreeMap<String, Record>) -> i64 {
        let holders = semaphore.holders();
        let shares = |id| records.get(id).and_then(|it| it.intent.as_ref()).is_some_and(|it| it.is_shared);
        match self {
            Self::Automatic(slots) if semaphore.max == 1 && holders.iter().all(shares) => {
                semaphore.semaphore.saturating_add(slots as i64 - 1)
            }
            Self::Automatic(_) | Self::Fixed => semaphore.semaphore,
        }
    }
}

/// The slots that recent releases have earned.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// Versions and their slots, the most recently changed first.
    releases: Vec<(String, usize)>,
}

impl Progress {
    /// The limit for reboots into `version` under the lock of `group`, unless an operator has fixed it.
    ///
    /// A named group exists to keep its machines from rebooting together, and a manual reboot has no version.
    pub fn concurrency(&self, group: &str, semaphore: &Semaphore, version: &str) -> Concurrency {
        match group.is_empty() && semaphore.max == 1 && !version.is_empty() {
            true => Concurrency::Automatic(self.slots(version)),
            false => Concurrency::Fixed,
        }
    }

    fn slots(&self, version: &str) -> usize {
        self.releases
            .iter()
            .find(|(known, _)| known == version)
            .map_or(1, |(_, it)| (*it).clamp(1, MAX_SLOTS))
    }

    /// The new record after a machine with this intent has come back healthy; `None` if it is unchanged.
    pub fn after_reboot(&self, intent: &Intent, running: &str) -> Option<Self> {
        let slots =
            (self.slots(running) + 1).min(intent.machines as usize / MACHINES_PER_SLOT).clamp(1, MAX_SLOTS);
        let is_success = intent.is_shared && intent.phase == Phase::Rebooting && intent.version == running;
        // A machine without fleetd does not know the cluster's size.
        if !is_success || intent.machines == 0 || slots == self.slots(running) {
            return None;
        }
        let others = self.releases.iter().filter(|(known, _)| known != running).cloned();
        Some(Self {
            releases: [(running.to_owned(), slots)].into_iter().chain(others).take(MAX_RELEASES).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn intent(machines: u32) -> Intent {
        let json = r#"{"phase":"rebooting","version":"2","is_shared":true}"#;
        Intent { machines, ..serde_json::from_str(json).expect("an intent") }
    }

    #[test]
    fn each_success_adds_a_slot_up_to_a_tenth_of_the_cluster() {
        let lock = Semaphore::default();
        for (machines, successes, want) in
            [(1000, 0, 1), (1000, 3, 4), (1000, 500, 100), (19, 9, 1), (5000, 500, 128)]
        {
            let step = |it: Progress, _| it.after_reboot(&intent(machines), "2").unwrap_or(it);
            let progress = (0..successes).fold(Progress::default(), step);
            assert_eq!(progress.concurrency("", &lock, "2"), Concurrency::Automatic(want));
            assert_eq!(progress.concurrency("", &lock, "3"), Concurrency::Automatic(1), "the next release");
            assert_eq!(progress.concurrency("db", &lock, "2"), Concurrency::Fixed);
            assert_eq!(progress.concurrency("", &lock, ""), Concurrency::Fixed);
            assert_eq!(progress.after_reboot(&intent(machines), "1"), None, "it rolled back");
        }
    }

    #[test]
    fn older_clients_and_operators_hold_the_lock_alone() {
        let record = |is_shared| Record { is_alive: true, intent: Some(Intent { is_shared, ..intent(0) }) };
        let records =
            [("a", true), ("b", true), ("old", false)].map(|(id, it)| (id.to_owned(), record(it))).into();
        for (holders, want) in [("a", 2), ("a b", 1), ("old", 0), ("manual", 0)] {
            let lock =
                holders.split(' ').try_fold(Semaphore::default(), |it, id| it.join(id)).expect("new IDs");
            assert_eq!(Concurrency::Automatic(3).free_slots(&lock, &records), want, "{holders}");
            assert!(lock.lock("coreos").is_err());
            let free = holders.split(' ').try_fold(lock, |it, id| it.unlock(id)).expect("holders");
            assert_eq!(free.render(), r#"{"semaphore":1,"max":1,"holders":[]}"#);
        }
    }
}
