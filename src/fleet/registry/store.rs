//! The registry in the store: the model's plain data as requests, and answers as plain data.

use std::collections::BTreeSet;

use futures_util::{StreamExt, TryStreamExt, stream};
use hyper::body::Bytes;
use proa_etcd_api::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, RangeRequest};
use proa_etcd_api::mvccpb::{KeyValue, event::EventType};
use proa_etcd_client::{Client, Delivery, Error, Timeouts, Watch, prefix_range, txn};
use proa_fleet_model::cluster::Cluster;
use proa_fleet_model::registry::{Entry, Event, Key, LeaseId, PREFIX, Revision};
use proa_fleet_model::txn::{Guard, MAX_TXN_OPS, Op, Txn};
use proa_transport::tls::TlsFiles;

/// Entries of one range request: 5 MB of records, or 30 MB of typical unit files.
const PAGE_ENTRIES: i64 = 20_000;
/// Concurrent requests of one read.
const CONCURRENT_READS: usize = 4;

/// The registry of one cluster.
#[derive(Clone)]
pub struct Store {
    client: Client,
    /// What stands in the store in place of the model's [`PREFIX`].
    prefix: String,
    /// Whether reads are serializable instead of linearizable.
    is_stale: bool,
}

/// Everything under one prefix, as of one revision.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The revision of all entries; a watch goes on from the next one.
    pub revision: Revision,
    /// In the order of their keys.
    pub entries: Vec<Entry>,
}

/// What to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// One key.
    Key(Key),
    /// Everything that starts with this.
    Under(String),
}

impl Place {
    /// All records of one kind, such as `machines`.
    pub fn all(kind: &str) -> Self {
        Self::Under(format!("{PREFIX}{kind}/"))
    }
}

/// One delivery of a watch on the registry.
#[derive(Debug)]
pub enum Change {
    /// What happened, in order, and the revision up to which nothing is missing.
    Events(Revision, Vec<Event>),
    /// Some of it was lost, or the watch has ended: read everything anew.
    Lost,
}

/// A watch on one prefix.
pub struct Changes {
    watch: Watch,
    prefix: String,
}

impl Store {
    /// The registry that fleetd's settings name.
    ///
    /// # Errors
    /// A URL or TLS file is invalid.
    pub fn of(config: &crate::config::Config) -> Result<Self, Error> {
        let timeouts =
            Timeouts { connect: std::time::Duration::from_secs(2), request: config.request_timeout };
        Self::new(&config.etcd_servers, config.etcd_tls.clone(), &config.key_prefix, timeouts)
    }

    /// The registry under `prefix` in the store with these members.
    ///
    /// # Errors
    /// When an endpoint is none.
    pub fn new(
        endpoints: &[String],
        tls: Option<TlsFiles>,
        prefix: &str,
        timeouts: Timeouts,
    ) -> Result<Self, Error> {
        let client = match tls {
            None => Client::with_timeouts(endpoints, timeouts)?,
            Some(files) => Client::with_tls(endpoints, timeouts, files)?,
        };
        // A machine whose own member is down is no lost machine.
        let client = client.falling_back();
        let slash = if prefix.ends_with('/') { "" } else { "/" };
        Ok(Self { client, prefix: format!("{prefix}{slash}"), is_stale: false })
    }

    /// The client below, for what is not the registry's.
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// A key space of this cluster outside its registry: `parent`, followed by the registry's prefix.
    pub fn under(&self, parent: &str) -> Self {
        Self { prefix: format!("{parent}{}", self.prefix), ..self.clone() }
    }

    /// The same registry, whose [`Self::read_together`], [`Self::read_at`] and [`Self::keys`] need no quorum, and may
    /// return old records.
    #[must_use]
    pub fn stale(&self) -> Self {
        Self { is_stale: true, ..self.clone() }
    }

    /// Lists the keys under a prefix, without their values.
    ///
    /// # Errors
    /// See [`Store::get`].
    pub async fn keys(&self, prefix: &str) -> Result<BTreeSet<String>, Error> {
        let request =
            RangeRequest { keys_only: true, serializable: self.is_stale, ..txn::under(self.outward(prefix)) };
        Ok(self.client.range(request).await?.kvs.iter().map(|kv| inward(&self.prefix, &kv.key)).collect())
    }

