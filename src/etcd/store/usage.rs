//! The ledger of the keys, v2 nodes and leases that each stack has written, from which its quota is enforced.
//!
//! | key | value |
//! |---|---|
//! | `Qe` stack, 0, kind, name | the version that the stack wrote, and its charge |
//! | `Qs` | the entries added since the last sweep, and the key at which that ended |
//! | `Qw` stack | the sum of all its charges so far |
//!
//! An entry counts only while its version is the current one. Deletions and the writes of others therefore need not
//! touch the ledger, and cost nothing extra. Each new entry pays for a sweep of a few older ones.
//!
//! No command's result depends on the ledger. Members of version 0.2 ignore it, and what they apply is not counted.

use proa_etcd_api::command::{V2Write, command::Op, v2_write::Kind};
use proa_etcd_api::etcdserverpb::{PutRequest, TxnRequest, request_op::Request};
use proa_etcd_api::mvccpb::event::EventType;
use proa_etcd_api::v2::path;

use crate::machine::{Outcome, Reply};
use crate::view::{Overlay, View, Writes};
use crate::walk::{self, NEWEST, Part};
use crate::{keys, v2};

const ENTRIES: &[u8] = b"Qe";
const ENTRIES_END: &[u8] = b"Qf";
const SWEEP: &[u8] = b"Qs";
const WRITTEN: &[u8] = b"Qw";

const KEY: u8 = b'k';
const NODE: u8 = b'n';
const LEASE: u8 = b'l';

/// A sweep follows this many new entries.
const SWEEP_INTERVAL: u64 = 16;
/// The entries that a sweep checks. At four for each new one, obsolete entries cannot accumulate.
const SWEEP_ENTRIES: usize = 64;
/// The bytes that the store appends to the path of a node that is created in order.
const ORDERED_NAME_BYTES: usize = 21;

/// The bytes that an item counts for. A name is stored with its version, its revision, its lease and in the ledger.
fn charge(name_bytes: usize, value_bytes: usize) -> u64 {
    (4 * name_bytes + value_bytes + 256) as u64
}

fn entry_key(stack: &str, kind: u8, name: &[u8]) -> Vec<u8> {
    [ENTRIES, stack.as_bytes(), &[0, kind], name].concat()
}

/// The number at the start of a stored value, and the rest.
fn split_number(stored: &[u8]) -> Option<(u64, &[u8])> {
    stored.split_first_chunk().map(|(number, rest)| (u64::from_be_bytes(*number), rest))
}

/// The charge of an entry, unless its item has been deleted or overwritten.
fn current_charge(view: &dyn View, key: &[u8], stored: &[u8]) -> Option<u64> {
    let (version, rest) = split_number(stored)?;
    let (kind, name) = key.splitn(2, |byte| *byte == 0).nth(1)?.split_first()?;
    let current = match *kind {
        KEY => walk::find(view, name, NEWEST, Part::Head)?.place.main as u64,
        NODE => v2::load(view, name)?.modified_index,
        LEASE => view.get(&[keys::LEASES, name].concat()).map(|_| 0)?,
        _ => return None,
    };
    split_number(rest).map(|(bytes, _)| bytes).filter(|_| current == version)
}

/// The bytes of everything that exists and that this stack was the last to write. It reads all of the stack's entries.
pub fn used_bytes(view: &dyn View, stack: &str) -> u64 {
    let [from, end] = [0, 1].map(|byte| [ENTRIES, stack.as_bytes(), &[byte]].concat());
    view.scan(&from, &end).filter_map(|(key, stored)| current_charge(view, &key, &stored)).sum()
}

/// The bytes of all writes of a stack so far. [`used_bytes`] grows by no more than this does.
pub fn written_bytes(view: &dyn View, stack: &str) -> u64 {
    let stored = view.get(&[WRITTEN, stack.as_bytes()].concat());
    stored.and_then(|stored| Some(split_number(&stored)?.0)).unwrap_or(0)
}

/// The most that a command adds to a stack's figures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// To [`written_bytes`].
    pub written_bytes: u64,
    /// To [`used_bytes`].
    pub used_bytes: u64,
}

impl Cost {
    fn of_new(bytes: u64) -> Self {
        Self { written_bytes: bytes, used_bytes: bytes }
    }

    fn of_replacement(view: &dyn View, entry: &[u8], bytes: u64) -> Self {
        let replaced = view.get(entry).and_then(|stored| current_charge(view, entry, &stored));
        Self { written_bytes: bytes, used_bytes: bytes.saturating_sub(replaced.unwrap_or(0)) }
    }

    fn combine(self, other: Self, by: fn(u64, u64) -> u64) -> Self {
        Self {
            written_bytes: by(self.written_bytes, other.written_bytes),
            used_bytes: by(self.used_bytes, other.used_bytes),
        }
    }

    /// The sum of two costs.
    pub fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    /// The reverse of [`Self::plus`].
    pub fn minus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_sub)
    }
}

