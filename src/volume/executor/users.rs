//! The containers that use data now, whether or not the cluster knows them.

use std::fs::{self, File};
use std::path::Path;

use serde_json::Value;

use crate::markers::Lock;
use crate::place::Place;
use crate::{Error, RUNTIME_DIRECTORY, Result, files, markers, mounts, podman};

/// crun's state, with a directory for each container.
const CONTAINERS: &str = "/run/crun";

/// A replica's hold on a source, which covers the time before its container exists.
pub struct Claim {
    _file: File,
}

fn open(source: &str) -> Result<File> {
    let path = Path::new(RUNTIME_DIRECTORY).join(proa_volume_model::source::fingerprint(source.as_bytes()));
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
    let paths =
        [Some(place.path.clone()), mounts::alias(&place.path), Some(podman::directory(&place.source))];
    let is_writer = |mount: &Value| {
        let source = mount["source"]
            .as_str()
            .filter(|it| it.starts_with('/'))
            .and_then(|it| fs::canonicalize(it).ok());
        source.is_some_and(|source| paths.iter().flatten().any(|it| source.starts_with(it)))
            && !mount["options"].as_array().into_iter().flatten().any(|it| it == "ro")
    };
    for id in files::names(CONTAINERS.as_ref())? {
        let read = |name| {
            files::load::<Value>(&Path::new(CONTAINERS).join(&id).join(name))
                .ok()
                .flatten()
                .unwrap_or_default()
        };
        let is_running = Path::new(&format!("/proc/{}", read("status")["pid"])).exists();
        if is_running && read("config.json")["mounts"].as_array().into_iter().flatten().any(is_writer) {
            return Err(Error::InUse(
                place.source.clone(),
                format!("the container {:.12}", id.to_string_lossy()),
            ));
        }
    }
    Ok(())
}
