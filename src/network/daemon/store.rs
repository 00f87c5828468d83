//! Mirrors the records from the store, and publishes this machine's.

use std::{convert::Infallible, time::Duration, time::Instant};

use futures_util::{FutureExt, StreamExt, stream};
use proa_etcd_api::mvccpb::{KeyValue, event::EventType};
use proa_etcd_client::{Client, Delivery, Error as StoreError, Watch, WatchItem, prefix_range, txn};
use proa_network_client::Error;
use proa_network_model::publish::{self, Desired, Expiry, Transaction};
use proa_network_model::range::Subnet;
use proa_network_model::records::{Cluster, PREFIX};
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval, sleep, timeout},
};

use crate::config::Config;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(30);
/// The time for a watch to resume once the store responds.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two passes, as a multiple of the time of one. The daemon's work for a pass is longer still.
const GATHER_RATIO: u32 = 50;
/// A shorter pause is left out, so that a small cluster follows each change at once.
const MIN_GATHER: Duration = Duration::from_millis(50);
const MAX_GATHER: Duration = Duration::from_millis(500);
/// Small, because a service's record includes its history.
const SERVICES_PER_PAGE: i64 = 100;
/// Large, because the store counts all remaining keys for each page.
const OWN_RECORDS_PER_PAGE: i64 = 10_000;

type Failure = Box<dyn std::error::Error + Send + Sync>;
type Changes = stream::Select<Watch, Watch>;

/// The daemon's side of the task that talks to the store.
pub struct Store {
    /// The records to publish.
    pub desired: watch::Sender<Desired>,
    /// The records of other machines to delete.
    pub expired: watch::Sender<Vec<(Subnet, Expiry)>>,
    /// The current records; `None` while the store is unavailable.
    pub cluster: watch::Receiver<Option<Cluster>>,
}

struct Task {
    client: Client,
    fleet_prefix: String,
    request_timeout: Duration,
    desired: watch::Receiver<Desired>,
    expired: watch::Receiver<Vec<(Subnet, Expiry)>>,
    cluster: watch::Sender<Option<Cluster>>,
    has_failed: bool,
}

/// A client with fleetd's settings.
pub fn connect(config: &Config) -> Result<Client, Error> {
    let registry = proa_fleet_registry::store::Store::of(&config.fleet);
    Ok(registry.map_err(|error| Error::Refused(error.to_string()))?.client())
}

impl Store {
    pub fn start(config: &Config, desired: Desired) -> Result<Self, Error> {
        let fleet = &config.fleet;
        let (sender, cluster) = watch::channel(None);
        let store = Self { desired: watch::Sender::new(desired), expired: watch::Sender::default(), cluster };
        let task = Task {
            client: connect(config)?,
            fleet_prefix: format!("{}/", fleet.key_prefix.strip_suffix('/').unwrap_or(&fleet.key_prefix)),
            request_timeout: fleet.request_timeout,
            desired: store.desired.subscribe(),
            expired: store.expired.subscribe(),
            cluster: sender,
            has_failed: false,
        };
        tokio::spawn(task.run());
        Ok(store)
    }
}

