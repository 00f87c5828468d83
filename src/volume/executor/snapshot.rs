//! Local copies of volumes as they were at one instant, for backups.
//!
//! The passes are those of a [move](crate::transfer), but the writers are only frozen for the final one. The result
//! is what the volumes would hold if their writers were killed at that instant.

use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use proa_volume_model::backup::{Method, Selection, literal_pattern};
use proa_volume_model::{marker::Marker, pass::Cursor};

use crate::changes::{self, Changes};
use crate::place::{self, DATA, PRIVATE_PATTERN, PRIVATE_PREFIX, Place};
use crate::scratch::{self, check_reserve};
use crate::transfer::{self, CHANGED_STATUSES, Pass, VANISHED_STATUS};
use crate::{Error, Result, child, devices, files, freeze::Freeze, job, markers};

const DUMP_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// Passes repeat while the writers run, until one is this short.
const SHORT_PASS: Duration = Duration::from_millis(500);
const MAX_LIVE_PASSES: usize = 3;
/// A final pass is repeated if a writer starts meanwhile, as in a deployment.
const MAX_FINAL_PASSES: usize = 3;
const BLOCK_BYTES: usize = 256 << 10;

/// One volume's snapshot. It takes disk space until [`scratch::sweep`].
pub struct Snapshot {
    /// A private directory whose entry `data` has the files.
    pub directory: PathBuf,
    /// The markers of the volume and of the directories in it.
    pub markers: Vec<Marker>,
    selection: Selection,
    place: Place,
    /// The start of the last pass.
    cursor: Option<Cursor>,
    /// The directories that every pass has seen at the same path.
    stable: changes::Directories,
    /// Whether a pass over all files has ended without an error, so that later ones may copy only the changes.
    is_whole: bool,
    /// The files with dumps, and their paths in the data.
    dumps: Vec<(PathBuf, PathBuf)>,
}

/// Checks that the disk has room for the copy that a backup makes. The files are counted only if that is in doubt.
///
/// # Errors
/// It has not.
pub fn check_room(selection: &Selection) -> Result {
    // Any other problem is reported by the backup itself.
    let Some(place) = Place::current(&selection.source).ok().filter(|_| selection.method == Method::Frozen)
    else {
        return Ok(());
    };
    let usage = proa_base::disk::usage(&place.path).map_err(Error::file("measure", &place.path))?;
    let used_inodes = usage.inodes.saturating_sub(usage.free_inodes.unwrap_or(0));
    check_reserve(&place.path, usage.size_bytes.saturating_sub(usage.available_bytes), used_inodes).or_else(
        |_| {
            let (bytes, inodes) = measure(&place, selection);
            check_reserve(&place.path, bytes, inodes)
        },
    )
}

/// The disk usage and the number of the files that are copied.
fn measure(place: &Place, selection: &Selection) -> (u64, u64) {
    let excluded = selection.excluded.iter().map(|it| place::count(&place.path.join(it)));
    excluded.fold(place::count(&place.path), |all, part| {
        (all.0.saturating_sub(part.0), all.1.saturating_sub(part.1))
    })
}

/// Writes the blocks in which `copy` differs from `original`. Most of a large database file is unchanged.
fn update_blocks(original: &Path, copy: &Path, check: &dyn Fn() -> Result) -> io::Result<()> {
    // The data may contain links to the machine's own files.
    let from = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(original)?;
    let (metadata, to) = (from.metadata()?, File::options().read(true).write(true).open(copy)?);
    if original.canonicalize()? != original || !metadata.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    to.set_len(metadata.len())?;
    let (mut new, mut old) = (vec![0; BLOCK_BYTES], vec![0; BLOCK_BYTES]);
    for offset in (0..metadata.len()).step_by(BLOCK_BYTES) {
        let length = (metadata.len() - offset).min(BLOCK_BYTES as u64) as usize;
        check().map_err(io::Error::other)?;
        from.read_exact_at(&mut new[..length], offset)?;
        to.read_exact_at(&mut old[..length], offset)?;
        if new[..length] != old[..length] {
            to.write_all_at(&new[..length], offset)?;
        }
    }
    to.set_modified(metadata.modified()?)
}

