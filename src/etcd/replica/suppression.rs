//! Beacon suppression while many machines bootstrap at once.
//!
//! Only the smallest machine IDs become members, so a machine that hears enough smaller ones stops sending.
//! To [`crate::founding`] that is message loss, under which it is safe. The beacons noted here therefore
//! need no proof of freshness, which a silent machine could not get.

use std::collections::BTreeMap;

use proa_base::ids::MachineId;

use crate::founding::{ALIVE_MS, Beacon, MAX_SIZE};

/// The number of candidates that keep sending: the largest cluster, and as many spares.
const SENDERS: usize = 2 * MAX_SIZE;

/// One candidate's record of those that outrank it.
#[derive(Clone, Debug)]
pub struct Suppression {
    machine: MachineId,
    /// The smallest live candidates below `machine`, with the time of their last beacon.
    smaller: BTreeMap<MachineId, u64>,
    /// Until this time, another candidate is committed to a set that includes `machine`.
    needed_until_ms: u64,
}

impl Suppression {
    /// The state of a machine that has heard nothing yet.
    pub fn new(machine: MachineId) -> Self {
        Self { machine, smaller: BTreeMap::new(), needed_until_ms: 0 }
    }

    /// Notes a beacon of this machine's cluster.
    pub fn hear(&mut self, beacon: &Beacon, now_ms: u64) {
        if beacon.committed.as_ref().is_some_and(|set| set.contains(&self.machine)) {
            self.needed_until_ms = now_ms + ALIVE_MS;
        }
        if beacon.member.is_none() && beacon.machine < self.machine {
            self.smaller.retain(|_, at_ms| now_ms < *at_ms + ALIVE_MS);
            self.smaller.insert(beacon.machine, now_ms);
            if self.smaller.len() > SENDERS {
                self.smaller.pop_last();
            }
        }
    }

    /// Whether this machine's next beacon matters to the others.
    pub fn should_send(&self, own: &Beacon, now_ms: u64) -> bool {
        let outranking = self.smaller.values().filter(|at_ms| now_ms < **at_ms + ALIVE_MS).count();
        own.view.is_some() || now_ms < self.needed_until_ms || outranking < SENDERS
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::founding::{BEACON_MS, Decision, Founded, Founding, MAX_HEARD, Myself, Promise};

    fn myself(number: usize) -> Myself {
        let machine = format!("{number:032x}").parse().expect("an ID");
        Myself { token: "t".into(), size: 3, machine, peer_url: number.to_string(), client_urls: Vec::new() }
    }

    fn candidate(number: usize) -> Beacon {
        Beacon::of_listener(&myself(number))
    }

    #[test]
    fn only_the_smallest_candidates_and_the_needed_ones_send() {
        for (number, want) in [(1, true), (SENDERS, true), (SENDERS + 1, false), (1000, false)] {
            let own = candidate(number);
            let mut suppression = Suppression::new(own.machine);
            (1..=1000).rev().for_each(|other| suppression.hear(&candidate(other), 0));
            assert_eq!(suppression.should_send(&own, 1), want, "{number}");
            assert!(suppression.should_send(&own, ALIVE_MS), "the others are gone");
            suppression.hear(&Beacon { committed: Some([own.machine].into()), ..candidate(2) }, 1);
            assert!(suppression.should_send(&own, 2));
        }
    }

    #[test]
    fn a_stream_of_booting_machines_hides_neither_founders_nor_members() {
        let mut founding = Founding::new(myself(1), Promise::default(), 0);
        (0..2 * MAX_HEARD).for_each(|number| founding.hear(candidate(1000 + number), 0));
        let mut view = None;
        for (turn, now_ms) in (0..ALIVE_MS).step_by(BEACON_MS as usize).enumerate() {
            [2, 3, 10 + turn].into_iter().for_each(|number| founding.hear(candidate(number), now_ms));
            view = founding.step(now_ms).beacon.view;
        }
        assert_eq!(view, Some([1, 2, 3].map(|number| myself(number).machine).into()));
        let cluster = Founded::by("t", &[myself(9999).machine].into(), |_| None).cluster();
        founding.hear(Beacon::of_member(&myself(9999), cluster.clone()), ALIVE_MS);
        assert_eq!(founding.step(ALIVE_MS).decision, Decision::Standby(cluster));
    }
}
