//! The leader's decision to replace a dead member with a standby machine.
//!
//! The dead member is removed first, which never raises the quorum. The standby then takes the vacancy as a
//! learner, and votes only once it has the data.
//!
//! A standby's join request triggers the replacement, so no member is removed without a successor. The server
//! reads locksmithd's records to tell a reboot from a death.

use std::time::Duration;

/// A new learner first contacts all members, the dead one included. With less time for that, standbys would
/// keep replacing each other.
const MIN_LEARNER_TIMEOUT: Duration = Duration::from_secs(60);

/// One member as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Observed {
    /// The member's ID.
    pub id: u64,
    /// Whether it counts for the quorum.
    pub is_voter: bool,
    /// Whether it has responded within an election timeout.
    pub is_active: bool,
    /// Its silence during this leader's term. Followers do not hear each other, so earlier silence means nothing.
    pub silent: Duration,
    /// Whether its machine holds the reboot lock with a live lease.
    pub is_rebooting: bool,
}

/// The member to remove so that a standby can join a store that should have `size` members.
///
/// A `timeout` of zero disables replacement.
pub fn choose_dead(members: &[Observed], size: usize, timeout: Duration) -> Option<u64> {
    let is_dead = |it: &&Observed| {
        let limit = if it.is_voter { timeout } else { timeout.max(MIN_LEARNER_TIMEOUT) };
        !timeout.is_zero() && it.silent >= limit && !it.is_active && !it.is_rebooting
    };
    let (dead, others): (Vec<&Observed>, Vec<&Observed>) = members.iter().partition(is_dead);
    let voters = members.iter().filter(|it| it.is_voter);
    let has_quorum = 2 * voters.clone().filter(|it| it.is_active).count() > voters.count();
    // No learner is accepted while a voter is down or another learner exists, so the vacancy would stay.
    let can_refill = others.len() < size && others.iter().all(|it| it.is_active && it.is_voter);
    dead.iter().max_by_key(|it| it.silent).map(|it| it.id).filter(|_| has_quorum && can_refill)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a` is active, `s` recently silent, `d` dead, `r` in a long reboot; capitals are learners.
    fn members(kinds: &str) -> Vec<Observed> {
        let member = |(id, kind): (u64, char)| Observed {
            id,
            is_voter: kind.is_lowercase(),
            is_active: "aA".contains(kind),
            silent: Duration::from_secs(match kind {
                'a' | 'A' => 0,
                's' | 'S' => 59,
                _ => 60,
            }),
            is_rebooting: kind == 'r',
        };
        (1..).zip(kinds.chars()).map(member).collect()
    }

    #[test]
    fn only_a_dead_member_of_a_store_with_a_quorum_is_replaced() {
        #[rustfmt::skip]
        let cases = [
            ("healthy",                     "aaa",   3, 60, None),
            ("dead",                        "ada",   3, 60, Some(2)),
            ("disabled",                    "ada",   3, 0,  None),
            ("before the timeout",          "asa",   3, 60, None),
            ("rebooting",                   "ara",   3, 60, None),
            ("no quorum",                   "add",   3, 60, None),
            ("one of two",                  "ad",    2, 60, None),
            ("two of five",                 "aaadd", 5, 60, Some(5)),
            ("the second of those",         "aaad",  5, 60, Some(4)),
            ("another one is rebooting",    "aaard", 5, 60, None),
            ("another one is joining",      "aaaAd", 5, 60, None),
            ("the replacement is starting", "aaS",   3, 5,  None),
            ("the replacement died",        "aaD",   3, 60, Some(3)),
            ("an operator's extra learner", "aaaD",  3, 60, None),
        ];
        for (name, kinds, size, timeout_s, want) in cases {
            assert_eq!(choose_dead(&members(kinds), size, Duration::from_secs(timeout_s)), want, "{name}");
        }
    }
}