/// The cost of a stack's command in the state `view`.
pub fn cost(view: &dyn View, stack: &str, op: &Op) -> Cost {
    match op {
        Op::Put(put) => put_cost(view, stack, put),
        Op::Txn(txn) => txn_cost(view, stack, txn),
        Op::V2Write(write) if crate::takes_space(op) => v2_cost(view, stack, write),
        Op::LeaseGrant(_) => Cost::of_new(charge(size_of::<i64>(), 0)),
        Op::V2Write(_)
        | Op::DeleteRange(_)
        | Op::Compaction(_)
        | Op::LeaseRevoke(_)
        | Op::LeaseCheckpoint(_)
        | Op::Alarm(_)
        | Op::Member(_)
        | Op::Auth(_)
        | Op::V2Expire(_) => Cost::default(),
    }
}

fn put_cost(view: &dyn View, stack: &str, put: &PutRequest) -> Cost {
    let value_bytes = match put.ignore_value {
        true => walk::find(view, &put.key, NEWEST, Part::Whole).map_or(0, |old| old.entry(view).value.len()),
        false => put.value.len(),
    };
    Cost::of_replacement(view, &entry_key(stack, KEY, &put.key), charge(put.key.len(), value_bytes))
}

fn txn_cost(view: &dyn View, stack: &str, txn: &TxnRequest) -> Cost {
    let [success, failure] = [&txn.success, &txn.failure].map(|ops| {
        let costs = ops.iter().map(|op| match &op.request {
            Some(Request::RequestPut(put)) => put_cost(view, stack, put),
            Some(Request::RequestTxn(inner)) => txn_cost(view, stack, inner),
            Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => Cost::default(),
        });
        costs.fold(Cost::default(), Cost::plus)
    });
    success.combine(failure, u64::max)
}

fn v2_cost(view: &dyn View, stack: &str, write: &V2Write) -> Cost {
    let at = path::clean(&write.path);
    let (parent, node) = if write.kind() == Kind::CreateInOrder {
        (&at[..], Cost::of_new(charge(at.len() + ORDERED_NAME_BYTES, write.value.len())))
    } else {
        let value_bytes = match write.refresh {
            true => v2::load(view, &at).and_then(|old| old.value).map_or(0, |value| value.len()),
            false => write.value.len(),
        };
        let bytes = charge(at.len(), value_bytes);
        (path::parent(&at), Cost::of_replacement(view, &entry_key(stack, NODE, &at), bytes))
    };
    let missing = path::steps(parent).filter(|step| v2::load(view, step).is_none());
    missing.map(|step| Cost::of_new(charge(step.len(), 0))).fold(node, Cost::plus)
}

/// Enters what a stack's command has written.
pub(crate) fn record(view: &dyn View, writes: &mut Writes, stack: &str, outcome: &Outcome) {
    let now = Overlay { base: view, writes };
    let (mut entries, mut written) = (Vec::new(), 0);
    let mut add = |kind, name: &[u8], version: Option<u64>, value_bytes| {
        let bytes = charge(name.len(), value_bytes);
        written += bytes;
        let stored = version.map(|version| [version, bytes].map(u64::to_be_bytes).concat());
        entries.extend(stored.map(|stored| (entry_key(stack, kind, name), stored)));
    };
    let puts = outcome.events.iter().filter(|event| event.r#type() == EventType::Put);
    for kv in puts.filter_map(|event| event.kv.as_ref()) {
        add(KEY, &kv.key, Some(kv.mod_revision as u64), kv.value.len());
    }
    if let Ok(Reply::LeaseGrant(lease)) = &outcome.reply {
        add(LEASE, &lease.id.to_be_bytes(), Some(0), 0);
    }
    if let Ok(Reply::V2(Ok(event))) = &outcome.reply
        && let Some(changed) = &event.node
    {
        // The node and the directories that were created for it. An updated directory keeps its index and its owner.
        for node in path::steps(&changed.key).filter_map(|step| v2::load(&now, step)) {
            let version = Some(node.modified_index).filter(|index| *index == changed.modified_index);
            if version.is_some() || node.key == changed.key {
                add(NODE, &node.key, version, node.value.map_or(0, |value| value.len()));
            }
        }
    }
    if written == 0 {
        return;
    }
    let added = entries.iter().filter(|(key, _)| now.get(key).is_none()).count();
    let total = written_bytes(&now, stack) + written;
    writes.put([WRITTEN, stack.as_bytes()].concat(), total.to_be_bytes().into());
    writes.put_all(entries);
    if added > 0 {
        sweep(view, writes, added as u64);
    }
}

/// Deletes obsolete entries of any stack, going round the ledger.
fn sweep(view: &dyn View, writes: &mut Writes, added: u64) {
    let now = Overlay { base: view, writes };
    let stored = now.get(SWEEP).unwrap_or_default();
    let (before, cursor) = split_number(&stored).unwrap_or((0, ENTRIES));
    let (added, mut cursor, mut obsolete) = (before + added, cursor.to_vec(), Vec::new());
    let due = (added / SWEEP_INTERVAL) as usize * SWEEP_ENTRIES;
    if due > 0 {
        let mut entries = now.scan(&cursor, ENTRIES_END);
        let checked = entries.by_ref().take(due);
        obsolete.extend(checked.filter(|(key, stored)| current_charge(&now, key, stored).is_none()));
        cursor = entries.next().map_or(ENTRIES.to_vec(), |(key, _)| key);
    }
    obsolete.into_iter().for_each(|(key, _)| writes.delete(key));
    writes.put(SWEEP.to_vec(), [&(added % SWEEP_INTERVAL).to_be_bytes(), &cursor[..]].concat());
}
