//! The registry in the store: the model's plain data as requests, and answers as plain data.

use std::collections::BTreeSet;

use futures_util::{StreamExt, TryStreamExt, stream};
use hyper::body::Bytes;
use proa_etcd_api::{
    etcdserverpb::{
        Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
        RequestOp, TxnRequest, compare, request_op, response_op,
    },
    mvccpb::{self, KeyValue},
};
use proa_etcd_client::{Client, Error, Timeouts, Watch, WatchItem, prefix_range};
use proa_fleet_model::{
    cluster::Cluster,
    registry::{Entry, Event, Key, LeaseId, PREFIX, Revision},
    txn::{Guard, MAX_TXN_OPS, Op, Txn},
};
use proa_net::tls::TlsFiles;

/// Entries of one range request: 5 MB of records, or 30 MB of typical unit files. For each page the store counts
/// all remaining keys, so small pages would make a read quadratic.
const PAGE_ENTRIES: i64 = 20_000;
/// Concurrent requests of one read.
const CONCURRENT_READS: usize = 4;

/// The registry of one cluster.
#[derive(Clone)]
pub struct Store {
    client: Client,
    /// What stands in the store in place of the model's [`PREFIX`].
    prefix: String,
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
#[derive(Clone, Debug)]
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
        Ok(Self { client, prefix: format!("{prefix}{slash}") })
    }

    /// The client below, for what is not the registry's.
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// A key space of this cluster outside its registry: `parent`, followed by the registry's prefix.
    pub fn under(&self, parent: &str) -> Self {
        Self { client: self.client.clone(), prefix: format!("{parent}{}", self.prefix) }
    }

    /// Lists the keys under a prefix, without their values.
    ///
    /// # Errors
    /// See [`Store::get`].
    pub async fn keys(&self, prefix: &str) -> Result<BTreeSet<String>, Error> {
        let (key, range_end) = prefix_range(&self.outward(prefix));
        let request = RangeRequest { key, range_end, keys_only: true, ..RangeRequest::default() };
        Ok(self.client.range(request).await?.kvs.iter().map(|kv| inward(&self.prefix, &kv.key)).collect())
    }

    /// Reads one key.
    ///
    /// # Errors
    /// As every call here: the store's, see [`Error`].
    pub async fn get(&self, key: &Key) -> Result<Option<Entry>, Error> {
        let request = RangeRequest { key: self.outward(&key.to_string()), ..RangeRequest::default() };
        let answer = self.client.range(request).await?;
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
        let mut snapshot = Snapshot { revision, entries: Vec::new() };
        if places.is_empty() {
            return Ok(snapshot);
        }
        let success = places.iter().map(|place| self.lookup(place, revision)).collect();
        let answer = self.client.txn(TxnRequest { success, ..TxnRequest::default() }).await?;
        snapshot.revision = Revision(answer.header.map_or(0, |header| header.revision));
        for response in answer.responses {
            if let Some(response_op::Response::ResponseRange(range)) = response.response {
                snapshot.entries.extend(range.kvs.into_iter().map(|kv| entry(&self.prefix, kv)));
            }
        }
        Ok(snapshot)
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
        (mut key, range_end): (Bytes, Bytes),
        revision: Revision,
    ) -> Result<Snapshot, Error> {
        let mut snapshot = Snapshot { revision, entries: Vec::new() };
        loop {
            let request = RangeRequest {
                key,
                range_end: range_end.clone(),
                limit: PAGE_ENTRIES,
                // Later pages are of the first one's moment.
                revision: snapshot.revision.0,
                ..RangeRequest::default()
            };
            let answer = self.client.range(request).await?;
            if snapshot.revision == Revision(0) {
                snapshot.revision = Revision(answer.header.map_or(0, |header| header.revision));
            }
            let Some(last) = answer.kvs.last() else { return Ok(snapshot) };
            key = [last.key.as_ref(), b"\0"].concat().into();
            snapshot.entries.extend(answer.kvs.into_iter().map(|kv| entry(&self.prefix, kv)));
            if !answer.more {
                return Ok(snapshot);
            }
        }
    }

    /// Does a transaction; `None` when a guard failed and nothing was done.
    ///
    /// # Errors
    /// See [`Store::get`]. After [`Error::Unavailable`] it may have been done all the same.
    pub async fn commit(&self, txn: &Txn) -> Result<Option<Revision>, Error> {
        let request = TxnRequest {
            compare: txn.guards.iter().map(|guard| self.compare(guard)).collect(),
            success: txn.ops.iter().map(|op| self.operation(op)).collect(),
            failure: Vec::new(),
        };
        let answer = self.client.txn(request).await?;
        let revision = answer.header.map_or(0, |header| header.revision);
        Ok(answer.succeeded.then_some(Revision(revision)))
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

    fn lookup(&self, place: &Place, revision: Revision) -> RequestOp {
        let (key, range_end) = match place {
            Place::Key(key) => (self.outward(&key.to_string()), Bytes::new()),
            Place::Under(prefix) => prefix_range(&self.outward(prefix)),
        };
        let range = RangeRequest { key, range_end, revision: revision.0, ..RangeRequest::default() };
        RequestOp { request: Some(request_op::Request::RequestRange(range)) }
    }

    fn outward(&self, key: &str) -> Bytes {
        let inner = key.strip_prefix(PREFIX).expect("the model's keys start with its prefix");
        format!("{}{inner}", self.prefix).into()
    }

    fn compare(&self, guard: &Guard) -> Compare {
        use compare::{CompareResult, CompareTarget, TargetUnion};
        let (key, target, value) = match guard {
            Guard::Missing(key) => (key, CompareTarget::Create, TargetUnion::CreateRevision(0)),
            Guard::CreateRevision(key, at) => (key, CompareTarget::Create, TargetUnion::CreateRevision(at.0)),
            Guard::ModRevision(key, at) => (key, CompareTarget::Mod, TargetUnion::ModRevision(at.0)),
        };
        Compare {
            result: CompareResult::Equal.into(),
            target: target.into(),
            key: self.outward(key),
            target_union: Some(value),
            ..Compare::default()
        }
    }

    fn operation(&self, op: &Op) -> RequestOp {
        let request = match op {
            Op::Put { key, value, lease } => request_op::Request::RequestPut(PutRequest {
                key: self.outward(key),
                value: value.clone().into(),
                lease: lease.map_or(0, |lease| lease.0),
                ..PutRequest::default()
            }),
            Op::Delete { key } => request_op::Request::RequestDeleteRange(DeleteRangeRequest {
                key: self.outward(key),
                ..DeleteRangeRequest::default()
            }),
        };
        RequestOp { request: Some(request) }
    }
}

