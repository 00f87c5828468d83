//! The machines that get the exported volumes in a restore.

use std::collections::BTreeMap;

use proa_machine_api::inventory::Machine;
use proa_volume_model::{disk::State, inventory::Volume as Listed};
use proa_volume_operations_model::destination::Destination;

use crate::manifest::Export;

/// The result of [`successors`].
pub type Successors = BTreeMap<String, Machine>;

/// The volume that an export was made from.
pub fn destination(export: &Export, volumes: &[Listed]) -> Destination {
    Destination::new(
        export.volume.id.clone(),
        &export.volume.source,
        &export.markers,
        current(export, volumes),
    )
}

/// The cluster's current entry for an exported volume.
pub fn current<'a>(export: &Export, volumes: &'a [Listed]) -> Option<&'a Listed> {
    let same = volumes
        .iter()
        .filter(|it| it.name == export.volume.id && it.source == export.volume.source && it.is_current());
    same.max_by_key(|it| it.machine.to_string() == export.machine.id)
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
