//! Writing a slot while its payload arrives. Four threads stand in a row behind the
//! transfer: one unpacks, one writes, one flushes and reads back, one hashes what was
//! read. None waits for another unless the little room between them is full. Others go
//! ahead of them and look what need not be written.
//!
//! ```text
//!           survey ------------+
//!              v               v
//! transfer -> unpack -> write -> flush, read back -> hash tree
//!     ^          | memory         | places that are durable
//!     +----------+----------------+
//! ```
//!
//! What is read back was flushed before: a stretch is read when a flush that began
//! after its last write has ended. So the tree is that of what lies on the medium,
//! and it is whole soon after the last byte came. Its leaves are written as it grows:
//! what is kept in memory does not grow with the slot.

use std::{
    ops::Range,
    sync::{
        Arc,
        mpsc::{Receiver, Sender, SyncSender, channel, sync_channel},
    },
    thread,
};

use proa_update_model::{
    hash::Sha256,
    payload::{Checkpoint, Manifest, OPERATION_BYTES_MAX, Operation, apply::Renderer},
    present::Present,
    verity::{self, BLOCK_BYTES, PART_BYTES, SALT_BYTES, Tree, TreeBuilder},
};
use tokio::sync::{mpsc, oneshot, watch};

use crate::{
    error::{Error, file},
    install::{Matched, Slot},
    medium::{Medium, Room},
    survey::{Found, Known, SURVEYORS, surveyors},
};

/// Writes that reading back may be behind. They hold no memory of operations.
const BEHIND_MAX: usize = 64;
/// How much is written, at least, before it is flushed and read back. A good disk
/// flushes in a millisecond or two and takes five times as long to write this. A cut
/// of the power costs as much again. Tests write less and want several flushes.
const FLUSH_BYTES: u64 = if cfg!(test) { 64 << 10 } else { 8 << 20 };
/// Operations in memory: while one is unpacked, the other is written.
const TARGETS: usize = 2;
/// Parts in memory that were read back: while one is filled, the other is hashed. With
/// half a part the disk's answer takes longer than the bytes.
const CHUNKS: usize = 2;
/// The memory of all threads.
const ROOM_BYTES: usize = TARGETS * OPERATION_BYTES_MAX + (CHUNKS + SURVEYORS) * PART_BYTES;
/// Bytes of leaves, at least, that are written at once.
const LEAVES_BYTES: usize = if cfg!(test) { BLOCK_BYTES } else { 128 << 10 };

/// Which slot is written with what.
#[derive(Clone, Debug)]
pub struct Job {
    /// The slot.
    pub slot: Slot,
    /// The slot that runs: what a difference is to.
    pub running: Slot,
    /// Blocks of data that the slot will have.
    pub data_blocks: u64,
    /// The salt of their tree.
    pub salt: [u8; SALT_BYTES],
    /// The root hash that was signed.
    pub root_hash: Sha256,
    /// The hashes of its parts, where they are known.
    pub parts: Vec<Sha256>,
    /// How many bytes an earlier start wrote.
    pub written_bytes: u64,
}

impl Job {
    /// What `manifest` makes, of which operations before `next` are done.
    pub fn new(slot: Slot, running: Slot, manifest: &Manifest, next: usize) -> Self {
        let Manifest { data_blocks, salt, root_hash, .. } = *manifest;
        let parts = manifest.parts.clone();
        let whole = data_blocks * BLOCK_BYTES as u64;
        let written_bytes = manifest.operations.get(next).map_or(whole, |operation| operation.target_offset);
        Self { slot, running, data_blocks, salt, root_hash, parts, written_bytes }
    }

    /// How many parts an earlier start wrote whole: they are read back, not looked at.
    pub fn written_parts(&self) -> usize {
        self.written_bytes as usize / PART_BYTES
    }

    /// Bytes of data that the slot will have.
    pub fn data_bytes(&self) -> u64 {
        self.data_blocks * BLOCK_BYTES as u64
    }
}

