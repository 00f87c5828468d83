//! The engine: decides for the cluster which machine runs what, on one machine at a time.
//!
//! Whoever makes the leader key under its own lease is the engine. It holds the
//! whole registry in memory, plans after each change, and writes under the guard
//! of its term: an engine that was replaced cannot change anything any more.

mod reconcile;

use std::{sync::Arc, time::Duration};

use proa_base::random::random;
use proa_etcd_client::Error;
use proa_fleet_model::cluster::Cluster;
use proa_fleet_model::registry::{Key, LeaderRecord, LeaseId, Revision};
use proa_fleet_model::txn::{campaign, depose};
use proa_fleet_registry::store::{Change, Store};
use proa_fleet_registry::{config::Config, secrets::Vault};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::{membership, original, watchdog};

/// The shortest TTL of the leader's lease, which is most of a failover. The store extends all leases when it
/// elects a leader of its own.
const MIN_TTL: Duration = Duration::from_secs(3);
/// An engine that loses its lease although it is running doubles the TTL, up to this factor. Otherwise an
/// overloaded cluster would do nothing but elect engines.
const MAX_TTL_FACTOR: u32 = 4;
const RENEWALS_PER_TTL: u32 = 5;
/// Between two attempts to reach a store that did not answer.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Between two reads of the leader's record, with a watch in place.
const FOLLOW: Duration = Duration::from_secs(600);
/// Candidates wait for up to 255 of these, so that most see the winner and need not campaign.
const CAMPAIGN_SLOT: Duration = Duration::from_millis(1);

/// Stands for election, and decides while elected, until the task is dropped.
///
/// `lease` holds the lease of the term, for whoever ends the process.
pub async fn run(store: Store, config: Arc<Config>, lease: watch::Sender<Option<LeaseId>>) {
    let initial_ttl = (config.reconcile_interval * 3 / 2).max(MIN_TTL);
    let mut ttl = initial_ttl;
    // Collection takes 20 minutes, which a term may never last, so it continues after this machine's first one.
    let mut collector = JoinSet::new();
    loop {
        watchdog::progress(RETRY_PAUSE);
        match elect(&store, &config, ttl, &lease).await {
            Ok(Some((id, term))) => {
                tracing::info!("this machine is now the cluster's scheduler, term {}", term.0);
                if collector.is_empty() {
                    let vault = Vault::new(store.clone(), Arc::clone(&config));
                    collector.spawn(async move { vault.collect_garbage().await });
                }
                // A task of its own, so that no plan delays it. It ends with the set.
                let (mut renewal, renewing) = (JoinSet::new(), store.clone());
                renewal.spawn(async move { membership::keep(&renewing, id, ttl / RENEWALS_PER_TTL).await });
                tokio::select! {
                _ = renewal.join_next() => {}
                () = reconcile::run(&store, &config, term, id) => {}
                () = original::tell(&config) => {}
                }
                lease.send_replace(None);
                ttl = (ttl * 2).min(initial_ttl * MAX_TTL_FACTOR);
                tracing::info!("this machine is no longer the cluster's scheduler");
            }
            Ok(None) => {}
            Err(error) => {
                tracing::debug!("engine: {error}");
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Whether there is no engine, or one that is too old for this release's records.
fn is_vacant(cluster: &Cluster) -> bool {
    cluster.leader().is_none_or(|leader| leader.record.is_some() && !cluster.has_pending_records())
}

/// Follows the leader's record. Returns it when it is time to campaign, or to read it again.
async fn follow(store: &Store, config: &Config) -> Result<Cluster, Error> {
    let key = Key::Leader.to_string();
    let snapshot = store.read(&key).await?;
    let mut cluster = Cluster::from_entries(snapshot.entries);
    if is_vacant(&cluster) {
        return Ok(cluster);
    }
    let mut changes = store.watch(&key, snapshot.revision);
    loop {
        let pause = if is_vacant(&cluster) {
            CAMPAIGN_SLOT * random().map_or(0, |[byte]| byte.into())
        } else if config.watches {
            FOLLOW
        } else {
            config.reconcile_interval
        };
        watchdog::progress(pause);
        let Ok(Change::Events(_, events)) = timeout(pause, changes.next()).await else { return Ok(cluster) };
        events.into_iter().for_each(|event| cluster.apply(event));
    }
}

/// Waits until nobody leads, and tries to; `None` when another one was faster.
async fn elect(
    store: &Store,
    config: &Config,
    ttl: Duration,
    lease: &watch::Sender<Option<LeaseId>>,
) -> Result<Option<(LeaseId, Revision)>, Error> {
    let cluster = follow(store, config).await?;
    if !is_vacant(&cluster) {
        return Ok(None);
    }
    let id = store.grant(i64::try_from(ttl.as_secs()).expect("a term is short")).await?;
    let record = LeaderRecord {
        machine: config.machine_id,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        services: true,
        pending: true,
        stateful: true,
    };
    if let Some(outdated) = cluster.leader() {
        store.commit(&depose(outdated.create_revision)).await?;
    }
    lease.send_replace(Some(id));
    match store.commit(&campaign(&record, id)).await {
        Ok(Some(term)) => Ok(Some((id, term))),
        Ok(None) => {
            lease.send_replace(None);
            store.revoke(id).await?;
            Ok(None)
        }
        Err(error) => Err(error),
    }
}
