//! The files of a log. Straight code: what to do with them is decided elsewhere.
//!
//! `0000000000000007.wal` is the live segment 7, `*.spare` a file that is
//! ready to become one, `*.part` a spare that is still being written.

use std::io;
use std::path::{Path, PathBuf};

use super::disk::Disk;
use super::{Live, LogError};

/// How much a spare is filled with at a time.
const PIECE_BYTES: usize = 64 << 10;

/// What is in a log's folder.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// Sequence numbers of the segments in use, ascending.
    pub live: Vec<u64>,
    /// Files to make segments of.
    pub spares: Vec<PathBuf>,
    /// What a crash left half done.
    pub leftovers: Vec<PathBuf>,
}

/// The file name of a live segment.
pub(super) fn live_path(dir: &Path, sequence: u64) -> PathBuf {
    dir.join(format!("{sequence:016x}.wal"))
}

/// Where segment `sequence` waits for its next life.
pub(super) fn spare_path(dir: &Path, sequence: u64) -> PathBuf {
    dir.join(format!("{sequence:016x}.spare"))
}

/// Lists a log's folder. Spares of another size than `segment_bytes` count as
/// left over: the option was changed.
pub(super) fn list<D: Disk>(disk: &D, dir: &Path, segment_bytes: u64) -> Result<Listing, LogError> {
    let mut listing = Listing::default();
    for (path, size_bytes) in disk.list(dir).map_err(failed("list", dir))? {
        let stem = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("wal") => listing.live.extend(u64::from_str_radix(stem, 16)),
            Some("spare") if size_bytes == segment_bytes => listing.spares.push(path),
            Some("spare" | "part") => listing.leftovers.push(path),
            _ => {}
        }
    }
    listing.live.sort_unstable();
    listing.spares.sort_unstable();
    Ok(listing)
}

/// A spare that is being made: a file of real zeros.
///
/// Zeros are written, not promised (fallocate): an fdatasync over unwritten
/// extents has to commit the file system's journal, p99 4 ms where it is
/// 0.2 ms over written ones.
#[derive(Debug)]
pub(super) struct Making<F> {
    /// What it will be called.
    path: PathBuf,
    file: F,
    size_bytes: u64,
    filled_bytes: u64,
}

impl<F> Making<F> {
    /// Begins a file of `size_bytes`. `keep_free` bytes are left for others: the
    /// database of the same disk must still be able to flush.
    pub fn begin<D: Disk<File = F>>(
        disk: &D,
        dir: &Path,
        size_bytes: u64,
        keep_free: u64,
    ) -> Result<Self, LogError> {
        if available_bytes(disk, dir)? < size_bytes.saturating_add(keep_free) {
            return Err(LogError::NoSpace { path: dir.to_path_buf(), segment_bytes: size_bytes });
        }
        let is_free = |path: &PathBuf| !disk.exists(path);
        let path = (0u64..).map(|n| dir.join(format!("new-{n}.spare"))).find(is_free);
        let path = path.expect("a folder has fewer than 2^64 files");
        let part = path.with_extension("part");
        match disk.create(&part) {
            Ok(file) => Ok(Self { path, file, size_bytes, filled_bytes: 0 }),
            Err(source) => Err(give_up(disk, &part, size_bytes, source)),
        }
    }

    /// Writes at most so many bytes more. Returns the path once all are durable, in a
    /// call that has nothing left to write or may write more than there is.
    pub fn go_on<D: Disk<File = F>>(
        &mut self,
        disk: &D,
        most_bytes: u64,
    ) -> Result<Option<PathBuf>, LogError> {
        let Self { path, file, size_bytes, filled_bytes } = self;
        let part = path.with_extension("part");
        let (from, rest) = (*filled_bytes, *size_bytes - *filled_bytes);
        *filled_bytes += rest.min(most_bytes);
        let is_last = rest == 0 || most_bytes > rest;
        let filled = zeros(disk, file, from, *filled_bytes).and_then(|()| {
            if !is_last {
                disk.begin_to_sync(file, from, *filled_bytes - from);
                return Ok(());
            }
            disk.sync_all(file)?;
            disk.rename(&part, path)
        });
        filled.map_err(|source| give_up(disk, &part, *size_bytes, source))?;
        let dir = path.parent().unwrap_or(path);
        if is_last { sync_dir(disk, dir).map(|()| Some(path.clone())) } else { Ok(None) }
    }
}

