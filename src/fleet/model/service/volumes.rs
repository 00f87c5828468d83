//! Volumes in the registry: the pins that tie services to machines, and the transactions that carry out the rules of
//! [`proa_volume_model`].
//!
//! A named volume is the same in all stacks. A path has a pin for each stack, because constraints may put two stacks
//! that use `/data` on different machines.
//!
//! Pins only cache what the disks report. A volume without one is located by a survey of all machines, and a
//! restore rebuilds them before fleetd starts.

pub mod decisions;
pub(super) mod deploy;
pub mod image;
pub mod inventory;
pub mod operations;
pub mod replicas;
pub mod reports;
pub mod request;
pub mod restore;
pub(super) mod site;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use proa_base::ids::MachineId;
use proa_volume_model::source::{self, overlap};

use super::catalog::{Catalog, Stored};
use super::container::MountSource;
use super::name::Name;
use super::records::{CatalogKey, Phase, Version, VolumeRecord};
use super::spec::{Constraint, Spec, Volume, Workload};
use super::stateful::{MAX_REPLICAS, replica_name};
use crate::cluster::Cluster;
use crate::txn::{Txn, delete, json, put, unchanged};
use crate::unit_name::UnitName;

/// The ID of a stack's volume in the registry.
pub(super) fn id(stack: &Name, volume: &Volume) -> String {
    source::id(stack.as_str(), &volume.source)
}

/// Writes or deletes a pin, unless it has changed.
pub(super) fn write(catalog: &Catalog, id: &str, record: Option<&VolumeRecord>) -> Txn {
    let key = CatalogKey::Volume(id.to_owned()).into();
    let guards = vec![unchanged(&key, catalog.volumes.get(id).map(|it| it.revision))];
    Txn { guards, ops: vec![record.map_or(delete(&key), |it| put(&key, json(it), None))] }
}

/// The paths on the machine that a service only reads. They pin nothing, but it runs only where they have content.
pub(super) fn input_paths(spec: &Spec) -> impl Iterator<Item = &str> {
    let paths = spec.mounts().iter().filter_map(|it| match &it.source {
        MountSource::Host { path, .. } => Some(path.as_str()),
        MountSource::Volume { .. } | MountSource::Shipped(_) | MountSource::Secret(..) => None,
    });
    paths.filter(|path| {
        source::is_host_path(path)
            && !source::is_system(path)
            && spec.volumes.iter().all(|it| it.source != *path)
    })
}

/// Whether the placement of a service depends on data.
pub(super) fn has_data(spec: &Spec) -> bool {
    !spec.volumes.is_empty() || input_paths(spec).next().is_some()
}

pub(super) fn create_options<'a>(spec: &'a Spec, volume: &str) -> Option<&'a Vec<String>> {
    spec.mounts().iter().find_map(|it| match &it.source {
        MountSource::Volume { name, create } if name == volume => create.as_ref(),
        _ => None,
    })
}

/// A service's name in its Compose file.
fn short_name<'a>(stack: &Name, service: &'a Name) -> &'a str {
    service.as_str().get(stack.as_str().len() + 1..).unwrap_or_default()
}

/// The name of a service's image without its registry, namespace and tag.
fn repository(spec: &Spec) -> Option<&str> {
    let Workload::Container(container) = &spec.workload else { return None };
    container.image.rsplit('/').next()?.split([':', '@']).next()
}

/// The ID of the pin of a plain unit with `Pin=true`.
pub fn pin_id(unit: &UnitName) -> String {
    format!("unit:{unit}")
}

/// The inverse of [`pin_id`].
pub(crate) fn pinned_unit(id: &str) -> Option<UnitName> {
    id.strip_prefix("unit:")?.parse().ok()
}

/// Whether a service writes to local data.
pub fn writes(spec: &Spec) -> bool {
    spec.volumes.iter().any(|volume| !volume.read_only)
}

/// Whether a service writes to local data, and only one of its replicas may do that at a time.
pub fn has_one_writer(spec: &Spec) -> bool {
    writes(spec) && !spec.shares_volumes
}

/// Whether a service of `stack` uses the volume with this ID.
pub(super) fn uses(stack: &Name, spec: &Spec, volume: &str) -> bool {
    slot_of(stack, spec, volume).is_some()
}

