//! Who was shut out of a closed cluster: from the store to the doors of this machine.

use std::path::Path;
use std::time::Duration;

use futures_util::StreamExt as _;
use proa_base::file;
use proa_etcd_client::{Client, Error, WatchItem, api::etcdserverpb::RangeRequest, prefix_range};
use proa_key::{OUT_PREFIX, ShutOut};
use proa_net::tls::{Pass, out_file};
use tokio::time::sleep;

/// Between two attempts to reach a store that did not answer.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Keeps this machine's list like the store's until the task is dropped.
pub async fn run(client: Client, pass: Pass) {
    let path = out_file(pass.file());
    let mut told = false;
    loop {
        let ended = follow(&client, &path).await;
        if let Err(why) = ended
            && !std::mem::replace(&mut told, true)
        {
            tracing::warn!("cannot learn who was shut out, trying again: {why}");
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Writes the list down, and returns when it is another one.
async fn follow(client: &Client, path: &Path) -> Result<(), String> {
    let (revision, out) = read(client).await.map_err(|error| error.to_string())?;
    let text = out.render();
    if std::fs::read_to_string(path).unwrap_or_default() != text {
        file::replace_secret(path, text.as_bytes())
            .map_err(|error| format!("{}: {error}", path.display()))?;
    }
    let (key, end) = prefix_range(OUT_PREFIX.as_bytes());
    let mut watch = client.watch(key, end, revision + 1);
    loop {
        match watch.next().await {
            Some(WatchItem::Begun { .. } | WatchItem::Progress { .. }) => {}
            Some(WatchItem::Events { .. } | WatchItem::Compacted { .. }) => return Ok(()),
            Some(WatchItem::Refused(error)) => return Err(error.to_string()),
            None => return Err("the watch has ended".to_owned()),
        }
    }
}

async fn read(client: &Client) -> Result<(i64, ShutOut), Error> {
    let (key, range_end) = prefix_range(OUT_PREFIX.as_bytes());
    let answer = client.range(RangeRequest { key, range_end, ..RangeRequest::default() }).await?;
    let one = |kv: &proa_etcd_client::api::mvccpb::KeyValue| {
        let name = std::str::from_utf8(kv.key.strip_prefix(OUT_PREFIX.as_bytes())?).ok()?;
        Some((name.to_owned(), std::str::from_utf8(&kv.value).ok()?.parse().ok()?))
    };
    let out = answer.kvs.iter().filter_map(one).collect();
    Ok((answer.header.map_or(0, |header| header.revision), ShutOut(out)))
}