impl Changes {
    /// Requests a delivery without events that tells how far the watch has come.
    pub fn request_progress(&self) {
        self.watch.request_progress();
    }

    /// The next delivery. After [`Change::Lost`] there is no other.
    pub async fn next(&mut self) -> Change {
        loop {
            match self.watch.next().await {
                Some(WatchItem::Events { events, .. }) => {
                    // The header's revision may be ahead while the watch catches up.
                    let revision =
                        events.last().and_then(|event| event.kv.as_ref()).map_or(0, |kv| kv.mod_revision);
                    let events = events.into_iter().filter_map(|event| self.event(event)).collect();
                    return Change::Events(Revision(revision), events);
                }
                Some(WatchItem::Progress { header }) => {
                    return Change::Events(Revision(header.revision), Vec::new());
                }
                Some(WatchItem::Begun { .. }) => {}
                Some(WatchItem::Compacted { .. }) | None => return Change::Lost,
                Some(WatchItem::Refused(error)) => {
                    tracing::warn!("the store closed a watch: {error}");
                    return Change::Lost;
                }
            }
        }
    }

    fn event(&self, event: mvccpb::Event) -> Option<Event> {
        let is_delete = event.r#type() == mvccpb::event::EventType::Delete;
        let kv = event.kv?;
        if is_delete {
            let key = inward(&self.prefix, &kv.key);
            return Some(Event::Delete { key });
        }
        Some(Event::Put(entry(&self.prefix, kv)))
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
