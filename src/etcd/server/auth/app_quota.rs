//! The share of the store that apps and containers may fill; the rest is reserved for machines and operators.
//!
//! A member decides before it proposes, so the log holds nothing that members of another release would
//! apply differently. Writes in flight count with their estimated size, multiplied by the number of members,
//! because each member admits writes without asking the others.
//!
//! The measure is the database's total size. The estimate of live data, by which the alarm is raised, omits
//! files that wait for a merge and jumps when they are merged. The total includes garbage, so a write that
//! does not fit first waits for a merge.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use proa_etcd_api::EtcdError;
use proa_etcd_api::command::{V2Write, command::Op};
use proa_etcd_api::etcdserverpb::request_op::Request;
use proa_etcd_api::etcdserverpb::{PutRequest, RangeRequest, TxnRequest};
use proa_etcd_api::v2::path;
use proa_etcd_member::node::{Node, ReadView};

use super::reclaim::{Merge, Merges, Step};
use crate::space::Space;

/// The part of the capacity that apps may fill.
const LIMIT_PERCENT: u64 = 90;
/// The part for a stack that writes more than its quota per hour. History is compacted from half of the capacity on.
const HEAVY_WRITER_PERCENT: u64 = 70;
/// The part that they may reach in addition if every member has as much in flight as this one.
const PEAK_PERCENT: u64 = 5;
/// Below this part, a measurement is reused for [`MEASUREMENT_TTL`].
const RELAXED_PERCENT: u64 = 75;
const MEASUREMENT_TTL: Duration = Duration::from_millis(100);
/// Longest wait for other writes; less than the 5 s that clients wait.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(3);
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// A write whose result is unknown counts for one to two such periods: longer than a proposal lives.
const ABANDONED_PERIOD: Duration = Duration::from_secs(10);
/// Bytes of one database entry beside its key and value, rounded up.
const ENTRY_BYTES: u64 = 128;

/// Admits the writes of apps on one member.
pub struct AppQuota {
    node: Node,
    space: Arc<Space>,
    quota_bytes: u64,
    state: Mutex<State>,
}

struct State {
    usage: Usage,
    measured: Option<Instant>,
    /// When [`Usage::abandoned_bytes`] was last rotated.
    rotated: Instant,
    merges: Merges,
}

#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    /// The quota, or what the disk allows if that is less.
    capacity_bytes: u64,
    members: u64,
    /// The database at the last measurement.
    stored_bytes: u64,
    /// Writes completed since then.
    completed_bytes: u64,
    in_flight_bytes: u64,
    /// Writes with an unknown result, of this period and the one before.
    abandoned_bytes: [u64; 2],
}

/// How much of the store a write may fill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    Apps,
    HeavyWriter,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Admit,
    /// It may fit once the writes in flight are measured.
    Wait,
    Full,
}

impl Usage {
    fn fits(&self, bytes: u64, percent: u64) -> bool {
        self.stored_bytes.saturating_add(bytes) <= self.capacity_bytes / 100 * percent
    }

    fn unmeasured_bytes(&self) -> u64 {
        self.completed_bytes + self.in_flight_bytes + self.abandoned_bytes.iter().sum::<u64>()
    }

    fn judge(&self, cost_bytes: u64, share: Share) -> Verdict {
        let percent = match share {
            Share::Apps => LIMIT_PERCENT,
            Share::HeavyWriter => HEAVY_WRITER_PERCENT,
        };
        let fits =
            |bytes: u64| self.fits(bytes, percent) && self.fits(bytes * self.members, percent + PEAK_PERCENT);
        match (fits(cost_bytes), fits(cost_bytes + self.unmeasured_bytes())) {
            (_, true) => Verdict::Admit,
            (true, false) => Verdict::Wait,
            (false, false) => Verdict::Full,
        }
    }
}

/// Space for one write. If it is dropped without [`Reservation::end`], the write may still be applied.
pub struct Reservation<'a> {
    quota: &'a AppQuota,
    bytes: u64,
    is_complete: bool,
}

