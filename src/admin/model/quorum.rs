//! The effect of stopping or removing machines on the store's quorum.

use proa_machine_api::inventory::Machine;
use proa_machine_api::status::{Report, reachable};

/// The store's members, counted with respect to the machines that an operation affects.
#[derive(Clone, Copy, Debug)]
pub struct Members {
    total: usize,
    /// Running members on the affected machines.
    affected: usize,
    /// Running members on the other machines.
    others: usize,
}

impl Members {
    /// Counts the members. One that belongs to a replaced store does not count.
    pub fn count(reports: &[Report], affected: &[Machine]) -> Self {
        let stores = reachable(reports).map(|(_, status)| &status.store);
        let members = stores.max_by_key(|it| (it.has_quorum, it.members.len())).map(|it| &it.members);
        let running = reachable(reports).filter(|(_, status)| {
            status.store.member.as_ref().zip(members).is_some_and(|(own, all)| all.contains_key(&own.id))
        });
        let (affected, others): (Vec<_>, Vec<_>) =
            running.partition(|(machine, _)| affected.iter().any(|it| it.id == machine.id));
        Self { total: members.map_or(0, |all| all.len()), affected: affected.len(), others: others.len() }
    }

    /// Whether the other machines have a quorum by themselves.
    pub fn others_have_quorum(self) -> bool {
        self.others > self.total / 2
    }

    /// Whether a restart interrupts a working store only because another member is down.
    pub fn restart_costs_quorum(self) -> bool {
        let running = self.others + self.affected;
        running < self.total && running > self.total / 2 && !self.others_have_quorum()
    }

    /// Whether the store that remains after a removal has members, but no quorum.
    pub fn removal_costs_quorum(self) -> bool {
        (1..self.total).contains(&self.affected) && self.others <= (self.total - self.affected) / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_member_forbids_a_restart_or_a_removal() {
        #[rustfmt::skip]
        let cases = [
            (1, 1, 0, false, false),
            (2, 1, 1, false, false),
            (3, 1, 2, false, false),
            (3, 0, 2, false, false),
            (3, 1, 1, true,  true),
            (3, 1, 0, false, true),
            (4, 1, 2, true,  false),
            (5, 1, 3, false, false),
        ];
        for (total, affected, others, restart, removal) in cases {
            let it = Members { total, affected, others };
            assert_eq!((it.restart_costs_quorum(), it.removal_costs_quorum()), (restart, removal), "{it:?}");
        }
    }
}