/// An operation whose data was compared with its signed hash.
pub struct Work {
    /// Its place in the manifest.
    pub index: usize,
    /// What is to be done.
    pub operation: Operation,
    /// With what.
    pub data: Vec<u8>,
    /// Where the transfer stands when it is done.
    pub after: Checkpoint,
}

/// What an operation makes, and which of it is to be written.
struct Unpacked<'a> {
    /// Nothing where all of it lies there already.
    target: Option<&'a mut [u8]>,
    /// Where it begins in the slot.
    start: u64,
    missing: Vec<Range<u64>>,
    written: Written,
}

/// What was written, up to a place in the slot, and where the transfer stood then.
type Written = (u64, Checkpoint);

/// What the tree grows by.
enum Piece<'a> {
    /// Memory, and how many bytes of it were read back.
    Read(&'a mut [u8], usize),
    /// The hashes of blocks that lay there already.
    Known(Vec<u8>),
}

/// The threads. When this is dropped they stop, which [`Self::finish`] waits for.
pub struct Pipeline {
    job: Job,
    work: mpsc::Sender<Work>,
    spare: Receiver<Vec<u8>>,
    durable: watch::Receiver<Option<Checkpoint>>,
    tree: oneshot::Receiver<Result<Tree, Error>>,
}

impl Pipeline {
    /// Starts the threads. Nobody else may write to the slot until they have ended.
    pub fn start(medium: Arc<impl Medium>, job: Job) -> Self {
        let (work, to_do) = mpsc::channel(1);
        let (used, spare) = channel();
        let (place, durable) = watch::channel(None);
        let (result, tree) = oneshot::channel();
        let its_job = job.clone();
        // Not one of the runtime's threads: the end of the process waits for those.
        thread::spawn(move || {
            // Whoever started this may be gone.
            let _ = result.send(run(&*medium, &its_job, to_do, &used, &place));
        });
        Self { job, work, spare, durable, tree }
    }

    /// Hands over the next operation, and returns when it is being unpacked; `false`
    /// when an error has ended the threads, which [`Self::finish`] tells.
    pub async fn write(&self, work: Work) -> bool {
        // The second time, for the place that this one was in: one that waited while
        // the next arrives would be a third in memory, and made nothing faster.
        self.work.send(work).await.is_ok() && self.work.reserve().await.is_ok()
    }

    /// Memory of an operation that is done.
    pub fn spare(&self) -> Option<Vec<u8>> {
        self.spare.try_recv().ok()
    }

    /// Ends before everything was handed over, and gives the last place before which
    /// everything is on the medium; `None` where nothing was written. Nobody writes to
    /// the slot any more then.
    pub async fn put_down(self) -> Option<Checkpoint> {
        let Self { work, tree, durable, .. } = self;
        drop(work);
        // That not everything came is known.
        let _ = tree.await;
        durable.borrow().clone()
    }

    /// A place before which everything is on the medium, if there is a new one.
    pub fn durable(&mut self) -> Option<Checkpoint> {
        let is_new = self.durable.has_changed().unwrap_or(false);
        if is_new { self.durable.borrow_and_update().clone() } else { None }
    }

    /// Waits until everything was read back, and compares it with what was signed.
    /// Nobody writes to the slot any more then.
    ///
    /// # Errors
    /// [`Error::ReadBack`], [`Error::Apply`], [`Error::Tree`] when not all was handed
    /// over, and the disk's.
    pub async fn finish(self) -> Result<Matched, Error> {
        let Self { job, work, tree, .. } = self;
        drop(work);
        let tree = tree.await.expect("the threads end with a result")?;
        Matched::new(tree, job.data_blocks, job.salt, job.root_hash)
    }
}

