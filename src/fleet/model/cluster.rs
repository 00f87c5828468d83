//! The cluster as the registry describes it.
//!
//! Built from a full read and kept up by watch events; both ways end in the same
//! value. A record that cannot be read is listed in [`Cluster::garbage`] and
//! changes nothing: it never makes a unit or a machine disappear.

mod indexes;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use proa_base::{cluster_version::ClusterVersion, ids::MachineId};
use serde::de::DeserializeOwned;

use crate::registry::{
    BadKey, CordonRecord, Degradation, Entry, Event, Key, LeaderRecord, MachineRecord, MetadataRecord,
    PendingRecord, Revision, ScheduleRecord, StateRecord, UnitRecord,
};
use crate::requirements::Requirements;
use crate::service::catalog::Catalog;
use crate::service::volumes::pin_id;
use crate::txn::KnownUnit;
use crate::unit_file::{UnitFile, UnitHash};
use crate::unit_name::UnitName;

/// Everything the registry says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    units: BTreeMap<UnitName, Unit>,
    bodies: BTreeMap<UnitHash, Body>,
    machines: BTreeMap<MachineId, Option<MachineRecord>>,
    metadata: BTreeMap<MachineId, Metadata>,
    cordons: BTreeMap<MachineId, CordonRecord>,
    schedule: BTreeMap<MachineId, BTreeMap<UnitName, Placement>>,
    states: BTreeMap<UnitName, BTreeMap<MachineId, StateRecord>>,
    leader: Option<Leader>,
    catalog: Catalog,
    garbage: BTreeMap<String, String>,
    pending: BTreeMap<UnitName, PendingRecord>,
    indexes: indexes::Indexes,
}

/// A unit and what is known about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unit {
    /// Its record; `None` when that is garbage: the unit exists, and nothing
    /// is to be done with it.
    pub known: Option<KnownUnit>,
    /// What its body asks for, or why that is unknown.
    pub requirements: Result<Arc<Requirements>, String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Body {
    file: Result<Arc<UnitFile>, String>,
    mod_revision: Revision,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Metadata {
    record: MetadataRecord,
    mod_revision: Revision,
}

/// A unit on a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placement {
    /// What the machine was told; `None` when that is garbage.
    pub record: Option<ScheduleRecord>,
    /// When the unit came to this machine.
    pub create_revision: Revision,
}

/// The engine in office.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// Its record; `None` when that is garbage.
    pub record: Option<LeaderRecord>,
    /// When it came into office; each term has another one.
    pub create_revision: Revision,
}

impl Cluster {
    /// The cluster described by all keys of the registry.
    pub fn from_entries(entries: impl IntoIterator<Item = Entry>) -> Self {
        let mut cluster = Self::default();
        for entry in entries {
            cluster.apply(Event::Put(entry));
        }
        cluster
    }

    /// Takes one change in.
    pub fn apply(&mut self, event: Event) {
        self.apply_parsed(event.key().parse(), &event);
    }

    /// [`Self::apply`] for a caller that has already parsed the event's key.
    pub(crate) fn apply_parsed(&mut self, key: Result<Key, BadKey>, event: &Event) {
        let problem = match (key.clone(), event) {
            (Ok(key), Event::Put(entry)) => self.put(key, entry),
            (Err(error), Event::Put(_)) => Some(error.to_string()),
            (Ok(key), Event::Delete { .. }) => {
                self.delete(key);
                None
            }
            (Err(_), Event::Delete { .. }) => None,
        };
        self.note(event.key(), problem);
        key.iter().for_each(|key| self.reindex(key));
    }

    fn note(&mut self, key: &str, problem: Option<String>) {
        match problem {
            Some(problem) => self.garbage.insert(key.to_owned(), problem),
            None => self.garbage.remove(key),
        };
    }

    /// Stores one record, and says what is wrong with it.
    fn put(&mut self, key: Key, entry: &Entry) -> Option<String> {
        match key {
            Key::Body(hash) => self.put_body(hash, entry),
            Key::Unit(name) => {
                let (record, problem) = read::<UnitRecord>(entry);
                self.put_unit(name, record.map(|record| known_unit(record, entry)));
                problem
            }
            Key::Schedule(machine, name) => {
                let (record, problem) = read(entry);
                let create_revision = entry.create_revision;
                let placement = Placement { record, create_revision };
                self.set_placement(machine, name, Some(placement));
                problem
            }
            Key::Machine(machine) => {
                let (record, problem) = read(entry);
                // Garbage or not: the key says that the machine is alive.
                self.forget_votes(machine);
                self.machines.insert(machine, record);
                problem
            }
            Key::Metadata(machine) => {
                let (record, problem) = read::<MetadataRecord>(entry);
                let mod_revision = entry.mod_revision;
                let record = record.unwrap_or_default();
                self.metadata.insert(machine, Metadata { record, mod_revision });
                problem
            }
            Key::Cordon(machine) => {
                let (record, problem) = read::<CordonRecord>(entry);
                // Garbage or not: somebody wanted no more units there. Those that
                // run stay, since a drain is only what can be read.
                self.cordons.insert(machine, record.unwrap_or_default());
                problem
            }
            Key::State(name, machine) => {
                let (record, problem) = read(entry);
                match record {
                    Some(record) => {
                        self.states.entry(name).or_default().insert(machine, record);
                    }
                    None => remove_inner(&mut self.states, &name, &machine),
                }
                problem
            }
            Key::Pending(name) => {
                let (record, problem) = read(entry);
                self.pending.insert(name, record.unwrap_or_default());
                problem
            }
            Key::Catalog(key) => self.catalog.set(key, Some(entry)),
            Key::Leader => {
                let (record, problem) = read(entry);
                let create_revision = entry.create_revision;
                self.leader = Some(Leader { record, create_revision });
                problem
            }
        }
    }

