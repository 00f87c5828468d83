//! Changes to the registry, as transactions of plain data.
//!
//! The caller translates [`Guard`]s to compares and [`Op`]s to puts and deletes,
//! and does nothing when a guard fails: it reads again and plans again.
//!
//! Each launch of a unit has a unique number, so a machine can distinguish a recreated unit from the instance
//! that it is still stopping.

use proa_base::ids::MachineId;
use serde::Serialize;

use crate::registry::{
    CordonRecord, DesiredState, Entry, Key, Launch, LeaderRecord, LeaseId, MachineRecord, MetadataRecord,
    Revision, StateRecord, UnitRecord,
};
use crate::unit_file::UnitFile;
use crate::unit_name::UnitName;

/// Most operations in one transaction: etcd's default for `--max-txn-ops`.
pub const MAX_TXN_OPS: usize = 128;

/// What must hold for a transaction to happen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Guard {
    /// The key does not exist.
    Missing(String),
    /// The key is still the one that appeared at this revision.
    CreateRevision(String, Revision),
    /// The key was last written at this revision.
    ModRevision(String, Revision),
}

/// One write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Set a key.
    Put {
        /// The key.
        key: String,
        /// The value.
        value: Vec<u8>,
        /// The lease it lives under.
        lease: Option<LeaseId>,
    },
    /// Remove a key, if it is there.
    Delete {
        /// The key.
        key: String,
    },
}

/// Writes that happen all together or not at all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Txn {
    /// All must hold.
    pub guards: Vec<Guard>,
    /// At most [`MAX_TXN_OPS`], each on another key.
    pub ops: Vec<Op>,
}

impl Txn {
    /// Adds the guards and writes of another transaction, which must write other keys.
    pub(crate) fn append(&mut self, other: Self) {
        self.guards.extend(other.guards);
        self.ops.extend(other.ops);
    }
}

/// A unit as it was read, for changes that must not overwrite another's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownUnit {
    /// The record.
    pub record: UnitRecord,
    /// Revision of its last write.
    pub mod_revision: Revision,
}

pub(crate) fn json(record: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(record).expect("records have string keys and no failing serialiser")
}

pub(crate) fn put(key: &Key, value: Vec<u8>, lease: Option<LeaseId>) -> Op {
    let key = key.to_string();
    Op::Put { key, value, lease }
}

pub(crate) fn delete(key: &Key) -> Op {
    Op::Delete { key: key.to_string() }
}

impl Op {
    fn key(&self) -> &str {
        match self {
            Self::Put { key, .. } | Self::Delete { key } => key,
        }
    }
}

/// Combines consecutive transactions that do not depend on each other into as few as possible. The parts of a
/// combined one fail together. The caller limits the size of the values.
pub fn merge(txns: impl IntoIterator<Item = Txn>) -> Vec<Txn> {
    let mut merged: Vec<Txn> = Vec::new();
    for txn in txns {
        if !merged.last_mut().is_some_and(|last| last.absorb(&txn)) {
            merged.push(txn);
        }
    }
    merged
}

impl Txn {
    /// Adds the guards and operations of another transaction, if they fit. Returns whether they did.
    pub fn absorb(&mut self, other: &Self) -> bool {
        let fits = self.ops.len() + other.ops.len() <= MAX_TXN_OPS
            && self.guards.len() + other.guards.len() <= MAX_TXN_OPS;
        if !fits {
            return false;
        }
        let mut ops = Vec::new();
        for op in &other.ops {
            match self.ops.iter().find(|own| own.key() == op.key()) {
                Some(own) if own != op => return false,
                Some(_) => {}
                None => ops.push(op.clone()),
            }
        }
        let guards: Vec<Guard> =
            other.guards.iter().filter(|guard| !self.guards.contains(guard)).cloned().collect();
        self.ops.extend(ops);
        self.guards.extend(guards);
        true
    }
}

/// Adds a unit that did not exist at the revision `read_at`.
pub fn create_unit(name: &UnitName, read_at: Revision, file: &UnitFile, desired: DesiredState) -> Txn {
    let before = Launch(u64::try_from(read_at.0).unwrap_or(0));
    let record =
        UnitRecord { hash: file.hash(), desired: DesiredState::Inactive, launch: before, anew: before };
    let record = with_desired(record, desired);
    let key = Key::Unit(name.clone());
    Txn {
        guards: vec![Guard::Missing(key.to_string())],
        // The body is written even when it exists: its new revision keeps the
        // engine from collecting it in the moment before the unit refers to it.
        ops: vec![body(file), put(&key, json(&record), None)],
    }
}

/// Gives a unit another unit file, and a desired state.
///
/// That counts as a launch: a machine that has stopped the unit for a file which it could not start, and then
/// gets the one before again, would take that for started.
pub fn replace_unit(name: &UnitName, known: KnownUnit, file: &UnitFile, desired: DesiredState) -> Txn {
    let stopped = UnitRecord { desired: DesiredState::Inactive, ..known.record };
    let record = UnitRecord { hash: file.hash(), ..with_desired(stopped, desired) };
    let mut txn = update_unit(name, known, record);
    txn.ops.insert(0, body(file));
    txn
}

/// Gives a unit another desired state; `None` when it has it already.
pub fn set_desired(name: &UnitName, known: KnownUnit, desired: DesiredState) -> Option<Txn> {
    let record = with_desired(known.record, desired);
    (record != known.record).then(|| update_unit(name, known, record))
}

