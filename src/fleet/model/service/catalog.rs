//! The part of a [`Cluster`](crate::cluster::Cluster) that holds the records of [`super::records`].

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use proa_base::{ids::MachineId, projects::Pattern};
use proa_volume_model::disk::{Disk, Survey};
use proa_volume_model::operation::Operation;
use serde::de::DeserializeOwned;

use super::certificates::Order;
use super::name::Name;
use super::records::{
    CatalogKey, Replica, SecretId, SecretRecord, ServiceRecord, Version, VolumeRecord, replica_key,
};
use super::release::Release;
use super::store_prefixes::Owners;
use super::tenancy::grants::Grant;
use super::tenancy::names::{Claim, Kind};
use crate::cluster::remove_member;
use crate::registry::{Entry, Millis, Revision};
use crate::unit_name::UnitName;

/// A record with the revision of its last write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored<T> {
    /// The record.
    pub record: T,
    /// The revision that a guard compares with.
    pub revision: Revision,
}

impl<T> Deref for Stored<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.record
    }
}

/// Services, volumes, secrets and timers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    /// All services.
    pub services: BTreeMap<Name, Stored<ServiceRecord>>,
    /// Their versions, by service and number.
    pub versions: BTreeMap<(Name, u32), Stored<Version>>,
    /// The releases of their stacks, by stack and number.
    pub releases: BTreeMap<(Name, u32), Stored<Release>>,
    /// Their replicas, by service and instance number.
    pub replicas: BTreeMap<(Name, u32), Stored<Replica>>,
    /// Volumes and pins, by ID.
    pub volumes: BTreeMap<String, Stored<VolumeRecord>>,
    /// The machines' reports of their data.
    pub disks: BTreeMap<MachineId, Stored<Disk>>,
    /// Current and recent volume operations.
    pub operations: BTreeMap<u64, Stored<Operation>>,
    /// The sources that the machines are asked to look for.
    pub survey: Option<Stored<Survey>>,
    /// Named secrets.
    pub secrets: BTreeMap<Name, Stored<SecretRecord>>,
    /// The grants for deployers.
    pub grants: BTreeMap<Pattern, Stored<Grant>>,
    /// The owners of the names that projects have used.
    pub names: BTreeMap<(Kind, Name), Stored<Claim>>,
    /// ACME orders, by the name of their secret.
    pub orders: BTreeMap<Name, Stored<Order>>,
    /// All encrypted values.
    pub envelopes: BTreeSet<SecretId>,
    /// The last run of each persistent timer.
    pub timers: BTreeMap<UnitName, Stored<Millis>>,
    /// The revision of the last `fleetctl up`.
    pub submissions: Option<Revision>,
    /// The members' copy of the reserved prefixes.
    pub store_prefixes: Option<Stored<Owners>>,
    /// Records that cannot be parsed. Nothing that depends on them is changed.
    pub unreadable: BTreeSet<CatalogKey>,
    /// The keys of `replicas`, by machine.
    pub replicas_on: BTreeMap<MachineId, BTreeSet<(Name, u32)>>,
}

impl Catalog {
    /// Stores an entry, or deletes the key. Returns the parse error, if any.
    pub(crate) fn set(&mut self, key: CatalogKey, entry: Option<&Entry>) -> Option<String> {
        let problem = match key.clone() {
            CatalogKey::Service(name) => set(&mut self.services, name, entry),
            CatalogKey::Version(name, number) => set(&mut self.versions, (name, number), entry),
            CatalogKey::Release(name, number) => set(&mut self.releases, (name, number), entry),
            CatalogKey::Replica(name, number) => self.set_replica((name, number), entry),
            CatalogKey::Volume(id) => set(&mut self.volumes, id, entry),
            CatalogKey::Disk(machine) => set(&mut self.disks, machine, entry),
            CatalogKey::Operation(id) => set(&mut self.operations, id, entry),
            CatalogKey::Survey => set_only(&mut self.survey, entry),
            CatalogKey::StorePrefixes => set_only(&mut self.store_prefixes, entry),
            CatalogKey::Secret(name) => set(&mut self.secrets, name, entry),
            CatalogKey::Grant(pattern) => set(&mut self.grants, pattern, entry),
            CatalogKey::Name(kind, name) => set(&mut self.names, (kind, name), entry),
            CatalogKey::Order(name) => set(&mut self.orders, name, entry),
            CatalogKey::Timer(unit) => set(&mut self.timers, unit, entry),
            CatalogKey::Envelope(id) => {
                self.envelopes.remove(&id);
                self.envelopes.extend(entry.map(|_| id));
                None
            }
            CatalogKey::Submissions => {
                self.submissions = entry.map(|entry| entry.mod_revision);
                None
            }
            CatalogKey::Lock(_) => None,
        };
        self.unreadable.remove(&key);
        self.unreadable.extend(problem.as_ref().map(|_| key));
        problem
    }

    fn set_replica(&mut self, key: (Name, u32), entry: Option<&Entry>) -> Option<String> {
        if let Some(old) = self.replicas.get(&key) {
            remove_member(&mut self.replicas_on, &old.machine, &key);
        }
        let problem = set(&mut self.replicas, key.clone(), entry);
        if let Some(new) = self.replicas.get(&key) {
            self.replicas_on.entry(new.machine).or_default().insert(key);
        }
        problem
    }