fn run(
    medium: &impl Medium,
    job: &Job,
    to_do: mpsc::Receiver<Work>,
    used: &Sender<Vec<u8>>,
    durable: &watch::Sender<Option<Checkpoint>>,
) -> Result<Tree, Error> {
    // What an updater left that was killed is flushed before it is looked at.
    medium.sync().map_err(file("write", "the slot"))?;
    medium.forget(job.slot.start, job.data_bytes());
    let mut room = Room::of_large_pages(ROOM_BYTES);
    let (targets, chunks) = room.all().split_at_mut(TARGETS * OPERATION_BYTES_MAX);
    let (chunks, parts) = chunks.split_at_mut(CHUNKS * PART_BYTES);
    let (unpacked, to_write) = sync_channel(TARGETS);
    let (free, to_unpack) = sync_channel(TARGETS);
    let (written, to_read) = sync_channel(BEHIND_MAX);
    let (full, to_hash) = sync_channel(CHUNKS);
    let (empty, to_fill) = sync_channel(CHUNKS);
    let (surveyors, known, is_there) = surveyors();
    for target in targets.as_chunks_mut::<OPERATION_BYTES_MAX>().0 {
        free.send(&mut target[..]).expect("there is room for all");
    }
    for chunk in chunks.as_chunks_mut::<PART_BYTES>().0 {
        empty.send(&mut chunk[..]).expect("there is room for all");
    }
    let tree = thread::scope(|scope| {
        for (surveyor, room) in surveyors.into_iter().zip(parts.as_chunks_mut::<PART_BYTES>().0) {
            scope.spawn(move || surveyor.look(medium, job, room));
        }
        let unpacking =
            scope.spawn(move || unpack(medium, job, to_do, is_there, &to_unpack, used, &unpacked));
        let writing = scope.spawn(move || write(medium, job, &to_write, &free, &written));
        let reading = scope.spawn(move || read_back(medium, job, &to_read, known, durable, &to_fill, &full));
        let tree = hash(medium, job, &to_hash, &empty);
        // Who waits for the other thread has nothing to tell when that one fails.
        drop((to_hash, empty));
        unpacking.join().expect("it does not panic")?;
        writing.join().expect("it does not panic")?;
        reading.join().expect("it does not panic")?;
        tree
    })?;
    Ok(tree.finish()?)
}

fn unpack<'a>(
    medium: &impl Medium,
    job: &Job,
    mut to_do: mpsc::Receiver<Work>,
    mut is_there: Found<bool>,
    free: &Receiver<&'a mut [u8]>,
    used: &Sender<Vec<u8>>,
    unpacked: &SyncSender<Unpacked<'a>>,
) -> Result<(), Error> {
    let (mut renderer, mut present) = (Renderer::default(), Present::behind(job.written_parts()));
    let mut source = |offset: u64, into: &mut [u8]| medium.read(job.running.start + offset, into);
    while let Some(Work { index, operation, data, after }) = to_do.blocking_recv() {
        let start = operation.target_offset;
        let end = start + operation.target_bytes as u64;
        // The manifest was checked against the signed size, and that against the slot.
        assert!(end <= job.slot.bytes, "operation {index} writes beyond the end of the slot");
        while present.end() < end {
            let Some(is_there) = is_there.next() else { return Ok(()) };
            present.push(is_there);
        }
        let missing = present.missing(start..end);
        let mut target = None;
        if !missing.is_empty() {
            let Ok(room) = free.recv() else { return Ok(()) };
            renderer
                .render_into(&mut room[..operation.target_bytes], &operation, &data, &mut source)
                .map_err(|source| Error::Apply { index, source })?;
            target = Some(room);
        }
        // The transfer may have ended.
        let _ = used.send(data);
        if unpacked.send(Unpacked { target, start, missing, written: (end, after) }).is_err() {
            break;
        }
    }
    Ok(())
}

