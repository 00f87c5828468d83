//! The registry records of services, volumes, secrets, locks and timers.
//!
//! | key under `/proa/fleet/` | value | written by |
//! |---|---|---|
//! | `services/<service>` | [`ServiceRecord`] | API and engine |
//! | `versions/<service>/<number>` | [`Version`] | API and engine |
//! | `releases/<stack>/<number>` | [`super::release::Release`] | API, engine and `proad worker` |
//! | `replicas/<service>/<number>` | [`Replica`] | engine |
//! | `volumes/<id>` | [`VolumeRecord`] | engine and API |
//! | `disks/<machine>` | [`proa_volume_model::disk::Disk`] | `proad worker`, engine and API |
//! | `volume-work/<number>` | [`proa_volume_model::operation::Operation`] | API and engine |
//! | `volume-work/survey` | [`proa_volume_model::disk::Survey`] | engine |
//! | `secrets/<name>` | [`SecretRecord`] | API |
//! | `envelopes/<id>` | the encrypted key of one secret value | API |
//! | `grants/<pattern>` | [`super::tenancy::grants::Grant`] | API |
//! | `names/<kind>/<name>` | [`super::tenancy::names::Claim`] | API |
//! | `orders/<secret>` | [`super::certificates::Order`] | netd |
//! | `locks/<name>` | the holder, under its machine's lease | agent |
//! | `timers/<unit>` | the time of the last run | engine |
//! | `store-prefixes` | [`super::store_prefixes::Owners`] | engine |
//! | `submissions` | unused; its revision serializes deploys and decisions about volumes | API and engine |

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use proa_base::{ids::MachineId, projects::Pattern};
use serde::{Deserialize, Serialize};

use super::tenancy::names::Kind;
use super::{certificates::Certificate, is_default, name::Name, network::Network, spec::Spec, spec::Volume};
use crate::registry::Key;
use crate::unit_name::UnitName;

/// The random ID of an encrypted value. A value never changes.
pub type SecretId = Name;

/// A key in the table of this module.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum CatalogKey {
    Service(Name),
    Version(Name, u32),
    Release(Name, u32),
    Replica(Name, u32),
    Volume(String),
    Disk(MachineId),
    Operation(u64),
    Survey,
    Secret(Name),
    Envelope(SecretId),
    Grant(Pattern),
    Name(Kind, Name),
    Order(Name),
    Lock(String),
    Timer(UnitName),
    Submissions,
    StorePrefixes,
}

impl CatalogKey {
    pub(crate) fn parse(parts: &[&str]) -> Option<Self> {
        Some(match parts {
            ["services", name] => Self::Service(name.parse().ok()?),
            ["versions", name, number] => Self::Version(name.parse().ok()?, number.parse().ok()?),
            ["releases", name, number] => Self::Release(name.parse().ok()?, number.parse().ok()?),
            ["replicas", name, number] => Self::Replica(name.parse().ok()?, number.parse().ok()?),
            ["volumes", id @ ..] => Self::Volume(id.join("/")),
            ["disks", machine] => Self::Disk(machine.parse().ok()?),
            ["volume-work", "survey"] => Self::Survey,
            ["volume-work", id] => Self::Operation(id.parse().ok()?),
            ["secrets", name] => Self::Secret(name.parse().ok()?),
            ["envelopes", id] => Self::Envelope(id.parse().ok()?),
            ["grants", pattern] => Self::Grant(pattern.parse().ok()?),
            ["names", kind, name] => Self::Name(Kind::parse(kind)?, name.parse().ok()?),
            ["orders", name] => Self::Order(name.parse().ok()?),
            ["locks", name @ ..] => Self::Lock(name.join("/")),
            ["timers", unit] => Self::Timer(unit.parse().ok()?),
            ["submissions"] => Self::Submissions,
            ["store-prefixes"] => Self::StorePrefixes,
            _ => return None,
        })
    }
}

impl fmt::Display for CatalogKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Service(name) => write!(f, "services/{name}"),
            Self::Version(name, number) => write!(f, "versions/{name}/{number}"),
            Self::Release(name, number) => write!(f, "releases/{name}/{number}"),
            Self::Replica(name, number) => write!(f, "replicas/{name}/{number}"),
            Self::Volume(id) => write!(f, "volumes/{id}"),
            Self::Disk(machine) => write!(f, "disks/{machine}"),
            Self::Operation(id) => write!(f, "volume-work/{id}"),
            Self::Survey => f.write_str("volume-work/survey"),
            Self::Secret(name) => write!(f, "secrets/{name}"),
            Self::Envelope(id) => write!(f, "envelopes/{id}"),
            Self::Grant(pattern) => write!(f, "grants/{pattern}"),
            Self::Name(kind, name) => write!(f, "names/{}/{name}", kind.as_str()),
            Self::Order(name) => write!(f, "orders/{name}"),
            Self::Lock(name) => write!(f, "locks/{name}"),
            Self::Timer(unit) => write!(f, "timers/{unit}"),
            Self::Submissions => f.write_str("submissions"),
            Self::StorePrefixes => f.write_str("store-prefixes"),
        }
    }
}

