//! The selection of volumes to export, and the placement of restored ones.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::inventory::Machine;

/// A named volume, a data directory or the pin of a plain unit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Volume {
    /// Its name in `fleetctl list-volumes`.
    pub id: String,
    /// The volume's name or the directory's path.
    pub source: String,
    /// The ID of the machine that has the data.
    pub machine: String,
    /// The services that use it.
    pub users: Vec<String>,
    /// Whether it is one machine's copy for a global service.
    pub per_machine: bool,
}

impl Volume {
    /// Whether it refers to files. A plain unit's pin does not.
    pub fn has_data(&self) -> bool {
        self.id.strip_prefix("unit:").is_none_or(|rest| rest.starts_with('/'))
    }

    /// Whether its files are part of another of `all`.
    pub fn is_nested(&self, all: &[Self]) -> bool {
        let contains =
            |other: &Self| other.source != self.source && Path::new(&self.source).starts_with(&other.source);
        all.iter().any(|other| other.machine == self.machine && contains(other))
    }
}

/// The volumes of a service or with this ID, and all that must be on the same machine.
///
/// # Errors
/// There are none.
pub fn connected(all: &[Volume], name: &str) -> Result<Vec<Volume>, String> {
    let mut names = BTreeSet::from([name]);
    loop {
        let is_named =
            |it: &&Volume| it.id == name || it.users.iter().any(|user| names.contains(user.as_str()));
        let found: Vec<&Volume> = all.iter().filter(|it| it.has_data()).filter(is_named).collect();
        if found.is_empty() {
            return Err(format!(
                "{name:?} is neither a volume nor a service that has one; see fleetctl list-volumes"
            ));
        }
        let before = names.len();
        names.extend(found.iter().flat_map(|it| &it.users).map(String::as_str));
        if names.len() == before {
            return Ok(found.into_iter().cloned().collect());
        }
    }
}

/// The successor of each lost machine, by its ID. Volumes that shared a machine therefore stay together.
///
/// The most similar metadata wins, so that placement constraints still hold; then the fewest predecessors.
pub fn successors(lost: &[Machine], available: &[Machine]) -> BTreeMap<String, Machine> {
    let mut chosen: BTreeMap<String, Machine> = BTreeMap::new();
    for old in lost {
        let best = available.iter().min_by_key(|new| {
            let differences =
                old.metadata.iter().filter(|(key, value)| new.metadata.get(*key) != Some(value));
            (
                differences.count(),
                chosen.values().filter(|it| it.id == new.id).count(),
                new.address != old.address,
            )
        });
        if let Some(best) = best {
            chosen.entry(old.id.clone()).or_insert_with(|| best.clone());
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_volumes_move_together() {
        let all = [("a", "web"), ("b", "web db"), ("c", "db"), ("d", "other")].map(|(id, users)| Volume {
            id: id.into(),
            users: users.split(' ').map(Into::into).collect(),
            ..Volume::default()
        });
        assert_eq!(connected(&all, "web"), Ok(all[..3].to_vec()));
        assert_eq!(connected(&all, "d"), Ok(all[3..].to_vec()));
        assert!(connected(&all, "we").is_err());
    }

    #[test]
    fn successors_match_metadata_and_share_the_load() {
        let machine = |(id, disk): (&str, &str)| Machine {
            id: id.into(),
            metadata: [("disk".into(), disk.into())].into(),
            ..Machine::default()
        };
        let lost = [("1", "ssd"), ("2", "hdd"), ("3", "hdd")].map(machine);
        let chosen = successors(&lost, &[("a", "hdd"), ("b", "hdd"), ("c", "ssd")].map(machine));
        assert_eq!(chosen.into_values().map(|it| it.id).collect::<String>(), "cab");
    }
}
