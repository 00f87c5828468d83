//! The containers that use data now, whether or not the cluster knows them.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use proa_volume_model::source;
use serde_json::Value;

use crate::markers::Lock;
use crate::place::Place;
use crate::{Error, RUNTIME_DIRECTORY, Result, binds, files, markers, mounts, podman};

/// crun's state, with a directory for each container.
const CONTAINERS: &str = "/run/crun";

/// A replica's hold on a source, which covers the time before its container exists.
pub struct Claim {
    _file: File,
}

fn open(source: &str) -> Result<File> {
    let path = Path::new(RUNTIME_DIRECTORY).join(source::fingerprint(source.as_bytes()));
    File::create(&path).map_err(Error::file("create", &path))
}

pub(crate) fn claim(_: &Lock, source: &str) -> Result<Claim> {
    let file = open(source)?;
    file.lock_shared().map_err(Error::file("lock", source))?;
    Ok(Claim { _file: file })
}

/// Checks that no replica has claimed the data, and that no container has mounted it for writing.
pub(crate) fn check_unused(_: &Lock, place: &Place) -> Result {
    for marker in markers::below(&place.source)? {
        open(&marker.source)?
            .try_lock()
            .map_err(|_| Error::InUse(place.source.clone(), "a replica".into()))?;
    }
    match writers(place, Reach::Inside)?.first() {
        Some(Writer { id, .. }) => Err(Error::InUse(place.source.clone(), format!("the container {id:.12}"))),
        None => Ok(()),
    }
}

/// A running container with a writable mount of some data.
pub(crate) struct Writer {
    pub id: String,
    /// Its cgroup, relative to the root. Empty if it has none of its own.
    pub cgroup: PathBuf,
}

/// The mounts that make a container a [`Writer`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// The data, or a part of it.
    Inside,
    /// Also a data directory that contains it.
    Overlapping,
}

pub(crate) fn writers(place: &Place, reach: Reach) -> Result<Vec<Writer>> {
    let paths =
        [Some(place.path.clone()), mounts::alias(&place.path), Some(podman::directory(&place.source))];
    let is_writer = |mount: &Value| {
        let source = mount["source"]
            .as_str()
            .filter(|it| it.starts_with('/'))
            .and_then(|it| fs::canonicalize(binds::source_of(it.as_ref())).ok());
        let reaches = |source: PathBuf| {
            let is_data = reach == Reach::Overlapping && source::check(&source.to_string_lossy()).is_ok();
            paths.iter().flatten().any(|it| source.starts_with(it) || (is_data && it.starts_with(&source)))
        };
        source.is_some_and(reaches) && !mount["options"].as_array().into_iter().flatten().any(|it| it == "ro")
    };
    let mut found = Vec::new();
    for id in files::names(CONTAINERS.as_ref())? {
        let read = |name| {
            files::load::<Value>(&Path::new(CONTAINERS).join(&id).join(name))
                .ok()
                .flatten()
                .unwrap_or_default()
        };
        let status = read("status");
        let is_running = Path::new(&format!("/proc/{}", status["pid"])).exists();
        if is_running && read("config.json")["mounts"].as_array().into_iter().flatten().any(is_writer) {
            let cgroup = status["cgroup-path"].as_str().unwrap_or_default().trim_start_matches('/').into();
            found.push(Writer { id: id.to_string_lossy().into_owned(), cgroup });
        }
    }
    Ok(found)
}