impl Task {
    async fn run(mut self) {
        loop {
            let Err(error) = self.follow().await;
            self.report(&error);
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Tells the daemon that the records are not current, and logs that once.
    fn report(&mut self, error: &Failure) {
        if self.cluster.send_replace(None).is_some() | !std::mem::replace(&mut self.has_failed, true) {
            tracing::warn!("cannot synchronize with the store; keeping the current routes: {error}");
        }
    }

    /// Reads all records once. The watches resume after an outage, so only lost history ends this.
    async fn follow(&mut self) -> Result<Infallible, Failure> {
        let mut cluster = Cluster::default();
        let services = format!("{}services/", self.fleet_prefix);
        let (own, loaded) = self.load(PREFIX, OWN_RECORDS_PER_PAGE, &mut cluster).await?;
        let mut changes = stream::select(own, self.load(&services, SERVICES_PER_PAGE, &mut cluster).await?.0);
        cluster.revision = loaded;
        loop {
            let Err(error) = self.synchronize(&mut changes, &mut cluster).await;
            if !matches!(error.downcast_ref(), Some(StoreError::Unavailable { .. })) {
                return Err(error);
            }
            self.report(&error);
            self.catch_up(&mut changes, &mut cluster).await?;
        }
    }

    async fn synchronize(
        &mut self,
        changes: &mut Changes,
        cluster: &mut Cluster,
    ) -> Result<Infallible, Failure> {
        let mut maintenance = interval(MAINTENANCE_INTERVAL);
        maintenance.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let started = Instant::now();
            while let Some(item) = changes.next().now_or_never() {
                self.record(item, cluster)?;
            }
            if self.cluster.borrow().as_ref() != Some(cluster) {
                self.cluster.send_replace(Some(cluster.clone()));
            }
            let transaction = publish::plan(&self.desired.borrow_and_update(), cluster);
            if !transaction.writes.is_empty() {
                self.write(transaction, changes, cluster).await?;
                continue;
            }
            // A pass takes time in proportion to the cluster, so a large one gathers its changes.
            let gather = Some(started.elapsed() * GATHER_RATIO).filter(|it| *it >= MIN_GATHER);
            tokio::select! {
                item = changes.next() => {
                    self.record(item, cluster)?;
                    if let Some(gather) = gather {
                        sleep(gather.min(MAX_GATHER)).await;
                    }
                }
                changed = self.desired.changed() => changed?,
                _ = maintenance.tick() => self.maintain(changes, cluster).await?,
            }
        }
    }

    /// Waits until the store responds again, and both watches have reached its revision.
    async fn catch_up(&self, changes: &mut Changes, cluster: &mut Cluster) -> Result<(), Failure> {
        loop {
            sleep(RETRY_INTERVAL).await;
            let current = match self.read_revision(cluster).await {
                Err(error) if error.is::<StoreError>() => continue,
                result => result?,
            };
            let (own, services) = changes.get_mut();
            for watch in [own, services] {
                let reached = async {
                    loop {
                        watch.request_progress();
                        let Ok(item) = timeout(RETRY_INTERVAL, watch.next()).await else { continue };
                        if self.record(item, cluster)? >= current {
                            return Ok::<_, Failure>(());
                        }
                    }
                };
                timeout(CATCH_UP_TIMEOUT, reached).await.map_err(|_| "the watch has stalled")??;
            }
            return Ok(());
        }
    }

    /// Reads a prefix in pages of `limit` records. Returns the watch that continues it, and the revision that was read.
    async fn load(&self, prefix: &str, limit: i64, cluster: &mut Cluster) -> Result<(Watch, i64), Failure> {
        let take = |page: Vec<KeyValue>| {
            page.iter().for_each(|record| {
                self.update(cluster, &record.key, Some(&record.value), record.mod_revision)
            });
            Ok::<_, Failure>(())
        };
        let revision = self.client.scan(txn::under(prefix), limit, take).await?;
        let (start, end) = prefix_range(prefix.as_bytes());
        Ok((self.client.watch(start, end, revision + 1), revision))
    }

    /// Returns the revision that the item's watch has reached, or 0.
    fn record(&self, item: Option<WatchItem>, cluster: &mut Cluster) -> Result<i64, Failure> {
        let Delivery { revision, changes } = Delivery::of(item)?;
        for (kind, record) in changes {
            let value = (kind == EventType::Put).then_some(&record.value[..]);
            self.update(cluster, &record.key, value, record.mod_revision);
        }
        Ok(revision)
    }

    fn update(&self, cluster: &mut Cluster, key: &[u8], value: Option<&[u8]>, revision: i64) {
        let key = String::from_utf8_lossy(key);
        let own = key.strip_prefix(PREFIX);
        if own.is_some() {
            cluster.revision = cluster.revision.max(revision);
            cluster.last_change = cluster.last_change.max(revision);
        }
        if let Err(error) = cluster.update(own.or(key.strip_prefix(&self.fleet_prefix)).unwrap_or(""), value)
        {
            tracing::warn!("ignoring the invalid record {key:?}: {error}");
        }
    }

    /// Commits a transaction, and waits for its events or for those of the write that preceded it.
    async fn write(
        &self,
        transaction: Transaction,
        changes: &mut Changes,
        cluster: &mut Cluster,
    ) -> Result<(), Failure> {
        let has_put = transaction.writes.iter().any(|(_, value)| value.is_some());
        let written = self.commit(transaction, cluster).await?.filter(|_| has_put).unwrap_or(0);
        loop {
            let item =
                timeout(self.request_timeout, changes.next()).await.map_err(|_| "the watch has stalled")?;
            self.record(item, cluster)?;
            if cluster.revision >= written {
                return Ok(());
            }
        }
    }

    /// The store's revision. Only a quorum read can show that it has decreased, because any one member may lag.
    async fn read_revision(&self, cluster: &Cluster) -> Result<i64, Failure> {
        let current = self.client.range(txn::one(PREFIX)).await?.header.map_or(0, |header| header.revision);
        if current < cluster.revision {
            Err("the store's revision has decreased".into())
        } else {
            Ok(current)
        }
    }

    /// Detects a store that is down or was restored from a snapshot, and deletes expired records.
    async fn maintain(&self, changes: &mut Changes, cluster: &mut Cluster) -> Result<(), Failure> {
        let (own, _) = changes.get_mut();
        own.request_progress();
        // Only a member with a leader responds, and only if the watch is not ahead of it.
        match timeout(self.request_timeout, own.next()).await {
            Ok(item) => drop(self.record(item, cluster)?),
            Err(_) => drop(self.read_revision(cluster).await?),
        }
        let expired = self.expired.borrow().clone();
        for (subnet, expiry) in expired {
            let transaction = publish::plan_expiry(subnet, expiry, cluster);
            if !transaction.writes.is_empty() {
                self.commit(transaction, cluster).await?;
            }
        }
        Ok(())
    }

    async fn commit(&self, transaction: Transaction, cluster: &Cluster) -> Result<Option<i64>, Failure> {
        let Transaction { unchanged, unregistered, writes } = transaction;
        let unchanged = unchanged
            .iter()
            .map(|prefix| txn::unwritten_after(format!("{PREFIX}{prefix}"), cluster.revision));
        let unregistered = unregistered.iter().map(|key| txn::missing(format!("{}{key}", self.fleet_prefix)));
        let writes = writes.into_iter().map(|(key, value)| match value {
            Some(value) => txn::put(format!("{PREFIX}{key}"), value, 0),
            None => txn::delete(format!("{PREFIX}{key}")),
        });
        let (guards, writes) = (unchanged.chain(unregistered).collect(), writes.collect());
        Ok(self.client.commit(guards, writes).await?)
    }
}
