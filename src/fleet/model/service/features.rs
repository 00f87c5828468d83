//! What a submission uses that machines of an older release would ignore or refuse.

use proa_base::cluster_version::{ClusterVersion, Feature};

use super::spec::{Definition, Stack, Workload};
use super::{auto_update, schedule};
use crate::cluster::Cluster;

/// The cluster version that has all of these, and releases.
pub const SINCE: ClusterVersion = ClusterVersion(0, 3);

/// The features that all machines must have for this stack.
pub fn of(stack: &Stack) -> Vec<Feature<'static>> {
    type Uses = fn(&Definition) -> bool;
    let all: [(&str, Uses); 6] = [
        ("a writable file mount", |it| it.spec.mounts().iter().any(|it| it.data_file().is_some())),
        ("a volume that replicas share", |it| it.spec.shares_volumes),
        ("a job's time zone", |it| it.spec.schedule.iter().any(|it| schedule::split_zone(it).0.is_some())),
        (
            "a job's time limit",
            |it| matches!(&it.spec.workload, Workload::Container(it) if it.time_limit_ms.is_some()),
        ),
        ("a failover delay", |it| it.spec.failover_delay_ms > 0),
        (auto_update::FEATURE, |it| it.auto_update.is_some()),
    ];
    let used = all.into_iter().filter(|(_, uses)| stack.services.values().any(uses));
    used.map(|(name, _)| Feature { name, needs: SINCE }).collect()
}

/// Whether any machine that can become the scheduler would finish a release. Releases are not a [`Feature`], because
/// an older one deploys their services all the same.
pub fn has_releases(cluster: &Cluster) -> bool {
    cluster.versions().all(|(_, version)| version >= SINCE)
}
