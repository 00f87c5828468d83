//! Removal of what a replica leaves behind after SIGKILL or a power failure.

use std::path::Path;

use proa_fleet_model::runtime::arguments::container_name;
use proa_fleet_model::runtime::variables::UNIT_LABEL;
use proa_fleet_model::unit_name::UnitName;
use proa_podman_executor::{podman, records};
use proa_podman_model::store::has_container;

use crate::replica::{self, RUNTIME_DIRECTORY};
use crate::{Error, files, network};

const REMOVE: [&str; 6] = ["rm", "--force", "--ignore", "--volumes", "--depend", "--time=0"];

/// Removes a unit's container, network address and derived files. The unit file need not exist any more.
///
/// # Errors
/// If podman cannot remove the container.
pub fn cleanup(unit_file: &Path) -> Result<(), Error> {
    remove_remains(&replica::unit_name(unit_file)?)
}

pub fn remove_remains(unit: &UnitName) -> Result<(), Error> {
    let (directory, name) = (replica::directory(unit), container_name(unit));
    if !directory.exists() {
        return Ok(());
    }
    let exists = || has_container(&records("overlay-containers", "containers.json"), &name);
    // conmon may be removing it at the same time.
    if exists()
        && let Err(error) = podman::run(&[&REMOVE[..], &["--", &name]].concat())
        && exists()
    {
        return Err(error.into());
    }
    network::detach(unit);
    proa_volume_executor::binds::release(unit.as_str())?;
    Ok(files::remove(&directory)?)
}

/// Removes the replicas' containers of earlier boots, before the first one of this boot is created.
pub fn sweep_once() -> Result<(), Error> {
    let _lock = replica::lock("sweep")?;
    let done = Path::new(RUNTIME_DIRECTORY).join("swept");
    if done.exists() {
        return Ok(());
    }
    if !records("overlay-containers", "containers.json").is_empty()
        && let Err(error) = podman::run(&[&REMOVE[..], &[&format!("--filter=label={UNIT_LABEL}")]].concat())
    {
        eprintln!("warning: cannot remove the containers of the previous boot: {error}");
    }
    files::write(&done, "")
}
