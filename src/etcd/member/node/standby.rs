//! The leader's bookkeeping for standby machines: how often they poll, and which member one may replace.

use std::collections::BTreeMap;
use std::time::Duration;

use proa_etcd_api::etcdserverpb::Member;
use proa_etcd_replica::repair::{Observed, choose_dead};

use super::{Node, core::Core};
use crate::lock;

/// Each standby adds this to the polling interval of all, so the leader gets two requests a second.
const INTERVAL_PER_STANDBY: Duration = Duration::from_millis(500);
/// More standbys are not counted, which limits the interval to ten minutes.
const MAX_STANDBYS: usize = 1_200;
/// A standby is counted for twice the longest interval.
const COUNTED_FOR: Duration = INTERVAL_PER_STANDBY.saturating_mul(2 * MAX_STANDBYS as u32);

/// The conditions for replacing dead members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplacementPolicy {
    /// The silence after which a member is dead; zero disables replacement.
    pub timeout: Duration,
    /// The members whose machines are in a coordinated reboot.
    pub rebooting: Vec<u64>,
}

#[derive(Default)]
pub(super) struct Standbys {
    /// The tick of the last join request from each peer URL.
    polled: BTreeMap<String, u64>,
    /// The tick since which this member has been the leader of each member.
    led_since: BTreeMap<u64, u64>,
}

impl Node {
    /// Sets the policy that this member applies while it is the leader.
    pub fn set_replacement_policy(&self, policy: ReplacementPolicy) {
        *lock(&self.shared.replacement) = policy;
    }
}

fn duration(tick: Duration, ticks: u64) -> Duration {
    tick.saturating_mul(u32::try_from(ticks).unwrap_or(u32::MAX))
}

impl Core {
    /// Starts or resets the members' timeouts. Called on every tick.
    pub(super) fn track_followers(&mut self) {
        let (is_leader, members) = (self.is_leader(), &self.membership.members);
        let led_since = &mut self.state.standbys.led_since;
        led_since.retain(|id, _| is_leader && members.contains_key(id));
        for id in members.keys().filter(|_| is_leader) {
            led_since.entry(*id).or_insert(self.state.ticks);
        }
    }

    /// The member whose place a standby may take.
    pub(super) fn dead_member(&self, size: usize) -> Option<u64> {
        let policy = lock(&self.shared.replacement);
        let observe = |&Member { id, is_learner, .. }| {
            let led = self.state.standbys.led_since.get(&id).map_or(0, |since| self.state.ticks - since);
            Observed {
                id,
                is_voter: !is_learner,
                is_active: self.is_heard(id),
                silent: duration(self.tick, self.silent_ticks(id).min(led)),
                is_rebooting: policy.rebooting.contains(&id),
            }
        };
        choose_dead(&self.membership.members.values().map(observe).collect::<Vec<_>>(), size, policy.timeout)
    }

    /// Counts a standby, and returns the interval at which it should poll.
    pub(super) fn standby_interval(&mut self, peer_url: &str) -> Duration {
        let (polled, now) = (&mut self.state.standbys.polled, self.state.ticks);
        polled.retain(|url, at| url != peer_url && duration(self.tick, now - *at) < COUNTED_FOR);
        if polled.len() < MAX_STANDBYS {
            polled.insert(peer_url.to_owned(), now);
        }
        INTERVAL_PER_STANDBY * polled.len() as u32
    }
}
