//! Reading what lies in a slot before it is written, to find the parts of the new
//! system among it.
//!
//! The image stores the binary, systemd and the libraries uncompressed: they change often, and a changed
//! compressed file travels whole in a delta. The rest is compressed to fit slots of 192 MiB.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use proa_update_model::{
    present::Looks,
    verity::{PART_BYTES, PartHasher},
};

use crate::{medium::Medium, pipeline::Job};

/// How many threads look, each at every so-manyeth part: one reads while another hashes.
pub const SURVEYORS: usize = 2;
/// Parts that each of them looks at before their payload came, and more than are written
/// before a flush: who reads back waits for that before it takes what was found.
const AHEAD_MAX: usize = 32;

/// The hashes of the blocks of a part that lies in the slot already; `None` for one
/// that does not, or was not looked at.
pub type Known = Option<Vec<u8>>;

/// Who looks at some of the parts. Of each part who reads back is told first, then who
/// unpacks, so that nothing is written to one that is still to be looked at.
pub struct Surveyor {
    first: usize,
    to_reader: SyncSender<Known>,
    to_unpacker: SyncSender<bool>,
}

/// What was found of one part after the other; ends early when nobody looks any more.
pub struct Found<T> {
    from: Vec<Receiver<T>>,
    next: usize,
}

impl<T> Iterator for Found<T> {
    type Item = T;

    fn next(&mut self) -> Option<T> {
        let found = self.from[self.next].recv().ok();
        self.next = (self.next + 1) % self.from.len();
        found
    }
}

/// Those who look, and what they tell who reads back and who unpacks.
pub fn surveyors() -> (Vec<Surveyor>, Found<Known>, Found<bool>) {
    let (to_reader, known): (Vec<_>, _) = (0..SURVEYORS).map(|_| sync_channel(AHEAD_MAX)).unzip();
    let (to_unpacker, is_there): (Vec<_>, _) = (0..SURVEYORS).map(|_| sync_channel(AHEAD_MAX)).unzip();
    let each = to_reader.into_iter().zip(to_unpacker).enumerate();
    let surveyors = each.map(|(first, (to_reader, to_unpacker))| Surveyor { first, to_reader, to_unpacker });
    (surveyors.collect(), Found { from: known, next: 0 }, Found { from: is_there, next: 0 })
}

impl Surveyor {
    /// Looks from the part on that nothing was written of yet, or not all, until all was
    /// looked at or nobody wants to know. `room` is for one part.
    pub fn look(self, medium: &impl Medium, job: &Job, room: &mut [u8]) {
        let whole = job.data_bytes();
        let hasher = PartHasher::new(&job.salt);
        let mut looks = Looks::default();
        let parts = (0..whole).step_by(PART_BYTES).enumerate();
        for (number, at) in parts.skip(job.written_parts() + self.first).step_by(SURVEYORS) {
            let part = &mut room[..(whole - at).min(PART_BYTES as u64) as usize];
            let wanted = job.parts.get(number).filter(|_| looks.is_due() && !medium.has_failed());
            let known = wanted.and_then(|wanted| {
                if let Err(error) = medium.read(job.slot.start + at, part) {
                    // Writing may mend it; if not, reading back tells.
                    tracing::warn!("cannot read the slot's previous contents at offset {at}: {error}");
                    return None;
                }
                let found = hasher.part(part);
                (found.hash == *wanted).then_some(found.leaves)
            });
            let is_there = known.is_some();
            looks.saw(is_there);
            if self.to_reader.send(known).is_err() || self.to_unpacker.send(is_there).is_err() {
                break;
            }
        }
    }
}
