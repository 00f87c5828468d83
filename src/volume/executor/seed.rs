//! Copies the client's files into a data directory. No link in it is followed, because containers can write to it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use proa_volume_model::seed::{self, DIRECTORY, Disk, Files, JOURNAL_SUFFIXES, MAX_BYTES, ShippedFile};
use proa_volume_model::{marker::Marker, source::fingerprint};

use crate::markers::{self, Lock};
use crate::{Error, files};

/// The fingerprint of a link, a special file, or a file that is too large to have been seeded.
const OTHER: &str = "other";

/// The client's files, by their paths in the directory.
pub type Tree<'a> = [(&'a Path, &'a ShippedFile)];

/// Updates `root/below`, and returns its new marker.
pub(crate) fn apply(
    lock: &Lock,
    root: &Path,
    below: &Path,
    marker: &Marker,
    tree: &Tree,
) -> Result<Marker, Error> {
    let tree: BTreeMap<String, _> = tree.iter().map(|(path, it)| (path.display().to_string(), *it)).collect();
    let hash = |file: &ShippedFile| file.content.as_ref().map_or(DIRECTORY.into(), |it| fingerprint(&it.0));
    let client: Files = tree.iter().map(|(path, file)| (path.clone(), hash(file))).collect();
    let (mut disk, directory) = (Disk::default(), root.join(below));
    let paths =
        marker.seeded.keys().chain(marker.copying.keys()).chain(client.keys()).map(String::as_str).collect();
    files::create_below(root, below)
        .and_then(|it| if tree.is_empty() { Ok(()) } else { observe(&it, Path::new(""), &paths, &mut disk) })
        .map_err(Error::file("read", &directory))?;
    let plan = seed::plan(marker, &client, &disk);
    for path in &plan.conflicts {
        eprintln!(
            "warning: the service has written {}, so the client's files in that directory are not copied",
            directory.join(path).display()
        );
    }
    for path in &plan.remove {
        eprintln!("removing {}, which this version no longer ships", directory.join(path).display());
        remove(root, &below.join(path)).map_err(Error::file("remove", directory.join(path)))?;
    }
    if !plan.copy.is_empty() {
        let copying = marker
            .copying
            .clone()
            .into_iter()
            .chain(plan.copy.iter().map(|it| (it.clone(), client[it].clone())));
        markers::write(lock, &Marker { copying: copying.collect(), ..marker.clone() })?;
    }
    plan.copy.iter().try_for_each(|path| files::install(root, &below.join(path), tree[path]))?;
    Ok(plan.marker)
}

/// Reads only `paths` and their journals: the directory may hold any amount of other data.
fn observe(directory: &File, relative: &Path, paths: &BTreeSet<&str>, disk: &mut Disk) -> io::Result<()> {
    disk.files.insert(relative.display().to_string(), DIRECTORY.into());
    for entry in fs::read_dir(files::entry(directory, ""))? {
        let entry = entry?;
        let (path, kind) = (relative.join(entry.file_name()).display().to_string(), entry.file_type()?);
        let database = JOURNAL_SUFFIXES.iter().find_map(|suffix| path.strip_suffix(suffix));
        if !paths.contains(path.as_str()) && !database.is_some_and(|it| paths.contains(it)) {
            disk.has_other_files = true;
            continue;
        }
        let open = || {
            File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(entry.path())
        };
        match (kind.is_dir() || kind.is_file()).then(open).and_then(Result::ok) {
            Some(child) if kind.is_dir() => observe(&child, path.as_ref(), paths, disk)?,
            Some(file) if file.metadata()?.len() <= MAX_BYTES as u64 => {
                let mut content = Vec::new();
                file.take(MAX_BYTES as u64).read_to_end(&mut content)?;
                disk.files.insert(path, fingerprint(&content));
            }
            Some(_) | None => drop(disk.files.insert(path, OTHER.into())),
        }
    }
    Ok(())
}

/// Durably removes a file or an empty directory.
fn remove(root: &Path, relative: &Path) -> io::Result<()> {
    let (parent, name) = relative.parent().zip(relative.file_name()).ok_or(ErrorKind::InvalidInput)?;
    let parent = files::create_below(root, parent)?;
    let path = files::entry(&parent, name);
    if path.symlink_metadata()?.is_dir() { fs::remove_dir(path) } else { fs::remove_file(path) }?;
    parent.sync_all()
}
