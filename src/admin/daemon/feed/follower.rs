//! The loop that checks the feed and imports its releases. [`proa_update_model::follow`] decides.
//!
//! The machines that keep packages take turns under a lease. A check derives everything from the store, the feed
//! and the machines, so another machine simply repeats one that was interrupted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;
use http_body_util::StreamBody;
use hyper::body::Frame;
use proa_base::utc::now_unix_s;
use proa_etcd_api::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
use proa_etcd_client::txn;
use proa_machine_api::feed::{FeedRelease, FeedStatus};
use proa_machine_api::{About, Error, Result, status::reachable};
use proa_machine_client::observe;
use proa_machine_host::peers::connect_locally;
use proa_machine_host::system::{lock, machine_id};
use proa_update_download::feed::Client;
use proa_update_engine::feed;
use proa_update_model::follow::{self, Channel, Subscription, Verdict, update_server};
use proa_update_model::metadata::feed::{Entry, Feed};
use proa_update_model::metadata::{ENVELOPE_BYTES_MAX, Payload};
use proa_update_model::rollout::find_group;
use proa_update_server::Overview;
use tokio::time::sleep;

use super::{STATUS_KEY, SUBSCRIPTION_KEY, accept, download, image_keys, read, status, subscribe};
use crate::{daemon::Daemon, inventory, updates, view};

const LEASE_KEY: &str = "/proa/update/feed/lease";
/// The time for which a machine that dies during a check delays the next one.
const LEASE_TTL_S: i64 = 20;
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// The interval at which a machine reads the status, to see whether a check is due.
const POLL_INTERVAL: Duration = Duration::from_secs(15);
/// The longest interval after a failed check, and while a machine lacks a release and may need another payload.
const RETRY_INTERVAL: Duration = Duration::from_secs(900);
/// The fixes of a release in the status, which is part of every view of the cluster.
const FIXES_MAX: usize = 30;
const ARCHITECTURE: &str = std::env::consts::ARCH;

pub async fn run(daemon: Arc<Daemon>) {
    let (interval, initial_url) = (feed::settings().duration("interval"), feed::initial_url());
    loop {
        if daemon.is_replica()
            && let Err(error) = Box::pin(poll(&daemon, interval, initial_url.as_ref())).await
        {
            tracing::debug!("cannot check the update feed: {error}");
        }
        sleep(POLL_INTERVAL.min(interval)).await;
    }
}

fn error_prefix() -> String {
    format!("on {}: ", proa_machine_host::system::read("/proc/sys/kernel/hostname").trim())
}

fn is_due(status: &FeedStatus, interval: Duration) -> bool {
    let is_settled = status.error.is_none() && status.releases.is_empty();
    let interval = if is_settled { interval } else { interval.min(RETRY_INTERVAL) };
    // The fault may be this machine's own route or clock, so another one gets to try first.
    let has_failed_here = status.error.as_ref().is_some_and(|it| it.starts_with(&error_prefix()));
    let interval = if has_failed_here { interval + interval / 10 } else { interval };
    // A time in the future, from a wrong clock, must not stop the checks.
    status.url.is_some()
        && status.checked_unix_s.is_none_or(|it| it.abs_diff(now_unix_s()) >= interval.as_secs())
}

async fn poll(daemon: &Daemon, interval: Duration, initial_url: Option<&String>) -> Result {
    let (status, revision) = read::<FeedStatus>(daemon, STATUS_KEY).await?;
    if revision == 0 && initial_url.is_some() {
        subscribe(daemon, &Subscription { url: initial_url.cloned(), ..Subscription::default() }, 0).await?;
    }
    let client = daemon.client()?;
    if !is_due(&status, interval) || !client.range(txn::one(LEASE_KEY)).await?.kvs.is_empty() {
        return Ok(());
    }
    let id = client.lease_grant(LeaseGrantRequest { ttl: LEASE_TTL_S, ..Default::default() }).await?.id;
    let guards = vec![txn::missing(LEASE_KEY), txn::modified_at(STATUS_KEY, revision)];
    let keep_alive = async {
        // An outage of the store ends nothing: the writes are guarded.
        while !client.lease_keep_alive_once(id).await.is_ok_and(|it| it.ttl <= 0) {
            sleep(KEEP_ALIVE_INTERVAL).await;
        }
    };
    let result = match client.commit(guards, vec![txn::put(LEASE_KEY, machine_id(), id)]).await? {
        None => Ok(()),
        Some(lease_revision) => tokio::select! {
            result = check(daemon, lease_revision) => result,
            () = keep_alive => Err("the lease has expired".into()),
        },
    };
    client.lease_revoke(LeaseRevokeRequest { id }).await?;
    result
}

