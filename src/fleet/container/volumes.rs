//! The sources of a container's mounts, and the markers that detect lost data.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use proa_docker_engine::STORAGE;
use proa_fleet_model::runtime::arguments::mount_option;
use proa_fleet_model::runtime::volume::{self, Marker, fingerprint};
use proa_fleet_model::service::container::{
    Confidential, MountSource, STACKS_DIRECTORY, SecretBytes, ShippedFile,
};
use proa_fleet_model::service::{container_unit, name::Name};

use crate::replica::{self, Replica};
use crate::seed::{self, Tree};
use crate::{Error, files, podman};

/// The directory of the markers. It is outside container storage, so that it survives a reset of that.
const MARKERS: &str = "/var/lib/proa/volume-markers";
const LOCK: &str = "volumes";

/// Creates the source of each mount, and returns podman's options.
pub fn prepare(replica: &Replica, confidential: &Confidential) -> Result<Vec<String>, Error> {
    let directory = replica::directory(&replica.unit);
    let mut options = Vec::new();
    for (index, mount) in replica.instance.container.mounts.iter().enumerate() {
        let copy = PathBuf::from(format!("mount-{index}"));
        let source = match &mount.source {
            MountSource::Volume { name, create } => {
                prepare_volume(name, create.as_deref())?;
                warn_of_missing_subpath(name, &mount.options);
                name.into()
            }
            MountSource::Host { path, .. } if volume::is_optional(path) && !Path::new(path).exists() => {
                eprintln!("warning: {path} does not exist on this machine and is not mounted");
                continue;
            }
            MountSource::Host { path, create, seed } => {
                if !create {
                    fs::metadata(path).map_err(Error::file("mount", path))?;
                }
                if seed.is_some() || volume::is_data_directory(path, &mount.options) {
                    let seed = seed.as_ref().map(|root| volume::subtree(&confidential.files, root));
                    prepare_directory(path, &seed.unwrap_or_default())?;
                } else if !Path::new(path).exists() {
                    fs::create_dir_all(path).map_err(Error::file("create", path))?;
                }
                path.into()
            }
            MountSource::Shipped(root) => {
                let tree = volume::subtree(&confidential.files, root);
                if tree.is_empty() {
                    return Err(Error::invalid(root, "it is not among the service's files"));
                }
                tree.iter()
                    .try_for_each(|(path, file)| files::install(&directory, &copy.join(path), file))?;
                directory.join(copy)
            }
            MountSource::Secret(name, permissions) => {
                let path = replica.secret_path(name.as_str());
                let content = Some(SecretBytes(fs::read(&path).map_err(Error::file("read secret", &path))?));
                files::install(&directory, &copy, &ShippedFile { content, permissions: *permissions })?;
                directory.join(copy)
            }
        };
        let option = mount_option(&source.to_string_lossy(), mount);
        if mount.options.iter().any(|option| option == "nocopy") && !option.contains("nocopy") {
            eprintln!("warning: nocopy has no effect on {}, which has a subpath or a colon", mount.target);
        }
        options.push(option);
    }
    Ok(options)
}

fn volume_path(name: &str) -> PathBuf {
    Path::new(STORAGE).join("volumes").join(name)
}

/// podman's error names neither the volume nor the path. This is only a warning, because a volume on
/// another file system looks empty until podman mounts it.
fn warn_of_missing_subpath(name: &str, options: &[String]) {
    for subpath in options.iter().filter_map(|option| option.strip_prefix("subpath=")) {
        if !volume_path(name).join("_data").join(subpath.trim_start_matches('/')).exists() {
            eprintln!(
                "warning: subpath {subpath} was not found in volume {name}; it must exist before the container starts"
            );
        }
    }
}

fn prepare_volume(name: &str, options: Option<&[String]>) -> Result<(), Error> {
    let _lock = replica::lock(LOCK)?;
    let is_marked = read_marker(&marker_path(name))?.is_some();
    let exists = volume_path(name).join("_data").is_dir();
    // Pruning an NFS volume loses nothing, so it is simply created again.
    let is_marked = is_marked && (exists || !options.is_some_and(volume::is_nfs));
    match (is_marked, exists, options) {
        (true, true, _) => return Ok(()),
        (true, false, _) => {
            return Err(Error::Vanished { name: name.into(), command: "docker volume create".into() });
        }
        (false, false, None) => return Err(Error::NoVolume(name.to_owned())),
        (false, true, None) => {}
        (false, _, Some(options)) => {
            let options: Vec<&str> = options.iter().map(String::as_str).collect();
            podman::output(&[&["volume", "create", "--ignore"], options.as_slice(), &["--", name]].concat())?;
        }
    }
    sync(&volume_path(name))?;
    write_marker(&Marker { source: name.to_owned(), ..Marker::default() })
}

