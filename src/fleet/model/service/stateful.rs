//! Stateful services: each slot has its own name, volumes and machine.
//!
//! A [`Spec`] stores the volumes once, and [`Spec::for_slot`] derives those of a slot. Slot 1 has the volumes that
//! the service would have if it were not stateful, so a single replica keeps its data when that changes.
//!
//! A slot is planned like a service with one replica. Its volumes are ordinary ones, so moves, backups and the
//! trash need no special case.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use proa_base::ids::MachineId;
use proa_volume_model::source::{self, Backing, STACKS_DIRECTORY};

use super::catalog::Catalog;
use super::container::MountSource;
use super::name::Name;
use super::observation::{Health, Observation};
use super::records::{Phase, unit_name};
use super::spec::{Spec, Stack, Volume, Workload};
use super::volumes;
use crate::cluster::Cluster;

/// Swarm's placeholder for the slot.
pub const SLOT: &str = "{{.Task.Slot}}";
/// The limit for the replicas of a stateful service. A step guards each one's machine, in at most 128 guards.
pub const MAX_REPLICAS: u32 = 50;

/// One slot's source: `shop_data.2`, a path below the directory of `shop.2`, or whatever [`SLOT`] expands to.
pub fn own_source(source: &str, slot: u32) -> String {
    match source.strip_prefix(STACKS_DIRECTORY).and_then(|rest| rest.strip_prefix('/')) {
        _ if source.contains(SLOT) => source.replace(SLOT, &slot.to_string()),
        _ if slot == 1 => source.to_owned(),
        // A suffix on the last component would put `./data/logs` of slot 2 into `./data` of slot 1.
        Some(rest) => {
            let (stack, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            format!("{STACKS_DIRECTORY}/{stack}.{slot}{path}")
        }
        None => format!("{source}.{slot}"),
    }
}

impl Spec {
    /// The slots that differ in their volumes, in a service with this many replicas.
    pub fn slots(&self, replicas: u32) -> RangeInclusive<u32> {
        1..=if self.stateful { replicas.clamp(1, MAX_REPLICAS) } else { 1 }
    }

    /// The volumes of one slot.
    pub fn volumes_of(&self, slot: u32) -> impl Iterator<Item = Volume> {
        self.volumes.iter().map(move |it| match self.stateful {
            true => Volume { source: own_source(&it.source, slot), ..*it },
            false => it.clone(),
        })
    }

    /// The sources of all slots, including those beyond the current replica count.
    pub fn all_sources(&self) -> Vec<String> {
        self.slots(MAX_REPLICAS).flat_map(|slot| self.volumes_of(slot)).map(|it| it.source).collect()
    }

    /// The definition of one slot as a service of its own, which is therefore not stateful.
    pub fn for_slot(&self, slot: u32) -> Cow<'_, Self> {
        if !self.stateful {
            return Cow::Borrowed(self);
        }
        let mut spec = Self { stateful: false, volumes: self.volumes_of(slot).collect(), ..self.clone() };
        let Workload::Container(container) = &mut spec.workload else { return Cow::Owned(spec) };
        for mount in &mut container.mounts {
            let (source, options) = match &mut mount.source {
                MountSource::Volume { name, create } => (name, create.as_mut()),
                MountSource::Host { path, .. } => (path, None),
                MountSource::Shipped(_) | MountSource::Secret(..) => continue,
            };
            if source.contains(SLOT) || self.volumes.iter().any(|it| it.source == *source) {
                *source = own_source(source, slot);
            }
            options.into_iter().flatten().for_each(|it| *it = it.replace(SLOT, &slot.to_string()));
        }
        Cow::Owned(spec)
    }
}

/// The name by which commands refer to one slot: `shop-db-2`.
pub fn replica_name(service: &Name, slot: u32) -> String {
    format!("{service}-{slot}")
}

/// The inverse of [`replica_name`], for a service that is stateful. A service of that name takes precedence.
pub fn find<'a>(catalog: &'a Catalog, name: &str) -> Option<(&'a Name, u32)> {
    let (service, slot) = name.rsplit_once('-')?;
    let (service, _) = catalog.services.get_key_value(&service.parse().ok()?)?;
    let is_service = name.parse().is_ok_and(|it: Name| catalog.services.contains_key(&it));
    let slot = slot.parse().ok().filter(|it| (1..=MAX_REPLICAS).contains(it))?;
    (catalog.is_stateful(service) && !is_service).then_some((service, slot))
}

/// The state of one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    /// The slot.
    pub slot: u32,
    /// The machine of its replica, if one has been started.
    pub machine: Option<MachineId>,
    /// That replica's condition.
    pub health: Health,
    /// Whether the replica is healthy, and has passed its monitoring period.
    pub is_available: bool,
}

/// The slots of a stateful service; none for any other.
pub fn members(cluster: &Cluster, service: &Name) -> Vec<Member> {
    let catalog = cluster.catalog();
    let is_stateful = catalog.is_stateful(service);
    let record = catalog.services.get(service).filter(|it| is_stateful && !it.removing);
    let member = |slot| {
        let mut started = catalog.replicas_of(service).filter(|(_, it)| it.phase != Phase::Preparing);
        let Some((number, it)) = started.find(|(_, it)| it.slot == slot && it.phase != Phase::Stopping)
        else {
            return Member { slot, machine: None, health: Health::Pending, is_available: false };
        };
        let health = Observation::of(cluster, &unit_name(service, number), it.machine).health;
        let is_available = health == Health::Healthy && it.phase == Phase::Running;
        Member { slot, machine: Some(it.machine), health, is_available }
    };
    (1..=record.map_or(0, |it| it.replicas)).map(member).collect()
}

/// Checks that each replica of a service can have its own data. The error is for users.
pub(super) fn validate(stack: &Stack, spec: &Spec) -> Result<(), String> {
    if !spec.stateful {
        return Ok(());
    }
    if spec.global || spec.job || matches!(spec.workload, Workload::Unit(_)) {
        return Err("only a replicated container can be stateful, not a global service or a job".to_owned());
    }
    for Volume { source, .. } in &spec.volumes {
        if source::is_host_path(source) && !source.contains(SLOT) {
            return Err(format!("each stateful replica needs its own directory; mount {source}/{SLOT}"));
        }
        if let Backing::Directory(path) | Backing::Device(path) =
            Backing::of(volumes::create_options(spec, source).map(Vec::as_slice))
            && !path.contains(SLOT)
        {
            return Err(format!(
                "each stateful replica needs its own device for the volume {source}; expected {SLOT} in {path}"
            ));
        }
    }
    let numbered: BTreeMap<String, u32> =
        (2..=MAX_REPLICAS).flat_map(|slot| spec.volumes_of(slot).map(move |it| (it.source, slot))).collect();
    for (name, other) in &stack.services {
        for volume in other.spec.volumes_of(1) {
            let Volume { source, .. } = &volume;
            if let Some(slot) = numbered.get(source) {
                return Err(format!("{source} is the name of a volume of its replica {slot}; rename it"));
            }
            if !other.spec.stateful && volumes::uses(&stack.name, spec, &volumes::id(&stack.name, &volume)) {
                return Err(format!(
                    "each stateful replica has its own {source}, which {name} cannot share unless it is stateful too"
                ));
            }
        }
    }
    Ok(())
}