    /// The operation in progress that concerns a source on one machine, or on any.
    pub fn operation_on(&self, machine: Option<MachineId>, source: &str) -> Option<(u64, &Operation)> {
        let mut all = self.operations.iter().map(|(id, it)| (*id, &it.record));
        all.find(|(_, it)| it.is_active() && it.covers(machine, source))
    }

    /// One version of a service.
    pub fn version(&self, service: &Name, number: u32) -> Option<&Version> {
        self.versions.get(&(service.clone(), number)).map(Deref::deref)
    }

    /// The version that a service should run.
    pub fn target(&self, service: &Name) -> Option<&Version> {
        self.version(service, self.services.get(service)?.target)
    }

    /// Whether the version that a service should run is stateful.
    pub fn is_stateful(&self, service: &Name) -> bool {
        self.target(service).is_some_and(|it| it.spec.stateful)
    }

    /// A service's versions, oldest first.
    pub fn versions_of(&self, service: &Name) -> impl DoubleEndedIterator<Item = (u32, &Version)> + use<'_> {
        numbered(&self.versions, service)
    }

    /// The services of a stack. Their names start with its name.
    pub fn services_of<'a>(
        &'a self,
        stack: &'a Name,
    ) -> impl Iterator<Item = (&'a Name, &'a Stored<ServiceRecord>)> {
        let named =
            self.services.range(stack..).take_while(|(name, _)| name.as_str().starts_with(stack.as_str()));
        named.filter(move |(_, it)| it.stack == *stack)
    }

    /// The direct and indirect dependencies of a service.
    pub fn dependencies<'a>(&'a self, service: &'a Name) -> BTreeSet<&'a Name> {
        let (mut found, mut queue) = (BTreeSet::new(), vec![service]);
        while let Some(name) = queue.pop() {
            let direct = self.target(name).into_iter().flat_map(|it| it.spec.depends_on.keys());
            queue.extend(direct.filter(|it| found.insert(*it)));
        }
        found
    }

    /// A stack's stored releases, oldest first.
    pub fn releases_of(&self, stack: &Name) -> impl DoubleEndedIterator<Item = (u32, &Release)> + use<'_> {
        numbered(&self.releases, stack)
    }

    /// The last of them.
    pub fn latest_release(&self, stack: &Name) -> Option<(u32, &Stored<Release>)> {
        let (number, _) = self.releases_of(stack).next_back()?;
        Some((number, &self.releases[&(stack.clone(), number)]))
    }

    /// A service's replicas, oldest first.
    pub fn replicas_of(&self, service: &Name) -> impl Iterator<Item = (u32, &Replica)> + use<'_> {
        numbered(&self.replicas, service)
    }

    /// The service and the replica that a unit runs.
    pub fn replica(&self, unit: &UnitName) -> Option<(&Name, &Replica)> {
        let ((service, _), replica) = self.replicas.get_key_value(&replica_key(unit)?)?;
        Some((service, replica))
    }

    /// The current values of these secrets, or the name of one that does not exist.
    ///
    /// # Errors
    /// The missing secret.
    pub fn resolve_secrets(&self, names: &BTreeSet<Name>) -> Result<BTreeMap<Name, SecretId>, Name> {
        let current = |name: &Name| Some((name.clone(), self.secrets.get(name)?.id.clone()));
        names.iter().map(|name| current(name).ok_or_else(|| name.clone())).collect()
    }

    /// The values of a service's secrets, if one has changed since its last deployment attempt.
    pub fn changed_secrets(&self, service: &Name) -> Option<BTreeMap<Name, SecretId>> {
        let (record, target) = (self.services.get(service)?, self.target(service)?);
        let current = self.resolve_secrets(&target.spec.secrets).ok()?;
        let is_new = |(name, id): (&Name, &SecretId)| {
            record.attempted_secrets.get(name) != Some(id) && target.secrets.get(name) != Some(id)
        };
        current.iter().any(is_new).then_some(current)
    }
}

fn numbered<'a, T>(
    map: &'a BTreeMap<(Name, u32), Stored<T>>,
    service: &Name,
) -> impl DoubleEndedIterator<Item = (u32, &'a T)> + use<'a, T> {
    let range = map.range((service.clone(), 0)..=(service.clone(), u32::MAX));
    range.map(|((_, number), stored)| (*number, &stored.record))
}

fn set_only<T: DeserializeOwned>(record: &mut Option<Stored<T>>, entry: Option<&Entry>) -> Option<String> {
    let mut only = BTreeMap::new();
    let problem = set(&mut only, (), entry);
    *record = only.remove(&());
    problem
}

fn set<K: Ord, T: DeserializeOwned>(
    map: &mut BTreeMap<K, Stored<T>>,
    key: K,
    entry: Option<&Entry>,
) -> Option<String> {
    map.remove(&key);
    let entry = entry?;
    let parsed = serde_json::from_slice(&entry.value);
    let stored = parsed.map(|record| map.insert(key, Stored { record, revision: entry.mod_revision }));
    stored.err().map(|error| error.to_string())
}
