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

/// One machine's backoff.
#[derive(Clone, Debug)]
pub struct Pacing {
    configured: Option<Duration>,
    backoff: Duration,
}

impl Pacing {
    /// No pause exceeds `configured`, the value of `update.lock-interval` if that is set.
    pub fn new(configured: Option<Duration>) -> Self {
        Self { configured, backoff: MIN_WAIT }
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
