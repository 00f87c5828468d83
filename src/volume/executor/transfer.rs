//! The passes of a move, with rsync.
//!
//! rsync skips a file whose size and modification time are unchanged. That misses programs that restore the time,
//! and writes through `mmap`: only the first write to a clean page updates it. So each pass begins by syncing the
//! source's file system, which makes all pages clean, and the next pass compares the content of every file whose
//! inode or path has changed since then. On file systems without that guarantee, it compares all files.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, UNIX_EPOCH};

use proa_volume_model::pass::{Cursor, Offer};

use crate::place::{self, DATA, PRIVATE_PATTERN, Place};
use crate::{Error, RUNTIME_DIRECTORY, Result, blocks, changes, child, files, job, markers, now_unix_s};

/// It covers coarse timestamps, writes that are under way, and small steps of the clock.
const MARGIN_S: u64 = 2;
/// rsync's exit statuses for files that changed or vanished while it ran.
pub(crate) const CHANGED_STATUSES: [i32; 2] = [23, VANISHED_STATUS];
/// The one that means nothing but vanished files.
pub(crate) const VANISHED_STATUS: i32 = 24;

/// The start of a pass that begins now.
pub(crate) fn cursor() -> Cursor {
    let (unix_s, uptime_s) = (now_unix_s(), proa_base::machine::uptime_s());
    Cursor { unix_s, boot_unix_s: unix_s.saturating_sub(uptime_s) }
}

/// The entries that may have changed since a cursor; `None` for all.
pub(crate) fn changed(since: Cursor, path: &Path, stable: &changes::Directories) -> Option<changes::Changes> {
    let has_same_clock = since.boot_unix_s.abs_diff(cursor().boot_unix_s) < MARGIN_S;
    let list = || changes::list(path, since.unix_s.saturating_sub(MARGIN_S), stable);
    (has_same_clock && changes::are_tracked(path)).then(list)?
}

/// The state of the data during a pass.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Pass {
    /// Its users run.
    Live,
    /// It is locked.
    Final,
}

/// Begins a pass on the machine that has the data. `since` is the start of the last complete one.
///
/// # Errors
/// This machine does not have the current data.
pub fn offer(source: &str, since: Option<Cursor>) -> Result<Offer> {
    let (path, cursor) = (Place::current(source)?.path, cursor());
    files::sync_filesystem(&path)?;
    let link = Path::new(RUNTIME_DIRECTORY)
        .join(proa_volume_model::source::fingerprint(source.as_bytes()) + ".link");
    let lock = markers::lock()?;
    let _ = fs::remove_file(&link);
    symlink(&path, &link).map_err(Error::file("create", &link))?;
    drop(lock);
    let (record, directories) = (link.with_extension("directories"), changes::directories(&path));
    // A pass may be repeated, so a directory counts as stable only if every pass has seen it.
    let stable = match since {
        None => directories,
        Some(_) => &directories & &files::load(&record)?.unwrap_or_default(),
    };
    files::save(&record, &stable)?;
    let changed = since.and_then(|it| changed(it, &path, &stable)).map(|it| it.files);
    let size_bytes = if since.is_none() { place::measure(&path) } else { 0 };
    Ok(Offer {
        cursor,
        link,
        is_directory: path.is_dir(),
        size_bytes,
        changed,
        markers: markers::below(source)?,
    })
}

/// Makes rsync compare a staged file. It updates files in place, which would also change their other hard links.
/// `synchronize` may do that work for a large file, and returns whether it has.
fn invalidate(path: &Path, synchronize: impl Fn(&Path) -> bool) -> std::io::Result<()> {
    // The data may contain links to the machine's own files.
    match path
        .symlink_metadata()
        .ok()
        .filter(|it| it.is_file() && path.canonicalize().is_ok_and(|it| it == path))
    {
        Some(metadata) if metadata.nlink() > 1 => fs::remove_file(path),
        Some(metadata) if metadata.len() >= blocks::MIN_FILE_BYTES && synchronize(path) => Ok(()),
        Some(_) => File::open(path)?.set_modified(UNIX_EPOCH + Duration::new(86_401, 1)),
        None => Ok(()),
    }
}

/// Applies [`invalidate`] to the `changed` files of a staged copy, or to all.
pub(crate) fn invalidate_all(
    data: &Path,
    changed: Option<&[OsString]>,
    synchronize: impl Fn(&Path) -> bool + Copy,
) -> Result {
    match changed {
        Some(names) => names
            .iter()
            .filter(|it| Path::new(it).is_relative())
            .try_for_each(|it| invalidate(&data.join(it), synchronize)),
        None => place::walk(data).try_for_each(|it| invalidate(it.path(), synchronize)),
    }
    .map_err(Error::file("update", data))
}

/// rsync with the options for an exact copy of files.
pub(crate) fn exact_rsync() -> Command {
    let mut command = Command::new("rsync");
    command.args(["--archive", "--hard-links", "--acls", "--xattrs", "--sparse", "--numeric-ids"]);
    command.args(["--inplace", "--modify-window=-1"]);
    command
}

/// rsync with the options for an exact copy of a volume.
pub(crate) fn rsync() -> Command {
    let mut command = exact_rsync();
    command.args(["--delete", &format!("--exclude=/{PRIVATE_PATTERN}")]);
    command
}

/// Runs one pass for an item of a job. `shell` followed by `host` runs a command on the source's machine.
///
/// # Errors
/// The copy fails, the disk is too full, or the job has ended.
pub fn pull(id: u64, index: usize, (shell, host): (&str, &str), offer: Offer, pass: Pass) -> Result {
    let directory = job::read(id)?.staged.get(index).ok_or(Error::Ended)?.directory.clone();
    files::create_private_directory(&directory)?;
    let data = directory.canonicalize().map_err(Error::file("read", &directory))?.join(DATA);
    child::check_space(&directory, if data.exists() { 0 } else { offer.size_bytes })?;
    let check = || child::check_job(&directory, &job::path(id));
    let synchronize = |path: &Path| {
        let (mut sender, name) = (Command::new("env"), path.strip_prefix(&data).unwrap_or(path));
        sender.args(shell.split(' ')).args([host, "fleet-container", "send-blocks"]);
        pass == Pass::Final
            && check().is_ok()
            && blocks::pull(sender, (&offer.link, name), path, check)
                .inspect_err(|error| eprintln!("cannot compare {name:?} by blocks, using rsync: {error}"))
                .is_ok()
    };
    invalidate_all(&data, offer.changed.as_deref(), synchronize)?;
    let mut command = rsync();
    command.arg("--blocking-io");
    command.args(["--rsh", shell]).args((!offer.is_directory).then_some("--copy-links")).stdin(Stdio::null());
    command
        .arg(format!("{host}:{}{}", offer.link.display(), if offer.is_directory { "/" } else { "" }))
        .arg(&data);
    match child::fill(command, &directory, &job::path(id))? {
        Some((status, error)) if pass == Pass::Final || !CHANGED_STATUSES.contains(&status) => {
            return Err(error);
        }
        Some(_) | None => files::sync_filesystem(&directory)?,
    }
    job::update(id, |_, job| {
        (job.staged[index].is_complete, job.staged[index].markers) = (pass == Pass::Final, offer.markers);
        Ok(())
    })
}