impl From<CatalogKey> for Key {
    fn from(key: CatalogKey) -> Self {
        Self::Catalog(key)
    }
}

/// A service's desired state and the progress of its deployment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceRecord {
    /// The stack that it belongs to.
    pub stack: Name,
    /// The replica count, unless the service is global.
    pub replicas: u32,
    /// Whether the service is global, for the network daemon. Stored records may lack it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub global: Option<bool>,
    /// The version that all replicas should run.
    pub target: u32,
    /// The last version whose deployment completed.
    pub stable: Option<u32>,
    /// The stable version before that.
    pub previous: Option<u32>,
    /// The highest version number so far.
    pub last_version: u32,
    /// The highest instance number so far.
    pub last_instance: u32,
    /// The secrets of the last deployment attempt. A value that failed is not tried again.
    #[serde(default, skip_serializing_if = "is_default")]
    pub attempted_secrets: BTreeMap<Name, SecretId>,
    /// The failure of the last deployment.
    #[serde(default, skip_serializing_if = "is_default")]
    pub failure: Option<Failure>,
    /// The obstacle that keeps the planner from its next step.
    #[serde(default, skip_serializing_if = "is_default")]
    pub waiting: Option<Waiting>,
    /// The dependencies that `fleetctl up --no-deps` left out, each with the version that does not wait for it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub skipped_dependencies: BTreeMap<Name, u32>,
    /// Set by `fleetctl down`. The record is deleted after the last replica has stopped.
    #[serde(default, skip_serializing_if = "is_default")]
    pub removing: bool,
    /// A copy of the target version's network configuration, for the network daemon.
    #[serde(default)]
    pub network: Network,
    /// The settings for scheduled backups.
    #[serde(default, skip_serializing_if = "is_default")]
    pub backup: super::backup::Policy,
    /// The replica count from before `fleetctl stop`, which has set `replicas` to 0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stopped: Option<u32>,
    /// The runs of a scheduled job.
    #[serde(default, skip_serializing_if = "is_default")]
    pub runs: Option<super::schedule::Runs>,
    /// Whether its versions outlast its removal, because a rollback may bring it back.
    #[serde(default, skip_serializing_if = "is_default")]
    pub keeps_versions: bool,
    /// The version of a job that counts as completed without a run, because a rollback has returned to it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub skipped_run: Option<u32>,
    /// The checks for a new image.
    #[serde(default, skip_serializing_if = "is_default")]
    pub auto_update: Option<super::auto_update::AutoUpdate>,
    /// The latest instance numbers that were stopped while their machines may not have heard it. The network daemon
    /// gives them no traffic, whatever their own records say.
    #[serde(default, skip_serializing_if = "is_default")]
    pub replaced: BTreeSet<u32>,
}

impl ServiceRecord {
    /// The record of a service that does not exist yet. Its numbers continue after the versions that were kept.
    pub(crate) fn new(catalog: &super::catalog::Catalog, stack: &Name, name: &Name) -> Self {
        Self {
            stack: stack.clone(),
            replicas: 1,
            global: None,
            target: 0,
            stable: None,
            previous: None,
            last_version: catalog.versions_of(name).next_back().map_or(0, |it| it.0),
            last_instance: 0,
            attempted_secrets: BTreeMap::new(),
            failure: None,
            waiting: None,
            skipped_dependencies: BTreeMap::new(),
            removing: false,
            network: Default::default(),
            backup: Default::default(),
            stopped: None,
            runs: None,
            keeps_versions: false,
            skipped_run: None,
            auto_update: None,
            replaced: BTreeSet::new(),
        }
    }

    /// Makes the stable version the target again. Secrets that have changed since then are deployed next.
    pub(crate) fn cancel(&mut self, stable: u32, version: &Version) {
        self.target = stable;
        self.network = version.spec.network.clone();
        self.attempted_secrets.clone_from(&version.secrets);
    }

    /// Makes `version` the target under a new number, and returns that number.
    pub(crate) fn deploy(&mut self, version: &Version) -> u32 {
        self.last_version += 1;
        self.target = self.last_version;
        self.network = version.spec.network.clone();
        self.global = Some(version.spec.global);
        (self.failure, self.waiting) = (None, None);
        self.target
    }

    /// Whether it should have no replica, because it is stopped or is a scheduled job between two runs.
    pub fn is_idle(&self, target: &Spec) -> bool {
        self.stopped.is_some()
            || (target.schedule.is_some() && !self.runs.as_ref().is_some_and(|it| it.is_active))
    }

    /// Whether the target version has yet to be deployed completely.
    pub fn is_deploying(&self) -> bool {
        self.stable != Some(self.target)
    }
}

/// The reason why a service makes no progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Waiting {
    /// This service of `depends_on` is not ready.
    Dependency(Name),
    /// No machine can run a replica, for this reason.
    Placement(String),
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dependency(name) => write!(f, "its dependency {name} is not ready"),
            Self::Placement(reason) => f.write_str(reason),
        }
    }
}

