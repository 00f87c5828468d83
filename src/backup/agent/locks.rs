//! One writer for each repository, by a lease in the store.
//!
//! restic's own locks survive a power failure. With this one held, any of them that this cluster has made is stale.

use std::time::{Duration, Instant};

use proa_fleet_model::registry::{LeaseId, PREFIX};
use proa_fleet_model::txn::{Guard, Op, Txn};
use proa_fleet_registry::store::Store;
use proa_machine_api::{Error, Result};
use proa_machine_host::{Host, system::machine_id};
use tokio::time::{sleep, timeout};

use super::records;

const TTL_S: i64 = 30;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);
/// restic is killed once the last renewal is this old, and so well before the lease expires.
const RENEWAL_DEADLINE: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Waits for the lock of a repository, and holds it during `work`, which is dropped if the lock is in doubt.
/// The caller must hold [`super::RUNNING`]: a lock of this machine then belongs to a process that has died.
pub async fn holding<T>(host: &Host, repository: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
    let store = records::store(host)?;
    let lease = store.grant(TTL_S).await?;
    let locked = async {
        while !acquire(&store, &format!("{PREFIX}locks/{repository}"), lease).await? {
            sleep(RETRY_INTERVAL).await;
        }
        work.await
    };
    let result =
        tokio::select! { result = Box::pin(locked) => result, error = renew(&store, lease) => Err(error) };
    // Otherwise it expires.
    let _ = store.revoke(lease).await;
    result
}

async fn acquire(store: &Store, key: &str, lease: LeaseId) -> Result<bool> {
    let (holder, value) = (records::read_key(store, key).await?, machine_id().into_bytes());
    if holder.as_ref().is_some_and(|it| it.value != value) {
        return Ok(false);
    }
    let put = Op::Put { key: key.into(), value, lease: Some(lease) };
    Ok(store
        .commit(&Txn { guards: vec![Guard::unchanged(key, holder.as_ref())], ops: vec![put] })
        .await?
        .is_some())
}

async fn renew(store: &Store, lease: LeaseId) -> Error {
    let mut renewed = Instant::now();
    while renewed.elapsed() < RENEWAL_DEADLINE {
        sleep(RENEWAL_INTERVAL).await;
        let start = Instant::now();
        match timeout(RENEWAL_INTERVAL, store.keep_alive(lease)).await {
            Ok(Ok(true)) => renewed = start,
            Ok(Ok(false)) => break,
            Ok(Err(_)) | Err(_) => {}
        }
    }
    "it was interrupted, because the store is unavailable".into()
}