    /// Reads one key.
    ///
    /// # Errors
    /// As every call here: the store's, see [`Error`].
    pub async fn get(&self, key: &Key) -> Result<Option<Entry>, Error> {
        let answer = self.client.range(txn::one(self.outward(&key.to_string()))).await?;
        Ok(answer.kvs.into_iter().next().map(|kv| entry(&self.prefix, kv)))
    }

    /// Reads keys and everything under prefixes as of one moment, at most [`MAX_TXN_OPS`] of them
    /// a request; absent keys are left out.
    ///
    /// # Errors
    /// See [`Store::get`].
    pub async fn read_together(&self, places: &[Place]) -> Result<Snapshot, Error> {
        let (first, rest) = places.split_at(places.len().min(MAX_TXN_OPS));
        let mut snapshot = self.read_batch(first, Revision(0)).await?;
        snapshot.entries.extend(self.read_at(rest, snapshot.revision).await?);
        Ok(snapshot)
    }

    /// Reads more of an earlier snapshot.
    ///
    /// # Errors
    /// See [`Store::get`].
    pub async fn read_at(&self, places: &[Place], revision: Revision) -> Result<Vec<Entry>, Error> {
        let reads: Vec<_> =
            places.chunks(MAX_TXN_OPS).map(|places| self.read_batch(places, revision)).collect();
        stream::iter(reads).buffered(CONCURRENT_READS).map_ok(|part| part.entries).try_concat().await
    }

    /// Revision 0 stands for the current one.
    async fn read_batch(&self, places: &[Place], revision: Revision) -> Result<Snapshot, Error> {
        if places.is_empty() {
            return Ok(Snapshot { revision, entries: Vec::new() });
        }
        let reads = places.iter().map(|place| match place {
            Place::Key(key) => txn::one(self.outward(&key.to_string())),
            Place::Under(prefix) => txn::under(self.outward(prefix)),
        });
        let reads = reads
            .map(|read| RangeRequest { revision: revision.0, serializable: self.is_stale, ..read })
            .collect();
        let (revision, ranges) = self.client.read_together(reads).await?;
        let entries =
            ranges.into_iter().flat_map(|range| range.kvs).map(|kv| entry(&self.prefix, kv)).collect();
        Ok(Snapshot { revision: Revision(revision), entries })
    }

    /// The store's current revision, by a linearizable read.
    ///
    /// # Errors
    /// See [`Store::get`].
    pub async fn revision(&self) -> Result<Revision, Error> {
        let request = RangeRequest { key: self.outward(PREFIX), count_only: true, ..RangeRequest::default() };
        Ok(Revision(self.client.range(request).await?.header.map_or(0, |header| header.revision)))
    }

    /// Reads the whole registry. Its large parts are read concurrently, and parsed on another thread meanwhile.
    ///
    /// # Errors
    /// See [`Store::get`].
    pub async fn read_cluster(&self) -> Result<(Cluster, Revision), Error> {
        let revision = self.revision().await?;
        let mut bounds = ["", "cordons/", "schedule/", "states/", "units/"]
            .map(|kind| self.outward(&format!("{PREFIX}{kind}")))
            .to_vec();
        bounds.push(prefix_range(&self.outward(PREFIX)).1);
        let reads: Vec<_> = bounds
            .windows(2)
            .map(|pair| self.read_range((pair[0].clone(), pair[1].clone()), revision))
            .collect();
        let (parts, received) = std::sync::mpsc::channel::<Vec<Entry>>();
        let parser = tokio::task::spawn_blocking(|| Cluster::from_entries(received.into_iter().flatten()));
        let mut reads = stream::iter(reads).buffered(2);
        while let Some(part) = reads.try_next().await? {
            // The parser ends early only when the runtime shuts down.
            let _ = parts.send(part.entries);
        }
        drop(parts);
        Ok((parser.await.map_err(|error| Error::Protocol(error.to_string()))?, revision))
    }

    /// Reads everything under a prefix of the registry.
    ///
    /// # Errors
    /// See [`Store::get`].
    pub async fn read(&self, prefix: &str) -> Result<Snapshot, Error> {
        self.read_range(prefix_range(&self.outward(prefix)), Revision(0)).await
    }