    fn delete(&mut self, key: Key) {
        match key {
            Key::Body(hash) => {
                self.bodies.remove(&hash);
                self.refresh_users(hash);
            }
            Key::Unit(name) => {
                self.leave_body(&name);
                self.units.remove(&name);
            }
            Key::Schedule(machine, name) => self.set_placement(machine, name, None),
            Key::Pending(name) => drop(self.pending.remove(&name)),
            Key::Machine(machine) => {
                self.forget_votes(machine);
                self.machines.remove(&machine);
            }
            Key::Metadata(machine) => drop(self.metadata.remove(&machine)),
            Key::Cordon(machine) => drop(self.cordons.remove(&machine)),
            Key::State(name, machine) => remove_inner(&mut self.states, &name, &machine),
            Key::Leader => self.leader = None,
            Key::Catalog(key) => drop(self.catalog.set(key, None)),
        }
    }

    fn put_body(&mut self, hash: UnitHash, entry: &Entry) -> Option<String> {
        let file = read_body(hash, entry);
        let problem = file.as_ref().err().cloned();
        let mod_revision = entry.mod_revision;
        let file = file.map(Arc::new);
        // Each new instance of a template writes the same body again.
        let is_news = self.body(hash).is_some() != file.is_ok();
        self.bodies.insert(hash, Body { file, mod_revision });
        if is_news {
            self.refresh_users(hash);
        }
        problem
    }

    fn put_unit(&mut self, name: UnitName, known: Option<KnownUnit>) {
        self.leave_body(&name);
        if let Some(known) = known {
            self.indexes.users.entry(known.record.hash).or_default().insert(name.clone());
            self.indexes.unused.remove(&known.record.hash);
        }
        let requirements = self.read_requirements(&name, known);
        self.units.insert(name, Unit { known, requirements });
    }

    fn leave_body(&mut self, name: &UnitName) {
        let known = self.units.get(name).and_then(|unit| unit.known);
        if let Some(known) = known {
            remove_member(&mut self.indexes.users, &known.record.hash, name);
            self.review_body(known.record.hash);
        }
    }

    fn refresh_users(&mut self, hash: UnitHash) {
        for name in self.indexes.users.get(&hash).cloned().unwrap_or_default() {
            let known = self.units.get(&name).and_then(|unit| unit.known);
            let requirements = self.read_requirements(&name, known);
            self.units.insert(name, Unit { known, requirements });
        }
    }

    fn read_requirements(
        &self,
        name: &UnitName,
        known: Option<KnownUnit>,
    ) -> Result<Arc<Requirements>, String> {
        let Some(known) = known else {
            return Err("its registry record is corrupt".to_owned());
        };
        let hash = known.record.hash;
        let file = self.body(hash).ok_or_else(|| format!("its unit file {hash} is missing"))?;
        let requirements = Requirements::of(name, file).map_err(|error| error.to_string())?;
        Ok(Arc::new(requirements))
    }

    /// Every unit there is.
    pub fn units(&self) -> &BTreeMap<UnitName, Unit> {
        &self.units
    }

    /// One unit's record, for changing it.
    pub fn known_unit(&self, name: &UnitName) -> Option<KnownUnit> {
        self.units.get(name)?.known
    }

    /// The unit file with this hash.
    pub fn body(&self, hash: UnitHash) -> Option<&Arc<UnitFile>> {
        self.bodies.get(&hash)?.file.as_ref().ok()
    }

    /// The unit file of this unit.
    pub fn unit_file(&self, name: &UnitName) -> Option<&Arc<UnitFile>> {
        self.body(self.known_unit(name)?.record.hash)
    }

    /// The machines that are alive; `None` for one whose record is garbage.
    pub fn machines(&self) -> &BTreeMap<MachineId, Option<MachineRecord>> {
        &self.machines
    }

    /// The metadata of a machine: what it was configured with, and over that what
    /// was set through the API. `None` when the machine is not alive or its
    /// record is garbage.
    pub fn machine_metadata(&self, machine: MachineId) -> Option<BTreeMap<String, String>> {
        let mut metadata = self.machines.get(&machine)?.as_ref()?.metadata.clone();
        for (key, value) in self.metadata.get(&machine).iter().flat_map(|set| &set.record) {
            match value {
                Some(value) => metadata.insert(key.clone(), value.clone()),
                None => metadata.remove(key),
            };
        }
        Some(metadata)
    }