fn prepare_directory(source: &str, tree: &Tree) -> Result<(), Error> {
    let _lock = replica::lock(LOCK)?;
    let (path, before) = (Path::new(source), read_marker(&marker_path(source))?);
    match (path.try_exists().map_err(Error::file("read", path))?, &before) {
        (false, Some(_)) => return Err(Error::Vanished { name: source.into(), command: "mkdir -p".into() }),
        (true, _) if !path.is_dir() => return Ok(()),
        (false, None) | (true, _) => {}
    }
    let (root, below) = match path.strip_prefix(STACKS_DIRECTORY) {
        Ok(below) => (Path::new(STACKS_DIRECTORY), below),
        Err(_) => (path, Path::new("")),
    };
    if root != path {
        // Seeded files are confidential whatever their mode.
        files::create_private_directory(root)?;
    }
    fs::create_dir_all(root).map_err(Error::file("create", path))?;
    let marker = Marker { source: source.to_owned(), ..before.clone().unwrap_or_default() };
    let marker = seed::apply(root, below, &marker, tree)?;
    if before.as_ref() == Some(&marker) {
        return Ok(());
    }
    // Some file systems cannot sync a directory.
    let _ = sync(path);
    write_marker(&marker)
}

fn sync(directory: &Path) -> Result<(), Error> {
    File::open(directory).and_then(|file| file.sync_all()).map_err(Error::file("sync", directory))
}

fn marker_path(source: &str) -> PathBuf {
    Path::new(MARKERS).join(fingerprint(source.trim_end_matches('/').as_bytes()))
}

/// A damaged marker still proves that its source was used.
fn read_marker(path: &Path) -> Result<Option<Marker>, Error> {
    Ok(files::read_optional(path)?.map(|bytes| serde_json::from_slice(&bytes).unwrap_or_default()))
}

/// The markers of a volume or data directory, and of the directories in it.
///
/// # Errors
/// A marker cannot be read.
pub fn markers_below(source: &str) -> Result<Vec<Marker>, Error> {
    let mut markers = Vec::new();
    for entry in fs::read_dir(MARKERS).into_iter().flatten().flatten() {
        markers.extend(
            read_marker(&entry.path())?.filter(|marker| Path::new(&marker.source).starts_with(source)),
        );
    }
    Ok(markers)
}

/// Records that a volume or data directory is in use on this machine.
///
/// # Errors
/// The marker cannot be written.
pub fn write_marker(marker: &Marker) -> Result<(), Error> {
    let (path, json) = (marker_path(&marker.source), serde_json::json!(marker).to_string());
    proa_base::file::replace_secret(&path, json.as_bytes()).map_err(Error::file("write", &path))
}

/// Deletes the volume or data directory that a unit names, and then its markers. It may be absent.
///
/// # Errors
/// If a container uses the volume, or the directory does not belong to a stack.
pub fn remove_volume(unit_file: &Path) -> Result<(), Error> {
    let source = container_unit::volume(&replica::read_unit(unit_file)?)
        .map_err(|_| Error::invalid(unit_file, "expected a unit that names a volume"))?;
    if volume::is_removable(&source) {
        remove_directory(Path::new(&source))?;
    } else if source.parse::<Name>().is_err() {
        return Err(Error::NotRemovable(source));
    } else if podman::output(&["volume", "ls", "--quiet"])?
        .split(|byte| *byte == b'\n')
        .any(|name| name == source.as_bytes())
    {
        // Without an exact match, podman would remove a volume whose name merely starts like this.
        podman::output(&["volume", "rm", "--", &source])?;
    }
    let _lock = replica::lock(LOCK)?;
    for path in fs::read_dir(MARKERS).into_iter().flatten().flatten().map(|entry| entry.path()) {
        let is_below =
            read_marker(&path)?.is_some_and(|marker| Path::new(&marker.source).starts_with(&source));
        if is_below || path == marker_path(&source) {
            files::remove(&path)?;
            sync(Path::new(MARKERS))?;
        }
    }
    Ok(())
}

fn remove_directory(path: &Path) -> Result<(), Error> {
    let parent = path.parent().filter(|parent| parent.exists());
    let parent = parent.and_then(|parent| parent.strip_prefix(STACKS_DIRECTORY).ok());
    let Some((parent, name)) = parent.zip(path.file_name()) else { return Ok(()) };
    let parent =
        files::create_below(Path::new(STACKS_DIRECTORY), parent).map_err(Error::file("remove", path))?;
    files::remove(&files::entry(&parent, name))
}
