//! The volumes in a backup, and the destinations of imported data.

use std::collections::BTreeMap;

use proa_volume_model::inventory::Volume as Listed;
use proa_volume_model::{
    disk::State, marker::Identity, marker::Marker, operation::Item, source, trash::Entry,
};
use serde::{Deserialize, Serialize};

use crate::{backup::Export, inventory::Machine};

/// The result of [`successors`].
pub type Successors = BTreeMap<String, Machine>;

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
}

impl From<&Listed> for Volume {
    fn from(it: &Listed) -> Self {
        let Listed { name: id, source, users, per_machine, machine, .. } = it.clone();
        Self { id, source, machine: machine.to_string(), users, per_machine }
    }
}

/// The volume that an import creates or replaces.
#[derive(Clone, Debug)]
pub struct Destination {
    /// Its name in `fleetctl list-volumes`.
    pub name: String,
    /// Its part of the operation.
    pub item: Item,
}

/// The cluster's current entry for an exported volume.
pub fn current<'a>(export: &Export, volumes: &'a [Listed]) -> Option<&'a Listed> {
    let same = volumes
        .iter()
        .filter(|it| it.name == export.volume.id && it.source == export.volume.source && it.is_current());
    same.max_by_key(|it| it.machine.to_string() == export.machine.id)
}

impl Destination {
    fn new(name: String, source: &str, markers: &[Marker], current: Option<&Listed>) -> Self {
        let mut identity: Identity =
            markers.iter().find(|it| it.source == source).map(|it| it.identity.clone()).unwrap_or_default();
        identity.stacks.extend(name.split_once(":/").map(|(stack, _)| stack.to_owned()));
        Self {
            name,
            item: Item {
                source: source.to_owned(),
                from: current.map(|it| it.machine),
                identity,
                trash: None,
            },
        }
    }

    /// The volume that an export was made from.
    pub fn of(export: &Export, volumes: &[Listed]) -> Self {
        Self::new(export.volume.id.clone(), &export.volume.source, &export.markers, current(export, volumes))
    }

    /// The volume of an entry in a machine's trash.
    pub fn of_trash(name: String, entry: &Entry, machine: &Machine, volumes: &[Listed]) -> Self {
        let same = || volumes.iter().filter(|it| it.source == entry.source && it.is_current());
        let current = same()
            .find(|it| it.name == name && it.stack.is_some())
            .or(same().find(|it| it.machine.to_string() == machine.id));
        Self::new(name, &entry.source, &entry.markers, current)
    }

    /// The machine for the data if the operator names none.
    ///
    /// # Errors
    /// There is no obvious one.
    pub fn machine<'a>(&self, volumes: &[Listed], machines: &'a [Machine]) -> Result<&'a Machine, String> {
        let name = &self.name;
        match (self.item.from, machines) {
            (None, [only]) => Ok(only),
            (None, _) => Err(format!(
                "the cluster has no volume {name}; to create it, choose a machine with --to MACHINE"
            )),
            (Some(from), _) => machines
                .iter()
                .find(|it| {
                    it.id == from.to_string() && volumes.iter().any(|it| it.machine == from && it.available)
                })
                .ok_or_else(|| format!("the machine for {name} is down; choose another with --to MACHINE")),
        }
    }

    /// Its line in a plan.
    pub fn describe(&self, machine: &str, volumes: &[Listed]) -> String {
        match self.item.from {
            Some(from) if volumes.iter().any(|it| it.machine == from && !it.available) => format!(
                "Recreate the volume {} on {machine}. If machine {} returns, its copy goes to its trash.",
                self.name,
                from.short()
            ),
            Some(_) => {
                format!("Replace the data of {} on {machine}. The current data goes to the trash.", self.name)
            }
            None => format!("Create the volume {} on {machine}.", self.name),
        }
    }
}

/// The volume with a name, which need not exist, or the only one of a service.
///
/// # Errors
/// The name is invalid or ambiguous.
pub fn plain_destination(
    volumes: &[Listed],
    name: &str,
    to: Option<&Machine>,
) -> Result<Destination, String> {
    let (id, all) = (source::expand(name), volumes.iter().filter(|it| it.is_current() && it.has_data()));
    let all = all.filter(|it| !it.per_machine || to.is_none_or(|to| to.id == it.machine.to_string()));
    match Vec::from_iter(all.filter(|it| it.is_named(name) || (name.starts_with('/') && it.source == id)))[..]
    {
        [only] => Ok(Destination::new(only.name.clone(), &only.source, &[], Some(only))),
        [] => {
            let source = id.find(":/").map_or(&*id, |at| &id[at + 1..]);
            source::check(source).map(|()| Destination::new(id.clone(), source, &[], None))
        }
        ref several => {
            let names = Vec::from_iter(several.iter().map(|it| it.name.as_str()));
            Err(format!("{name} stands for several volumes; specify one of {}", names.join(", ")))
        }
    }
}

/// The machine on which a restore imports an export; `None` if one of `machines` may have newer data.
pub fn restore_target<'a>(
    export: &Export,
    volumes: &[Listed],
    machines: &'a [Machine],
    successors: &'a Successors,
) -> Option<&'a Machine> {
    let find = |id: &str| machines.iter().find(|it| it.id == id);
    let is_copy = |it: &&Listed| {
        let is_related = it.data_id.is_some()
            && it.name.rsplit_once('@').is_some_and(|(name, _)| name == export.volume.id);
        (it.name == export.volume.id || (is_related && !it.per_machine))
            && !matches!(it.copy, Some(State::Old | State::Gone))
    };
    if volumes.iter().filter(is_copy).any(|it| find(&it.machine.to_string()).is_some()) {
        return None;
    }
    // The other replicas of a stateful service have their own machines.
    let slot = current(export, volumes).and_then(|it| it.slot);
    let is_kept_sibling = |it: &&Listed| {
        !it.per_machine
            && (it.slot.is_none() || it.slot == slot)
            && it.copy == Some(State::Present)
            && it.users.iter().any(|user| export.volume.users.contains(user))
    };
    let pinned = volumes
        .iter()
        .filter(is_kept_sibling)
        .chain(current(export, volumes))
        .find_map(|it| find(&it.machine.to_string()));
    pinned.or(find(&export.machine.id)).or(successors.get(&export.machine.id))
}

/// The successor of each lost machine, by its ID. Volumes that shared a machine therefore stay together.
///
/// The most similar metadata wins, so that placement constraints still hold; then the fewest predecessors.
pub fn successors(lost: &[Machine], available: &[Machine]) -> Successors {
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
    fn a_volume_follows_only_the_volumes_of_its_own_replica() -> serde_json::Result<()> {
        let [lost, kept, spare] =
            ["1", "2", "3"].map(|it| Machine { id: it.repeat(32), ..Machine::default() });
        let listed = |name: &str, machine: &Machine, slot: u32| -> serde_json::Result<Listed> {
            serde_json::from_value(serde_json::json!({
                "name": name, "source": name, "machine": machine.id, "slot": slot, "users": ["db"], "copy": "present",
                "available": true, "deleting": false,
            }))
        };
        let (machines, successors) =
            ([kept.clone(), spare.clone()], [(lost.id.clone(), spare.clone())].into());
        for (other_slot, want) in [(1, &kept), (2, &spare)] {
            let volumes = [listed("data", &lost, 1)?, listed("other", &kept, other_slot)?];
            let (volume, machine) = ((&volumes[0]).into(), lost.clone());
            let export = Export { volume, machine, archive: None, markers: Vec::new(), origin: None };
            assert_eq!(restore_target(&export, &volumes, &machines, &successors), Some(want));
        }
        Ok(())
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