impl Snapshot {
    /// Creates an empty snapshot.
    ///
    /// # Errors
    /// This machine does not have the current data.
    pub fn begin(selection: Selection) -> Result<Self> {
        devices::hold(&selection.source)?;
        let place = Place::current(&selection.source)?;
        // A copy goes to the volume's own disk. Everything else is small, and should not appear in the volume.
        let is_large = matches!(selection.method, Method::Frozen | Method::Dumped);
        let directory = scratch::create(is_large.then_some(&place))?;
        let (markers, stable) = (markers::below(&selection.source)?, Default::default());
        Ok(Self {
            directory,
            markers,
            selection,
            place,
            cursor: None,
            stable,
            is_whole: false,
            dumps: Vec::new(),
        })
    }

    /// For [`Method::Live`], the path to mount on `data` while the snapshot is read.
    pub fn live_path(&self) -> Option<&Path> {
        (self.selection.method == Method::Live).then_some(&self.place.path)
    }

    /// Patterns for the paths to leave out, each starting with a slash for the top of the volume.
    pub fn exclusions(&self) -> Vec<String> {
        let pattern = |path: &String| {
            let content = if self.place.path.join(path).is_file() { "" } else { "/*" };
            format!("/{}{content}", literal_pattern(path))
        };
        let all = (!self.selection.method.saves_files()).then(|| "/*".to_owned());
        self.selection
            .excluded
            .iter()
            .map(pattern)
            .chain(all)
            .chain([format!("/{PRIVATE_PATTERN}")])
            .collect()
    }

    /// Runs a dump command. Its output becomes the file `path` in the snapshot, and never touches the volume.
    ///
    /// # Errors
    /// The command fails or prints nothing, or the disk is too full.
    pub fn dump(&mut self, mut command: Command, path: &str) -> Result {
        let (file, start) = (self.directory.join(format!("dump-{}", self.dumps.len())), Instant::now());
        command.stdin(Stdio::null()).stdout(File::create(&file).map_err(Error::file("create", &file))?);
        let check = || match start.elapsed() < DUMP_TIMEOUT {
            true => check_reserve(&self.directory, 0, 0),
            false => Err(Error::Invalid("the dump command has timed out".into())),
        };
        match child::supervise(command, check)? {
            Some((status, Error::Program(_, message))) => {
                // The error reaches viewers, the store and alerts, and the output may contain a password.
                eprintln!("the dump command for {} has printed: {message}", self.selection.source);
                return Err(Error::Program(
                    "the dump command".into(),
                    format!("exit status {status}; see proactl logs -u proad-worker on the volume's machine"),
                ));
            }
            Some((_, error)) => return Err(error),
            None if file.metadata().is_ok_and(|it| it.len() > 0) => self.dumps.push((file, path.into())),
            None => return Err(Error::Invalid("the dump command printed nothing; expected the dump".into())),
        }
        Ok(())
    }

