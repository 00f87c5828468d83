//! Image pulls and tag resolution.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use std::{fs, os::fd::AsFd};

use proa_fleet_model::images::{Digest, copy_name, id_of};
use proa_fleet_model::runtime::image::{Reference, configuration_path};
use proa_fleet_model::service::container::{
    Container, Instance, PullPolicy, STATUS_PULLED, STATUS_PULLING, STATUS_VOLUMES,
};
use proa_podman_executor::podman::{self, images};
use proa_podman_executor::{STORAGE, bring};
use proa_system::process::{Process, readable};
use proa_volume_model::source::{escape, fingerprint};
use serde_json::Value;

use crate::Error;
use crate::replica::{self, Replica, set_status};

/// The time that a registry has to respond if there is a local image to fall back on.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(10);

/// A local image.
pub struct Image {
    pub id: String,
    /// The `config` object of its configuration.
    pub config: Value,
}

impl Image {
    /// The normalized paths of its `VOLUME`s, as far as they fit into a volume's name and a unit's status.
    pub fn volumes(&self) -> Vec<String> {
        let declared = self.config["Volumes"].as_object().into_iter().flatten();
        let paths = declared.map(|(path, _)| {
            Path::new("/").join(path).components().collect::<PathBuf>().display().to_string()
        });
        paths
            .filter(|it| it != "/" && escape(it).len() <= 120)
            .collect::<BTreeSet<_>>()
            .into_iter()
            .take(24)
            .collect()
    }
}

/// The container's image, which is pulled if it is absent.
pub fn ensure(container: &Container) -> Result<Image, Error> {
    let find = || Reference::parse(&container.image).find(&images()).cloned();
    let record = match find() {
        Some(record) => record,
        None => {
            set_status(STATUS_PULLING);
            // Replicas that start together download their image once.
            let _lock = replica::lock(&fingerprint(container.image.as_bytes()))?;
            find().map_or_else(|| obtain(container), Ok)?
        }
    };
    let id = record["id"].as_str().unwrap_or_default().to_owned();
    let path = Path::new(STORAGE).join(configuration_path(&id));
    // Images with a schema 1 manifest have no such file.
    let format = r#"--format={"config":{{json .Config}}}"#;
    let json = fs::read(&path).or_else(|_| podman::run(&["image", "inspect", format, &id]))?;
    let json: Value = serde_json::from_slice(&json).map_err(|error| Error::invalid(&path, error))?;
    Ok(Image { id, config: json["config"].clone() })
}

/// Gets an absent image from its registry or from other machines, and returns its record.
fn obtain(container: &Container) -> Result<Value, Error> {
    let reference = Reference::parse(&container.image);
    let import = |root: &Digest, name: &str| {
        proa_image_store::import(root, name)?;
        reference.find(&images()).cloned().ok_or_else(|| Error::Pull(container.image.clone()))
    };
    if let Some(id) = id_of(&container.image) {
        return import(&id, &container.image);
    }
    // Only a digest can prove that another machine has the right image.
    let manifest =
        reference.digest.and_then(|it| it.parse().ok()).filter(|_| container.pull != PullPolicy::Never);
    let Some(manifest) = manifest else { return download(container, &[]) };
    if responds(&reference).map_err(Error::io("start podman"))?
        && let Ok(record) = download(container, &["--retry=0"])
    {
        return Ok(record);
    }
    eprintln!("warning: cannot pull {}; trying the other machines", container.image);
    import(&manifest, &copy_name(&manifest)).or_else(|error| {
        eprintln!("warning: {}", proa_base::cli::chain(&error));
        download(container, &[])
    })
}

/// Pulls the image and returns its record.
fn download(container: &Container, options: &[&str]) -> Result<Value, Error> {
    if container.pull == PullPolicy::Never {
        return Err(Error::NoImage(container.image.clone()));
    }
    let reference = Reference::parse(&container.image);
    let mut arguments: Vec<String> =
        ["pull", "--quiet"].iter().chain(options).map(|word| (*word).into()).collect();
    arguments.extend(container.options.iter().filter(|option| option.starts_with("--platform=")).cloned());
    arguments.push(format!("docker://{}", reference.qualified()));
    let is_pulled = bring(&arguments, true)?.success();
    reference
        .find(&images())
        .filter(|_| is_pulled)
        .cloned()
        .ok_or_else(|| Error::Pull(container.image.clone()))
}

/// Pulls the image of a unit, and reports the reference to run in the unit's status text.
///
/// # Errors
/// If neither the registry nor this machine has the image.
pub fn pull(unit_file: &Path) -> Result<(), Error> {
    let Instance { container, confined, .. } = Replica::load(unit_file)?.instance;
    set_status(STATUS_PULLING);
    let image = if confined { resolve_at_registry(&container) } else { resolve(&container) }?;
    let image = image.unwrap_or(container.image);
    let mut status = format!("{STATUS_PULLED}{image}");
    let volumes = ensure(&Container { image, ..container })?.volumes();
    if !volumes.is_empty() {
        status += &format!("{STATUS_VOLUMES}{}", Value::from(volumes));
    }
    set_status(&status);
    Ok(())
}

/// Like [`resolve`], but the machine's images do not count: it may have one only because of another project's login.
fn resolve_at_registry(container: &Container) -> Result<Option<String>, Error> {
    let image = Reference::parse(&container.image).qualified();
    let reference = Reference::parse(&image);
    let record = download(&Container { image: image.clone(), ..container.clone() }, &[])?;
    match reference.digest {
        Some(_) => Ok(None),
        None => reference.pinned(&record).map(Some).ok_or_else(|| Error::Pull(container.image.clone())),
    }
}

/// The reference by digest, or `None` if the reference stays as it is.
fn resolve(container: &Container) -> Result<Option<String>, Error> {
    let (reference, images) = (Reference::parse(&container.image), images());
    if reference.digest.is_some()
        || container.pull == PullPolicy::Never
        || reference.find_built(&images).is_some()
    {
        return ensure(container).map(|_| None);
    }
    if reference.find(&images).is_none() {
        return Ok(reference.pinned(&download(container, &[])?));
    }
    if responds(&reference).map_err(Error::io("start podman"))?
        && let Ok(record) = download(container, &["--retry=0"])
    {
        return Ok(reference.pinned(&record));
    }
    if container.pull == PullPolicy::Always {
        return Err(Error::Pull(container.image.clone()));
    }
    eprintln!("warning: cannot pull {}; using the image on this machine", container.image);
    Ok(None)
}

/// Whether a query of the registry ends in time. podman waits for minutes if packets are dropped, and
/// the pull itself cannot have a short timeout.
fn responds(reference: &Reference) -> std::io::Result<bool> {
    let mut command = podman::command();
    command.args(["manifest", "inspect", "--", &reference.qualified()]);
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let process = Process::open(child.id().cast_signed())?;
    let has_ended = readable(&[process.as_fd()], Some(REGISTRY_TIMEOUT)).is_some();
    child.kill()?;
    child.wait().map(|_| has_ended)
}
