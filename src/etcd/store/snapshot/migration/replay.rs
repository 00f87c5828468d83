//! Application of the planned WAL entries to the imported database.

use std::collections::{BTreeSet, VecDeque};

use proa_etcd_api::command::{Command, LeaseRevoke, V2Expire, V2Write, command::Op, v2_write::Kind};
use proa_etcd_api::etcdserverpb::request_op::Request;
use proa_etcd_api::etcdserverpb::{AlarmType, LeaseGrantRequest, TxnRequest};
use proa_etcd_api::v2::path;

use super::alarms::Alarms;
use super::auth_change::AuthReplay;
use super::permission::{Caller, Verdict};
use super::request::{Header, Operation};
use super::{MigrationError, Options, Release};
use crate::machine::Machine;
use crate::txn::Chosen;
use crate::v2::{self, ImportedTree};
use crate::view::{Overlay, View, Writes};

/// Entries per batch of writes. Each may be as large as a request, 1.5 MiB by default.
const BATCH_ENTRIES: usize = 100;

/// Computes the bcrypt hash of a password; `None` if the password is too long.
pub type HashPassword<'a> = dyn Fn(&str) -> Option<String> + 'a;

/// The effect of one WAL entry.
pub(super) enum Step {
    V3(Header, Operation),
    V2Write(V2Write),
    V2Expire(i64),
    /// etcd's membership lives in its v2 tree and uses up indexes, on which compare-and-swap
    /// requests and the names of in-order keys depend.
    UseV2Indexes(u64),
}

/// Facts about a replay that the operator should know.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Number of requests that were replayed, including denied and failed ones.
    pub requests: usize,
    /// Number of uncommitted entries that `--force-new-cluster` has discarded.
    pub discarded: usize,
    /// Indexes of transactions that etcd first rejected because of a read in them, but applies
    /// at a restart, where it skips the reads.
    pub revived: Vec<u64>,
    /// Whether etcd's NOSPACE alarm is raised at the end. Alarms are not migrated.
    pub is_out_of_space: bool,
}

/// A planned replay, executed batch by batch with [`Replay::next_batch`].
pub struct Replay {
    steps: VecDeque<(u64, Step)>,
    /// The tree to start from, until it is stored.
    tree: Option<ImportedTree>,
    keeps_v2_bucket: bool,
    alarms: Alarms,
    release: Release,
    options: Options,
    report: Report,
}

impl Replay {
    /// Without a `tree`, the one in the database is kept as it is.
    pub(super) fn new(
        mut steps: VecDeque<(u64, Step)>,
        tree: Option<ImportedTree>,
        alarms: BTreeSet<(u64, i32)>,
        release: Release,
        options: Options,
        discarded: usize,
    ) -> Self {
        let keeps_v2_bucket = tree.is_none();
        steps.retain(|_| !keeps_v2_bucket);
        let requests = steps.iter().filter(|(_, step)| !matches!(step, Step::UseV2Indexes(_))).count();
        let report = Report { requests, discarded, ..Report::default() };
        Self { steps, tree, keeps_v2_bucket, alarms: Alarms::new(alarms), release, options, report }
    }

    /// Whether an entry from the import of etcd's database belongs into the new store.
    pub fn keeps(&self, key: &[u8]) -> bool {
        self.keeps_v2_bucket || !(v2::ALL..v2::ALL_END).contains(&key)
    }

    /// The next writes to store; `None` at the end. `view` must show all earlier batches, and
    /// `machine` is loaded once, from the imported database.
    ///
    /// # Errors
    /// [`MigrationError`]; the new store must be discarded then.
    pub fn next_batch(
        &mut self,
        machine: &mut Machine,
        view: &dyn View,
        hash: &HashPassword<'_>,
    ) -> Result<Option<Writes>, MigrationError> {
        if let Some(tree) = self.tree.take() {
            return Ok(Some(v2::import(tree)));
        }
        if self.steps.is_empty() {
            self.report.is_out_of_space = self.alarms.has(AlarmType::Nospace);
            return if self.alarms.has(AlarmType::Corrupt) {
                Err(MigrationError::CorruptAlarm)
            } else {
                Ok(None)
            };
        }
        let (mut writes, mut v2_head) = (Writes::default(), v2::head(view)?);
        for _ in 0..BATCH_ENTRIES {
            let Some((index, step)) = self.steps.pop_front() else { break };
            match step {
                Step::V3(header, operation) => {
                    let target = Target { machine: &mut *machine, view, writes: &mut writes, index };
                    self.apply_v3(target, &header, operation, hash)?;
                }
                Step::V2Write(write) => self.apply_v2(view, &mut writes, &mut v2_head, &write, index)?,
                Step::V2Expire(now_ns) => {
                    // One call deletes a bounded number of nodes.
                    while !v2::expire(view, &mut writes, &mut v2_head, &V2Expire { now_ns }).is_empty() {}
                }
                Step::UseV2Indexes(count) => v2::skip_indexes(&mut writes, &mut v2_head, count),
            }
        }
        Ok(Some(writes))
    }