/// Has a unit stopped, if it runs, and started.
pub fn restart_unit(name: &UnitName, known: KnownUnit) -> Txn {
    let stopped = UnitRecord { desired: DesiredState::Loaded, ..known.record };
    update_unit(name, known, with_desired(stopped, DesiredState::Launched))
}

/// Has a unit started again on the machines where it does not run although it should.
pub fn revive_unit(name: &UnitName, known: KnownUnit) -> Txn {
    let record = UnitRecord { launch: Launch(known.record.launch.0 + 1), ..known.record };
    update_unit(name, known, record)
}

/// Removes a unit. The engine takes it off its machines.
pub fn destroy_unit(name: &UnitName, known: KnownUnit) -> Txn {
    let key = Key::Unit(name.clone());
    Txn { guards: vec![Guard::ModRevision(key.to_string(), known.mod_revision)], ops: vec![delete(&key)] }
}

fn body(file: &UnitFile) -> Op {
    put(&Key::Body(file.hash()), file.render().into_bytes(), None)
}

fn with_desired(record: UnitRecord, desired: DesiredState) -> UnitRecord {
    if desired != DesiredState::Launched || record.desired == DesiredState::Launched {
        return UnitRecord { desired, ..record };
    }
    // It was to be stopped in between, and a machine may not have seen that.
    let launch = Launch(record.launch.0 + 1);
    UnitRecord { desired, launch, anew: launch, ..record }
}

fn update_unit(name: &UnitName, known: KnownUnit, record: UnitRecord) -> Txn {
    let key = Key::Unit(name.clone());
    Txn {
        guards: vec![Guard::ModRevision(key.to_string(), known.mod_revision)],
        ops: vec![put(&key, json(&record), None)],
    }
}

/// Says that this machine is alive, as long as its lease lives. `read_at` is when the record that is there
/// was written; `None` if there is none.
pub fn announce_machine(
    id: MachineId,
    read_at: Option<Revision>,
    record: &MachineRecord,
    lease: LeaseId,
) -> Txn {
    let key = Key::Machine(id);
    Txn { guards: vec![unchanged(&key, read_at)], ops: vec![put(&key, json(record), Some(lease))] }
}

/// Holds if the key was last written at `read_at`, or does not exist if that is `None`.
pub fn unchanged(key: &Key, read_at: Option<Revision>) -> Guard {
    match read_at {
        Some(revision) => Guard::ModRevision(key.to_string(), revision),
        None => Guard::Missing(key.to_string()),
    }
}

/// Replaces the metadata set through the API; `None` for the revision when
/// there was none.
pub fn set_metadata(id: MachineId, read_at: Option<Revision>, record: &MetadataRecord) -> Txn {
    let key = Key::Metadata(id);
    Txn { guards: vec![unchanged(&key, read_at)], ops: vec![put(&key, json(record), None)] }
}

/// Keeps units away from a machine, or changes how.
pub fn cordon(id: MachineId, record: &CordonRecord) -> Txn {
    Txn { guards: Vec::new(), ops: vec![put(&Key::Cordon(id), json(record), None)] }
}

/// Gives units to a machine again.
pub fn uncordon(id: MachineId) -> Txn {
    Txn { guards: Vec::new(), ops: vec![delete(&Key::Cordon(id))] }
}

/// Publishes what changed on this machine: a state, or `None` for a unit that
/// is no longer here. `announced_at` is the revision of the machine's record, which serves as a fencing token.
pub fn report_states<'a>(
    id: MachineId,
    lease: LeaseId,
    announced_at: Option<Revision>,
    changes: impl IntoIterator<Item = (&'a UnitName, Option<&'a StateRecord>)>,
) -> Vec<Txn> {
    let ops: Vec<Op> = changes
        .into_iter()
        .map(|(name, state)| {
            let key = Key::State(name.clone(), id);
            match state {
                Some(state) => put(&key, json(state), Some(lease)),
                None => delete(&key),
            }
        })
        .collect();
    let batch =
        |ops: &[Op]| Txn { guards: vec![unchanged(&Key::Machine(id), announced_at)], ops: ops.to_vec() };
    ops.chunks(MAX_TXN_OPS).map(batch).collect()
}

/// Rewrites a machine's record unchanged, so that its reports and lock acquisitions that are still in transit fail.
pub fn fence_writes(record: Entry, lease: LeaseId) -> Txn {
    Txn {
        guards: vec![Guard::ModRevision(record.key.clone(), record.mod_revision)],
        ops: vec![Op::Put { key: record.key, value: record.value, lease: Some(lease) }],
    }
}

/// Tries to become the engine. It succeeds when no other one is, and lasts as
/// long as the lease.
pub fn campaign(record: &LeaderRecord, lease: LeaseId) -> Txn {
    let key = Key::Leader;
    Txn { guards: vec![Guard::Missing(key.to_string())], ops: vec![put(&key, json(record), Some(lease))] }
}

/// Ends the term that began at this revision. That engine's writes fail from then on.
pub fn depose(term: Revision) -> Txn {
    Txn {
        guards: vec![Guard::CreateRevision(Key::Leader.to_string(), term)],
        ops: vec![delete(&Key::Leader)],
    }
}

impl Guard {
    /// The guard that a key is as it was read.
    pub fn unchanged(key: &str, entry: Option<&crate::registry::Entry>) -> Self {
        entry.map_or(Self::Missing(key.into()), |entry| Self::ModRevision(key.into(), entry.mod_revision))
    }
}
