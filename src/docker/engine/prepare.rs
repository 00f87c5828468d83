//! What a machine needs before its first container.

use crate::{bring, error::Error, reserve};
use proa_base::settings::Settings;
use proa_docker_model::registries;
use std::{fs, path::Path, process::Command};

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
    script("/usr/lib/proa/container-network")?;
    bring::recover().map(drop)
}

fn script(path: &'static str) -> Result<(), Error> {
    let output = Command::new(path).output();
    let output = output.map_err(|source| Error::Start { program: path, source })?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ");
    Err(Error::Failed { line: path.to_owned(), said })
}
