//! Starts the network daemon once the cluster has a service that needs it.

use std::time::Duration;

use proa_fleet_model::{cluster::Cluster, registry::PREFIX};
use proa_fleet_registry::store::Store;
use tokio::time::{sleep, timeout};

use crate::systemd::{Bus, Error, ServiceManager, Systemd};

const UNIT: &str = "netd.service";
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The time between two reads if the watch stays silent.
const RESYNC: Duration = Duration::from_secs(600);

/// Never returns. Published ports answer on every machine, also on one without a replica.
pub async fn run(store: Store) {
    while !is_needed(&store).await {
        sleep(RETRY_PAUSE / 10).await;
    }
    let mut systemd = Systemd::new(Bus::of_system);
    while let Err(error) = systemd.start(UNIT).await {
        if matches!(error, Error::Refused { .. }) {
            tracing::warn!("services have no network on this machine: {error}");
            break;
        }
        sleep(RETRY_PAUSE).await;
    }
    drop(systemd);
    std::future::pending().await
}

/// Waits for a change before it returns `false`.
async fn is_needed(store: &Store) -> bool {
    let prefix = format!("{PREFIX}services/");
    let Ok(snapshot) = store.read(&prefix).await else {
        sleep(RETRY_PAUSE).await;
        return false;
    };
    let cluster = Cluster::from_entries(snapshot.entries);
    if cluster.catalog().services.values().any(|service| service.network.needs_netd()) {
        return true;
    }
    let _ = timeout(RESYNC, store.watch(&prefix, snapshot.revision).next()).await;
    false
}
