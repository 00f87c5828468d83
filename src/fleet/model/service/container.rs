//! The container of a replica, and the interface between fleetd and `fleet-container`.

use std::collections::BTreeMap;

pub use proa_base::secret::SecretBytes;
pub use proa_volume_model::seed::{Permissions, ShippedFile};
use proa_volume_model::source::{self, Backing};
use serde::{Deserialize, Serialize};

use super::{is_default, name::Name, network::Network, route_policy::Credentials};

/// The tmpfs directory in which fleetd writes each unit's secrets, as `UNIT/NAME`. Only root can enter it.
pub const SECRETS_DIRECTORY: &str = "/run/fleet/secrets";
/// The file among a unit's secrets that holds its [`Confidential`] as JSON. It is absent if that is empty.
pub const CONFIDENTIAL_FILE: &str = "_container";
/// The extension of a directory beside a unit file that takes the place of its [`SECRETS_DIRECTORY`], for a unit that
/// fleetd does not run.
pub const OWN_SECRETS_EXTENSION: &str = "secrets";
/// The limit for the environment and files of one service. Each version is stored whole.
pub const MAX_CONFIDENTIAL_BYTES: usize = proa_volume_model::seed::MAX_BYTES;

/// systemd status text of a replica whose container runs but has not been healthy yet.
pub const STATUS_STARTING: &str = "starting";
/// Status text of a replica that passes its health check.
pub const STATUS_HEALTHY: &str = "healthy";
/// Status text of a replica that has failed its health check `retries` times in a row.
pub const STATUS_UNHEALTHY: &str = "unhealthy";
/// End of the status text of a running replica that passes its readiness check. The agent reports it in a
/// separate field, because an earlier leader compares the whole text.
pub const STATUS_READY: &str = ", ready";
/// End of the status text of a running replica that does not pass its readiness check.
pub const STATUS_NOT_READY: &str = ", not ready";
/// Status text of a replica that is pulling its image.
pub const STATUS_PULLING: &str = "pulling";
/// Start of the status text after `fleet-container pull`. The image reference to run follows, and then
/// [`STATUS_VOLUMES`] if the image declares any.
pub const STATUS_PULLED: &str = "pulled ";
/// Start of the image's volumes as JSON. The agent removes this part, which an earlier leader would misread.
pub const STATUS_VOLUMES: &str = " with volumes ";
/// Start of the status text of a replica that cannot use its data or its network. The reason follows.
pub const STATUS_WAITING: &str = "waiting: ";

/// The public part of a container's configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Container {
    /// The image reference.
    pub image: String,
    /// The rule for contacting the registry.
    #[serde(skip_serializing_if = "is_default")]
    pub pull: PullPolicy,
    /// Further options of `podman run`, each of the form `--name` or `--name=value`.
    #[serde(skip_serializing_if = "is_default")]
    pub options: Vec<String>,
    /// Volumes, host paths, shipped files and secrets.
    #[serde(skip_serializing_if = "is_default")]
    pub mounts: Vec<Mount>,
    /// The restart policy, which systemd applies.
    #[serde(skip_serializing_if = "is_default")]
    pub restart: Restart,
    /// The time between the stop signal and SIGKILL; 10 s if absent.
    #[serde(skip_serializing_if = "is_default")]
    pub stop_timeout_ms: Option<u64>,
    /// The time after which a run of a job is stopped, and fails.
    #[serde(skip_serializing_if = "is_default")]
    pub time_limit_ms: Option<u64>,
    /// Whether [`Confidential::readiness`] is set.
    #[serde(skip_serializing_if = "is_default")]
    pub has_readiness_check: bool,
    /// Whether [`Confidential::pre_stop`] has a hook.
    #[serde(skip_serializing_if = "is_default")]
    pub has_pre_stop: bool,
    /// Whether one of its hooks is privileged. fleetd sets this.
    #[serde(skip_serializing_if = "is_default")]
    pub has_privileged_hook: bool,
    /// Whether it must open a published or routed port to be healthy, if it has no health check. A service that
    /// version 0.2 has deployed counts as healthy after a while even without one.
    #[serde(skip_serializing_if = "is_default")]
    pub requires_port: bool,
}

impl Container {
    /// Whether it writes to data on its machine, and so has one replica there.
    pub fn writes_data(&self) -> bool {
        self.mounts.iter().filter(|it| !it.options.iter().any(|it| it == "ro")).any(|mount| {
            match &mount.source {
                MountSource::Volume { create, .. } => Backing::of(create.as_deref()) != Backing::None,
                MountSource::Host { path, .. } => !source::is_system(path),
                MountSource::Shipped(_) | MountSource::Secret(..) => false,
            }
        })
    }
}

/// The rule for resolving an image's tag.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PullPolicy {
    /// Resolves the tag when the image reference changes.
    #[default]
    Missing,
    /// Resolves the tag at every `fleetctl up`.
    Always,
    /// Uses only images that are present on the machine.
    Never,
}

/// A restart policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Restart {
    /// The exits after which the container restarts.
    pub condition: RestartCondition,
    /// A fixed delay, in place of exponential backoff.
    pub delay_ms: Option<u64>,
    /// The maximum number of restarts within `window_ms`.
    pub max_attempts: Option<u32>,
    /// The period over which restarts are counted; unlimited if absent.
    pub window_ms: Option<u64>,
}

