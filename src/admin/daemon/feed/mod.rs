//! The cluster's update feed: its records, its keys, and the routes that choose it.

mod follower;

use std::path::Path;

use proa_base::cluster_version::{ClusterVersion, Feature};
use proa_base::utc::now_unix_s;
use proa_etcd_client::txn;
use proa_machine_api::feed::{FeedStatus, Follow, Probe};
use proa_machine_api::{About, Code, Error, Result};
use proa_machine_host::system;
use proa_update_download::feed::{Client, Document};
use proa_update_engine::feed::resolve;
use proa_update_engine::{offer::ADOPTED_KEYS_FILE, settings::Config};
use proa_update_model::follow::Subscription;
use proa_update_model::metadata::KeySet;
use proa_update_model::metadata::feed::{self, Feed, Reader};
use serde::de::DeserializeOwned;

pub use follower::run;

use crate::{daemon::Daemon, inventory};

const SUBSCRIPTION_KEY: &str = "/proa/update/feed/subscription";
const STATUS_KEY: &str = "/proa/update/feed/status";
const ADOPTION: Feature = Feature { name: "an adopted update feed", needs: ClusterVersion(0, 3) };

/// A record and its revision, which is 0 if it does not exist.
async fn read<T: DeserializeOwned + Default>(daemon: &Daemon, key: &str) -> Result<(T, i64)> {
    match daemon.client()?.range(txn::one(key)).await?.kvs.first() {
        Some(kv) => Ok((serde_json::from_slice(&kv.value).about(key)?, kv.mod_revision)),
        None => Ok((T::default(), 0)),
    }
}

/// Replaces the subscription of `revision`, and starts its status again.
async fn subscribe(daemon: &Daemon, subscription: &Subscription, revision: i64) -> Result<bool> {
    let url = subscription.url.clone();
    let status = FeedStatus { is_off: url.is_none(), url, ..FeedStatus::default() };
    let writes = vec![
        txn::put(SUBSCRIPTION_KEY, serde_json::to_vec(subscription)?, 0),
        txn::put(STATUS_KEY, serde_json::to_vec(&status)?, 0),
    ];
    Ok(daemon.client()?.commit(vec![txn::modified_at(SUBSCRIPTION_KEY, revision)], writes).await?.is_some())
}

pub async fn status(daemon: &Daemon) -> Result<FeedStatus> {
    Ok(read(daemon, STATUS_KEY).await?.0)
}

fn image_keys(daemon: &Daemon) -> Result<KeySet> {
    let path = daemon.update_setting("keys-file");
    KeySet::parse(&std::fs::read(path).about(path)?).about(path)
}

/// The keys that the cluster's releases need.
pub async fn trusted_keys(daemon: &Daemon) -> Result<KeySet> {
    Ok(read::<Subscription>(daemon, SUBSCRIPTION_KEY).await?.0.trusted(image_keys(daemon)?))
}

/// Passes the adopted keys to this machine's updater.
pub async fn share_keys(daemon: &Daemon) -> Result {
    static WRITING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let _writing = WRITING.lock().await;
    let adopted = read::<Subscription>(daemon, SUBSCRIPTION_KEY).await?.0.adopted();
    let path = Path::new(daemon.update_setting("state-folder")).join(ADOPTED_KEYS_FILE);
    system::blocking(move || match adopted.map(|it| serde_json::to_vec(&it)).transpose()? {
        wanted if wanted == std::fs::read(&path).ok() => Ok(()),
        Some(bytes) => proa_base::file::replace(&path, &bytes).about(path.display()),
        None => proa_base::file::remove_durably(&path).about(path.display()),
    })
    .await
}

/// Downloads a feed, and returns the client for its other files.
async fn download(url: &str) -> Result<(Client, Document)> {
    let mut client = Client::new(Config::load(&[])?.http(), url);
    let document = client.read(None, feed::BYTES_MAX).await?;
    Ok((client, document))
}

/// Checks that an authentic feed is current, and notes it in the subscription.
fn accept(daemon: &Daemon, subscription: &mut Subscription, feed: &Feed, document: &Document) -> Result {
    let (app, seen) = (daemon.update_setting("app-id"), subscription.seen);
    feed.check(&Reader { app, seen, now_unix_s: now_unix_s(), server_unix_s: document.server_unix_s })?;
    (subscription.seen, subscription.keys) = (feed.position(), Some(feed.keys.clone()));
    Ok(())
}

/// The subscription that would follow `text`, and what the operator must know about it.
async fn prepare(daemon: &Daemon, old: &Subscription, text: &str) -> Result<(Subscription, Probe)> {
    let url =
        resolve(text).map_err(|message| Error::new(Code::Invalid, format!("invalid feed: {message}")))?;
    if daemon.tls.is_none() && inventory::list(daemon).await.len() > 1 {
        return Err("the machines need a cluster key to share releases; run proactl auth enable".into());
    }
    let (_, document) = download(&url).await?;
    let (mut new, feed) = old.switch(&document.bytes, image_keys(daemon)?).about(&url)?;
    accept(daemon, &mut new, &feed, &document).about(&url)?;
    let is_adoption = new.adoption != old.adoption;
    if is_adoption {
        feed.keys
            .payload_key()?
            .ok_or("these keys cannot be adopted before their publisher has added a root key")?;
    }
    let names = std::collections::BTreeSet::from_iter(feed.releases.iter().map(|it| &it.channel));
    let newest = |name: &String| {
        Some((name.clone(), feed.channel(name, std::env::consts::ARCH).first()?.version.to_string()))
    };
    let channels = names.into_iter().filter_map(newest).collect();
    new.url = Some(url.clone());
    Ok((new, Probe { url, fingerprint: feed.keys.fingerprint().to_string(), is_adoption, channels }))
}

pub async fn probe(daemon: &Daemon, url: &str) -> Result<Probe> {
    Ok(prepare(daemon, &read(daemon, SUBSCRIPTION_KEY).await?.0, url).await?.1)
}

pub async fn follow(daemon: &Daemon, request: &Follow) -> Result {
    // The follower writes the record too, at most three times in a check.
    for _ in 0..8 {
        let (old, revision) = read::<Subscription>(daemon, SUBSCRIPTION_KEY).await?;
        let new = match &request.url {
            None => Subscription { url: None, ..old.clone() },
            Some(url) => match prepare(daemon, &old, url).await? {
                (new, probe) if probe.fingerprint == request.fingerprint => new,
                (_, Probe { fingerprint, .. }) => {
                    return Err(Error::new(
                        Code::Conflict,
                        format!("the feed's keys have changed to {fingerprint}"),
                    ));
                }
            },
        };
        if new.adoption != old.adoption {
            proa_fleet_registry::features::require(&daemon.fleet()?.registry, ADOPTION).await??;
        }
        if subscribe(daemon, &new, revision).await? {
            return Ok(());
        }
    }
    Err(Error::new(Code::Conflict, "the feed is being changed; try again"))
}
