//! A service's settings for scheduled backups.
//!
//! They are part of its record and not of a version, so that changing them restarts nothing. They name paths in the
//! container, which are the same for every replica. The dump command may contain credentials, and is confidential.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use proa_base::ids::MachineId;
use serde::{Deserialize, Serialize};

use super::{catalog::Catalog, is_default, placement, spec::Stack, volumes};
use crate::cluster::Cluster;

/// The secret with the backup target's credentials. It exists exactly if the cluster has a target.
pub const TARGET_SECRET: &str = "backup-target";
/// The valid intervals between scheduled backups.
pub const INTERVALS_S: RangeInclusive<u64> = 60..=366 * 86_400;
/// The longest freeze that a service can allow.
pub const MAX_PAUSE_S: u64 = 300;

/// The content of `x-proa.backup`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Policy {
    /// The volumes that only this service writes are not saved.
    #[serde(skip_serializing_if = "is_default")]
    pub disabled: bool,
    /// The interval between backups, in place of the target's.
    #[serde(skip_serializing_if = "is_default")]
    pub every_s: Option<u64>,
    /// The longest freeze.
    #[serde(skip_serializing_if = "is_default")]
    pub max_pause_s: Option<u64>,
    /// The files are read in place, without a local copy or a freeze.
    #[serde(skip_serializing_if = "is_default")]
    pub live: bool,
    /// The directories whose content is not saved.
    #[serde(skip_serializing_if = "is_default")]
    pub exclude: BTreeSet<String>,
    /// The path at which a backup has the output of the dump command.
    #[serde(skip_serializing_if = "is_default")]
    pub dump_file: Option<String>,
    /// The mount points whose content the dump stands for. It is not saved, and a restore removes it.
    #[serde(skip_serializing_if = "is_default")]
    pub dump_replaces: BTreeSet<String>,
    /// Whether a restore drill starts the service. By default, it does if the service needs only its project.
    #[serde(skip_serializing_if = "is_default")]
    pub verify: Option<bool>,
}

/// The warning of `fleetctl up` for a stack whose data would be lost with its machine.
pub fn single_copy_warning(catalog: &Catalog, stack: &Stack) -> Option<String> {
    let exposed = stack.services.iter().filter(|(_, it)| volumes::writes(&it.spec) && !it.backup.disabled);
    let names: Vec<&str> = exposed.map(|(name, _)| name.as_str()).collect();
    let has_target = catalog.secrets.keys().any(|name| name.as_str() == TARGET_SECRET);
    (!has_target && !names.is_empty()).then(|| {
        format!(
            "the volumes of {} have only one copy, because the cluster has no backup target; set one with proactl \
             backup target set",
            names.join(", ")
        )
    })
}

/// Whether a service could run on a machine now, if its data were restored there. Plain units are not checked.
pub fn can_run_on(cluster: &Cluster, service: &str, machine: MachineId) -> bool {
    let version = service.parse().ok().and_then(|name| cluster.catalog().target(&name));
    version.is_none_or(|it| placement::check_target(cluster, &it.spec.placement, machine).is_ok())
}