/// Why there is no spare.
fn give_up<D: Disk>(disk: &D, part: &Path, size_bytes: u64, source: io::Error) -> LogError {
    // Best effort: the next start removes it as well.
    let _ = disk.remove(part);
    match source.raw_os_error() {
        Some(libc::ENOSPC | libc::EDQUOT) => {
            LogError::NoSpace { path: part.parent().unwrap_or(part).to_path_buf(), segment_bytes: size_bytes }
        }
        _ => failed("fill", part)(source),
    }
}

/// Makes a spare at once.
pub(super) fn make_spare<D: Disk>(
    disk: &D,
    dir: &Path,
    size_bytes: u64,
    keep_free: u64,
) -> Result<PathBuf, LogError> {
    let made = Making::begin(disk, dir, size_bytes, keep_free)?.go_on(disk, u64::MAX)?;
    Ok(made.expect("it may write more than there is"))
}

fn zeros<D: Disk>(disk: &D, file: &D::File, from: u64, to: u64) -> io::Result<()> {
    let zeros = vec![0; PIECE_BYTES];
    let mut at = from;
    while at < to {
        let piece = (to - at).min(PIECE_BYTES as u64);
        disk.write(file, &zeros[..piece as usize], at)?;
        at += piece;
    }
    Ok(())
}

/// Makes a live segment of a spare: `head` is durable in it before it gets its
/// name, so whatever has the name of a segment has a whole header.
pub(super) fn start<D: Disk>(
    disk: &D,
    dir: &Path,
    spare: &Path,
    sequence: u64,
    head: &[u8],
) -> Result<D::File, LogError> {
    let live = live_path(dir, sequence);
    let file = open(disk, spare)?;
    disk.timed(|| {
        disk.write(&file, head, 0).map_err(failed("write", spare))?;
        disk.sync_data(&file).map_err(failed("sync", spare))
    })?;
    rename(disk, spare, &live)?;
    sync_dir(disk, dir)?;
    Ok(file)
}

/// Opens a segment to read and write it.
pub(super) fn open<D: Disk>(disk: &D, path: &Path) -> Result<D::File, LogError> {
    disk.open(path).map_err(failed("open", path))
}

/// Writes `bytes` at the end of the live segment and waits until they are on the disk.
pub(super) fn append<D: Disk>(disk: &D, live: &mut Live<D::File>, bytes: &[u8]) -> Result<(), LogError> {
    let Live { file, tail, path, end } = live;
    disk.timed(|| {
        disk.append(file, tail, bytes, end.offset as u64).map_err(failed("write", path))?;
        // The size never changes, so data is all there is to sync.
        disk.sync_data(file).map_err(failed("sync", path))
    })
}

/// Overwrites everything from `offset` on with zeros, durably.
pub(super) fn zero_from<D: Disk>(
    disk: &D,
    file: &D::File,
    path: &Path,
    offset: u64,
    size_bytes: u64,
) -> Result<(), LogError> {
    zeros(disk, file, offset, size_bytes).map_err(failed("write", path))?;
    disk.sync_data(file).map_err(failed("sync", path))
}

/// Reads a whole segment.
pub(super) fn read<D: Disk>(disk: &D, path: &Path) -> Result<Vec<u8>, LogError> {
    disk.read(path).map_err(failed("read", path))
}

/// Renames a file; durable only after [`sync_dir`].
pub(super) fn rename<D: Disk>(disk: &D, from: &Path, to: &Path) -> Result<(), LogError> {
    disk.rename(from, to).map_err(failed("rename", from))
}

/// Removes a file; durable only after [`sync_dir`].
pub(super) fn remove<D: Disk>(disk: &D, path: &Path) -> Result<(), LogError> {
    disk.remove(path).map_err(failed("remove", path))
}

/// Makes the names in a folder durable.
pub(super) fn sync_dir<D: Disk>(disk: &D, dir: &Path) -> Result<(), LogError> {
    disk.sync_dir(dir).map_err(failed("sync", dir))
}

/// Makes a folder and those above it, and their names durable.
pub(super) fn make_dir<D: Disk>(disk: &D, dir: &Path) -> Result<(), LogError> {
    disk.make_dir(dir).map_err(failed("create", dir))?;
    match dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => sync_dir(disk, parent),
        _ => Ok(()),
    }
}

/// What this process may still write to the file system of `dir`.
pub(super) fn available_bytes<D: Disk>(disk: &D, dir: &Path) -> Result<u64, LogError> {
    disk.available_bytes(dir).map_err(failed("measure", dir))
}

fn failed(action: &'static str, path: &Path) -> impl Fn(io::Error) -> LogError {
    move |source| LogError::SyncFailed { action, path: path.to_path_buf(), source }
}
