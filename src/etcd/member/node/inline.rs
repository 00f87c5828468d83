//! The raft thread's hand-over of work to the log writer and the applier: the inline path, and backpressure.
//!
//! While many clients write, the three threads work on different entries at the same time. While one client
//! writes, they only wait for each other, and each thread switch takes as long as applying. So then the raft
//! thread writes and applies inline. It must not if there are other members: they count on a response
//! while a disk is slow.
//!
//! Invariant: work is done inline only if everything handed to the same worker before is complete, so
//! writes and entries keep their order.
//!
//! The leader applies backpressure to proposals. If followers applied faster, its own clients would wait longer
//! and longer.

use std::collections::VecDeque;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};

use proa_etcd_replica::Write;

use super::applier::{Applier, Decided, ToApplier};
use super::core::Core;
use super::writer::{ToWriter, Writer};
use crate::database::Storage;
use crate::log::disk::Disk;

/// Committed entries that wait to be applied, and their bytes, from which on a leader proposes nothing:
/// less than a second of work. The clients of the other members would go on, and its own would wait
/// for ever more of their writes.
const MAX_WAITING: u64 = 1_000;
const MAX_WAITING_BYTES: usize = 4 << 20;

/// Where a thread finds its jobs.
pub(super) type Jobs<J> = Arc<Mutex<Receiver<J>>>;

/// What the raft thread can do itself. Whatever is given back is for the thread whose work it is.
pub(super) trait Inline: Send {
    /// Makes a write durable.
    fn write(&self, write: Write) -> Result<(), Write>;

    /// Applies committed entries.
    fn apply(&self, entries: Vec<Decided>) -> Result<(), Vec<Decided>>;
}

/// The log writer and the applier, each locked by whoever works with it.
pub(super) struct Workers<D: Disk, S> {
    pub(super) writer: Arc<Mutex<Writer<D>>>,
    pub(super) applier: Arc<Mutex<Applier<S>>>,
}

impl<D: Disk, S: Storage> Inline for Workers<D, S>
where
    Self: Send,
{
    fn write(&self, write: Write) -> Result<(), Write> {
        match free(&self.writer) {
            Some(mut writer) => writer.write_at_once(write),
            None => Err(write),
        }
    }

    fn apply(&self, entries: Vec<Decided>) -> Result<(), Vec<Decided>> {
        match free(&self.applier) {
            Some(mut applier) => {
                applier.take(ToApplier::Entries(entries));
                Ok(())
            }
            None => Err(entries),
        }
    }
}

fn free<T>(mutex: &Mutex<T>) -> Option<MutexGuard<'_, T>> {
    match mutex.try_lock() {
        Ok(guard) => Some(guard),
        // As in `crate::lock`.
        Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
        Err(TryLockError::WouldBlock) => None,
    }
}

/// What the other threads were given last: the raft thread does nothing that comes after it
/// before it is done.
#[derive(Default)]
pub(super) struct Given {
    /// Number of the write.
    pub(super) write: u64,
    /// Number of the newest write on the disk.
    pub(super) synced: u64,
    /// Index of the entry.
    entry: u64,
    /// Index of the newest applied entry.
    applied: u64,
    /// What the applier was given and has not applied: the last index of each part, and its bytes.
    waiting: VecDeque<(u64, usize)>,
    waiting_bytes: usize,
    /// Whether the raft thread has written since the log writer looked at the room that is left.
    wrote_here: bool,
}

impl Given {
    fn entries(&mut self, last: u64, size_bytes: usize) {
        self.entry = last;
        self.waiting.push_back((last, size_bytes));
        self.waiting_bytes += size_bytes;
    }

    /// Everything up to this index is applied.
    pub(super) fn applied(&mut self, index: u64) {
        self.applied = index;
        while let Some(&(last, size_bytes)) = self.waiting.front()
            && last <= index
        {
            self.waiting.pop_front();
            self.waiting_bytes -= size_bytes;
        }
    }

    /// Whether so much waits to be applied that no more may be proposed.
    pub(super) fn is_much(&self) -> bool {
        self.waiting_bytes >= MAX_WAITING_BYTES || self.entry.saturating_sub(self.applied) >= MAX_WAITING
    }
}

impl Core {
    fn works_alone(&self) -> bool {
        self.replica.leads_alone() && !self.shared.pace.gathers()
    }

    /// Has a write made durable.
    pub(super) fn give_to_writer(&mut self, mut write: Write) {
        let is_free = self.state.given.synced >= self.state.given.write;
        if is_free
            && self.works_alone()
            && let Some(inline) = &self.inline
        {
            match inline.write(write) {
                Ok(()) => return self.state.given.wrote_here = true,
                Err(back) => write = back,
            }
        }
        self.state.given.write = write.number;
        // The writer ends only with the member.
        let _ = self.writer.send(ToWriter::Write(write));
    }

    /// Has committed entries applied.
    pub(super) fn give_to_applier(&mut self, mut entries: Vec<Decided>) {
        let Some(last) = entries.last().map(|decided| decided.entry.index) else { return };
        let is_free = self.state.given.applied >= self.state.given.entry;
        if is_free
            && self.works_alone()
            && let Some(inline) = &self.inline
        {
            match inline.apply(entries) {
                Ok(()) => return,
                Err(back) => entries = back,
            }
        }
        let size_bytes = entries.iter().map(|decided| decided.entry.data.len()).sum();
        self.state.given.entries(last, size_bytes);
        // As the writer.
        let _ = self.applier.send(ToApplier::Entries(entries));
    }

    /// Has the log writer look after what the raft thread has written.
    pub(super) fn look_at_room(&mut self) {
        if std::mem::take(&mut self.state.given.wrote_here) {
            let _ = self.writer.send(ToWriter::Look);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[rustfmt::skip]
    fn a_leader_waits_for_its_own_applier() {
        const MIB: usize = 1 << 20;
        // What was given (last index, bytes), what is applied.
        let cases = [
            ("nothing",               &[][..],                                0,    false),
            ("a large entry",         &[(1, 3 * MIB)],                        0,    false),
            ("large entries",         &[(1, 3 * MIB), (2, MIB)],              0,    true),
            ("the first is done",     &[(1, 3 * MIB), (2, MIB)],              1,    false),
            ("half of a part is not", &[(4, 4 * MIB)],                        3,    true),
            ("many small ones",       &[(500, 9), (1000, 9)],                 0,    true),
            ("some are done",         &[(500, 9), (1000, 9)],                 1,    false),
            ("a snapshot came",       &[(500, 4 * MIB), (1000, 4 * MIB)],     2000, false),
        ];
        for (name, parts, applied, want) in cases {
            let mut given = Given::default();
            for &(last, size_bytes) in parts {
                given.entries(last, size_bytes);
            }
            given.applied(applied);
            assert_eq!(given.is_much(), want, "{name}");
        }
    }
}