    async fn read_range(
        &self,
        (key, range_end): (Bytes, Bytes),
        revision: Revision,
    ) -> Result<Snapshot, Error> {
        let range = RangeRequest { key, range_end, revision: revision.0, ..RangeRequest::default() };
        let mut entries = Vec::new();
        let take = |page: Vec<KeyValue>| {
            entries.extend(page.into_iter().map(|kv| entry(&self.prefix, kv)));
            Ok::<_, Error>(())
        };
        let revision = Revision(self.client.scan(range, PAGE_ENTRIES, take).await?);
        Ok(Snapshot { revision, entries })
    }

    /// Does a transaction; `None` when a guard failed and nothing was done.
    ///
    /// # Errors
    /// See [`Store::get`]. After [`Error::Unavailable`] it may have been done all the same.
    pub async fn commit(&self, Txn { guards, ops, .. }: &Txn) -> Result<Option<Revision>, Error> {
        let guards = guards.iter().map(|guard| match guard {
            Guard::Missing(key) => txn::missing(self.outward(key)),
            Guard::CreateRevision(key, at) => txn::created_at(self.outward(key), at.0),
            Guard::ModRevision(key, at) => txn::modified_at(self.outward(key), at.0),
        });
        let ops = ops.iter().map(|op| match op {
            Op::Put { key, value, lease } => {
                txn::put(self.outward(key), value.clone(), lease.map_or(0, |lease| lease.0))
            }
            Op::Delete { key } => txn::delete(self.outward(key)),
        });
        let (guards, ops) = (guards.collect(), ops.collect());
        Ok(self.client.commit(guards, ops).await?.map(Revision))
    }

    /// Watches a prefix of the registry for what happens after a revision, until the connection is lost.
    pub fn watch(&self, prefix: &str, after: Revision) -> Changes {
        let (key, range_end) = prefix_range(&self.outward(prefix));
        Changes { watch: self.client.watch_once(key, range_end, after.0 + 1), prefix: self.prefix.clone() }
    }

    /// Makes a lease that lives for `ttl_s` seconds without a keep-alive.
    ///
    /// # Errors
    /// See [`Store::get`].
    pub async fn grant(&self, ttl_s: i64) -> Result<LeaseId, Error> {
        let answer = self.client.lease_grant(LeaseGrantRequest { ttl: ttl_s, ..Default::default() }).await?;
        Ok(LeaseId(answer.id))
    }

    /// Gives a lease its whole time again; `false` when it is no more.
    ///
    /// # Errors
    /// See [`Store::get`].
    pub async fn keep_alive(&self, lease: LeaseId) -> Result<bool, Error> {
        Ok(self.client.lease_keep_alive_once(lease.0).await?.ttl > 0)
    }

    /// Ends a lease and what lives under it.
    ///
    /// # Errors
    /// See [`Store::get`].
    pub async fn revoke(&self, lease: LeaseId) -> Result<(), Error> {
        self.client.lease_revoke(LeaseRevokeRequest { id: lease.0 }).await.map(drop)
    }

    fn outward(&self, key: &str) -> Bytes {
        let inner = key.strip_prefix(PREFIX).expect("the model's keys start with its prefix");
        format!("{}{inner}", self.prefix).into()
    }
}

impl Changes {
    /// Requests a delivery without events that tells how far the watch has come.
    pub fn request_progress(&self) {
        self.watch.request_progress();
    }

    /// The next delivery. After [`Change::Lost`] there is no other.
    pub async fn next(&mut self) -> Change {
        let event = |(kind, kv): (EventType, KeyValue)| match kind {
            EventType::Put => Event::Put(entry(&self.prefix, kv)),
            EventType::Delete => Event::Delete { key: inward(&self.prefix, &kv.key) },
        };
        loop {
            match Delivery::of(self.watch.next().await) {
                Ok(Delivery { revision: 0, .. }) => {}
                Ok(Delivery { revision, changes }) => {
                    return Change::Events(Revision(revision), changes.into_iter().map(event).collect());
                }
                Err(reason) => {
                    tracing::debug!("{reason}");
                    return Change::Lost;
                }
            }
        }
    }
}

fn entry(prefix: &str, kv: KeyValue) -> Entry {
    Entry {
        key: inward(prefix, &kv.key),
        value: kv.value.to_vec(),
        create_revision: Revision(kv.create_revision),
        mod_revision: Revision(kv.mod_revision),
    }
}

fn inward(prefix: &str, key: &[u8]) -> String {
    let text = String::from_utf8_lossy(key);
    [PREFIX, text.strip_prefix(prefix).unwrap_or(&text)].concat()
}
