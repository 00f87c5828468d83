//! The layout of the registry: which key holds what, as types and as text.
//!
//! | key under `/proa/fleet/`     | value                     | lease          | written by |
//! |------------------------------|---------------------------|----------------|------------|
//! | `bodies/<sha1>`              | text of the unit file     | -              | API        |
//! | `units/<unit>`               | [`UnitRecord`]            | -              | API        |
//! | `schedule/<machine>/<unit>`  | [`ScheduleRecord`]        | -              | engine     |
//! | `machines/<machine>`         | [`MachineRecord`]         | the machine's  | agent      |
//! | `metadata/<machine>`         | [`MetadataRecord`]        | -              | API        |
//! | `cordons/<machine>`          | [`CordonRecord`]          | -              | API        |
//! | `states/<unit>/<machine>`    | [`StateRecord`]           | the machine's  | agent      |
//! | `pending/<unit>`             | [`PendingRecord`]         | the engine's   | engine     |
//! | `engine/leader`              | [`LeaderRecord`]          | the engine's   | engine     |
//!
//! [`crate::service::records`] lists the other keys.
//!
//! An agent needs one watch, on `schedule/<its own id>/`: what it has to run is
//! there with the hash of the body, global units included. Bodies are addressed
//! by their content, so each is fetched once and can never be stale.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use proa_base::{cluster_version::ClusterVersion, ids::MachineId};
use serde::{Deserialize, Serialize};

use crate::service::is_default;
use crate::service::records::CatalogKey;
use crate::service::spec::Resources;
use crate::suspicion::Votes;
use crate::unit_file::{BadUnitHash, UnitHash};
use crate::unit_name::{BadUnitName, UnitName};

/// What every key of the registry starts with.
pub const PREFIX: &str = "/proa/fleet/";

/// A revision of the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Revision(pub i64);

/// A lease of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseId(pub i64);

/// A point in time in milliseconds.
///
/// In records: since 1970 (UTC). For the engine: of any one clock that never
/// goes back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Millis(pub u64);

/// What the cluster is asked to do with a unit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DesiredState {
    /// Known, and on no machine.
    #[default]
    Inactive,
    /// On a machine, known to systemd there, not started by us.
    Loaded,
    /// On a machine and started.
    Launched,
}

impl DesiredState {
    /// The word of the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Inactive => "inactive",
            Self::Loaded => "loaded",
            Self::Launched => "launched",
        }
    }
}

/// A text that is no desired state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid value {0:?} for desiredState; expected inactive, loaded or launched")]
pub struct BadDesiredState(pub String);

impl FromStr for DesiredState {
    type Err = BadDesiredState;

    fn from_str(text: &str) -> Result<Self, BadDesiredState> {
        let all = [Self::Inactive, Self::Loaded, Self::Launched];
        let found = all.into_iter().find(|state| state.as_str() == text);
        found.ok_or_else(|| BadDesiredState(text.to_owned()))
    }
}

impl fmt::Display for DesiredState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Counts how often a unit was asked to launch: each time its desired state
/// becomes `launched`, each time it gets another file then, and each time it is
/// asked to start although it should run, and does not.
///
/// An agent starts a unit once for each (hash, launch), so that a unit which
/// failed, finished or was stopped by hand is not started in a loop. No name has a
/// number twice: that of a unit which was destroyed is below the revision at which it
/// is created again, and there the count goes on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Launch(pub u64);

/// A unit as its users want it. The name is the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UnitRecord {
    /// The body under `bodies/`.
    pub hash: UnitHash,
    /// What is to be done with it.
    pub desired: DesiredState,
    /// How often a launch was asked for.
    #[serde(default)]
    pub launch: Launch,
    /// What runs since an earlier launch than this one is to be stopped and started anew.
    #[serde(default)]
    pub anew: Launch,
}

/// A unit that one machine has to run. Machine and unit are the key.
///
/// `desired` is [`DesiredState::Loaded`] or [`DesiredState::Launched`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ScheduleRecord {
    /// The body under `bodies/`.
    pub hash: UnitHash,
    /// What is to be done with it.
    pub desired: DesiredState,
    /// How often a launch was asked for.
    #[serde(default)]
    pub launch: Launch,
    /// What runs since an earlier launch than this one is to be stopped and started anew.
    #[serde(default)]
    pub anew: Launch,
}

impl From<UnitRecord> for ScheduleRecord {
    fn from(unit: UnitRecord) -> Self {
        let UnitRecord { hash, desired, launch, anew } = unit;
        Self { hash, desired, launch, anew }
    }
}

