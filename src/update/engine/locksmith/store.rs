//! The lock and the records beside it, in the store.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::{collections::BTreeMap, io::ErrorKind, time::Duration};

use http::Method;
use proa_base::percent;
use proa_etcd_api::etcdserverpb::{Compare, LeaseGrantRequest, LeaseRevokeRequest, RangeRequest, RequestOp};
use proa_etcd_api::mvccpb::KeyValue;
use proa_etcd_client::txn::{self, delete, put};
use proa_etcd_client::{Client, KeepAlive, Timeouts};
use proa_transport::web::ask::{Answer, Place, ask};
use proa_update_model::reboot::concurrency::{Concurrency, Progress, fixed_key, progress_key};
use proa_update_model::reboot::lease::{
    Intent, PREFIX, Record, Suspect, holder_key, intent_key, suspect_key, turn_key,
};
use proa_update_model::reboot::semaphore::{Semaphore, key};
use serde::Deserialize;

use super::Error;
use crate::{settings::Endpoints, store::FAILED_PREFIX};

/// The records in one response: at most 1 MB.
const PAGE_RECORDS: i64 = 4096;
/// A swap that meets another one is tried again this often.
const MAX_SWAPS: usize = 16;

/// The store of one cluster.
pub struct Store {
    places: Vec<Place>,
    /// Index in `places` of the endpoint that responded last.
    preferred: AtomicUsize,
    /// Answers whatever member serves.
    pub client: Client,
    /// Answers only for the first endpoint: this machine's own member, where it has one.
    pub own: Client,
    endpoints: Endpoints,
}

/// A lock as it was read.
#[derive(Clone, Debug)]
pub struct Lock {
    /// Its value.
    pub semaphore: Semaphore,
    /// When it was last written; `None` when there is none yet.
    index: Option<u64>,
}

/// The records as they were read.
#[derive(Debug, Default)]
pub struct Records {
    /// By machine.
    pub machines: BTreeMap<String, Record>,
    /// Releases that nobody is to boot, and why.
    pub verdicts: BTreeMap<String, String>,
    /// Those of them that a person can clear here.
    pub suspects: Vec<Suspect>,
    /// The lease of each machine's key.
    pub leases: BTreeMap<String, i64>,
    /// The slots that releases have earned.
    pub progress: Progress,
    revisions: BTreeMap<String, i64>,
}

/// A release that failed, as the updater writes it.
#[derive(Deserialize)]
struct Failed {
    version: String,
    #[serde(default)]
    reason: String,
    #[serde(default)]
    machine: String,
}

/// An answer of the v2 keys API.
#[derive(Deserialize)]
struct Answered {
    node: Node,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Node {
    #[serde(default)]
    value: String,
    modified_index: u64,
}

/// A refusal of the v2 keys API.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct KeysError {
    error_code: u32,
    message: String,
    #[serde(default)]
    cause: String,
}

/// Source: etcd v2 API, "Error codes".
const KEY_NOT_FOUND: u32 = 100;
const COMPARE_FAILED: u32 = 101;
const NODE_EXIST: u32 = 105;

impl Store {
    /// The store with these members; the first one is this machine's own.
    ///
    /// # Errors
    /// When an endpoint is none, or a file for TLS cannot be used.
    pub fn new(endpoints: &Endpoints) -> Result<Self, Error> {
        let connect = |urls: &[String]| endpoints.client(urls, Timeouts::default());
        let client = connect(&endpoints.urls)?.falling_back();
        let own = connect(endpoints.urls.get(..1).unwrap_or_default())?;
        let places = Place::of_members(&endpoints.urls, endpoints.tls.as_ref())
            .map_err(proa_etcd_client::Error::from)?;
        Ok(Self { places, preferred: AtomicUsize::new(0), client, own, endpoints: endpoints.clone() })
    }

    /// A client of one member, at any of its URLs.
    pub fn member(&self, urls: &[String], timeouts: Timeouts) -> Result<Client, Error> {
        Ok(self.endpoints.client(urls, timeouts)?)
    }