    /// Complete once [`Replay::next_batch`] has returned `None`.
    pub fn report(&self) -> &Report {
        &self.report
    }

    fn apply_v2(
        &self,
        view: &dyn View,
        writes: &mut Writes,
        head: &mut v2::Head,
        write: &V2Write,
        index: u64,
    ) -> Result<(), MigrationError> {
        let creates = matches!(write.kind(), Kind::Set | Kind::Create | Kind::CreateInOrder);
        if creates && path::depth(&write.path) > path::MAX_DEPTH {
            let limit = path::MAX_DEPTH;
            return Err(MigrationError::Damaged(format!(
                "WAL entry {index} writes a v2 key that is more than {limit} levels deep"
            )));
        }
        // From 3.5 on, etcd rejects an update of a directory's TTL.
        let is_rejected = self.release > Release::V3_4 && write.kind() == Kind::Update && {
            let now = Overlay { base: view, writes };
            matches!(v2::get_file(&now, head.index, &path::clean(&write.path), 0), Ok(None))
        };
        if !is_rejected {
            // A request that failed in etcd fails again.
            drop(v2::write(view, writes, head, write));
        }
        Ok(())
    }

    fn apply_v3(
        &mut self,
        mut target: Target<'_>,
        header: &Header,
        operation: Operation,
        hash: &HashPassword<'_>,
    ) -> Result<(), MigrationError> {
        if self.alarms.block(&operation) {
            return Ok(());
        }
        let auth = if self.alarms.skips_authorization { Default::default() } else { target.machine.auth() };
        let now = Overlay { base: target.view, writes: target.writes };
        let caller = Caller { header, auth: &auth, view: &now };
        let mut is_revived = false;
        let (verdict, op) = match operation {
            Operation::Put(put) => (caller.put(&put), Op::Put(put)),
            Operation::DeleteRange(delete) => (caller.delete(&delete), Op::DeleteRange(delete)),
            Operation::Txn(txn) => {
                let machine = &*target.machine;
                let checked =
                    Chosen::new(&now, &txn).check(&now, machine.head(), &|id| machine.lease(id).is_some());
                is_revived = checked.is_err() || !caller.may_read_ranges(&txn);
                let verdict = match caller.txn(&txn) {
                    Verdict::Allowed if is_revived && self.release >= Release::V3_6 => {
                        Verdict::Ambiguous("a transaction that failed because of a read in it")
                    }
                    verdict => verdict,
                };
                (verdict, Op::Txn(without_reads(txn)))
            }
            Operation::LeaseRevoke(lease) => {
                (caller.revoke(lease.id), Op::LeaseRevoke(LeaseRevoke { ids: vec![lease.id] }))
            }
            Operation::LeaseGrant(grant) => {
                let ttl = grant.ttl.max(self.options.min_lease_ttl_s);
                (Verdict::Allowed, Op::LeaseGrant(LeaseGrantRequest { ttl, ..grant }))
            }
            Operation::Compaction(compaction) => (Verdict::Allowed, Op::Compaction(compaction)),
            Operation::LeaseCheckpoint(checkpoint) => (Verdict::Allowed, Op::LeaseCheckpoint(checkpoint)),
            Operation::Alarm(alarm) => {
                self.alarms.apply(&alarm, self.release);
                return Ok(());
            }
            _ if !caller.is_admin() => return Ok(()),
            change => {
                let Target { machine, view, writes, index } = target;
                return AuthReplay { machine, view, writes, hash, release: self.release, index }
                    .apply(change);
            }
        };
        if target.apply(verdict, op)? && is_revived {
            self.report.revived.push(target.index);
        }
        Ok(())
    }
}

/// The store that one entry is applied to.
struct Target<'a> {
    machine: &'a mut Machine,
    view: &'a dyn View,
    writes: &'a mut Writes,
    /// Raft index of the entry.
    index: u64,
}

impl Target<'_> {
    /// Returns whether keys have changed. An ambiguous request that changes none is harmless.
    fn apply(&mut self, verdict: Verdict, op: Op) -> Result<bool, MigrationError> {
        if verdict == Verdict::Denied {
            return Ok(false);
        }
        let before = self.machine.head().revision;
        self.machine.apply(self.view, self.writes, &Command { op: Some(op) });
        match (verdict, self.machine.head().revision != before) {
            (Verdict::Ambiguous(request), true) => {
                Err(MigrationError::Ambiguous { index: self.index, request })
            }
            (_, has_changed) => Ok(has_changed),
        }
    }
}

/// Source: etcd's `removeNeedlessRangeReqs`, which applies when no client waits for the result.
fn without_reads(mut txn: TxnRequest) -> TxnRequest {
    for branch in [&mut txn.success, &mut txn.failure] {
        branch.retain(|operation| !matches!(operation.request, Some(Request::RequestRange(_))));
    }
    txn
}
