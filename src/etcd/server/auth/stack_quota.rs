//! The quota of each stack, which keeps one application from filling the share of all apps.
//!
//! It limits the stack's current data. History cannot count towards it, because a stack cannot compact, and even a
//! leader lock's history would reach any limit. Instead, a stack that writes more than its quota per hour loses access to
//! the last part of the store, which stays available to the others.
//!
//! As with the [`AppQuota`], a member decides before it proposes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use proa_etcd_api::command::{Command, command::Op};
use proa_etcd_api::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use proa_etcd_api::{EtcdError, STACK_QUOTAS_KEY};
use proa_etcd_client::prefix_range;
use proa_etcd_member::node::Node;
use proa_etcd_store::usage::{self, Cost};
use serde_json::{Map, json};

use super::app_quota::{AppQuota, RETRY_INTERVAL};
use super::stack_meter::{Measurement, Meter, Step};
use crate::guests::ServiceRecords;
use crate::identities::read;

/// The default quota is this part of the store's: 64 MiB of 2 GiB.
const DEFAULT_PART: u64 = 32;
/// The services' records are read at most this often.
const LIMITS_TTL: Duration = Duration::from_secs(1);
/// Stacks are reported from this part of their quota on.
const REPORTED_PERCENT: u64 = 80;
/// The precision of the report, so that a busy stack does not change it all the time.
const REPORT_STEP_PERCENT: u64 = 5;
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// The additional pause after a report, in multiples of its duration.
const REPORT_PAUSE_FACTOR: u32 = 50;

/// The bytes that each stack with a quota may use.
type Limits = Arc<BTreeMap<String, u64>>;

/// Admits the writes of stacks on one member.
pub struct StackQuotas {
    node: Node,
    /// The share of all apps.
    pub(super) apps: Arc<AppQuota>,
    records: Option<ServiceRecords>,
    default_bytes: u64,
    limits: tokio::sync::Mutex<Option<(Instant, Limits)>>,
    meters: Mutex<BTreeMap<String, Arc<Mutex<Meter>>>>,
}

/// An admitted write. It counts as in flight until this is dropped.
pub struct Admission {
    meter: Arc<Mutex<Meter>>,
    cost: Cost,
    pub is_heavy_writer: bool,
}

impl Drop for Admission {
    fn drop(&mut self) {
        let meter = &mut *lock(&self.meter);
        meter.in_flight = meter.in_flight.minus(self.cost);
    }
}

impl StackQuotas {
    /// `store_bytes` is the quota of the whole store. While the member leads, it keeps [`STACK_QUOTAS_KEY`] current.
    pub fn start(
        node: &Node,
        apps: &Arc<AppQuota>,
        records: Option<ServiceRecords>,
        store_bytes: u64,
    ) -> Arc<Self> {
        let quotas = Arc::new(Self {
            node: node.clone(),
            apps: Arc::clone(apps),
            records,
            default_bytes: store_bytes / DEFAULT_PART,
            limits: tokio::sync::Mutex::default(),
            meters: Mutex::default(),
        });
        tokio::spawn(Arc::clone(&quotas).keep_reporting());
        quotas
    }