async fn check(daemon: &Daemon, lease_revision: i64) -> Result {
    let (subscription, revision) = read::<Subscription>(daemon, SUBSCRIPTION_KEY).await?;
    let Some(url) = subscription.url.clone() else { return Ok(()) };
    let mut check = Check { daemon, subscription, revision, lease_revision, status: status(daemon).await? };
    let error =
        check.run(&url).await.err().map(|it| error_prefix() + &proa_base::text::printable(&it.message));
    if let Some(error) = error.as_ref().filter(|_| error != check.status.error) {
        tracing::warn!("cannot follow the update feed: {error}");
    }
    (check.status.error, check.status.checked_unix_s) = (error, Some(now_unix_s()));
    check.save().await
}

/// One check of the feed.
struct Check<'a> {
    daemon: &'a Daemon,
    subscription: Subscription,
    revision: i64,
    lease_revision: i64,
    status: FeedStatus,
}

impl Check<'_> {
    /// Fails if the lease is lost, or an operator has chosen another feed.
    async fn save(&mut self) -> Result {
        let guards = vec![
            txn::modified_at(SUBSCRIPTION_KEY, self.revision),
            txn::created_at(LEASE_KEY, self.lease_revision),
        ];
        let writes = vec![
            txn::put(SUBSCRIPTION_KEY, serde_json::to_vec(&self.subscription)?, 0),
            txn::put(STATUS_KEY, serde_json::to_vec(&self.status)?, 0),
        ];
        self.revision =
            self.daemon.client()?.commit(guards, writes).await?.ok_or("the check was superseded")?;
        Ok(())
    }

    async fn run(&mut self, url: &str) -> Result {
        let daemon = self.daemon;
        let (mut client, document) = download(url).await?;
        let feed = Feed::authenticate(&document.bytes, &self.subscription.trusted(image_keys(daemon)?))?;
        accept(daemon, &mut self.subscription, &feed, &document)?;
        self.status.expires_unix_s = Some(feed.expires_unix_s);
        self.status.fingerprint = feed.keys.fingerprint().to_string();

        let server = updates::server(daemon).await?;
        let overview = server.overview().await?;
        let mut channels = self.channels(&overview).await?;
        for (name, channel) in &mut channels {
            if channel.is_retracted(&feed, self.subscription.adoption.is_some())
                && let Some(version) = &channel.current
                && server.retract(version).await?
            {
                self.subscription.delivered.remove(name);
                (channel.current, channel.delivered) = (None, None);
            }
        }
        let names = Vec::from_iter(channels.keys().cloned()).join(", ");
        channels.retain(|name, _| !feed.channel(name, ARCHITECTURE).is_empty());
        let blocked = view::blocked_versions().await?;
        let failed = Vec::from_iter(overview.failed.iter().cloned().chain(blocked.into_keys()));
        let (mut releases, mut result) = (Vec::new(), Ok(()));
        for (name, channel) in &channels {
            // Without a group, its machines' checks for updates end in an error.
            if find_group(&overview.groups, name).is_none() && channel.current.is_none() {
                server.add_group(name).await?;
            }
            for (entry, verdict) in
                follow::plan(&feed.channel(name, ARCHITECTURE), channel, &failed, now_unix_s())
            {
                let mut state = verdict.to_string();
                if verdict == Verdict::Deliver
                    && let Err(error) = self.deliver(&mut client, &feed, entry, channel).await
                {
                    state = "waits for its download, which has failed".into();
                    result = result.and(Err(error).about(format!("cannot import {}", entry.version)));
                }
                releases.push(describe(entry, state));
            }
        }
        self.status.releases = releases;
        if channels.is_empty() && !names.is_empty() {
            return Err(
                format!("the feed has no {ARCHITECTURE} release on the machines' channels: {names}").into()
            );
        }
        result.and(server.prune().await.map_err(Error::from))
    }

    /// The channels that reachable machines get from the cluster's own server.
    async fn channels(&self, overview: &Overview) -> Result<BTreeMap<String, Channel>> {
        let reports = observe::all(&connect_locally().await?).await?;
        let mut channels = BTreeMap::<String, Channel>::new();
        for (_, status) in reachable(&reports).filter(|(_, it)| it.update.server == update_server()) {
            let group = find_group(&overview.groups, &status.update.group).map(|it| &overview.groups[it]);
            let name = group.map_or(&status.update.group, |it| &it.channel);
            let channel = channels.entry(name.clone()).or_default();
            channel.current = overview.channels.get(name).and_then(|it| it.parse().ok());
            channel.delivered = self.subscription.delivered.get(name).and_then(|it| it.parse().ok());
            channel.running.extend(status.version.parse().ok());
        }
        Ok(channels)
    }

    async fn deliver(
        &mut self,
        client: &mut Client,
        feed: &Feed,
        entry: &Entry,
        channel: &Channel,
    ) -> Result {
        let (daemon, server) = (self.daemon, updates::server(self.daemon).await?);
        let envelope = client.read(Some(&entry.metadata.name), ENVELOPE_BYTES_MAX).await?.bytes;
        let release = entry.release(&envelope, &feed.keys, now_unix_s())?;
        let payloads =
            follow::payloads(&release, &channel.running, &server.misfits(entry.version.as_str()).await?);
        if payloads.is_empty() {
            return Err("it has no payload for the machines' versions".into());
        }
        for payload in &payloads {
            fetch(daemon, client, payload).await.about(format!("the payload {}", payload.name))?;
        }
        // The others must learn that this machine has packages.
        inventory::list(daemon).await;
        self.save().await?;
        server
            .import(String::from_utf8(envelope)?, &Vec::from_iter(payloads.iter().map(|it| &*it.name)))
            .await?;
        server.advance(&entry.channel, &entry.version).await?;
        if channel.delivered.as_ref() < Some(&entry.version) {
            self.subscription.delivered.insert(entry.channel.clone(), entry.version.to_string());
        }
        Ok(())
    }
}

