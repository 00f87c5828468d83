//! The cluster version in the store; see [`proa_base::cluster_version`].

use std::collections::BTreeMap;

use proa_base::cluster_version::{ClusterVersion, FEATURES_PREFIX, Feature};
use proa_etcd_client::{Error, txn};
use proa_fleet_model::{api::INVENTORY_PREFIX, cluster::Cluster, registry::machines_prefix};
use serde::Deserialize;

use crate::store::Store;

/// The part of a record under [`INVENTORY_PREFIX`] that matters here.
#[derive(Deserialize)]
struct Registration {
    id: String,
    name: String,
    #[serde(default)]
    proven_version: ClusterVersion,
}

/// Each machine's name and version: the lower of the one that runs and the one that was last proven.
async fn versions(store: &Store) -> Result<impl Iterator<Item = (String, ClusterVersion)>, Error> {
    let known = store.client().range(txn::under(INVENTORY_PREFIX)).await?.kvs;
    let known = known.iter().filter_map(|pair| serde_json::from_slice::<Registration>(&pair.value).ok());
    let mut all =
        BTreeMap::from_iter(known.map(|machine| (machine.id, (machine.name, machine.proven_version))));
    for (id, running) in Cluster::from_entries(store.read(&machines_prefix()).await?.entries).versions() {
        let (_, version) = all.entry(id.to_string()).or_insert((id.short(), running));
        *version = running.min(*version);
    }
    Ok(all.into_values())
}

/// Records that a feature is in use, if all machines have it. The inner error is the refusal.
///
/// # Errors
/// The store's.
pub async fn require(store: &Store, feature: Feature<'_>) -> Result<Result<(), String>, Error> {
    let verdict = feature.check(versions(store).await?);
    if verdict.is_ok() && feature.needs > ClusterVersion::OLDEST {
        let marker = txn::put(format!("{FEATURES_PREFIX}{}", feature.name), feature.needs.to_string(), 0);
        store.client().commit(Vec::new(), vec![marker]).await?;
    }
    Ok(verdict)
}