/// A machine that is alive: the record lives as long as the lease it is under.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MachineRecord {
    /// Address the machine is known by.
    #[serde(default, rename = "primaryIP", skip_serializing_if = "Option::is_none")]
    pub primary_ip: Option<IpAddr>,
    /// What it was configured with.
    #[serde(default)]
    pub metadata: BTreeMap<String, String>,
    /// `host:port` of its API, where other machines fetch journals and status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api: Option<String>,
    /// Version of the agent.
    #[serde(default)]
    pub version: String,
    /// Made at random for each boot: what a copy of the machine's disk does not have.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub boot: String,
    /// Present while the machine cannot run units.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub degraded: Option<Degradation>,
    /// The properties that replicas are placed by.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<Host>,
    /// Present for a while after an unplanned reboot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Recovery>,
    /// The machines that it cannot reach.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unreachable: Votes,
}

/// The time since a machine came back from an unplanned reboot, by its own clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Recovery {
    /// The leases of machines that failed together with it may not have expired yet.
    Early,
    /// Those leases have expired, but the boot grace period has not.
    Late,
}

/// The engine's knowledge about a unit that the unit's own keys do not tell. A unit that runs where it should
/// has no such record. With it, a query about one unit needs neither the whole schedule nor a plan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PendingRecord {
    /// The IDs of machines that have the unit and report no state for it. Readers check them against the schedule.
    #[serde(skip_serializing_if = "is_default")]
    pub machines: Vec<String>,
    /// The reason why the unit is not where it should be.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: String,
}

/// The properties of a machine that the placement of replicas depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Host {
    /// The host name.
    pub name: String,
    /// The total CPU and memory.
    pub capacity: Resources,
    /// Always true. An engine of version 0.2 ignores the disks of a machine without it.
    #[serde(skip_serializing_if = "is_default")]
    pub volumes: bool,
}

/// Why a machine takes no units, in its own judgement: see [`crate::health`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Degradation {
    /// The fault, for users.
    pub reason: String,
    /// Units that are scheduled there and could not start. The engine moves them if it can.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub returned: BTreeSet<String>,
}

impl MachineRecord {
    /// Whether its release can share a cluster with this one.
    pub fn is_supported(&self) -> bool {
        ClusterVersion::of_record(&self.version) >= ClusterVersion::OLDEST
    }

    /// Whether `other`, which has the same id and lives, is another machine than this one.
    ///
    /// One whose fleetd was started anew has the boot of before, one that has restarted its address.
    pub fn is_twin(&self, other: &Self) -> bool {
        let is_same_boot = !self.boot.is_empty() && self.boot == other.boot;
        !is_same_boot && self.primary_ip != other.primary_ip
    }
}

/// Metadata set through the API. It wins over what the machine was configured
/// with; `null` takes a key away.
pub type MetadataRecord = BTreeMap<String, Option<String>>;

/// A machine that is given no more units. Machine is the key.
///
/// The record outlives the machine's: one that reboots comes back cordoned.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CordonRecord {
    /// Whether the units that are there leave, too.
    #[serde(default)]
    pub drain: bool,
    /// For whoever wonders, in words.
    #[serde(default)]
    pub reason: String,
    /// The program that put it here and takes it away again; empty for a person.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub by: String,
    /// Whether a person's cordon without `drain` was here before, and comes back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep: bool,
    /// The units that leave even without `drain`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub evict: BTreeSet<UnitName>,
}

/// What systemd says about a unit on one machine. Unit and machine are the key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateRecord {
    /// systemd's LoadState.
    pub load: String,
    /// systemd's ActiveState.
    pub active: String,
    /// systemd's SubState.
    pub sub: String,
    /// Hash of the file that is loaded, or of the one that was refused.
    pub hash: UnitHash,
    /// What the agent has reached: `launched` once it has asked systemd to start
    /// this hash, `loaded` before; what became of the start is in `active` and `problem`.
    pub reached: DesiredState,
    /// The last launch for which a start was issued; 0 for none.
    #[serde(default)]
    pub launch: Launch,
    /// When the states above became what they are, since 1970.
    pub since: Millis,
    /// Why the agent cannot bring the unit to what is wanted, in words for whoever waits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The rest of the state.
    #[serde(default, skip_serializing_if = "is_default")]
    pub detail: Detail,
}

/// The part of a unit's state that systemd's three state words do not tell.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Detail {
    /// The number of automatic restarts.
    #[serde(skip_serializing_if = "is_default")]
    pub restarts: u32,
    /// The status text of `fleet-container`.
    #[serde(skip_serializing_if = "is_default")]
    pub status: String,
    /// The result of the replica's readiness check, if it has one.
    #[serde(skip_serializing_if = "is_default")]
    pub readiness: Option<bool>,
    /// The `VOLUME`s of the image that the unit has pulled.
    #[serde(skip_serializing_if = "is_default")]
    pub image_volumes: Option<Vec<String>>,
    /// The latest request that the agent has seen, if the unit neither runs nor has a queued job.
    #[serde(skip_serializing_if = "is_default")]
    pub idle: Option<Launch>,
    /// The last run of a persistent timer, or else its first start.
    #[serde(skip_serializing_if = "is_default")]
    pub last_run: Option<Millis>,
}

