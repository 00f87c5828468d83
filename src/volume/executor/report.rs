//! The machine's report of its data.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use proa_volume_model::disk::{DataCopy, Disk, Survey};
use proa_volume_model::marker::Marker;
use proa_volume_model::source::{self, Backing};

use crate::place::{self, Place};
use crate::{Result, files, job, markers, podman, random_id};

/// Containers can leave any number of anonymous volumes behind. This many keep a report below 100 KiB.
const MAX_GENERATED: usize = 500;

/// Describes all copies, without their sizes, and answers a survey. An interrupted installation is completed first.
/// The `directories` of plain units count as copies, like the volumes that those create.
///
/// # Errors
/// A marker or podman's records cannot be read.
pub fn scan(survey: &Survey, directories: &BTreeSet<String>) -> Result<Disk> {
    let mut disk = Disk { surveyed: survey.serial, jobs: job::resume()?, ..Disk::default() };
    let names = files::names(&podman::directory(""))?.into_iter().flat_map(|it| it.into_string());
    let (mut generated, named): (Vec<_>, Vec<_>) = names.partition(|it| source::is_generated(it));
    generated.truncate(MAX_GENERATED);
    let names = named
        .into_iter()
        .chain(generated)
        .filter(|it| podman::directory(it).join("_data").symlink_metadata().is_ok());
    let names = names.chain(directories.iter().filter(|it| Path::new(it).is_dir()).cloned());
    let all = names.map(|it| Marker::new(&it)).chain(markers::all()?).map(|it| (it.source.clone(), it));
    for (source, marker) in
        all.collect::<BTreeMap<_, _>>().into_iter().filter(|(it, _)| source::check(it).is_ok())
    {
        disk.copies.extend(describe(marker)?.map(|copy| (source, copy)));
    }
    disk.found = survey
        .sources
        .keys()
        .filter(|it| it.starts_with('/') && place::has_content(it.as_ref()))
        .cloned()
        .collect();
    Ok(disk)
}

fn describe(mut marker: Marker) -> Result<Option<DataCopy>> {
    let place = Place::of(&marker.source)?;
    if place.backing() == Backing::None {
        return Ok(None);
    }
    let found = place.found();
    if marker.trashed && found.has_content {
        let lock = markers::lock()?;
        if markers::read(&marker.source)? == marker && !job::is_locked(&lock, &marker.source)? {
            markers::remove_below(&lock, &marker.source)?;
            marker = Marker::new(&marker.source);
        }
    }
    // Data of an earlier release gets its identity in place.
    if marker.identity.id.is_empty() && !marker.vacant && found.exists {
        let (lock, mut adopted) = (markers::lock()?, marker.clone());
        adopted.adopt(&found, &random_id()?);
        if markers::read(&marker.source)? == marker && markers::write(&lock, &adopted).is_ok() {
            marker = adopted;
        }
    }
    marker.identity.options = place.options.or(marker.identity.options);
    // Viewers can read the report, and the mount options of a file server can have its password.
    if matches!(Backing::of(marker.identity.options.as_deref()), Backing::Device(_)) {
        marker
            .identity
            .options
            .iter_mut()
            .for_each(|all| all.retain(|it| !it.contains("pass") && !it.contains("secret")));
    }
    Ok(marker.describe(&found))
}

/// The disk usage of a source, which takes a walk of all its files.
pub fn measure(source: &str) -> Option<u64> {
    let place =
        Place::of(source).ok().filter(|it| matches!(it.backing(), Backing::Local | Backing::Directory(_)))?;
    place.path.exists().then(|| place::measure(&place.path))
}
