//! This machine's part in an operation: a file with its progress, its lock and its staged data.
//!
//! The file is also the journal of the installation. Once that has begun, it is completed whatever becomes of the
//! operation, and the data stays locked until then.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use proa_volume_model::marker::Marker;
use proa_volume_model::operation::{Item, Kind, Phase, Status};
use proa_volume_model::source;
use serde::{Deserialize, Serialize};

use crate::markers::{self, Lock};
use crate::place::{DATA, Place};
use crate::{Error, Result, files, podman, random_id, trash, users};

const DIRECTORY: &str = "/var/lib/proa/volume-jobs";
/// The extension of a job whose staged data has yet to be deleted.
const ENDED: &str = "ended";

/// One job.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Job {
    /// The operation's ID.
    pub id: u64,
    /// Its progress.
    pub status: Status,
    /// The new data, in the order of the operation's items.
    pub staged: Vec<Staged>,
    locked: Vec<String>,
    is_installing: bool,
}

/// The new data of one item.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Staged {
    /// Whether all of it is on disk.
    pub is_complete: bool,
    /// Whether it is staged inside the volume, which is a whole disk. Its users must then stop first.
    pub is_inside: bool,
    pub(crate) item: Item,
    pub(crate) directory: PathBuf,
    pub(crate) markers: Vec<Marker>,
    /// The trash entry for the data that it replaces.
    replaced: String,
    has_cleared: bool,
}

pub(crate) fn path(id: u64) -> PathBuf {
    Path::new(DIRECTORY).join(id.to_string())
}

fn all() -> Result<Vec<Job>> {
    files::load_all(DIRECTORY)
}

/// Reads a job.
///
/// # Errors
/// [`Error::Ended`] if there is none.
pub fn read(id: u64) -> Result<Job> {
    files::load(&path(id))?.ok_or(Error::Ended)
}

pub(crate) fn update(id: u64, change: impl FnOnce(&Lock, &mut Job) -> Result) -> Result {
    let (lock, mut job) = (markers::lock()?, read(id)?);
    change(&lock, &mut job)?;
    files::save(&path(id), &job)
}

pub(crate) fn is_locked(_: &Lock, source: &str) -> Result<bool> {
    Ok(all()?.iter().flat_map(|it| &it.locked).any(|it| source::overlap(it, source)))
}

pub(crate) fn is_restoring(_: &Lock, entry: &str) -> Result<bool> {
    Ok(all()?.iter().flat_map(|it| &it.staged).any(|it| it.item.trash.as_deref() == Some(entry)))
}

/// Creates a job unless it exists.
///
/// # Errors
/// The file cannot be written.
pub fn begin(id: u64) -> Result {
    let _lock = markers::lock()?;
    if path(id).exists() { Ok(()) } else { files::save(&path(id), &Job { id, ..Job::default() }) }
}

/// Records that the work of a phase is done.
///
/// # Errors
/// The job has ended.
pub fn complete(id: u64, phase: Phase) -> Result {
    update(id, |_, job| {
        job.status.completed = Some(phase);
        Ok(())
    })
}

/// Checks that this machine has the current data of a source, and can copy it.
///
/// # Errors
/// The reason why not.
pub fn check_source(source: &str) -> Result {
    Place::current(source).map(drop)
}

/// Creates a private directory for each item.
///
/// # Errors
/// An item cannot be replaced here.
pub fn stage(id: u64, kind: Kind, items: &[Item]) -> Result {
    let places: Vec<Place> = items.iter().map(|it| destination(kind, it)).collect::<Result<_>>()?;
    update(id, |_, job| {
        for (item, place) in items.iter().zip(&places).skip(job.staged.len()) {
            let (directory, markers) = match item.trash.as_deref().map(trash::find).transpose()? {
                Some(entry) if entry.source != item.source => {
                    return Err(Error::Invalid(format!(
                        "the trash entry {} is not of {}",
                        entry.id, item.source
                    )));
                }
                Some(entry) if Path::new(&entry.directory) != place.private_directory(&entry.id)? => {
                    return Err(Error::Invalid(format!(
                        "{} is on another disk now; its old data is in {}",
                        item.source, entry.directory
                    )));
                }
                Some(entry) => (entry.directory.into(), entry.markers),
                None => (place.private_directory(&random_id()?)?, Vec::new()),
            };
            let (mut item, is_inside) = (item.clone(), place.is_mount_point()?);
            item.identity.options.clone_from(&place.options);
            let (is_complete, replaced) = (item.trash.is_some(), random_id()?);
            job.staged.push(Staged {
                is_complete,
                is_inside,
                item,
                directory,
                markers,
                replaced,
                has_cleared: false,
            });
        }
        Ok(())
    })
}

/// The place that an item will have. A move does not replace other data.
fn destination(kind: Kind, Item { source, identity, .. }: &Item) -> Result<Place> {
    let (now, marker) = (Place::of(source)?, markers::read(source)?);
    let place = Place::with(source, identity.options.clone().or(now.options.clone()));
    place.check_replaceable()?;
    let found = place.found();
    if !marker.old && marker.lacks_disk(&found) && found.filesystem.is_none() {
        return Err(Error::Invalid(format!(
            "the disk of {source} is not mounted; mount one, or accept the system disk with fleetctl unpin --to"
        )));
    }
    let is_rival = |it: &Marker| {
        !it.old
            && !it.vacant
            && !source::overlap(&it.source, source)
            && Place::of(&it.source).is_ok_and(|it| it.path.starts_with(&place.path))
    };
    let reason = if now.options.is_some() && now.backing() != place.backing() {
        "with other driver_opts".to_owned()
    } else if let Some(rival) = markers::all()?.into_iter().find(is_rival) {
        format!("as {}", rival.source)
    } else if kind == Kind::Move && !marker.old && found.has_content {
        "with other data".to_owned()
    } else {
        return Ok(place);
    };
    Err(Error::Invalid(format!(
        "{source} already exists there {reason}; remove that first, or choose another machine"
    )))
}