/// The slot that has the volume with this ID. It is 1 unless the service is stateful.
pub fn slot_of(stack: &Name, spec: &Spec, volume: &str) -> Option<u32> {
    let mut slots = spec.slots(MAX_REPLICAS).filter(|slot| *slot == 1 || volume.contains(&slot.to_string()));
    slots.find(|slot| spec.volumes_of(*slot).any(|own| overlap(&id(stack, &own), volume)))
}

/// The services with a target version or a replica that uses a volume.
pub fn users<'a>(catalog: &'a Catalog, volume: &'a str) -> impl Iterator<Item = &'a Name> {
    let is_copy = catalog.volumes.get(volume).is_some_and(|record| record.per_machine);
    let volume = volume.rsplit_once('@').filter(|_| is_copy).map_or(volume, |(id, _)| id);
    let using = catalog.services.iter().filter(move |(name, service)| {
        let is_wanted = catalog.target(name).is_some_and(|it| {
            slot_of(&service.stack, &it.spec, volume).is_some_and(|slot| slot <= service.replicas.max(1))
        });
        is_wanted || has_replica_on(catalog, name, volume)
    });
    using.map(|(name, _)| name)
}

/// Whether a replica of a service uses the volume with this ID.
pub(super) fn has_replica_on(catalog: &Catalog, service: &Name, volume: &str) -> bool {
    catalog.versions_of(service).any(|(number, Version { spec, .. })| {
        slot_of(&catalog.services[service].stack, spec, volume).is_some_and(|slot| {
            catalog
                .replicas_of(service)
                .any(|(_, it)| it.version == number && (!spec.stateful || it.slot == slot))
        })
    })
}

/// Whether a volume belongs to its stack, which consists of `specs`. A named one can become external at any time.
pub(super) fn is_owned(record: &VolumeRecord, specs: &[&Spec]) -> bool {
    let all = specs.iter().flat_map(|it| it.slots(MAX_REPLICAS).flat_map(|slot| it.volumes_of(slot)));
    let named = all.filter(|it| !it.source.starts_with('/'));
    named.filter(|it| it.source == record.source).map(|it| it.owned).min().unwrap_or(record.owned)
}

/// Changes the ownership of a stack's volumes. The record outlasts the services.
pub(super) fn update_ownership(
    catalog: &Catalog,
    stack: &Name,
    is_owned: impl Fn(&VolumeRecord) -> bool,
) -> Vec<Txn> {
    let own = catalog.volumes.iter().filter(|(_, it)| it.stack.as_ref() == Some(stack) && !it.deleting);
    let changed = own.filter(|(_, it)| it.owned != is_owned(it));
    changed
        .map(|(id, it)| write(catalog, id, Some(&VolumeRecord { owned: !it.owned, ..it.record.clone() })))
        .collect()
}

/// A service, or one slot of a stateful service, as messages name it.
#[derive(Clone, Copy)]
pub(crate) struct Subject<'a> {
    pub service: &'a Name,
    pub slot: Option<u32>,
}

impl Subject<'_> {
    /// The command that lets it start without its data.
    fn abandon_command(self) -> String {
        format!("fleetctl {} {self}", if self.slot.is_some() { "replace" } else { "unpin" })
    }

    /// Adds the replica's name to a reason that is shown for its service.
    pub fn explain(self, reason: String) -> String {
        if self.slot.is_some() { format!("{self}: {reason}") } else { reason }
    }
}

impl fmt::Display for Subject<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.slot.map_or_else(|| self.service.to_string(), |it| replica_name(self.service, it)))
    }
}

/// Volumes that must be on one machine, because services connect them.
#[derive(Default)]
pub(crate) struct Group<'a> {
    pub volumes: BTreeMap<String, (&'a Name, Volume)>,
    /// The constraints of the other services.
    pub constraints: Vec<&'a Constraint>,
}

impl<'a> Group<'a> {
    /// The volumes of one slot's `spec` and, transitively, of the services that share one.
    pub fn of(catalog: &'a Catalog, service: &Name, stack: &'a Name, spec: &Spec) -> Self {
        let mut group = Self::default();
        group.add(stack, spec, 1);
        if group.volumes.is_empty() || spec.global {
            return group;
        }
        let others = catalog.services.iter().filter(|(name, record)| *name != service && !record.removing);
        let others = others.filter_map(|(name, record)| Some((&record.stack, &catalog.target(name)?.spec)));
        let mut others: Vec<_> = others.filter(|(_, spec)| !spec.global).collect();
        let shared_slot = |group: &Self, (stack, spec): (&Name, &Spec)| {
            group.volumes.keys().find_map(|id| slot_of(stack, spec, id))
        };
        while let Some((index, slot)) =
            others.iter().enumerate().find_map(|(index, it)| Some((index, shared_slot(&group, *it)?)))
        {
            let (stack, spec) = others.swap_remove(index);
            group.add(stack, spec, slot);
            group.constraints.extend(&spec.placement.constraints);
        }
        group
    }

