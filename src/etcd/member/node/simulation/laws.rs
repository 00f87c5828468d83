//! The laws of applying: one entry and one state for each index, and a read cache that changes no answer.

use proa_etcd_replica::eraftpb::Entry;

use super::world::{World, sorted};
use crate::lock;

impl World {
    /// Compares the entries that a member applies with what others applied at the same indices.
    pub(super) fn check_entries<'a>(
        &mut self,
        at: usize,
        entries: impl Iterator<Item = &'a Entry>,
    ) -> Result<(), String> {
        for entry in entries {
            let first = self.chosen.entry(entry.index).or_insert_with(|| entry.clone());
            if (first.term, &first.data) != (entry.term, &entry.data) {
                return Err(format!("m{at} applies another entry {} than others did", entry.index));
            }
        }
        Ok(())
    }

    /// Compares a member's state with what others had at its applied index.
    pub(super) fn check_state(&mut self, at: usize) -> Result<(), String> {
        let process = self.machines[at].process.as_ref().expect("it just applied");
        let applier = process.applier();
        let index = applier.applied.index;
        let here = (lock(&process.shared.machine).head(), sorted(&applier.members));
        let first = self.states.entry(index).or_insert_with(|| here.clone());
        if *first != here {
            return Err(format!("m{at} is at {here:?} after entry {index}, another member was at {first:?}"));
        }
        Ok(())
    }

    /// Compares what a member's read cache answers with its storage.
    pub(super) fn check_read_cache(&mut self, at: usize) -> Result<(), String> {
        let process = self.machines[at].process.as_mut().expect("it runs");
        let cached = process.applier().database().clone();
        process.readers.check(&cached, &process.database, self.planted).map_err(|law| format!("m{at}: {law}"))
    }
}