/// Keeps containers from starting on some sources until the job ends.
///
/// # Errors
/// [`Error::InUse`] if one is running.
pub fn lock(id: u64, kind: Kind, sources: Vec<String>) -> Result {
    update(id, |lock, job| {
        sources.iter().try_for_each(|it| users::check_unused(lock, &Place::of(it)?))?;
        job.staged.iter().try_for_each(|it| users::check_unused(lock, &destination(kind, &it.item)?))?;
        (job.locked, job.status.completed) = (sources, Some(Phase::Locking));
        Ok(())
    })
}

/// Replaces the data with what is staged, and moves the previous data to the trash.
///
/// # Errors
/// The staged data is incomplete, and nothing has changed; or the disk fails, and [`resume`] continues.
pub fn install(id: u64) -> Result {
    update(id, |lock, job| {
        for staged in job.staged.iter().filter(|_| !job.is_installing) {
            let (data, place) = (staged.directory.join(DATA), staged.place());
            let needs_directory = !place.source.starts_with('/') || staged.is_inside;
            let is_plain = !staged.directory.is_symlink() && !data.is_symlink();
            if !(staged.is_complete && is_plain && (data.is_dir() || (data.is_file() && !needs_directory))) {
                return Err(Error::Invalid(format!(
                    "the new data of {} is missing, or is not a directory",
                    place.source
                )));
            }
            if place.path.is_file() && data.is_dir() {
                return Err(Error::Invalid(format!(
                    "{} is a file; replace it with proactl cp while its service is stopped",
                    place.source
                )));
            }
            users::check_unused(lock, &place)?;
            if !place.source.starts_with('/') {
                podman::create(&place.source, place.options.as_deref().unwrap_or_default())?;
            }
        }
        job.is_installing = true;
        Ok(())
    })?;
    roll_forward(id)
}

fn roll_forward(id: u64) -> Result {
    update(id, |lock, job| {
        if !job.is_installing {
            return Ok(());
        }
        for index in 0..job.staged.len() {
            let (staged, place) = (job.staged[index].clone(), job.staged[index].place());
            // After a reboot, its disk may not be mounted yet.
            fs::metadata(&staged.directory).map_err(Error::file("read", &staged.directory))?;
            if !staged.has_cleared {
                trash::add(lock, &place, &staged.replaced, "replaced")?;
                job.staged[index].has_cleared = true;
                files::save(&path(id), job)?;
            }
            place.move_from(&staged.directory)?;
            staged.mark(lock, id)?;
            staged.item.trash.iter().try_for_each(|it| trash::forget(lock, it))?;
        }
        (job.is_installing, job.status.completed) = (false, Some(Phase::Installing));
        Ok(())
    })
}

impl Staged {
    pub(crate) fn place(&self) -> Place {
        Place::with(&self.item.source, self.item.identity.options.clone())
    }

    /// The path of the data that it has replaced.
    pub fn replaced(&self) -> Option<PathBuf> {
        Some(Path::new(&trash::find(&self.replaced).ok()?.directory).join(DATA))
    }

    fn mark(&self, lock: &Lock, generation: u64) -> Result {
        let (Item { source, .. }, before) = (&self.item, markers::read(&self.item.source)?);
        // The cluster has undone the operation meanwhile.
        if before.old && before.identity.generation > generation && generation != LOCAL {
            return Ok(());
        }
        markers::remove_below(lock, source)?;
        let own = self.markers.iter().all(|it| it.source != *source).then(|| Marker::new(source));
        for marker in
            self.markers.iter().filter(|it| source::contains(source, &it.source)).cloned().chain(own)
        {
            let found = Place::of(&marker.source)?.found();
            markers::write(lock, &self.item.install(marker, generation, &found, &random_id()?))?;
        }
        Ok(())
    }
}

/// The ID of a job that belongs to no operation.
pub const LOCAL: u64 = 0;

/// Completes interrupted installations, and returns the progress of all jobs.
///
/// # Errors
/// The jobs cannot be read.
pub fn resume() -> Result<BTreeMap<u64, Status>> {
    let status = |job: Job| match job.is_installing.then(|| roll_forward(job.id)) {
        None => (job.id, job.status),
        Some(Ok(())) => (job.id, Status { completed: Some(Phase::Installing), error: None }),
        Some(Err(error)) => (job.id, Status { error: Some(proa_base::cli::chain(&error)), ..job.status }),
    };
    Ok(all()?.into_iter().map(status).collect())
}

/// Unlocks a job's data and stops its child processes, unless its installation is incomplete.
///
/// # Errors
/// The file cannot be renamed.
pub fn end(id: u64) -> Result {
    let _lock = markers::lock()?;
    match read(id) {
        Ok(job) if !job.is_installing => {
            let ended = Path::new(DIRECTORY).join(random_id()?).with_extension(ENDED);
            fs::rename(path(id), ended).map_err(Error::file("rename", path(id)))?;
            files::sync(DIRECTORY.as_ref())
        }
        Ok(_) | Err(Error::Ended) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Deletes what the jobs that have ended had staged.
///
/// # Errors
/// A directory cannot be removed yet.
pub fn sweep() -> Result {
    for path in files::paths(DIRECTORY, Some(ENDED))? {
        let job: Job = files::load(&path)?.unwrap_or_default();
        let is_garbage = |it: &&Staged| it.item.trash.is_none() || it.has_cleared;
        job.staged.iter().filter(is_garbage).try_for_each(|it| files::remove(&it.directory))?;
        files::remove(&path)?;
    }
    Ok(())
}