    /// Moves the dump into the data. It belongs to the owner of its directory.
    fn place_dump(&self, dump: &Path, path: &Path) -> io::Result<()> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::IsADirectory)?;
        let parent = files::create_below(&self.directory.join(DATA), parent)?;
        let (owner, file) = (parent.metadata()?, File::open(dump)?);
        fchown(&file, Some(owner.uid()), Some(owner.gid()))?;
        file.set_permissions(fs::Permissions::from_mode(0o644))?;
        fs::rename(dump, files::entry(&parent, name))
    }

    /// Starts the tracking of changes. After the sync, a write through `mmap` updates the ctime again.
    fn track(&mut self) -> Result {
        self.cursor = Some(transfer::cursor());
        files::sync_filesystem(&self.place.path)?;
        self.stable = changes::directories(&self.place.path);
        Ok(())
    }

    /// Copies the files that have changed since the last pass.
    fn update(&mut self, pass: Pass, check: &dyn Fn() -> Result) -> Result {
        let (root, cursor) = (&self.place.path, transfer::cursor());
        if pass == Pass::Live {
            self.stable = &self.stable & &changes::directories(root);
        }
        let changed = self.cursor.and_then(|it| transfer::changed(it, root, &self.stable));
        match (&changed, pass) {
            // The final pass compares all files anyway.
            (None, Pass::Live) => return Ok(()),
            // Only these can have dirty pages. Syncing the file system would also write the whole copy to disk.
            (Some(changes), Pass::Live) => changes.files.iter().try_for_each(|it| write_back(root, it))?,
            (_, Pass::Final) => {}
        }
        let data = self.directory.join(DATA);
        let synchronize = |copy: &Path| {
            let original = root.iter().chain(copy.strip_prefix(&data).unwrap_or(copy)).collect::<PathBuf>();
            update_blocks(&original, copy, check).is_ok()
        };
        transfer::invalidate_all(&data, changed.as_ref().map(|it| &it.files[..]), synchronize)?;
        match changed.filter(|_| self.is_whole) {
            Some(changes) => self.copy_changes(changes, pass, check)?,
            None => self.copy(pass, check)?,
        }
        // The final pass leaves dirty pages behind, so a repetition must look back to the last live one.
        self.cursor = if pass == Pass::Live { Some(cursor) } else { self.cursor };
        Ok(())
    }

    /// Does most of the first pass with `cp`, which copies in the kernel or shares extents, but cannot leave anything
    /// out. rsync takes seven times its CPU time, and afterwards repairs or reports whatever has failed here.
    fn copy_in_kernel(&self) -> Result {
        let (root, mut command) = (&self.place.path, Command::new("cp"));
        let is_private = |name: &OsString| name.as_encoded_bytes().starts_with(PRIVATE_PREFIX.as_bytes());
        if !self.selection.excluded.is_empty() || !root.is_dir() || files::names(root)?.iter().any(is_private)
        {
            return Ok(());
        }
        command.args(["--archive", "--reflink=auto", "--no-target-directory"]).arg(root.join("."));
        command.arg(self.directory.join(DATA)).stdin(Stdio::null()).stdout(Stdio::null());
        child::lower_priority(&mut command);
        child::supervise(command, || check_reserve(&self.directory, 0, 0)).map(drop)
    }

    /// Compares all files.
    fn copy(&mut self, pass: Pass, check: &dyn Fn() -> Result) -> Result {
        let mut command = transfer::rsync();
        command.args(self.exclusions().iter().map(|it| format!("--exclude={it}")));
        self.is_whole = self.run_rsync(command, pass, check)?;
        Ok(())
    }

    /// Copies and deletes only what has changed, so that its time does not depend on the number of idle files.
    fn copy_changes(&mut self, changes: Changes, pass: Pass, check: &dyn Fn() -> Result) -> Result {
        let (data, list) = (self.directory.join(DATA), self.directory.join("changes"));
        let is_excluded = |name: &OsString| {
            let is_content =
                |path: &String| Path::new(name) != Path::new(path) || self.place.path.join(path).is_file();
            self.selection.excluded.iter().any(|path| Path::new(name).starts_with(path) && is_content(path))
        };
        for name in changes.directories.iter().filter(|name| !is_excluded(name)) {
            check()?;
            remove_vanished(&self.place.path, &data, name.as_ref())
                .map_err(Error::file("update", data.join(name)))?;
        }
        let all = changes.directories.iter().chain(&changes.files).chain(&changes.others);
        let names = Vec::from_iter(
            all.filter(|it| !it.is_empty() && !is_excluded(it)).map(|it| it.as_encoded_bytes()),
        );
        // To rsync, a name that starts with # or ; is a comment.
        let lines = Vec::from_iter(names.iter().flat_map(|name| [b"./", *name, b"\0"])).concat();
        fs::write(&list, lines).map_err(Error::file("write", &list))?;
        let (mut entries, mut top) = (transfer::exact_rsync(), transfer::exact_rsync());
        entries
            .args(["--from0", "--force", "--ignore-missing-args"])
            .arg(format!("--files-from={}", list.display()));
        top.args(["--no-recursive", "--dirs", "--exclude=*"]);
        for command in (!names.is_empty()).then_some(entries).into_iter().chain([top]) {
            self.is_whole &= self.run_rsync(command, pass, check)?;
        }
        files::remove(&list)
    }

    /// Returns whether every file that still exists was copied.
    fn run_rsync(&self, mut command: Command, pass: Pass, check: &dyn Fn() -> Result) -> Result<bool> {
        let root = &self.place.path;
        command.arg(if root.is_dir() { root.join("") } else { root.clone() }).arg(self.directory.join(DATA));
        command.stdin(Stdio::null()).stdout(Stdio::null());
        if pass == Pass::Live {
            child::lower_priority(&mut command);
        }
        match child::supervise(command, || check().and_then(|()| check_reserve(&self.directory, 0, 0)))? {
            Some((status, error)) if pass == Pass::Final || !CHANGED_STATUSES.contains(&status) => Err(error),
            failure => Ok(failure.is_none_or(|(status, _)| status == VANISHED_STATUS)),
        }
    }

    /// Checks that no operation has replaced or removed the volume since [`Self::begin`].
    ///
    /// # Errors
    /// One has, or is about to.
    pub fn check_current(&self) -> Result {
        let (source, lock) = (&self.selection.source, markers::lock()?);
        let generation = |all: &[Marker]| all.iter().map(|it| it.identity.generation).max().unwrap_or(0);
        Place::current(source)?;
        if job::is_locked(&lock, source)? || generation(&markers::below(source)?) != generation(&self.markers)
        {
            return Err(Error::Invalid(format!("a volume operation on {source} has interrupted the backup")));
        }
        Ok(())
    }
}

