//! Volumes pin services: the machine that first uses a volume has its data.
//!
//! A named volume is the same in all stacks. A path identifies data only within its stack, because two
//! stacks may well use `/data` on different machines.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use proa_base::ids::MachineId;

use super::catalog::{Catalog, Stored};
use super::name::Name;
use super::records::{CatalogKey, Phase, VolumeRecord};
use super::spec::{Constraint, Spec, Volume};
use crate::cluster::Cluster;
use crate::txn::{Txn, json, put, unchanged};
use crate::unit_name::UnitName;

/// The ID of a stack's volume in the registry.
pub(super) fn id(stack: &Name, volume: &Volume) -> String {
    if volume.source.starts_with('/') { format!("{stack}:{}", volume.source) } else { volume.source.clone() }
}

/// The ID of the pin of a plain unit with `Pin=true`.
pub fn pin_id(unit: &UnitName) -> String {
    format!("unit:{unit}")
}

/// The inverse of [`pin_id`].
pub(crate) fn pinned_unit(id: &str) -> Option<UnitName> {
    id.strip_prefix("unit:")?.parse().ok()
}

/// Whether two IDs refer to the same data, or one to a directory within the other.
pub(super) fn overlap(one: &str, other: &str) -> bool {
    Path::new(one).starts_with(other) || Path::new(other).starts_with(one)
}

/// Whether a service writes to local data.
pub fn writes(spec: &Spec) -> bool {
    spec.volumes.iter().any(|volume| !volume.read_only)
}

/// Whether a service of `stack` uses the volume with this ID.
pub(super) fn uses(stack: &Name, spec: &Spec, volume: &str) -> bool {
    spec.volumes.iter().any(|own| overlap(&id(stack, own), volume))
}

/// The services with a target version or a replica that uses a volume.
pub(super) fn users<'a>(catalog: &'a Catalog, volume: &'a str) -> impl Iterator<Item = &'a Name> {
    let is_copy = catalog.volumes.get(volume).is_some_and(|record| record.per_machine);
    let volume = volume.rsplit_once('@').filter(|_| is_copy).map_or(volume, |(id, _)| id);
    let using = catalog.services.iter().filter(move |(name, service)| {
        let mut versions = catalog.versions_of(name).filter(|(_, it)| uses(&service.stack, &it.spec, volume));
        versions.any(|(number, _)| {
            number == service.target || catalog.replicas_of(name).any(|(_, it)| it.version == number)
        })
    });
    using.map(|(name, _)| name)
}

/// Whether a volume belongs to its stack, which consists of `specs`. A named one can become external at any time.
pub(super) fn is_owned(record: &VolumeRecord, specs: &[&Spec]) -> bool {
    let named = specs.iter().flat_map(|it| &it.volumes).filter(|it| !it.source.starts_with('/'));
    named.filter(|it| it.source == record.source).map(|it| it.owned).min().unwrap_or(record.owned)
}

/// Records [`is_owned`] for a stack's volumes, so that it outlasts the services.
pub(super) fn update_ownership(catalog: &Catalog, stack: &Name, specs: &[&Spec]) -> Vec<Txn> {
    let own = catalog.volumes.iter().filter(|(_, it)| it.stack.as_ref() == Some(stack) && !it.deleting);
    let txns = own.filter(|(_, it)| it.owned != is_owned(it, specs)).map(|(id, volume)| {
        let key = CatalogKey::Volume(id.clone()).into();
        let record = VolumeRecord { owned: !volume.owned, ..volume.record.clone() };
        Txn {
            guards: vec![unchanged(&key, Some(volume.revision))],
            ops: vec![put(&key, json(&record), None)],
        }
    });
    txns.collect()
}

/// Volumes that must be on one machine, because services connect them.
#[derive(Default)]
pub(super) struct Group<'a> {
    pub volumes: BTreeMap<String, (&'a Name, &'a Volume)>,
    /// The constraints of the other services.
    pub constraints: Vec<&'a Constraint>,
}

impl<'a> Group<'a> {
    /// The volumes of `spec` and, transitively, of the services that share one.
    pub fn of(catalog: &'a Catalog, service: &Name, stack: &'a Name, spec: &'a Spec) -> Self {
        let mut group = Self::default();
        group.add(stack, spec);
        if group.volumes.is_empty() || spec.global {
            return group;
        }
        let others = catalog.services.iter().filter(|(name, record)| *name != service && !record.removing);
        let others = others.filter_map(|(name, record)| Some((&record.stack, &catalog.target(name)?.spec)));
        let mut others: Vec<_> = others.filter(|(_, spec)| !spec.global).collect();
        while let Some(index) =
            others.iter().position(|(stack, spec)| group.volumes.keys().any(|id| uses(stack, spec, id)))
        {
            let (stack, spec) = others.swap_remove(index);
            group.add(stack, spec);
            group.constraints.extend(&spec.placement.constraints);
        }
        group
    }

    fn add(&mut self, stack: &'a Name, spec: &'a Spec) {
        for volume in &spec.volumes {
            let known = self.volumes.entry(id(stack, volume)).or_insert((stack, volume));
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
    pub fn machine(&self, cluster: &'a Cluster, service: &Name) -> Result<Option<MachineId>, String> {
        let pins = self.pins(cluster.catalog());
        let Some((_, first)) = pins.first() else { return Ok(None) };
        let located =
            |pin: &VolumeRecord| format!("volume {} is on machine {}", pin.source, pin.machine.short());
        if let Some((_, pin)) = pins.iter().find(|(_, pin)| pin.deleting) {
            return Err(format!("its {} and is being deleted", located(pin)));
        }
        if let Some((_, other)) = pins.iter().find(|(_, pin)| pin.machine != first.machine) {
            return Err(format!(
                "{}, but {}; copy the data to one machine and run fleetctl unpin --to MACHINE {service}",
                located(first),
                located(other)
            ));
        }
        if !cluster.machines().contains_key(&first.machine) {
            return Err(format!(
                "its {}, which is down; to start it elsewhere without that data, run fleetctl unpin {service}",
                located(first)
            ));
        }
        Ok(Some(first.machine))
    }
}

/// Whether a unit stays on its machine during a drain, and so does not delay a reboot.
pub fn stays_in_drain(cluster: &Cluster, unit: &UnitName) -> bool {
    let catalog = cluster.catalog();
    let mut seen = BTreeSet::new();
    let mut queue = vec![unit];
    while let Some(unit) = queue.pop() {
        if let Some((service, replica)) = catalog.replica(unit) {
            let is_bound = |spec: &Spec| spec.global || !spec.volumes.is_empty();
            return replica.phase == Phase::Completed
                || catalog.version(service, replica.version).is_some_and(|version| is_bound(&version.spec));
        }
        if cluster.pin(unit).is_some() {
            return true;
        }
        let asks = cluster.units().get(unit).and_then(|unit| unit.requirements.as_ref().ok());
        queue.extend(asks.into_iter().flat_map(|asks| &asks.machine_of).filter(|peer| seen.insert(*peer)));
    }
    false
}
