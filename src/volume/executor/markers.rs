//! The marker files. They are outside container storage, so that they survive a reset of that.

use std::fs::File;
use std::path::{Path, PathBuf};

use proa_volume_model::disk::{Fate, Verdict};
use proa_volume_model::{marker::Marker, source};

use crate::place::Place;
use crate::{Error, RUNTIME_DIRECTORY, Result, files, trash};

const DIRECTORY: &str = "/var/lib/proa/volume-markers";

/// Proof that the caller may change markers, jobs and the trash.
pub(crate) struct Lock {
    _file: File,
}

pub(crate) fn lock() -> Result<Lock> {
    files::create_private_directory(RUNTIME_DIRECTORY.as_ref())?;
    let file = File::open(RUNTIME_DIRECTORY).and_then(|file| file.lock().map(|()| file));
    Ok(Lock { _file: file.map_err(Error::file("lock", RUNTIME_DIRECTORY))? })
}

fn path(source: &str) -> PathBuf {
    Path::new(DIRECTORY).join(source::fingerprint(source.trim_end_matches('/').as_bytes()))
}

/// A source's marker, or a new one. A damaged marker still proves that its source was used.
pub(crate) fn read(source: &str) -> Result<Marker> {
    let parse = |bytes: Vec<u8>| Marker {
        source: source.to_owned(),
        ..serde_json::from_slice(&bytes).unwrap_or_default()
    };
    Ok(files::read_optional(&path(source))?.map_or_else(|| Marker::new(source), parse))
}

pub(crate) fn all() -> Result<Vec<Marker>> {
    Ok(files::load_all(DIRECTORY)?.into_iter().filter(|it: &Marker| !it.source.is_empty()).collect())
}

/// The markers of a source and of the directories in it.
///
/// # Errors
/// A marker cannot be read.
pub fn below(source: &str) -> Result<Vec<Marker>> {
    Ok(all()?.into_iter().filter(|it| source::contains(source, &it.source)).collect())
}

pub(crate) fn write(_: &Lock, marker: &Marker) -> Result {
    files::save(&path(&marker.source), marker)
}

pub(crate) fn remove_below(_: &Lock, source: &str) -> Result {
    let sources = below(source)?.into_iter().map(|it| it.source).chain([source.to_owned()]);
    sources.into_iter().try_for_each(|it| files::remove(&path(&it)))?;
    if Path::new(DIRECTORY).exists() { files::sync(DIRECTORY.as_ref()) } else { Ok(()) }
}

/// Records which files of imported data came from a deploy.
///
/// # Errors
/// A marker cannot be written.
pub fn import(markers: Vec<Marker>) -> Result {
    let lock = lock()?;
    markers
        .into_iter()
        .try_for_each(|it| write(&lock, &Marker { seeded: it.seeded, vacant: false, ..read(&it.source)? }))
}

/// Records the cluster's decision. Returns the reason why data stays in place as an old copy, if it should have gone.
///
/// # Errors
/// A marker cannot be written.
pub fn apply(source: &str, verdict: Verdict) -> Result<Option<Error>> {
    let (lock, mut markers, mut is_trash) = (lock()?, below(source)?, false);
    if matches!(verdict.fate, Fate::Old | Fate::Trash) && markers.iter().all(|it| it.source != source) {
        markers.push(Marker::new(source));
    }
    for mut marker in markers {
        let found = Place::of(&marker.source)?.found();
        is_trash |= marker.apply(verdict, &found) && marker.source == source;
        write(&lock, &marker)?;
    }
    if !is_trash {
        return Ok(None);
    }
    let (trashed, result) =
        (Place::of(source)?.backing() == source::Backing::Local, trash::discard(&lock, source, "superseded"));
    write(&lock, &Marker { trashed: trashed && result.is_ok(), ..read(source)? }).map(|()| result.err())
}
