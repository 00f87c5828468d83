//! Reads the cluster's state from the store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::Duration;

use proa_etcd_api::{STACK_QUOTAS_KEY, etcdserverpb::RangeRequest};
use proa_fleet_model::registry::{PREFIX, Revision};
use proa_fleet_registry::{cache::Cache, mirror::Mirror};
use proa_machine_api::Result;
use proa_machine_api::view::{Lock, Rollout, View};
use proa_machine_host::system::probe;
use proa_update_engine::{locksmith::Store, locksmith::config::Config};
use tokio::sync::OnceCell;

use crate::{daemon::Daemon, feed, updates};

/// The longest wait for a change. Locks and rollouts are not watched, so they are this fresh.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// While a dashboard is open, only changes are read from the store.
static MIRROR: LazyLock<Cache<Mirror>> = LazyLock::new(Cache::default);

/// With the query `after=REVISION`, first waits until the registry changes.
pub async fn read(daemon: &Daemon, query: Option<String>) -> Result<View> {
    let registry = &daemon.fleet()?.registry;
    if let Some(after) = query.and_then(|query| query.strip_prefix("after=")?.parse::<i64>().ok()) {
        let mut changes = registry.watch(PREFIX, Revision(after.min(i64::MAX - 1)));
        let _ = tokio::time::timeout(POLL_TIMEOUT, changes.next()).await;
    }
    let now_unix_s = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let mut view =
        MIRROR.read(registry, move |mirror| View::of(&mirror.cluster, mirror.revision.0, now_unix_s)).await?;
    let request = RangeRequest { key: STACK_QUOTAS_KEY.into(), ..RangeRequest::default() };
    if let Some(report) = daemon.client()?.range(request).await?.kvs.pop() {
        view.store_quotas = serde_json::from_slice(&report.value).unwrap_or_default();
    }
    // The updater has its own store settings, and may have none.
    let (identities, locks, rollouts, feed) = tokio::join!(
        probe(crate::identities::list(daemon)),
        probe(add_locks(daemon, &mut view)),
        probe(rollouts(daemon)),
        probe(feed::status(daemon))
    );
    view.feed = feed.ok();
    view.expiring_identities = identities.map(|it| it.expiring(now_unix_s)).unwrap_or_default();
    if let Err(error) = locks.and(rollouts.map(|rollouts| view.rollouts = rollouts)) {
        tracing::debug!("cannot read the state of OS updates: {error}");
    }
    Ok(view)
}

async fn lock_store() -> Result<&'static Store> {
    static STORE: OnceCell<Store> = OnceCell::const_new();
    STORE.get_or_try_init(|| async { Ok(Store::new(&Config::load(&[])?.endpoints)?) }).await
}

/// The reason for each version that machines refuse to boot.
pub async fn blocked_versions() -> Result<BTreeMap<String, String>> {
    Ok(lock_store().await?.records().await?.suspects.into_iter().map(|it| (it.version, it.reason)).collect())
}

async fn add_locks(daemon: &Daemon, view: &mut View) -> Result {
    let store = lock_store().await?;
    let groups: BTreeSet<String> =
        daemon.inventory().iter().map(|machine| machine.lock_group.clone()).collect();
    let records = store.records().await?;
    for group in groups {
        for holder in store.lock(&group).await?.semaphore.holders() {
            let since_unix_s =
                records.machines.get(holder).and_then(|record| Some(record.intent.as_ref()?.since_unix_s));
            view.locks.push(Lock { group: group.clone(), holder: holder.clone(), since_unix_s });
        }
    }
    view.blocked_versions =
        records.suspects.into_iter().map(|suspect| (suspect.version, suspect.reason)).collect();
    Ok(())
}

async fn rollouts(daemon: &Daemon) -> Result<Vec<Rollout>> {
    let groups = updates::server(daemon).await?.groups().await?;
    let rollouts = groups.as_array().into_iter().flatten().map(|group| {
        let text = |pointer| Some(group.pointer(pointer)?.as_str()?.to_owned());
        Rollout {
            group: text("/name").unwrap_or_default(),
            channel: text("/settings/channel").unwrap_or_default(),
            version: text("/version").unwrap_or_default(),
            is_paused: group["settings"]["paused"] == true,
            halt: text("/rollout/halt/reason"),
        }
    });
    Ok(rollouts.collect())
}