/// The exits after which a container restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RestartCondition {
    /// Every exit.
    Always,
    /// An exit with a status other than 0. After status 0, the replica counts as completed.
    #[default]
    OnFailure,
    /// None.
    Never,
}

/// A mount in a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// The thing to mount.
    pub source: MountSource,
    /// The absolute path in the container.
    pub target: String,
    /// podman's mount options, such as `ro`, `nocopy`, `rslave` or `subpath=DIR`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: Vec<String>,
}

impl Mount {
    /// The file to mount from a data directory, in place of the directory itself.
    pub fn data_file(&self) -> Option<&str> {
        let subpath = self.options.iter().find_map(|it| it.strip_prefix("subpath="));
        subpath.filter(|_| matches!(self.source, MountSource::Host { seed: Some(_), .. }))
    }
}

/// The source of a [`Mount`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum MountSource {
    /// A named volume.
    Volume {
        /// podman's name of the volume.
        name: String,
        /// Options of `podman volume create`. `None` for an external volume, which must exist.
        create: Option<Vec<String>>,
    },
    /// A path on the machine.
    Host {
        /// The absolute path.
        path: String,
        /// Creates a directory if the path does not exist.
        create: bool,
        /// A path in [`Confidential::files`] whose content is copied into the directory; see
        /// [`proa_volume_model::seed`].
        #[serde(default, skip_serializing_if = "is_default")]
        seed: Option<String>,
    },
    /// A file or directory in [`Confidential::files`], by its path there. It is kept in tmpfs.
    Shipped(String),
    /// A secret of `fleetctl secret set`.
    Secret(Name, Permissions),
}

/// The part of a container's configuration that may contain credentials. Commands and labels are here
/// because Compose files interpolate passwords into them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Confidential {
    /// Environment variables.
    pub environment: BTreeMap<String, String>,
    /// Container labels.
    pub labels: BTreeMap<String, String>,
    /// Replaces the image's entrypoint.
    pub entrypoint: Option<Vec<String>>,
    /// Replaces the image's command.
    pub command: Option<Vec<String>>,
    /// Overrides of the image's health check.
    pub health_check: HealthCheck,
    /// The check that decides whether the replica gets its service's traffic. It has no start period.
    #[serde(skip_serializing_if = "is_default")]
    pub readiness: Option<HealthCheck>,
    /// The hooks that run after each start of the container, before any check.
    #[serde(skip_serializing_if = "is_default")]
    pub post_start: Vec<Hook>,
    /// The hooks that run before each stop, while the replica still gets traffic.
    #[serde(skip_serializing_if = "is_default")]
    pub pre_stop: Vec<Hook>,
    /// The command whose output goes into each backup.
    #[serde(skip_serializing_if = "is_default")]
    pub dump_command: Option<Vec<String>>,
    /// The command that tests the restored data in a drill.
    #[serde(skip_serializing_if = "is_default")]
    pub verify_command: Option<Vec<String>>,
    /// The encrypted options of routes, by URL.
    #[serde(skip_serializing_if = "is_default")]
    pub routes: BTreeMap<String, Credentials>,
    /// Files from the client, by relative path.
    pub files: BTreeMap<String, ShippedFile>,
}

/// A command that runs in the container. An absent field has the container's value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Hook {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// `USER[:GROUP]`.
    pub user: Option<String>,
    /// Whether it has all capabilities.
    pub privileged: bool,
    /// The absolute path of its working directory.
    pub working_dir: Option<String>,
    /// Additional environment variables.
    pub environment: BTreeMap<String, String>,
}

/// A health check. An absent field has the image's value, or else Docker's default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HealthCheck {
    /// Docker's form: `NONE`, `CMD` with arguments, or `CMD-SHELL` with a command line.
    pub test: Option<Vec<String>>,
    /// The time between two checks.
    pub interval_ms: Option<u64>,
    /// The timeout of one check.
    pub timeout_ms: Option<u64>,
    /// The time after the start during which failures do not count.
    pub start_period_ms: Option<u64>,
    /// The time between two checks until the first success.
    pub start_interval_ms: Option<u64>,
    /// The number of consecutive failures that make the container unhealthy.
    pub retries: Option<u32>,
}

/// The public input of `fleet-container run`, which reads it from the replica's unit file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// The stack.
    pub stack: Name,
    /// The service's cluster-wide name.
    pub service: Name,
    /// The replica's position, from 1. A replacement has the slot of the replica that it replaces.
    pub slot: u32,
    /// Whether the container runs to completion.
    #[serde(default, skip_serializing_if = "is_default")]
    pub job: bool,
    /// Whether the default host name has the slot instead of the instance number. Some programs keep their data
    /// under that name, so it must not change for the units of earlier releases either.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stateful: bool,
    /// Whether a deployer has chosen its settings. Its variables then stay out of podman's own environment, it adopts
    /// no volume of another stack, and its pull must succeed even if the machine has the image.
    #[serde(default, skip_serializing_if = "is_default")]
    pub confined: bool,
    /// The services that must be healthy before it starts after a reboot.
    #[serde(default, skip_serializing_if = "is_default")]
    pub after: Vec<Name>,
    /// The container, with the resolved image reference.
    #[serde(flatten)]
    pub container: Container,
    /// Its networks and ports.
    #[serde(default, skip_serializing_if = "is_default")]
    pub network: Network,
}