    fn add(&mut self, stack: &'a Name, spec: &Spec, slot: u32) {
        for volume in spec.volumes_of(slot) {
            let known = self.volumes.entry(id(stack, &volume)).or_insert((stack, volume.clone()));
            if volume.owned {
                *known = (stack, volume);
            }
        }
    }

    /// The existing pins of these volumes.
    pub fn pins(&self, catalog: &'a Catalog) -> Vec<(&'a String, &'a Stored<VolumeRecord>)> {
        let pins = catalog.volumes.iter().filter(|(_, record)| !record.per_machine);
        pins.filter(|(id, _)| self.volumes.keys().any(|own| overlap(own, id))).collect()
    }

    /// The machine that has the data; `None` if there is no data yet. The error is for users.
    pub fn machine(&self, cluster: &'a Cluster, service: Subject) -> Result<Option<MachineId>, String> {
        let pins = self.pins(cluster.catalog());
        let Some((_, first)) = pins.first() else { return Ok(None) };
        let located =
            |pin: &VolumeRecord| format!("volume {} is on machine {}", pin.source, pin.machine.short());
        if let Some((_, pin)) = pins.iter().find(|(_, pin)| pin.deleting) {
            return Err(format!("its {} and is being deleted", located(pin)));
        }
        if let Some((_, other)) = pins.iter().find(|(_, pin)| pin.machine != first.machine) {
            return Err(format!(
                "{}, but {}; bring them together with proactl volume move {service} --to MACHINE",
                located(first),
                located(other)
            ));
        }
        if !cluster.machines().contains_key(&first.machine) {
            return Err(format!(
                "its {}, which is down; start that machine, restore the data with proactl backup restore --lost \
                 {}, or start without it with {}",
                located(first),
                first.machine.short(),
                service.abandon_command()
            ));
        }
        let is_superseded = |pin: &VolumeRecord| {
            reports::copy(cluster, pin.machine, &pin.source).is_some_and(|it| it.is_superseded())
        };
        if let Some((_, pin)) = pins.iter().find(|(_, pin)| is_superseded(pin)) {
            return Err(format!(
                "its volume {} was moved or deleted from machine {}; bring it back with proactl volume import or \
                 proactl trash restore, or accept what a machine has with fleetctl unpin --to MACHINE {service}",
                pin.source,
                pin.machine.short()
            ));
        }
        Ok(Some(first.machine))
    }
}

/// The directories that `driver_opts` bind to volumes that do not exist yet. They may already hold data.
fn new_devices<'a>(catalog: &Catalog, spec: &'a Spec) -> impl Iterator<Item = &'a str> {
    let exists = |name: &String| {
        catalog.volumes.contains_key(name)
            || catalog.disks.values().any(|it| it.copies.get(name).is_some_and(|it| it.is_candidate()))
    };
    spec.volumes.iter().filter_map(move |it| {
        match source::Backing::of(Some(create_options(spec, &it.source)?)) {
            source::Backing::Directory(path) if !exists(&it.source) => Some(path),
            _ => None,
        }
    })
}

/// Whether a unit stays on its machine during a drain, and so does not delay a reboot.
pub fn stays_in_drain(cluster: &Cluster, unit: &UnitName) -> bool {
    let catalog = cluster.catalog();
    let mut seen = BTreeSet::new();
    let mut queue = vec![unit];
    while let Some(unit) = queue.pop() {
        if let Some((service, replica)) = catalog.replica(unit) {
            let is_bound =
                |spec: &Spec| spec.is_bound() || super::sidecars::is_held(cluster, spec, replica.machine);
            return replica.phase == Phase::Completed
                || catalog.version(service, replica.version).is_some_and(|version| is_bound(&version.spec));
        }
        if crate::world::anchor(cluster, unit).is_some() {
            return true;
        }
        let asks = cluster.units().get(unit).and_then(|unit| unit.requirements.as_ref().ok());
        queue.extend(asks.into_iter().flat_map(|asks| &asks.machine_of).filter(|peer| seen.insert(*peer)));
    }
    false
}
