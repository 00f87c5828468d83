//! Revocation and the inventory of identities for daemons that are clients of the store. Each daemon that
//! authenticates users runs this itself, so none depends on another.

use std::path::{Path, PathBuf};
use std::time::Duration;

use proa_etcd_api::etcdserverpb::{PutRequest, RangeRequest};
use proa_etcd_api::mvccpb::KeyValue;
use proa_key::{IdentityRecord, OUT_PREFIX, ShutOut, Sighting};
use proa_transport::tls::identities::{record_seen, set_revoked};
use tokio_stream::StreamExt as _;

use crate::{Client, Error, WatchItem, prefix_range};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Longest time between two reads of the list: a watch on a member that is cut off stays silent.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// Enforces the store's revocation list in this process, and records the identities that connect to it,
/// until the task is dropped. `key_file` is the machine's key.
pub async fn run(client: Client, key_file: PathBuf) {
    let follow = async {
        let mut has_warned = false;
        loop {
            if let Err(error) = follow(&client, &key_file).await
                && !std::mem::replace(&mut has_warned, true)
            {
                tracing::warn!("cannot read the list of revoked identities, retrying: {error}");
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    let seen = record_seen(|seen, sighting| {
        let client = client.clone();
        async move { record(&client, &seen, sighting).await.is_ok() }
    });
    tokio::join!(follow, seen);
}

/// Returns when the watch is interrupted.
async fn follow(client: &Client, key_file: &Path) -> Result<(), Error> {
    let (revision, list) = revoked(client).await?;
    set_revoked(key_file, list);
    let (key, end) = prefix_range(OUT_PREFIX.as_bytes());
    let is_news = |item: &WatchItem| !matches!(item, WatchItem::Begun { .. } | WatchItem::Progress { .. });
    let mut news = client.watch_once(key, end, revision + 1).filter(is_news);
    loop {
        match tokio::time::timeout(REFRESH_INTERVAL, news.next()).await {
            Ok(Some(WatchItem::Refused(error))) => return Err(error),
            Ok(None) => return Ok(()),
            Ok(Some(_)) | Err(_) => set_revoked(key_file, revoked(client).await?.1),
        }
    }
}

/// The revocation list, and the revision at which it was read.
///
/// # Errors
/// The store's.
pub async fn revoked(client: &Client) -> Result<(i64, ShutOut), Error> {
    let (key, range_end) = prefix_range(OUT_PREFIX.as_bytes());
    let answer = client.range(RangeRequest { key, range_end, ..RangeRequest::default() }).await?;
    let list = ShutOut::from_entries(answer.kvs.iter().map(|kv| (&kv.key[..], &kv.value[..])));
    Ok((answer.header.map_or(0, |header| header.revision), list))
}

/// The keys and values below some prefixes, as of one revision.
///
/// # Errors
/// The store's.
pub async fn entries(client: &Client, prefixes: &[&str]) -> Result<Vec<KeyValue>, Error> {
    let reads = prefixes.iter().map(|it| crate::txn::under(*it)).collect();
    Ok(client.read_together(reads).await?.1.into_iter().flat_map(|it| it.kvs).collect())
}

/// Revokes the identities of a name that were issued until a time.
///
/// # Errors
/// The store's.
pub async fn revoke(client: &Client, name: &str, until_unix_s: u64) -> Result<(), Error> {
    let (key, value) = (format!("{OUT_PREFIX}{name}").into(), until_unix_s.to_string().into());
    client.put(PutRequest { key, value, ..PutRequest::default() }).await.map(drop)
}

/// Adds an identity to the inventory.
///
/// # Errors
/// The store's.
pub async fn record(client: &Client, record: &IdentityRecord, sighting: Sighting) -> Result<(), Error> {
    let put =
        PutRequest { key: record.key().into(), value: sighting.render().into(), ..PutRequest::default() };
    client.put(put).await.map(drop)
}