fn describe(entry: &Entry, state: String) -> FeedRelease {
    let mut fixes = Vec::from_iter(entry.fixes.iter().take(FIXES_MAX).cloned());
    fixes.extend((entry.fixes.len() > FIXES_MAX).then(|| format!("{} more", entry.fixes.len() - FIXES_MAX)));
    FeedRelease {
        channel: entry.channel.clone(),
        version: entry.version.to_string(),
        published_unix_s: entry.published_unix_s,
        is_security: entry.is_security,
        fixes,
        state,
    }
}

/// Stores a payload on this machine: from another machine if one has it, and otherwise from the feed.
async fn fetch(daemon: &Daemon, client: &mut Client, payload: &Payload) -> Result {
    let (server, name, sha256) = (updates::server(daemon).await?, &payload.name, payload.sha256.to_string());
    match server.digest(name) {
        Some(known) if known == sha256 => return Ok(()),
        Some(_) if server.packages().await?.iter().any(|it| it.name == *name && it.sha256 != sha256) => {
            return Err(
                "another release has a payload of this name; remove it with omahactl release remove".into()
            );
        }
        Some(_) | None => updates::check_space(name, payload.size_bytes)?,
    }
    if let Ok(response) = updates::fetch(daemon, name, Default::default()).await
        && server.receive(name, &sha256, payload.size_bytes, response.into_body()).await.is_ok()
    {
        return Ok(());
    }
    let (download, failure) = (client.open(name, payload.size_bytes).await?, &std::sync::Mutex::new(None));
    let frames = stream::unfold(download, |mut download| async move {
        let frame = download.next().await.transpose()?.map(Frame::data);
        Some((frame.map_err(|error| *lock(failure) = Some(Error::from(error))), download))
    });
    let stored = server.receive(name, &sha256, payload.size_bytes, StreamBody::new(Box::pin(frames))).await;
    stored.map_err(|error| lock(failure).take().unwrap_or_else(|| error.into()))
}
