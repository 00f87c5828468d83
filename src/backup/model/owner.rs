//! The one cluster that may write to a target.
//!
//! A restored copy has the original's secrets, and may have its key, so neither identifies it. Its store has a new ID,
//! and it runs on other machines. A restore in place or a quorum recovery also changes the store's ID, but keeps the
//! machines. The newest snapshot of the repository [`crate::OWNER`] has both in its tags.

use std::collections::BTreeSet;

use serde_json::Value;

/// Any of a cluster's machines can renew the record, so it need not list them all.
const MAX_MACHINES: usize = 50;

/// A cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Owner {
    /// The ID of its store; empty if it is unknown.
    pub store: String,
    /// The IDs of some of its machines.
    pub machines: BTreeSet<String>,
    /// The number of this record. It grows even if a clock goes back.
    pub number: u64,
}

impl Owner {
    /// The record that follows this one.
    pub fn succeed(&self, store: String, machines: impl IntoIterator<Item = String>) -> Self {
        Self { store, machines: machines.into_iter().take(MAX_MACHINES).collect(), number: self.number + 1 }
    }

    /// Whether a machine with this store belongs to it.
    pub fn includes(&self, store: &str, machine: &str) -> bool {
        self.store == store || self.machines.contains(machine)
    }

    /// restic's tags for the record.
    pub fn tags(&self) -> Vec<String> {
        let machines = self.machines.iter().map(|id| format!("machine={id}"));
        [format!("owner={}", self.number), format!("store={}", self.store)]
            .into_iter()
            .chain(machines)
            .collect()
    }

    /// The newest record in the output of `restic snapshots --json`. Of two simultaneous ones, all readers choose the same.
    pub fn parse(listing: &[Value]) -> Option<Self> {
        let owner = |snapshot: &Value| {
            let tagged = |prefix| crate::history::tagged(snapshot, prefix).map(str::to_owned);
            let (number, store) = (tagged("owner=").next()?.parse().ok()?, tagged("store=").next()?);
            Some(Self { store, machines: tagged("machine=").collect(), number })
        };
        listing.iter().filter_map(owner).max_by_key(|owner| (owner.number, owner.store.clone()))
    }

    /// The error for any other cluster that wants to write.
    pub fn refusal(&self) -> String {
        let machine =
            self.machines.first().map(|id| format!(", that of machine {id:.8}")).unwrap_or_default();
        format!(
            "the target belongs to another cluster{machine}; if that is gone, run proactl backup target set \
             --take-over, and otherwise set another target"
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_newest_owner_may_write() {
        let original = Owner::default().succeed("1".into(), ["a".into(), "b".into()]);
        let copy = original.succeed("2".into(), ["c".into()]);
        let listing = [&copy, &original].map(|owner| json!({"tags": owner.tags()}));
        assert_eq!(Owner::parse(&listing), Some(copy));
        assert_eq!(Owner::parse(&[json!({"tags": ["run=1"]})]), None);
        #[rustfmt::skip]
        let rows = [
            ("a new machine",        "1", "d", true),
            ("a restore in place",   "3", "b", true),
            ("a copy with the key",  "2", "c", false),
        ];
        for (name, store, machine, want) in rows {
            assert_eq!(original.includes(store, machine), want, "{name}");
        }
    }
}