    /// Reads a lock, by quorum.
    ///
    /// # Errors
    /// When no member answers, or the value is none.
    pub async fn lock(&self, group: &str) -> Result<Lock, Error> {
        let path = format!("/v2/keys{}?quorum=true", percent::path(&key(group)));
        let answer = self.keys(Method::GET, &path, String::new()).await?;
        match answer {
            Ok(node) => {
                let semaphore = Semaphore::parse(&node.value)?;
                Ok(Lock { semaphore, index: Some(node.modified_index) })
            }
            Err(error) if error.error_code == KEY_NOT_FOUND => {
                Ok(Lock { semaphore: Semaphore::default(), index: None })
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Writes a lock if nobody has changed it since it was read.
    ///
    /// # Errors
    /// When no member answers; then it may have been written all the same.
    pub async fn swap(&self, group: &str, read: &Lock, new: &Semaphore) -> Result<bool, Error> {
        let guard = match read.index {
            Some(index) => format!("prevIndex={index}"),
            None => "prevExist=false".to_owned(),
        };
        let path = format!("/v2/keys{}?{guard}", percent::path(&key(group)));
        let body = format!("value={}", percent::path(&new.render()));
        match self.keys(Method::PUT, &path, body).await? {
            Ok(_) => Ok(true),
            Err(error) if matches!(error.error_code, COMPARE_FAILED | NODE_EXIST | KEY_NOT_FOUND) => {
                Ok(false)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Changes a lock whatever others do meanwhile; `None` from `change` leaves it. Returns it as
    /// it was and as it is.
    ///
    /// # Errors
    /// What `change` says, or as [`Self::swap`].
    pub async fn change<E>(
        &self,
        group: &str,
        change: impl Fn(&Semaphore) -> Result<Option<Semaphore>, E>,
    ) -> Result<Result<(Semaphore, Semaphore), E>, Error> {
        for _ in 0..MAX_SWAPS {
            let read = self.lock(group).await?;
            let new = match change(&read.semaphore) {
                Ok(None) => return Ok(Ok((read.semaphore.clone(), read.semaphore))),
                Ok(Some(new)) => new,
                Err(error) => return Ok(Err(error)),
            };
            if self.swap(group, &read, &new).await? {
                return Ok(Ok((read.semaphore, new)));
            }
        }
        Err(Error::Contended)
    }

    /// One request to the keys API, of the members in turn. A change is asked of
    /// the next member only when the one before was not reached, so the first attempt goes to the
    /// endpoint that responded last.
    async fn keys(&self, method: Method, path: &str, body: String) -> Result<Result<Node, KeysError>, Error> {
        let mut last = Error::Keys("no endpoint is configured".to_owned());
        let mut has_response = false;
        let first = self.preferred.load(Ordering::Relaxed);
        for (index, place) in self.places.iter().enumerate().cycle().skip(first).take(self.places.len()) {
            let form = "application/x-www-form-urlencoded";
            match ask(place, method.clone(), path, form, body.clone()).await {
                Ok(answer) => match understand(&answer) {
                    Some(understood) => {
                        self.preferred.store(index, Ordering::Relaxed);
                        return Ok(understood);
                    }
                    None => (last, has_response) = (Error::Keys(tell(&answer)), true),
                },
                Err(error) => {
                    // Nobody listens, or there is no such socket.
                    let is_unsent =
                        matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound);
                    // A member's error says more than an endpoint that is down.
                    if !(has_response && is_unsent) {
                        last = Error::Keys(error.to_string());
                    }
                    if method != Method::GET && !is_unsent {
                        break;
                    }
                }
            }
        }
        Err(last)
    }

    /// Reads the records beside the locks, and which releases failed.
    ///
    /// # Errors
    /// When the store does not answer. A record that cannot be read counts as
    /// absent: its holder is foreign then, and is respected.
    pub async fn records(&self) -> Result<Records, Error> {
        let mut records = Records::default();
        for kv in self.range(PREFIX).await? {
            records.take(&kv);
        }
        for kv in self.range(FAILED_PREFIX).await? {
            if let Ok(failed) = serde_json::from_slice::<Failed>(&kv.value) {
                let reason = format!("{} (on machine {})", failed.reason, failed.machine);
                records.verdicts.entry(failed.version).or_insert(reason);
            }
        }
        Ok(records)
    }

    /// Whether one member has a record that was written after a revision. It does not ask the others.
    ///
    /// # Errors
    /// When the store does not answer.
    pub async fn has_records_after(&self, revision: i64) -> Result<bool, Error> {
        let request = RangeRequest {
            min_mod_revision: revision + 1,
            keys_only: true,
            serializable: true,
            ..txn::under(PREFIX)
        };
        Ok(!self.client.range(request).await?.kvs.is_empty())
    }

    async fn range(&self, prefix: &str) -> Result<Vec<KeyValue>, Error> {
        let mut all = Vec::new();
        let take = |page| {
            all.extend(page);
            Ok::<_, Error>(())
        };
        self.client.scan(txn::under(prefix), PAGE_RECORDS, take).await?;
        Ok(all)
    }

    /// Does all or nothing; `false` when a guard failed.
    ///
    /// # Errors
    /// When the store does not answer.
    pub async fn commit(&self, guards: Vec<Compare>, ops: Vec<RequestOp>) -> Result<bool, Error> {
        Ok(self.client.commit(guards, ops).await?.is_some())
    }

    /// Writes what a machine has in mind, and its key under a new lease: that lease, or
    /// `None` when its intent is not what was read.
    ///
    /// # Errors
    /// When the store does not answer.
    pub async fn claim(
        &self,
        machine: &str,
        intent: &Intent,
        lease: Duration,
        records: &Records,
    ) -> Result<Option<i64>, Error> {
        let ttl = i64::try_from(lease.as_secs()).unwrap_or(i64::MAX);
        let request = LeaseGrantRequest { ttl, ..LeaseGrantRequest::default() };
        let lease = self.client.lease_grant(request).await?.id;
        let guards = vec![records.unchanged(&intent_key(machine))];
        let key = put(holder_key(machine), machine.as_bytes().to_vec(), lease);
        if self.commit(guards, vec![key, put_intent(machine, intent)]).await? {
            return Ok(Some(lease));
        }
        self.revoke(lease).await;
        Ok(None)
    }

    /// Writes what a client of FleetLock has in mind, for as long as nobody removes it; `false`
    /// when its intent is not what was read.
    ///
    /// # Errors
    /// When the store does not answer.
    pub async fn claim_for_good(
        &self,
        client: &str,
        intent: &Intent,
        records: &Records,
    ) -> Result<bool, Error> {
        let guards = vec![records.unchanged(&intent_key(client))];
        self.commit(guards, vec![put_without_lease(client), put_intent(client, intent)]).await
    }

    /// Gives a lease its whole time again; `false` when it is over.
    ///
    /// # Errors
    /// When the store does not answer.
    pub async fn renew(&self, lease: i64) -> Result<bool, Error> {
        Ok(self.client.lease_keep_alive_once(lease).await?.ttl > 0)
    }

    /// Renews a lease for as long as the answer is held.
    pub fn keep(&self, lease: i64) -> KeepAlive {
        self.client.keep_alive(lease)
    }

    /// Ends a lease. That it is over already is as good.
    pub async fn revoke(&self, lease: i64) {
        let _ = self.client.lease_revoke(LeaseRevokeRequest { id: lease }).await;
    }

    /// Forgets what is held against a release; how many records that were.
    ///
    /// # Errors
    /// When the store does not answer.
    pub async fn clear(&self, version: &str) -> Result<usize, Error> {
        let mut keys: Vec<String> = Vec::new();
        for kv in self.range(&format!("{PREFIX}suspects/")).await? {
            keys.extend((kv.key == suspect_key(version).as_bytes()).then(|| suspect_key(version)));
        }
        for kv in self.range(FAILED_PREFIX).await? {
            let is_it = serde_json::from_slice::<Failed>(&kv.value).is_ok_and(|one| one.version == version);
            keys.extend(is_it.then(|| String::from_utf8_lossy(&kv.key).into_owned()));
        }
        for key in &keys {
            // The release starts with one machine again.
            self.commit(Vec::new(), vec![delete(key), delete(progress_key())]).await?;
        }
        Ok(keys.len())
    }
}

impl Records {
    /// The revision of the last write of a record, or 0.
    pub fn newest_revision(&self) -> i64 {
        self.revisions.values().copied().max().unwrap_or(0)
    }

    fn take(&mut self, kv: &KeyValue) {
        let key = String::from_utf8_lossy(&kv.key).into_owned();
        // The name of a machine of somebody else's may have a slash.
        match key.strip_prefix(PREFIX).and_then(|rest| rest.split_once('/')) {
            Some(("holders", machine)) => {
                self.machines.entry(machine.to_owned()).or_default().is_alive = true;
                self.leases.insert(machine.to_owned(), kv.lease);
            }
            Some(("intents", machine)) => {
                let intent = serde_json::from_slice::<Intent>(&kv.value).ok();
                self.machines.entry(machine.to_owned()).or_default().intent = intent;
            }
            Some(("suspects", version)) => {
                if let Ok(suspect) = serde_json::from_slice::<Suspect>(&kv.value) {
                    self.verdicts.insert(version.to_owned(), suspect.reason.clone());
                    self.suspects.push(suspect);
                }
            }
            None if key == progress_key() => {
                self.progress = serde_json::from_slice(&kv.value).unwrap_or_default()
            }
            _ => {}
        }
        self.revisions.insert(key, kv.mod_revision);
    }

    /// The limit on reboots into `version` under the lock of `group`.
    pub fn concurrency(&self, group: &str, semaphore: &Semaphore, version: &str) -> Concurrency {
        match self.revisions.contains_key(&fixed_key()) {
            true => Concurrency::Fixed,
            false => self.progress.concurrency(group, semaphore, version),
        }
    }

    /// That a key is as it was read, which may be absent.
    pub fn unchanged(&self, key: &str) -> Compare {
        txn::modified_at(key, self.revisions.get(key).copied().unwrap_or(0))
    }
}

/// Says that the lock is held in the name of a machine until somebody gives it back: a key that
/// no lease ends.
pub fn put_without_lease(machine: &str) -> RequestOp {
    put(holder_key(machine), machine.as_bytes().to_vec(), 0)
}

/// Writes an intent.
pub fn put_intent(machine: &str, intent: &Intent) -> RequestOp {
    put(intent_key(machine), json(intent), 0)
}

/// Writes what is held against a release.
pub fn put_suspect(suspect: &Suspect) -> RequestOp {
    put(suspect_key(&suspect.version), json(suspect), 0)
}

/// Says who decided last.
pub fn put_turn(machine: &str) -> RequestOp {
    put(turn_key(), machine.as_bytes().to_vec(), 0)
}

/// Removes what a machine wrote about itself.
pub fn forget(machine: &str) -> Vec<RequestOp> {
    vec![delete(intent_key(machine)), delete(holder_key(machine))]
}

/// A record's value.
pub fn json(record: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(record).expect("records have string keys")
}

/// What a member said in the words of the keys API; `None` for anything else.
fn understand(answer: &Answer) -> Option<Result<Node, KeysError>> {
    if matches!(answer.status, 200 | 201) {
        return serde_json::from_slice::<Answered>(&answer.body).ok().map(|answered| Ok(answered.node));
    }
    // Without a leader or in an election: another member may do better.
    let error: KeysError = serde_json::from_slice(&answer.body).ok()?;
    (error.error_code < 300).then_some(Err(error))
}

fn tell(answer: &Answer) -> String {
    let text = String::from_utf8_lossy(&answer.body);
    let line: String = text.trim().chars().take(200).map(|c| if c.is_control() { ' ' } else { c }).collect();
    format!("the v2 keys API responded with {}: {line}", answer.status)
}

impl From<KeysError> for Error {
    fn from(error: KeysError) -> Self {
        Self::Keys(format!("{}: {} ({})", error.error_code, error.message, error.cause))
    }
}