    /// The metadata set through the API, and its revision.
    pub fn set_metadata(&self, machine: MachineId) -> Option<(&MetadataRecord, Revision)> {
        let set = self.metadata.get(&machine)?;
        Some((&set.record, set.mod_revision))
    }

    /// The machines that are given no more units, alive or not.
    pub fn cordons(&self) -> &BTreeMap<MachineId, CordonRecord> {
        &self.cordons
    }

    /// Whether the units of a machine are asked to leave it.
    pub fn is_draining(&self, machine: MachineId) -> bool {
        self.cordons.get(&machine).is_some_and(|cordon| cordon.drain)
    }

    /// Whether a full or partial drain of a machine applies to a unit.
    pub fn is_evicted(&self, unit: &UnitName, machine: MachineId) -> bool {
        self.cordons.get(&machine).is_some_and(|cordon| cordon.drain || cordon.evict.contains(unit))
    }

    /// Why a machine that is alive cannot run units.
    pub fn degradation(&self, machine: MachineId) -> Option<&Degradation> {
        self.machines.get(&machine)?.as_ref()?.degraded.as_ref()
    }

    /// The address of a machine that is alive.
    pub fn machine_ip(&self, machine: MachineId) -> Option<IpAddr> {
        self.machines.get(&machine)?.as_ref()?.primary_ip
    }

    /// What each machine was told to run, machines that are gone included.
    pub fn schedule(&self) -> &BTreeMap<MachineId, BTreeMap<UnitName, Placement>> {
        &self.schedule
    }

    /// The records that the engine has published about units that wait or have no state.
    pub fn pending(&self) -> &BTreeMap<UnitName, PendingRecord> {
        &self.pending
    }

    /// Whether there is an engine that keeps [`Self::pending`] current.
    pub fn has_pending_records(&self) -> bool {
        let record = self.leader.as_ref().and_then(|leader| leader.record.as_ref());
        record.is_some_and(|record| ClusterVersion::of_record(&record.version) >= ClusterVersion::OLDEST)
    }

    /// The version that each live machine runs.
    pub fn versions(&self) -> impl Iterator<Item = (MachineId, ClusterVersion)> {
        self.machines()
            .iter()
            .filter_map(|(id, record)| Some((*id, ClusterVersion::of_record(&record.as_ref()?.version))))
    }

    /// The `[X-Fleet]` section of a unit, if it is readable.
    pub fn requirements(&self, name: &UnitName) -> Option<&Arc<Requirements>> {
        self.units.get(name)?.requirements.as_ref().ok()
    }

    /// The state that one machine reports for a unit.
    pub fn state(&self, name: &UnitName, machine: MachineId) -> Option<&StateRecord> {
        self.states.get(name)?.get(&machine)
    }

    /// What systemd says about units, by unit and machine.
    pub fn states(&self) -> &BTreeMap<UnitName, BTreeMap<MachineId, StateRecord>> {
        &self.states
    }

    /// The engine in office.
    pub fn leader(&self) -> Option<&Leader> {
        self.leader.as_ref()
    }

    /// Services, volumes, secrets and timers.
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// The machine that has the data of a unit with `Pin=true`.
    pub fn pin(&self, name: &UnitName) -> Option<MachineId> {
        self.units.get(name)?.requirements.as_ref().ok().filter(|asks| asks.pin)?;
        Some(self.catalog.volumes.get(&pin_id(name))?.machine)
    }

    /// Keys that could not be read, and why.
    pub fn garbage(&self) -> &BTreeMap<String, String> {
        &self.garbage
    }
}

fn known_unit(record: UnitRecord, entry: &Entry) -> KnownUnit {
    KnownUnit { record, mod_revision: entry.mod_revision }
}

fn read<T: DeserializeOwned>(entry: &Entry) -> (Option<T>, Option<String>) {
    match serde_json::from_slice(&entry.value) {
        Ok(record) => (Some(record), None),
        Err(error) => (None, Some(error.to_string())),
    }
}

fn read_body(hash: UnitHash, entry: &Entry) -> Result<UnitFile, String> {
    let text = std::str::from_utf8(&entry.value).map_err(|error| error.to_string())?;
    let file = UnitFile::parse_stored(text).map_err(|error| error.to_string())?;
    if file.hash() != hash {
        return Err(format!("the content has the hash {}", file.hash()));
    }
    Ok(file)
}

pub(crate) fn remove_inner<K: Ord, L: Ord, V>(map: &mut BTreeMap<K, BTreeMap<L, V>>, outer: &K, inner: &L) {
    if let Some(rest) = map.get_mut(outer) {
        rest.remove(inner);
        if rest.is_empty() {
            map.remove(outer);
        }
    }
}

pub(crate) fn remove_member<K: Ord, V: Ord>(map: &mut BTreeMap<K, BTreeSet<V>>, key: &K, member: &V) {
    if let Some(rest) = map.get_mut(key) {
        rest.remove(member);
        if rest.is_empty() {
            map.remove(key);
        }
    }
}
