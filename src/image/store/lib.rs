//! The exchange of images between podman and the machine's [`blobs`].

pub mod blobs;
mod error;
mod files;
pub mod job;
pub mod registry;
mod sandbox;

use std::collections::BTreeSet;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use proa_fleet_model::api::MACHINE_API_SOCKET;
use proa_fleet_model::images::{Chain, Digest, id_of};
use proa_image_model::job::CACHE_LABEL;
use proa_podman_executor::{bring, podman, records};
use proa_podman_model::cleanup::is_in_use;
use serde_json::Value;

use blobs::Scratch;

pub use error::Error;

/// The content of `RUN --mount=type=cache`.
const CACHE_MOUNTS: &str = "/var/tmp/buildah-cache-0";

/// The layers that podman has.
pub fn unpacked_layers() -> BTreeSet<Digest> {
    records("overlay-layers", "layers.json")
        .iter()
        .filter_map(|it| it["diff-digest"].as_str()?.parse().ok())
        .collect()
}

/// An OCI layout whose blobs are the machine's, so that podman neither reads nor writes one that exists.
fn layout() -> Result<Scratch, Error> {
    let scratch = Scratch::new()?;
    symlink(Path::new(blobs::DIRECTORY).join("blobs"), scratch.0.join("blobs"))
        .map_err(Error::file("link in", &scratch.0))?;
    Ok(scratch)
}

/// Copies the missing layers of an image from podman to the blobs. `storage` has podman's global options.
///
/// # Errors
/// If podman lacks the image, or the disk is full.
pub fn export(chain: &Chain, storage: &[&str]) -> Result<(), Error> {
    if chain.layers.iter().filter(|it| !blobs::touch(it)).count() > 0 {
        let layout = layout()?;
        let mut command = podman::command();
        command.args(storage).args(["save", "--quiet", "--format=oci-dir", "--uncompressed", "--output"]);
        proa_podman_executor::exclude_from_reserve(&mut command);
        let output =
            command.arg(&layout.0).arg(chain.id().as_str()).output().map_err(Error::io("start podman"))?;
        if !output.status.success() {
            return Err(Error::Image(format!(
                "podman save failed: {}",
                String::from_utf8_lossy(&output.stderr).trim()
            )));
        }
        blobs::sync()?;
    }
    match chain.layers.iter().find(|it| !blobs::path(it).exists()) {
        Some(layer) => Err(Error::Image(format!("podman did not reproduce layer {layer:.12}"))),
        None => Ok(()),
    }
}

/// Gives podman an image under `name`. proad fetches the blobs that this machine lacks.
///
/// # Errors
/// If no machine has the image.
pub fn import(root: &Digest, name: &str) -> Result<(), Error> {
    blobs::mark(root)?;
    // The second attempt replaces damaged blobs.
    for _ in 0..2 {
        let unpacked = unpacked_layers();
        let is_complete =
            |chain: &Chain| chain.layers.iter().all(|it| unpacked.contains(it) || blobs::touch(it));
        let chain = match blobs::chain(root).filter(is_complete) {
            Some(chain) => chain,
            None => fetch(root)?,
        };
        blobs::keep_documents(&chain)?;
        let (layout, [manifest, index]) = (layout()?, chain.layout(name));
        blobs::write(manifest.as_bytes())?;
        files::write(&layout.0.join("index.json"), &index)?;
        files::write(&layout.0.join("oci-layout"), r#"{"imageLayoutVersion": "1.0.0"}"#)?;
        if bring(&["pull".into(), "--quiet".into(), format!("oci:{}:{name}", layout.0.display())], true)?
            .success()
        {
            return Ok(());
        }
        chain.blobs().try_for_each(blobs::remove_if_damaged)?;
    }
    Err(Error::Image(format!("cannot pull image {name}")))
}

fn fetch(root: &Digest) -> Result<Chain, Error> {
    let mut curl = Command::new("curl");
    curl.args(["-q", "--silent", "--noproxy", "*", "--request", "POST", "--unix-socket", MACHINE_API_SOCKET]);
    let output = curl
        .arg(format!("http://proa/v1/images/fetches/{root}"))
        .output()
        .map_err(Error::io("start curl"))?;
    serde_json::from_slice(&output.stdout).map_err(|_| {
        let json: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let reason = json["error"]["message"].as_str().unwrap_or("proad does not respond");
        Error::Image(format!("cannot fetch image {root:.12}: {reason}"))
    })
}

/// A name that podman has for an image from the cluster.
pub struct Imported {
    /// The name.
    pub name: String,
    /// The root of its chain.
    pub root: Digest,
    /// Whether a container uses the image.
    pub is_in_use: bool,
}

/// All such names.
pub fn imported() -> Vec<Imported> {
    let (containers, mut all) = (records("overlay-containers", "containers.json"), Vec::new());
    for image in podman::images() {
        let is_in_use = is_in_use(&containers, image["id"].as_str().unwrap_or_default());
        let names = image["names"].as_array().into_iter().flatten().filter_map(Value::as_str);
        all.extend(
            names.filter_map(|name| Some(Imported { name: name.to_owned(), root: id_of(name)?, is_in_use })),
        );
    }
    all
}

/// Removes a name from podman, and the image with its last name.
///
/// # Errors
/// If a container uses the image.
pub fn remove_name(name: &str) -> Result<(), Error> {
    Ok(podman::run(&["image", "rm", "--no-prune", "--", name]).map(drop)?)
}

/// Removes the build cache's images of at least this age that no named image is based on, and at age 0 the cache mounts.
///
/// # Errors
/// podman's.
pub fn prune_cache(age_s: u64) -> Result<(), Error> {
    sandbox::clean_up(age_s)?;
    if age_s == 0 && Path::new(CACHE_MOUNTS).exists() {
        std::fs::remove_dir_all(CACHE_MOUNTS).map_err(Error::file("remove", CACHE_MOUNTS))?;
    }
    let filters = [format!("--filter=label={CACHE_LABEL}"), format!("--filter=until={age_s}s")];
    Ok(podman::run(&["image", "prune", "--force", &filters[0], &filters[1]]).map(drop)?)
}