/// The engine that decides: the record lives as long as the lease it is under.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderRecord {
    /// The machine it runs on.
    pub machine: MachineId,
    /// Its version.
    #[serde(default)]
    pub version: String,
    /// Always true. An engine of version 0.2 replaces a leader that lacks any of these three.
    #[serde(default)]
    pub services: bool,
    /// Always true.
    #[serde(default)]
    pub pending: bool,
    /// Always true.
    #[serde(default)]
    pub stateful: bool,
}

/// A key of the registry. Its `Display` is the key's text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// `bodies/<sha1>`.
    Body(UnitHash),
    /// `units/<unit>`.
    Unit(UnitName),
    /// `schedule/<machine>/<unit>`.
    Schedule(MachineId, UnitName),
    /// `machines/<machine>`.
    Machine(MachineId),
    /// `metadata/<machine>`.
    Metadata(MachineId),
    /// `cordons/<machine>`.
    Cordon(MachineId),
    /// `states/<unit>/<machine>`.
    State(UnitName, MachineId),
    /// `pending/<unit>`.
    Pending(UnitName),
    /// `engine/leader`.
    Leader,
    /// A key of [`crate::service::records`].
    Catalog(CatalogKey),
}

/// Why a text is no key of the registry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadKey {
    /// Not one of the shapes in the table of this module.
    #[error("not a key of this registry")]
    Shape,
    /// The unit in it is none.
    #[error(transparent)]
    Unit(#[from] BadUnitName),
    /// The machine in it is none.
    #[error(transparent)]
    Machine(#[from] proa_base::ids::BadMachineId),
    /// The hash in it is none.
    #[error(transparent)]
    Hash(#[from] BadUnitHash),
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Body(hash) => write!(f, "{PREFIX}bodies/{hash}"),
            Self::Unit(name) => write!(f, "{PREFIX}units/{name}"),
            Self::Schedule(machine, name) => write!(f, "{PREFIX}schedule/{machine}/{name}"),
            Self::Machine(machine) => write!(f, "{PREFIX}machines/{machine}"),
            Self::Metadata(machine) => write!(f, "{PREFIX}metadata/{machine}"),
            Self::Cordon(machine) => write!(f, "{PREFIX}cordons/{machine}"),
            Self::State(name, machine) => write!(f, "{PREFIX}states/{name}/{machine}"),
            Self::Pending(name) => write!(f, "{PREFIX}pending/{name}"),
            Self::Leader => write!(f, "{PREFIX}engine/leader"),
            Self::Catalog(key) => write!(f, "{PREFIX}{key}"),
        }
    }
}

impl FromStr for Key {
    type Err = BadKey;

    fn from_str(text: &str) -> Result<Self, BadKey> {
        let inner = text.strip_prefix(PREFIX).ok_or(BadKey::Shape)?;
        let parts: Vec<&str> = inner.split('/').collect();
        Ok(match parts.as_slice() {
            ["bodies", hash] => Self::Body(hash.parse()?),
            ["units", name] => Self::Unit(name.parse()?),
            ["schedule", machine, name] => Self::Schedule(machine.parse()?, name.parse()?),
            ["machines", machine] => Self::Machine(machine.parse()?),
            ["metadata", machine] => Self::Metadata(machine.parse()?),
            ["cordons", machine] => Self::Cordon(machine.parse()?),
            ["states", name, machine] => Self::State(name.parse()?, machine.parse()?),
            ["pending", name] => Self::Pending(name.parse()?),
            ["engine", "leader"] => Self::Leader,
            parts => Self::Catalog(CatalogKey::parse(parts).ok_or(BadKey::Shape)?),
        })
    }
}

/// What an agent watches and reads: all that one machine has to run.
pub fn schedule_prefix(machine: MachineId) -> String {
    format!("{PREFIX}schedule/{machine}/")
}

/// What every machine that is alive is found under.
pub fn machines_prefix() -> String {
    format!("{PREFIX}machines/")
}

/// What the states of one unit are found under.
pub fn states_prefix(name: &UnitName) -> String {
    format!("{PREFIX}states/{name}/")
}

/// One key with its value, as the store returned it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key; anything that is not UTF-8 is garbage to this registry, convert
    /// it lossily.
    pub key: String,
    /// The value.
    pub value: Vec<u8>,
    /// Revision at which the key appeared.
    pub create_revision: Revision,
    /// Revision of the last write.
    pub mod_revision: Revision,
}

/// One change, as a watch reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The key has a new value.
    Put(Entry),
    /// The key is gone.
    Delete {
        /// The key.
        key: String,
    },
}

impl Event {
    /// The key that has changed.
    pub fn key(&self) -> &str {
        match self {
            Self::Put(Entry { key, .. }) | Self::Delete { key } => key,
        }
    }
}