fn write<'a>(
    medium: &impl Medium,
    job: &Job,
    unpacked: &Receiver<Unpacked<'a>>,
    free: &SyncSender<&'a mut [u8]>,
    written: &SyncSender<Written>,
) -> Result<(), Error> {
    for Unpacked { target, start, missing, written: place } in unpacked {
        if let Some(target) = target {
            for range in missing {
                let bytes = &target[(range.start - start) as usize..(range.end - start) as usize];
                medium.write(job.slot.start + range.start, bytes).map_err(file("write", "the slot"))?;
            }
            // Who unpacks may have ended.
            let _ = free.send(target);
        }
        if written.send(place).is_err() {
            break;
        }
    }
    Ok(())
}

fn read_back<'a>(
    medium: &impl Medium,
    job: &Job,
    written: &Receiver<Written>,
    mut known: Found<Known>,
    durable: &watch::Sender<Option<Checkpoint>>,
    empty: &Receiver<&'a mut [u8]>,
    full: &SyncSender<Piece<'a>>,
) -> Result<(), Error> {
    let (mut at, mut end, whole) = (0, job.written_bytes, job.data_bytes());
    let surveyed = (job.written_parts() * PART_BYTES) as u64;
    // What lies there is known before its payload came.
    while at < whole || end < whole {
        let mut place = None;
        while end < whole && end < at + FLUSH_BYTES {
            let Ok((to, after)) = written.recv() else {
                // Without the rest there is nothing to find out, but to go on from.
                return place.map_or(Ok(()), |place| make_durable(medium, durable, place));
            };
            (end, place) = (to, Some(after));
        }
        // What came while the last stretch was read goes with this one.
        while let Ok((to, after)) = written.try_recv() {
            (end, place) = (to, Some(after));
        }
        match place {
            Some(place) => make_durable(medium, durable, place)?,
            None => medium.sync().map_err(file("write", "the slot"))?,
        }
        let from = at;
        medium.forget(job.slot.start + from, end - from);
        while at < end {
            let rest_of_part = PART_BYTES as u64 - at % PART_BYTES as u64;
            if rest_of_part == PART_BYTES as u64 && at >= surveyed {
                let Some(known) = known.next() else { return Ok(()) };
                if let Some(leaves) = known {
                    at = whole.min(at + PART_BYTES as u64);
                    if full.send(Piece::Known(leaves)).is_err() {
                        return Ok(());
                    }
                    continue;
                }
            }
            let Ok(chunk) = empty.recv() else { return Ok(()) };
            let count = rest_of_part.min(end - at) as usize;
            medium.read(job.slot.start + at, &mut chunk[..count]).map_err(file("read back", "the slot"))?;
            if full.send(Piece::Read(chunk, count)).is_err() {
                return Ok(());
            }
            at += count as u64;
        }
        medium.forget(job.slot.start + from, at - from);
    }
    Ok(())
}

fn make_durable(
    medium: &impl Medium,
    durable: &watch::Sender<Option<Checkpoint>>,
    place: Checkpoint,
) -> Result<(), Error> {
    medium.sync().map_err(file("write", "the slot"))?;
    durable.send_replace(Some(place));
    Ok(())
}

/// Makes the tree of what was read back, and writes those of its leaves that fill whole
/// blocks, some blocks at a time; the rest is in the tree.
fn hash<'a>(
    medium: &impl Medium,
    job: &Job,
    full: &Receiver<Piece<'a>>,
    empty: &SyncSender<&'a mut [u8]>,
) -> Result<TreeBuilder, Error> {
    let mut tree = TreeBuilder::new(job.data_blocks, &job.salt)?;
    let mut room = Room::of_small_pages(LEAVES_BYTES);
    let mut at = job.slot.start + verity::leaves_offset(job.data_blocks);
    for piece in full {
        match piece {
            Piece::Read(chunk, count) => {
                tree.push(&chunk[..count])?;
                // All was read when nobody wants it.
                let _ = empty.send(chunk);
            }
            Piece::Known(leaves) => tree.push_leaves(&leaves)?,
        }
        if let Some(leaves) = tree.take_leaves(LEAVES_BYTES) {
            room.write(medium, at, &leaves).map_err(file("write", "the hash tree"))?;
            at += leaves.len() as u64;
        }
    }
    Ok(tree)
}
