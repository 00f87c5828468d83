//! What a machine needs before its first container.

use std::{fs, path::Path};

use proa_base::settings::Settings;
use proa_docker_model::registries;
use proa_podman_executor::{Error, bring, podman, reserve};
use proa_system::systemd::systemctl;

use crate::network;

/// The engine's file about registries; `/etc/containers` links to it.
const REGISTRIES: &str = "/run/proa/registries.conf";

/// Makes containers' network and the file about registries, and recovers from interrupted pulls.
///
/// # Errors
/// [`Error`]; what was made before stays.
pub fn prepare(settings: &Settings) -> Result<(), Error> {
    if let Err(error) = reserve::set_up() {
        eprintln!("containers can use the reserved blocks of /var: {error}");
    }
    let file = Path::new(REGISTRIES);
    if let Some(folder) = file.parent() {
        fs::create_dir_all(folder).map_err(Error::file("create", folder))?;
    }
    fs::write(file, registries::render(settings)).map_err(Error::file("write", file))?;
    network::set_up()?;
    bring::recover()?;
    if !podman::persistent_containers().is_empty() {
        // Containers started from here would inherit this unit's access to the disk reserve.
        systemctl(&["start", "--no-block", "docker-restart.service"])?;
    }
    Ok(())
}
