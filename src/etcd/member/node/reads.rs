//! Linearizable reads: when the applied state may be read.
//!
//! A single member serves them locally. With no other voter, every acknowledged write has already been applied.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use proa_etcd_api::EtcdError;
use proa_etcd_replica::ReadReady;

use super::applier::ToApplier;
use super::core::Core;
use super::proposals::MAX_PENDING;
use super::shared::Waiter;

/// Who waits to read, by the ticket of their question to the others.
#[derive(Default)]
pub(super) struct Reads(BTreeMap<u64, Waiter<()>>);

impl Reads {
    /// Forgets who has gone.
    pub(super) fn tidy(&mut self) {
        self.0.retain(|_, waiter| !waiter.is_closed());
    }

    /// Refuses all that wait.
    pub(super) fn end(&mut self, error: EtcdError) {
        for waiter in std::mem::take(&mut self.0).into_values() {
            let _ = waiter.send(Err(error));
        }
    }
}

impl Core {
    pub(super) fn on_read(&mut self, waiter: Waiter<()>) {
        if self.is_withdrawn() {
            let _ = waiter.send(Err(EtcdError::Degraded));
        } else if self.state.reads.0.len() >= MAX_PENDING {
            let _ = waiter.send(Err(EtcdError::TooManyRequests));
        } else {
            self.state.reads.0.insert(self.replica.read_index(), waiter);
        }
    }

    /// The others say how far the state must be.
    pub(super) fn let_read(&mut self, ready: ReadReady) {
        let later = self.state.reads.0.split_off(&(ready.up_to + 1));
        let waiters: Vec<_> = std::mem::replace(&mut self.state.reads.0, later).into_values().collect();
        // What is applied can be read already: it is published before it is said.
        if self.shared.status.borrow().applied >= ready.index {
            for waiter in waiters {
                // It may have given up meanwhile.
                let _ = waiter.send(Ok(()));
            }
        } else {
            let _ = self.applier.send(ToApplier::Reads(ready.index, waiters));
        }
    }

    /// Notes whether clients may read without a question: there is no other member, so what
    /// is answered to anybody was applied here first. That begins when everything from
    /// before is applied, and ends before another member counts ([`Core::ask_others`]).
    pub(super) fn look_at_view(&self) {
        let newest = &self.shared.is_view_newest;
        let is_whole = || self.shared.status.borrow().applied >= self.replica.committed();
        newest.store(
            self.replica.leads_alone() && (newest.load(Ordering::Relaxed) || is_whole()),
            Ordering::Release,
        );
    }

    /// From here on the others have to be asked before a read.
    pub(super) fn ask_others(&self) {
        self.shared.is_view_newest.store(false, Ordering::Release);
    }
}
