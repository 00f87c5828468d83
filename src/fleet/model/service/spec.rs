//! The definition of a service, as a client submits it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer, Serialize};

use super::container::{Confidential, Container, Mount};
use super::{backup::Policy, name::Name, network::Network, store_prefixes::Prefix};

/// The services of one Compose project or unit file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stack {
    /// The project name, or the unit file's name without its suffix.
    pub name: Name,
    /// The services by their cluster-wide names: `shop-web` for `web` in the project `shop`.
    pub services: BTreeMap<Name, Definition>,
}

/// One service of a [`Stack`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    /// The replica count. `None` keeps the current count, or is 1 for a new service.
    pub replicas: Option<u32>,
    /// The part that viewers can read.
    pub spec: Spec,
    /// The part that is stored encrypted.
    #[serde(default)]
    pub confidential: Confidential,
    /// The settings for scheduled backups.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub backup: Policy,
    /// The schedule of its automatic image updates.
    #[serde(default, rename = "autoUpdate", skip_serializing_if = "super::is_default")]
    pub auto_update: Option<String>,
}

/// The public part of one version of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Spec {
    /// The program that each replica runs.
    #[serde(deserialize_with = "unwrap_workload")]
    pub workload: Workload,
    /// Runs one replica on every eligible machine, whatever the replica count.
    pub global: bool,
    /// A replica is ready once it has exited with status 0, and does not run again for this version.
    pub job: bool,
    /// A machine that loses contact with the store kills its replicas before others replace them.
    pub at_most_once: bool,
    /// The time for which a replica waits for its machine to return before it is replaced.
    #[serde(skip_serializing_if = "super::is_default")]
    pub failover_delay_ms: u64,
    /// Each replica has its own volumes, machine and name; see [`super::stateful`].
    #[serde(skip_serializing_if = "super::is_default")]
    pub stateful: bool,
    /// Restrictions on the choice of machines.
    pub placement: Placement,
    /// Parameters of a rolling update to this version.
    pub update: UpdatePolicy,
    /// Parameters of a rollback from this version, if they differ.
    pub rollback: Option<UpdatePolicy>,
    /// Local data that pins the service to one machine.
    pub volumes: BTreeSet<Volume>,
    /// Its replicas may write to those volumes at the same time, because its file asks for several or for start-first.
    #[serde(skip_serializing_if = "super::is_default")]
    pub shares_volumes: bool,
    /// Services that must reach a condition before a deployment of this one begins.
    pub depends_on: BTreeMap<Name, Condition>,
    /// Secrets of `fleetctl secret set` that the replicas receive.
    pub secrets: BTreeSet<Name>,
    /// Networks, DNS names and published ports.
    pub network: Network,
    /// The keys of the store that only its stack may use.
    #[serde(skip_serializing_if = "super::is_default")]
    pub store_prefixes: BTreeSet<Prefix>,
    /// The cron expression of a job that runs at those times instead of once.
    #[serde(skip_serializing_if = "super::is_default")]
    pub schedule: Option<String>,
    /// It is the job of one `fleetctl run`; see [`super::one_off`].
    #[serde(skip_serializing_if = "super::is_default")]
    pub one_off: bool,
}

impl Spec {
    /// Whether its replicas never move to another machine by themselves.
    pub(super) fn is_bound(&self) -> bool {
        self.global || !self.volumes.is_empty()
    }

    /// Whether a replica's replacement may start on another machine while that still runs.
    pub(super) fn may_overlap(&self) -> bool {
        !(self.is_bound() || self.stateful || self.at_most_once || self.job)
    }

    /// The mounts of its container.
    pub fn mounts(&self) -> &[Mount] {
        match &self.workload {
            Workload::Container(container) => &container.mounts,
            Workload::Unit(_) => &[],
        }
    }
}

/// Reads a workload, also one that version 0.2 has wrapped in the name of a feature.
fn unwrap_workload<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Workload, D::Error> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    enum Stored {
        Container(Box<Container>),
        Unit(String),
        Stateful(Workload),
        Routed(Workload),
        Reserving(Workload),
        Triggered(Workload),
    }
    Ok(match Stored::deserialize(deserializer)? {
        Stored::Container(container) => Workload::Container(container),
        Stored::Unit(text) => Workload::Unit(text),
        Stored::Stateful(workload)
        | Stored::Routed(workload)
        | Stored::Reserving(workload)
        | Stored::Triggered(workload) => workload,
    })
}

/// The program that a replica runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Workload {
    /// A container that `fleet-container` supervises.
    Container(Box<Container>),
    /// The text of a `.service` or `.container` file.
    Unit(String),
}

impl Default for Workload {
    fn default() -> Self {
        Self::Container(Box::default())
    }
}

/// A named volume or a data directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Volume {
    /// podman's name of the volume, or a normalized absolute path on the machine.
    pub source: String,
    /// Whether this service only reads it.
    pub read_only: bool,
    /// Whether it belongs to the stack, so that `down --volumes` deletes its data.
    pub owned: bool,
}

/// The state that a dependency must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Condition {
    /// One of its replicas is running.
    Started,
    /// Its deployment is complete: its replicas are healthy or, for a job, have succeeded.
    Ready,
}

/// Restrictions on the machines that run a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Placement {
    /// Conditions that a machine must all meet.
    pub constraints: Vec<Constraint>,
    /// Metadata keys, such as a zone, over whose values the replicas are spread first.
    pub spread: Vec<String>,
    /// The maximum number of replicas on one machine. 1 for a service that binds a host's port itself.
    pub max_per_machine: Option<u32>,
    /// The reservation of each replica.
    pub reserve: Resources,
}

/// An amount of CPU and memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Resources {
    /// Thousandths of a CPU.
    pub cpu_millis: u64,
    /// Memory in bytes.
    pub memory_bytes: u64,
}

/// A condition on one attribute of a machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Constraint {
    /// The attribute to compare.
    pub attribute: Attribute,
    /// The attribute must have one of these values.
    pub values: Vec<String>,
    /// Inverts the condition.
    pub negated: bool,
}

/// An attribute of a machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Attribute {
    /// The machine ID, or a prefix of it.
    Id,
    /// The host name.
    Hostname,
    /// The metadata value of this key.
    Metadata(String),
    /// The units that are scheduled on the machine. The values are glob patterns.
    Unit,
}

/// Parameters of a rolling update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UpdatePolicy {
    /// The number of replicas that are replaced at a time; 0 for all.
    pub parallelism: u32,
    /// The pause between two replacements.
    pub delay_ms: u64,
    /// The time for which a new replica must stay healthy.
    pub monitor_ms: u64,
    /// The time within which a new replica must become healthy, once its image is present.
    pub timeout_ms: u64,
    /// Stops an old replica before its replacement starts. Implied by a volume with one writer.
    pub stop_first: bool,
    /// The reaction to a failed replica.
    pub on_failure: FailureAction,
}

impl Default for UpdatePolicy {
    fn default() -> Self {
        Self {
            parallelism: 1,
            delay_ms: 0,
            monitor_ms: 5_000,
            timeout_ms: 300_000,
            stop_first: false,
            on_failure: FailureAction::Rollback,
        }
    }
}

/// The reaction to a replica that fails during an update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum FailureAction {
    /// Returns all replicas to the last good version.
    Rollback,
    /// Replaces no further replicas.
    Pause,
}