/// A failed deployment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Failure {
    /// The version that failed.
    pub version: u32,
    /// The cause, for users.
    pub reason: String,
    /// The failed replica's unit and machine ID. The journal there outlives the unit.
    pub replica: Option<(UnitName, String)>,
    /// Whether the version has run with a writable volume.
    pub wrote_data: bool,
}

/// One version of a service. Only what the first pull tells about its image is added later.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Version {
    /// The public part of its definition.
    pub spec: Spec,
    /// The encrypted part, unless that is empty.
    pub confidential: Option<SecretId>,
    /// The values of `spec.secrets`.
    pub secrets: BTreeMap<Name, SecretId>,
    /// The image reference that the first pull resolved.
    pub image: Option<String>,
    /// The paths that the image declares with `VOLUME`. `spec` mounts those that are kept.
    #[serde(default, skip_serializing_if = "is_default")]
    pub image_volumes: Vec<String>,
    /// Whether a pull has reported them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub inspected: bool,
    /// Whether only a registry may resolve its tag, as after `up --pull`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub must_pull: bool,
    /// Whether a deployer has submitted it; see [`super::container::Instance::confined`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub confined: bool,
    /// The cause of the version.
    pub cause: Cause,
    /// The version that `fleetctl restart` has copied.
    #[serde(default, skip_serializing_if = "is_default")]
    pub restart_of: Option<u32>,
    /// A store revision that the versions of one command have in common.
    pub submission: i64,
}

impl Version {
    /// Whether both run the same image with the same settings. The values of named secrets do not count.
    pub fn has_definition_of(&self, other: &Self) -> bool {
        (&self.spec, &self.confidential, &self.image) == (&other.spec, &other.confidential, &other.image)
    }
}

/// The cause of a new version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Cause {
    /// `fleetctl up`.
    #[default]
    Up,
    /// A check for a new image. The version is discarded if the digest is the same.
    Pull,
    /// A changed secret.
    Secret,
    /// `fleetctl rollback` to this version.
    Rollback(u32),
}

/// One replica. It never changes its machine or version; another replica replaces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Replica {
    /// Its version.
    pub version: u32,
    /// Its position, which it shares with the replica that it replaces.
    pub slot: u32,
    /// Its machine.
    pub machine: MachineId,
    /// Its progress.
    pub phase: Phase,
    /// It starts only after its predecessor has stopped.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stop_first: bool,
    /// It or its predecessor has been a running process, so an exit with status 0 is a failure too.
    #[serde(default, skip_serializing_if = "is_default")]
    pub must_run: bool,
}

/// The phases of a replica, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Phase {
    /// Its machine pulls the image. The workload has not been started.
    Preparing,
    /// It has been started, but has not been healthy for long enough.
    Starting,
    /// It has been healthy for the monitoring period.
    Running,
    /// It has exited with status 0, and does not run again.
    Completed,
    /// It is deleted once its machine confirms the stop.
    Stopping,
}

/// The unit of a replica.
pub fn unit_name(service: &Name, instance: u32) -> UnitName {
    format!("{service}@{instance}.service").parse().expect("a name is valid in a unit name")
}

/// The service and instance number that a unit would have as a replica: the inverse of [`unit_name`].
pub fn replica_key(unit: &UnitName) -> Option<(Name, u32)> {
    let (service, instance) = unit.as_str().strip_suffix(".service")?.split_once('@')?;
    let number = instance.parse().ok().filter(|_| !instance.starts_with('0'))?;
    Some((service.parse().ok()?, number))
}

/// The location of a volume's data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeRecord {
    /// The machine that has the data.
    pub machine: MachineId,
    /// The stack that first used it; `None` for the pin of a plain unit.
    pub stack: Option<Name>,
    /// The volume's name or path, or the unit's name.
    pub source: String,
    /// Whether `down --volumes` deletes the data.
    pub owned: bool,
    /// It is one machine's copy of a global service's volume, and pins nothing.
    #[serde(default, skip_serializing_if = "is_default")]
    pub per_machine: bool,
    /// Its deletion has been requested.
    #[serde(default, skip_serializing_if = "is_default")]
    pub deleting: bool,
    /// For a relative directory, a hash of its use, by which a renamed project is recognized.
    #[serde(default, skip_serializing_if = "is_default")]
    pub purpose: Option<String>,
}

impl VolumeRecord {
    pub(crate) fn new(machine: MachineId, stack: &Name, volume: &Volume) -> Self {
        let (stack, source) = (Some(stack.clone()), volume.source.clone());
        Self {
            machine,
            stack,
            source,
            owned: volume.owned,
            per_machine: false,
            deleting: false,
            purpose: None,
        }
    }
}

/// The current value of a named secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SecretRecord {
    /// The encrypted value.
    pub id: SecretId,
    /// The time when it was set.
    pub updated_unix_s: u64,
    /// The properties of the value, if it is a certificate for routes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub certificate: Option<Certificate>,
}

/// The start of the names of secrets that hold registry logins, which every machine receives.
pub const LOGIN_PREFIX: &str = "registry-login.";