impl Reservation<'_> {
    /// Ends the reservation with the result of its proposal.
    pub fn end<T>(mut self, result: &Result<T, EtcdError>) {
        self.is_complete = !matches!(result, Err(EtcdError::Timeout | EtcdError::Stopped));
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let usage = &mut self.quota.state().usage;
        usage.in_flight_bytes -= self.bytes;
        *(if self.is_complete { &mut usage.completed_bytes } else { &mut usage.abandoned_bytes[0] }) +=
            self.bytes;
    }
}

impl AppQuota {
    pub fn new(node: &Node, space: &Arc<Space>, quota_bytes: u64) -> Self {
        let state = State {
            usage: Usage::default(),
            measured: None,
            rotated: Instant::now(),
            merges: Merges::default(),
        };
        Self { node: node.clone(), space: Arc::clone(space), quota_bytes, state: Mutex::new(state) }
    }

    /// Reserves space for `op`; `None` if it needs none.
    ///
    /// # Errors
    /// [`EtcdError::NoSpace`], for a heavy writer [`EtcdError::StackQuota`], or [`EtcdError::TooManyRequests`]
    /// if other writes hold the rest for too long.
    pub async fn reserve(
        self: &Arc<Self>,
        op: &Op,
        share: Share,
    ) -> Result<Option<Reservation<'_>>, EtcdError> {
        if !proa_etcd_store::takes_space(op) {
            return Ok(None);
        }
        let bytes = cost_bytes(op, &self.node.view());
        let arrived = Instant::now();
        let mut contended_since = None;
        loop {
            {
                // One lock for both decisions: a merge must not end between the measurement and a refusal.
                let mut state = self.state();
                let now = Instant::now();
                match self.try_reserve(&mut state, bytes, share, now) {
                    Verdict::Admit => {
                        return Ok(Some(Reservation { quota: self, bytes, is_complete: false }));
                    }
                    Verdict::Wait if now >= *contended_since.get_or_insert(now) + ADMISSION_TIMEOUT => {
                        return Err(EtcdError::TooManyRequests);
                    }
                    Verdict::Wait => {}
                    Verdict::Full => match state.merges.step(arrived, now) {
                        Step::Refuse if share == Share::HeavyWriter => return Err(EtcdError::StackQuota),
                        Step::Refuse => return Err(EtcdError::NoSpace),
                        Step::Wait => {}
                        Step::MergeAll => self.merge(&mut state, 0, now),
                        Step::MergeFlushed => self.merge(&mut state, self.quota_bytes / 100, now),
                    },
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Whether the database has come close to the share of heavy writers, or exceeds it.
    pub fn is_tight(&self) -> bool {
        let mut usage = Usage::default();
        self.measure(&mut usage);
        !usage.fits(0, HEAVY_WRITER_PERCENT - PEAK_PERCENT)
    }

    fn try_reserve(&self, state: &mut State, bytes: u64, share: Share, now: Instant) -> Verdict {
        let State { usage, measured, rotated, merges } = state;
        if now.saturating_duration_since(*rotated) >= ABANDONED_PERIOD {
            (usage.abandoned_bytes, *rotated) = ([0, usage.abandoned_bytes[0]], now);
        }
        let is_recent = measured.is_some_and(|at| now.saturating_duration_since(at) < MEASUREMENT_TTL);
        if !is_recent || !usage.fits((usage.unmeasured_bytes() + bytes) * usage.members, RELAXED_PERCENT) {
            self.measure(usage);
            *measured = Some(now);
        }
        let verdict = usage.judge(bytes, share);
        if verdict == Verdict::Admit {
            usage.in_flight_bytes += bytes;
            // A large write makes enough garbage to be worth a merge.
            if bytes > self.quota_bytes / 100 {
                merges.last_large_write = Some(now);
            }
        }
        verdict
    }

    fn measure(&self, usage: &mut Usage) {
        usage.stored_bytes = self.node.view().view.size().total_bytes;
        usage.completed_bytes = 0;
        usage.members = self.node.members().len().max(1) as u64;
        usage.capacity_bytes = self.space.capacity_bytes(self.quota_bytes);
    }

    /// Starts a merge, which first flushes the write buffer if that exceeds `flush_bytes`.
    fn merge(self: &Arc<Self>, state: &mut State, flush_bytes: u64, now: Instant) {
        state.merges.last = Some(Merge { started: now, ended: None });
        let (quota, job) = (Arc::clone(self), self.node.view().view.merge_job(flush_bytes));
        tokio::task::spawn_blocking(move || {
            job();
            quota.state().merges.last = Some(Merge { started: now, ended: Some(Instant::now()) });
        });
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An upper estimate of how much `op` grows the database.
fn cost_bytes(op: &Op, now: &ReadView) -> u64 {
    match op {
        Op::Put(put) => put_bytes(put, now),
        Op::Txn(txn) => txn_bytes(txn, now),
        Op::V2Write(write) => v2_bytes(write, now),
        Op::LeaseGrant(_)
        | Op::DeleteRange(_)
        | Op::Compaction(_)
        | Op::LeaseRevoke(_)
        | Op::LeaseCheckpoint(_)
        | Op::Alarm(_)
        | Op::Member(_)
        | Op::Auth(_)
        | Op::V2Expire(_) => ENTRY_BYTES,
    }
}

fn put_bytes(put: &PutRequest, now: &ReadView) -> u64 {
    let value_bytes = match put.ignore_value {
        false => put.value.len(),
        // The old value is stored again.
        true => {
            let request = RangeRequest { key: put.key.clone(), ..RangeRequest::default() };
            let old = proa_etcd_store::range(&now.view, now.head, &request);
            old.map_or(0, |old| old.kvs.iter().map(|kv| kv.value.len()).sum())
        }
    };
    // A key is stored with its version (escaped, up to twice as long), its revision and its lease.
    (4 * put.key.len() + value_bytes) as u64 + 3 * ENTRY_BYTES
}

fn txn_bytes(txn: &TxnRequest, now: &ReadView) -> u64 {
    let branches = [&txn.success, &txn.failure].map(|ops| {
        let costs = ops.iter().map(|op| match &op.request {
            Some(Request::RequestPut(put)) => put_bytes(put, now),
            Some(Request::RequestTxn(inner)) => txn_bytes(inner, now),
            Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => 0,
        });
        costs.sum::<u64>()
    });
    branches[0].max(branches[1])
}

/// The node, every directory above it, and an event with the new and the old value.
fn v2_bytes(write: &V2Write, now: &ReadView) -> u64 {
    let old = proa_etcd_store::v2::get_file(&now.view, now.v2.index, &write.path, 0).ok().flatten();
    let old_bytes = old.and_then(|event| event.node?.value).map_or(0, |value| value.len());
    let directories: u64 = path::steps(&write.path).map(|step| 2 * (step.len() as u64 + ENTRY_BYTES)).sum();
    (2 * write.value.len() + old_bytes + 3 * write.path.len()) as u64 + directories + 3 * ENTRY_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heavy_writer_leaves_space_for_other_apps() {
        let usage = Usage { capacity_bytes: 1000, members: 1, stored_bytes: 650, ..Usage::default() };
        assert_eq!(
            [50, 51].map(|bytes| usage.judge(bytes, Share::HeavyWriter)),
            [Verdict::Admit, Verdict::Full]
        );
    }

    #[test]
    fn apps_leave_a_reserve_however_many_write_at_once() {
        #[rustfmt::skip]
        let rows = [
            ("empty",                      1,   0,   0, 100, Verdict::Admit),
            ("up to the limit",            1, 800,   0, 100, Verdict::Admit),
            ("beyond the limit",           1, 801,   0, 100, Verdict::Full),
            ("others are in flight",       1, 500, 350, 100, Verdict::Wait),
            ("each member might do so",    3, 700,   0, 100, Verdict::Full),
            ("each might have as many",    3, 500, 100, 100, Verdict::Wait),
            ("small, with three members",  3, 890,   0,  10, Verdict::Admit),
        ];
        for (name, members, stored_bytes, in_flight_bytes, cost_bytes, want) in rows {
            let usage = Usage { capacity_bytes: 1000, members, stored_bytes, ..Usage::default() };
            assert_eq!(Usage { in_flight_bytes, ..usage }.judge(cost_bytes, Share::Apps), want, "{name}");
            assert_eq!(
                Usage { abandoned_bytes: [0, in_flight_bytes], ..usage }.judge(cost_bytes, Share::Apps),
                want,
                "{name}"
            );
        }
    }
}