    /// Admits a command of a stack; `None` if it needs no space, or the stack has no quota.
    ///
    /// # Errors
    /// [`EtcdError::StackQuota`], or [`EtcdError::TooManyRequests`] if its other writes hold the rest for too long.
    pub async fn admit(&self, stack: &str, op: &Op) -> Result<Option<Admission>, EtcdError> {
        if !proa_etcd_store::takes_space(op) {
            return Ok(None);
        }
        let Some(&quota_bytes) = self.limits().await.get(stack) else { return Ok(None) };
        let cost = usage::cost(&self.node.view().view, stack, op);
        let (shared, arrived) = (self.meter(stack), Instant::now());
        loop {
            {
                let mut meter = self.observed(&shared, stack, quota_bytes);
                match meter.step(cost.used_bytes, quota_bytes, arrived, Instant::now()) {
                    Step::Admit => {
                        meter.in_flight = meter.in_flight.plus(cost);
                        let is_heavy_writer = meter.is_heavy_writer(quota_bytes);
                        return Ok(Some(Admission { meter: Arc::clone(&shared), cost, is_heavy_writer }));
                    }
                    Step::Refuse => return Err(EtcdError::StackQuota),
                    Step::TimeOut => return Err(EtcdError::TooManyRequests),
                    Step::Wait => {}
                    Step::Measure => {
                        meter.is_measuring = true;
                        let (node, stack, shared) =
                            (self.node.clone(), stack.to_owned(), Arc::clone(&shared));
                        tokio::task::spawn_blocking(move || {
                            let measurement = Some(measure(&node, &stack));
                            let meter = &mut *lock(&shared);
                            (meter.measurement, meter.is_measuring) = (measurement, false);
                        });
                    }
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    fn meter(&self, stack: &str) -> Arc<Mutex<Meter>> {
        Arc::clone(lock(&self.meters).entry(stack.to_owned()).or_default())
    }

    /// Locks a meter and updates it. The store is read under the lock, so that no write ends unseen in between.
    fn observed<'a>(&self, meter: &'a Mutex<Meter>, stack: &str, quota_bytes: u64) -> MutexGuard<'a, Meter> {
        let mut meter = lock(meter);
        meter.observe(usage::written_bytes(&self.node.view().view, stack), quota_bytes, Instant::now());
        meter
    }

    async fn limits(&self) -> Limits {
        let mut cached = self.limits.lock().await;
        if let Some((_, limits)) = cached.as_ref().filter(|(at, _)| at.elapsed() < LIMITS_TTL) {
            return Arc::clone(limits);
        }
        let (node, records, default_bytes) = (self.node.clone(), self.records.clone(), self.default_bytes);
        let job = move || records.map(|records| read_limits(&node, &records, default_bytes));
        // The job is lost only at shutdown.
        let limits = Arc::new(tokio::task::spawn_blocking(job).await.ok().flatten().unwrap_or_default());
        lock(&self.meters).retain(|stack, _| limits.contains_key(stack));
        *cached = Some((Instant::now(), Arc::clone(&limits)));
        limits
    }

    async fn keep_reporting(self: Arc<Self>) {
        loop {
            tokio::time::sleep(proa_base::tick::until_next(REPORT_INTERVAL)).await;
            if !self.node.status().borrow().is_leader {
                continue;
            }
            let (started, quotas, limits) = (Instant::now(), Arc::clone(&self), self.limits().await);
            let Ok(change) = tokio::task::spawn_blocking(move || quotas.report(&limits)).await else {
                return;
            };
            let pause = REPORT_PAUSE_FACTOR * started.elapsed();
            if change.is_some()
                && let Err(error) = self.node.propose_as_member(Command { op: change }).await
            {
                tracing::debug!("cannot report the quotas of stacks: {error}");
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// The change that brings [`STACK_QUOTAS_KEY`] up to date.
    fn report(&self, limits: &Limits) -> Option<Op> {
        let mut report = Map::new();
        for (stack, &quota_bytes) in limits.iter() {
            let percent_of = |bytes: u64| bytes.saturating_mul(100) / quota_bytes.max(1);
            let shared = self.meter(stack);
            let meter = *self.observed(&shared, stack, quota_bytes);
            let mut percent = 0;
            if percent_of(meter.most_used_bytes()) >= REPORTED_PERCENT {
                let measurement = measure(&self.node, stack);
                lock(&shared).measurement = Some(measurement);
                percent = percent_of(measurement.used_bytes) / REPORT_STEP_PERCENT * REPORT_STEP_PERCENT;
            }
            let is_throttled = meter.is_heavy_writer(quota_bytes) && self.apps.is_tight();
            if percent >= REPORTED_PERCENT || is_throttled {
                let entry =
                    json!({"quota_bytes": quota_bytes, "percent": percent, "is_throttled": is_throttled});
                report.insert(stack.clone(), entry);
            }
        }
        let key = STACK_QUOTAS_KEY.into();
        let stored = read(&self.node, &RangeRequest { key, ..RangeRequest::default() }).pop();
        let key = STACK_QUOTAS_KEY.into();
        if report.is_empty() {
            return stored.map(|_| Op::DeleteRange(DeleteRangeRequest { key, ..Default::default() }));
        }
        let value = json!(report).to_string().into();
        let put = PutRequest { key, value, ..PutRequest::default() };
        stored.is_none_or(|stored| stored.value != put.value).then_some(Op::Put(put))
    }
}

fn measure(node: &Node, stack: &str) -> Measurement {
    let (started, now) = (Instant::now(), node.view());
    let (used_bytes, written_bytes) =
        (usage::used_bytes(&now.view, stack), usage::written_bytes(&now.view, stack));
    Measurement { used_bytes, written_bytes, started, ended: Instant::now() }
}

/// A stack's quota is the largest that one of its services sets.
fn read_limits(node: &Node, records: &ServiceRecords, default_bytes: u64) -> BTreeMap<String, u64> {
    let mut largest: BTreeMap<String, Option<u64>> = BTreeMap::new();
    for prefix in &records.prefixes {
        let (key, range_end) = prefix_range(prefix.as_bytes());
        let stored = read(node, &RangeRequest { key, range_end, ..RangeRequest::default() });
        for (stack, bytes) in stored.iter().filter_map(|kv| (records.quota)(&kv.value)) {
            let known = largest.entry(stack).or_default();
            *known = bytes.max(*known);
        }
    }
    largest.into_iter().map(|(stack, bytes)| (stack, bytes.unwrap_or(default_bytes))).collect()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
