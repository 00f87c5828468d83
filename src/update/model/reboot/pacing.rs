//! The pause between two rounds of locksmithd.
//!
//! A round reads the records of all lock holders, so the pauses grow with their number. Machines that wait
//! for the lock also back off: among many, one finds a free slot soon enough.

use std::time::Duration;

use super::gate::Why;

/// The pause between two steps toward a reboot.
pub const STEP: Duration = Duration::from_millis(500);
/// The shortest pause while waiting.
const MIN_WAIT: Duration = Duration::from_secs(3);
/// The default of `update.lock-interval`, and the longest backoff while the lock has few holders.
const INTERVAL: Duration = Duration::from_secs(30);
/// The number of holders that adds [`INTERVAL`] for the other machines: 5,000 then poll 20 times a second.
const HOLDERS_PER_INTERVAL: u32 = 16;
/// The number of holders that adds [`MIN_WAIT`] for the holders, which then poll at most 16 times a second.
const HOLDERS_PER_WAIT: u32 = 48;
/// While no machine reboots, one round in this many reads the lock. The others only check that no record has changed.
pub const ROUNDS_PER_FULL_READ: u32 = 10;

/// One machine's backoff.
#[derive(Clone, Debug)]
pub struct Pacing {
    configured: Option<Duration>,
    backoff: Duration,
    /// The revision of the newest record at the last full read, and the rounds until the next one.
    quiet: Option<(i64, u32)>,
}

impl Pacing {
    /// No pause exceeds `configured`, the value of `update.lock-interval` if that is set.
    pub fn new(configured: Option<Duration>) -> Self {
        Self { configured, backoff: MIN_WAIT, quiet: None }
    }

    /// Notes that a full round has found no holder, no record of a machine and nothing to do.
    pub fn found_quiet(&mut self, newest_revision: i64) {
        self.quiet = self.configured.is_none().then_some((newest_revision, ROUNDS_PER_FULL_READ - 1));
    }

    /// Begins a round. It may end at once if no update waits and no record is newer than the returned revision.
    /// Otherwise, call [`Self::found_work`].
    pub fn quiet_since(&mut self) -> Option<i64> {
        self.quiet = self.quiet.and_then(|(revision, left)| Some((revision, left.checked_sub(1)?)));
        self.quiet.map(|it| it.0)
    }

    /// Notes that the round reads everything.
    pub fn found_work(&mut self) {
        self.quiet = None;
    }

    /// The pause after a round that ended with `why`. `random` is any number.
    pub fn pause(&mut self, why: &Why, me: &str, holders: &[String], random: u64) -> Duration {
        let count = holders.len().min(super::concurrency::MAX_SLOTS) as u32;
        let longest = INTERVAL * (1 + count / HOLDERS_PER_INTERVAL);
        let backoff = std::mem::replace(&mut self.backoff, MIN_WAIT);
        let pause = if matches!(why, Why::NothingPending | Why::Window(_) | Why::ByHand) {
            self.configured.unwrap_or(longest)
        } else if holders.iter().any(|holder| holder == me) {
            MIN_WAIT * (1 + count / HOLDERS_PER_WAIT)
        } else {
            self.backoff = (backoff * 3 / 2).min(longest);
            backoff
        };
        let pause = pause.min(self.configured.unwrap_or(Duration::MAX));
        pause - pause / 100 * (random % 25) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quiet_machine_reads_the_lock_in_every_tenth_round_unless_the_interval_is_set() {
        for (configured, want) in [(None, 9), (Some(INTERVAL), 0)] {
            let mut pacing = Pacing::new(configured);
            assert_eq!(pacing.quiet_since(), None);
            pacing.found_quiet(7);
            assert_eq!(Vec::from_iter(std::iter::from_fn(|| pacing.quiet_since())), vec![7; want]);
            pacing.found_quiet(7);
            pacing.found_work();
            assert_eq!(pacing.quiet_since(), None);
        }
    }

    #[test]
    fn waiting_machines_back_off_within_the_configured_interval() {
        for (configured_s, holders, me, want_s) in
            [(None, 1, "me", 30), (None, 100, "me", 210), (Some(5), 100, "me", 5), (None, 1, "0", 3)]
        {
            let holders: Vec<String> = (0..holders).map(|number| format!("{number}")).collect();
            let mut pacing = Pacing::new(configured_s.map(Duration::from_secs));
            let pauses = [(); 20].map(|()| pacing.pause(&Why::NoSlots, me, &holders, 0).as_secs());
            assert_eq!((pauses[0], pauses[19]), (3, want_s));
        }
    }
}
