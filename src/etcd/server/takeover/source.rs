//! Reading of etcd's files: the database, the `.snap` file that etcd would start from, and the WAL.

use std::fs::{self, File, TryLockError};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use proa_etcd_member::snapshot::Snapshot;
use proa_etcd_store::snapshot::bolt::Bolt;
use proa_etcd_store::snapshot::migration::{Backend, MigrationError, Options, Replay, SnapFile, Wal, plan};

use super::{TakeoverError, io_error};

/// Keeps etcd from starting on `folder` while the returned file is open.
pub fn lock(folder: &Path) -> Result<File, TakeoverError> {
    let path = folder.join("snap/db");
    let file = File::open(&path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => TakeoverError::NoDatabase(folder.to_owned()),
        _ => io_error("open", &path)(error),
    })?;
    // bbolt holds an exclusive lock for as long as it has the file open.
    match file.try_lock_shared() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(TakeoverError::Runs(folder.to_owned())),
        Err(TryLockError::Error(error)) => Err(io_error("lock", &path)(error)),
    }
}

/// Returns the database to import and the replay that follows it.
pub fn read(folder: &Path, wal_dir: &Path, options: Options) -> Result<(PathBuf, Replay), TakeoverError> {
    let refused = |why| TakeoverError::Refused { folder: folder.to_owned(), why };
    let segments = files(wal_dir, ".wal").map_err(io_error("read", wal_dir))?;
    if segments.is_empty() {
        return Err(TakeoverError::NoWal { folder: folder.to_owned(), wal_dir: wal_dir.to_owned() });
    }
    let snap_dir = folder.join("snap");
    let database = snap_dir.join("db");
    let backend = read_backend(&database).map_err(refused)?;
    for path in files(&snap_dir, ".snap").map_err(io_error("read", &snap_dir))?.iter().rev() {
        let Some(snap_file) = SnapFile::decode(fs::read(path).map_err(io_error("read", path))?) else {
            continue;
        };
        // After a crash, a database received from the leader may not have been renamed yet.
        let received = snap_dir.join(format!("{:016x}.snap.db", snap_file.index));
        let (database, backend) = match snap_file.index > backend.consistent_index && received.exists() {
            true => (&received, read_backend(&received).map_err(refused)?),
            false => (&database, backend.clone()),
        };
        let wal = read_wal(&segments, snap_file.index, backend.consistent_index).map_err(refused)?;
        if !wal.confirms_snapshot(snap_file.index, snap_file.term) {
            continue;
        }
        if snap_file.index > backend.consistent_index {
            let (applied, needed) = (backend.consistent_index, snap_file.index);
            let why = format!("its database ends at entry {applied}, before its snapshot at entry {needed}");
            return Err(refused(MigrationError::Damaged(why)));
        }
        return Ok((database.clone(), plan(backend, Some(snap_file), wal, options).map_err(refused)?));
    }
    let wal =
        read_wal(&segments, backend.start_without_snap_file(), backend.consistent_index).map_err(refused)?;
    Ok((database, plan(backend, None, wal, options).map_err(refused)?))
}

fn damaged(path: &Path, error: &dyn std::fmt::Display) -> MigrationError {
    MigrationError::Damaged(format!("{}: {error}", path.display()))
}

fn read_backend(path: &Path) -> Result<Backend, MigrationError> {
    let file = Snapshot::open(path).map_err(|error| MigrationError::Damaged(error.to_string()))?;
    let bolt = Bolt::open(&file).map_err(|error| damaged(path, &error))?;
    Backend::read(&bolt).map_err(|error| damaged(path, &error))
}

/// Reads the segments from the one that holds entry `start`.
fn read_wal(segments: &[PathBuf], start: u64, consistent_index: u64) -> Result<Wal, MigrationError> {
    let mut wal = Wal::new(start, consistent_index);
    let first = segments.iter().rposition(|path| first_entry(path).is_some_and(|first| first <= start));
    for path in &segments[first.unwrap_or(0)..] {
        let mut file = BufReader::new(File::open(path).map_err(|error| damaged(path, &error))?);
        let read = if Some(path) == segments.last() { wal.read_last(&mut file) } else { wal.read(&mut file) };
        read.map_err(|error| damaged(path, &error))?;
    }
    Ok(wal)
}

/// The index of a segment's first entry, which is the second half of its name.
fn first_entry(path: &Path) -> Option<u64> {
    let name = path.file_stem()?.to_str()?;
    u64::from_str_radix(name.split_once('-')?.1, 16).ok()
}

/// The files in `directory` with this suffix, oldest first; none if the directory does not exist.
pub fn files(directory: &Path, suffix: &str) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut found = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    found.retain(|path| path.to_string_lossy().ends_with(suffix));
    found.sort();
    Ok(found)
}
