//! The records in the store: plain keys and JSON, read together and written
//! only if nobody else has written meanwhile.

use bytes::Bytes;
use proa_etcd_api::etcdserverpb::RangeRequest;
use proa_etcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use proa_etcd_api::mvccpb::KeyValue;
use proa_etcd_client::{Client, Error, Timeouts, txn};
use serde::{Serialize, de::DeserializeOwned};

use crate::{config::Config, error::Refused};

/// For one connection to one member of the store.
const CONNECT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);
/// Records of one page: instances of 40 KB make 4 MB.
const PAGE_RECORDS: i64 = 100;

/// The records of one update server, or of several that serve together.
#[derive(Clone)]
pub struct Store {
    pub(crate) client: Client,
    prefix: String,
}

/// A record as it was read.
#[derive(Clone, Debug)]
pub struct Record {
    /// The key without the store's prefix.
    pub key: String,
    /// Its JSON.
    pub value: Bytes,
    /// Its last change.
    pub revision: i64,
}

/// What to read.
#[derive(Clone, Debug)]
pub enum Place {
    /// One record.
    Key(String),
    /// All records whose keys begin like this.
    Under(String),
    /// Only the keys of these.
    KeysUnder(String),
    /// Only the keys of these, those whose records were written longest ago first.
    OldestUnder(String),
    /// Only how many there are.
    CountUnder(String),
}

/// What was read at one place.
#[derive(Clone, Debug, Default)]
pub struct Found {
    /// The records, by key.
    pub records: Vec<Record>,
    /// How many there are.
    pub count: i64,
    /// The store's revision that this was read at.
    pub as_of: i64,
}

/// What to write, and what must not have changed for that.
#[derive(Clone, Debug, Default)]
pub struct Change {
    guards: Vec<(String, i64)>,
    guards_under: Vec<(String, i64)>,
    writes: Vec<(String, Option<Bytes>)>,
}

impl Record {
    /// The last part of the key: a name.
    pub fn name(&self) -> &str {
        self.key.rsplit('/').next().unwrap_or(&self.key)
    }

    /// The record's value.
    ///
    /// # Errors
    /// 500 when somebody else has written what we cannot read.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, Refused> {
        serde_json::from_slice(&self.value).map_err(|error| {
            let text = format!("cannot parse record {}: {error}", self.key);
            Refused::new(http::StatusCode::INTERNAL_SERVER_ERROR, text)
        })
    }
}

impl Found {
    /// The record at a place that is one key.
    pub fn one(&self) -> Option<&Record> {
        self.records.first()
    }

    /// Its last change; 0 when there is none.
    pub fn revision(&self) -> i64 {
        self.one().map_or(0, |record| record.revision)
    }
}

impl Change {
    /// Only if the record was last changed then; 0 for a record that is not there.
    pub fn guard(&mut self, key: impl Into<String>, revision: i64) {
        self.guards.push((key.into(), revision));
    }

    /// Only if no record under a prefix was made or changed since that revision
    /// of the store.
    pub fn guard_under(&mut self, prefix: impl Into<String>, as_of: i64) {
        self.guards_under.push((prefix.into(), as_of));
    }

    /// Writes a record.
    pub fn put(&mut self, key: impl Into<String>, value: &impl Serialize) {
        let json = serde_json::to_vec(value).expect("our own types become JSON");
        self.writes.push((key.into(), Some(json.into())));
    }

    /// Deletes a record.
    pub fn delete(&mut self, key: impl Into<String>) {
        self.writes.push((key.into(), None));
    }
}

impl Store {
    /// The records under the prefix that `config` says.
    ///
    /// # Errors
    /// When an endpoint is none.
    pub fn new(config: &Config) -> Result<Self, Error> {
        let timeouts = Timeouts { connect: CONNECT_TIMEOUT, request: config.request_timeout };
        let client = match &config.tls {
            None => Client::with_timeouts(&config.endpoints, timeouts)?,
            Some(files) => Client::with_tls(&config.endpoints, timeouts, files.clone())?,
        };
        Ok(Self { client: client.falling_back(), prefix: config.prefix.clone() })
    }

    /// Reads several places as of one moment, in their order.
    ///
    /// # Errors
    /// The store's.
    pub async fn read(&self, places: &[Place]) -> Result<Vec<Found>, Error> {
        let reads = places.iter().map(|place| self.lookup(place)).collect();
        let (as_of, ranges) = self.client.read_together(reads).await?;
        let found = ranges.into_iter().map(|range| {
            let records = range.kvs.into_iter().map(|kv| self.record(kv)).collect();
            Found { count: range.count, records, as_of }
        });
        Ok(found.collect())
    }

    /// Reads one record.
    ///
    /// # Errors
    /// The store's.
    pub async fn get(&self, key: &str) -> Result<Found, Error> {
        let found = self.read(&[Place::Key(key.to_owned())]).await?;
        Ok(found.into_iter().next().unwrap_or_default())
    }

    /// Hands all records under a prefix to `take`, page after page, so that
    /// never all are in memory.
    ///
    /// # Errors
    /// The store's, or that of `take`.
    pub async fn each(
        &self,
        prefix: &str,
        mut take: impl FnMut(&Record) -> Result<(), Refused>,
    ) -> Result<(), Refused> {
        let take = |page: Vec<KeyValue>| page.into_iter().try_for_each(|kv| take(&self.record(kv)));
        self.client.scan(txn::under(self.outward(prefix)), PAGE_RECORDS, take).await.map(drop)
    }

    /// Makes a change; `false` when a guard failed and nothing was done.
    ///
    /// # Errors
    /// The store's. After [`Error::Unavailable`] it may have been made all the same.
    pub async fn commit(&self, change: Change) -> Result<bool, Error> {
        let one = change.guards.iter().map(|(key, revision)| txn::modified_at(self.outward(key), *revision));
        let under = change
            .guards_under
            .iter()
            .map(|(prefix, as_of)| txn::unwritten_after(self.outward(prefix), *as_of));
        let writes = change.writes.into_iter().map(|(key, value)| match value {
            Some(value) => txn::put(self.outward(&key), value, 0),
            None => txn::delete(self.outward(&key)),
        });
        let (guards, writes) = (one.chain(under).collect(), writes.collect());
        Ok(self.client.commit(guards, writes).await?.is_some())
    }

    fn lookup(&self, place: &Place) -> RangeRequest {
        let under = |prefix: &str| txn::under(self.outward(prefix));
        let keys = |prefix: &str| RangeRequest { keys_only: true, ..under(prefix) };
        match place {
            Place::Key(key) => txn::one(self.outward(key)),
            Place::Under(prefix) => under(prefix),
            Place::KeysUnder(prefix) => keys(prefix),
            Place::OldestUnder(prefix) => RangeRequest {
                sort_order: SortOrder::Ascend.into(),
                sort_target: SortTarget::Mod.into(),
                ..keys(prefix)
            },
            Place::CountUnder(prefix) => RangeRequest { count_only: true, ..under(prefix) },
        }
    }

    fn outward(&self, key: &str) -> String {
        format!("{}{key}", self.prefix)
    }

    fn record(&self, kv: KeyValue) -> Record {
        let key = String::from_utf8_lossy(&kv.key);
        Record {
            key: key.strip_prefix(&self.prefix).unwrap_or(&key).to_owned(),
            value: kv.value,
            revision: kv.mod_revision,
        }
    }
}