/// Removes the entries of a directory of the copy that the original no longer has.
fn remove_vanished(root: &Path, data: &Path, relative: &Path) -> io::Result<()> {
    let copy = relative.iter().fold(data.to_owned(), |path, name| path.join(name));
    // It may be new, or a link to the machine's own files that rsync is about to replace.
    if !copy.canonicalize().is_ok_and(|it| it == copy && it.is_dir()) {
        return Ok(());
    }
    let names =
        |path: &Path| fs::read_dir(path)?.map(|it| Ok(it?.file_name())).collect::<io::Result<HashSet<_>>>();
    let kept = changes::unless_gone(names(&root.join(relative)))?.unwrap_or_default();
    names(&copy)?.difference(&kept).try_for_each(|name| proa_base::file::remove(&copy.join(name)))
}

/// Makes a file's pages clean. It may have vanished, or have been replaced with anything.
fn write_back(root: &Path, name: &OsStr) -> Result {
    let path = root.join(name);
    let file = File::options().read(true).custom_flags(libc::O_NONBLOCK | libc::O_NOFOLLOW).open(&path);
    let file = file.ok().filter(|it| it.metadata().is_ok_and(|it| it.is_file()));
    file.map_or(Ok(()), |it| it.sync_data()).map_err(Error::file("sync", path))
}

/// Fills the snapshots of volumes that must be consistent with each other. Returns the length of the freeze.
///
/// # Errors
/// A disk is too full, or the final pass takes longer than `max_pause_s`.
pub fn capture(snapshots: &mut [Snapshot], max_pause_s: u64) -> Result<Duration> {
    let (mut copied, others): (Vec<_>, Vec<_>) =
        snapshots.iter_mut().partition(|it| it.selection.method == Method::Frozen);
    for snapshot in others {
        let data = snapshot.directory.join(DATA);
        match snapshot.live_path() {
            Some(path) if path.is_dir() => fs::create_dir(&data).map_err(Error::file("create", &data))?,
            Some(_) => fs::write(&data, "").map_err(Error::file("create", &data))?,
            None => snapshot.copy(Pass::Live, &|| Ok(()))?,
        }
    }
    let pause = if copied.is_empty() { Duration::ZERO } else { copy_together(&mut copied, max_pause_s)? };
    for snapshot in snapshots {
        snapshot.check_current()?;
        for (dump, path) in &snapshot.dumps {
            snapshot.place_dump(dump, path).map_err(Error::file("save the dump as", path))?;
        }
    }
    Ok(pause)
}

fn copy_together(snapshots: &mut [&mut Snapshot], max_pause_s: u64) -> Result<Duration> {
    snapshots.iter_mut().try_for_each(|it| it.track())?;
    let mut start = Instant::now();
    for snapshot in snapshots.iter_mut() {
        let (bytes, inodes) = measure(&snapshot.place, &snapshot.selection);
        check_reserve(&snapshot.directory, bytes, inodes)?;
        snapshot.copy_in_kernel()?;
        snapshot.copy(Pass::Live, &|| Ok(()))?;
    }
    for _ in 1..MAX_LIVE_PASSES {
        if std::mem::replace(&mut start, Instant::now()).elapsed() < SHORT_PASS {
            break;
        }
        snapshots.iter_mut().try_for_each(|it| it.update(Pass::Live, &|| Ok(())))?;
    }
    let places: Vec<Place> = snapshots.iter().map(|it| it.place.clone()).collect();
    for _ in 0..MAX_FINAL_PASSES {
        let freeze = Freeze::begin(&places, max_pause_s)?;
        let result = snapshots.iter_mut().try_for_each(|it| it.update(Pass::Final, &|| freeze.check()));
        if let Some(pause) = freeze.finish(&places)? {
            return result.map(|()| pause);
        }
    }
    Err(Error::Invalid("containers keep starting on the data, so it cannot be copied consistently".into()))
}
