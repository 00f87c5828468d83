//! Questions to a registry, with the machine's mirrors, certificates and logins. Nothing is pulled.

use std::process::Command;
use std::time::Duration;

use proa_fleet_model::runtime::image::Reference;
use proa_image_model::registry::{Login, Tag};
use proa_podman_executor::podman;
use tempfile::TempDir;

use crate::Error;

/// The time that a registry has to respond. fleetd waits 20 s for the whole request.
const TIMEOUT: Duration = Duration::from_secs(15);

fn scratch() -> Result<TempDir, Error> {
    tempfile::tempdir_in("/run/proa").map_err(Error::file("create a directory in", "/run/proa"))
}

/// podman with an empty storage, so that it neither waits for the machine's nor changes it.
fn isolated(scratch: &TempDir) -> Command {
    let mut command = podman::command();
    command.arg("--storage-driver=vfs");
    command.args(["root", "runroot", "tmpdir"].map(|it| format!("--{it}={}/{it}", scratch.path().display())));
    command
}

fn output(command: &mut Command, input: &[u8]) -> Result<Vec<u8>, Error> {
    proa_system::command::pipe(command, input, TIMEOUT)
        .map_err(|error| Error::Image(proa_base::cli::chain(&error)))
}

/// The reference by digest that a pull of the tag would give.
///
/// # Errors
/// The registry's.
pub fn resolve(Tag { project, image }: &Tag) -> Result<String, Error> {
    let (scratch, reference) = (scratch()?, Reference::parse(image));
    // Only as the member of a list does podman show a manifest's digest. It selects this machine's platform.
    let mut create = isolated(&scratch);
    podman::add_logins(&mut create, Some(project.as_str()));
    output(create.args(["manifest", "create", "list", &format!("docker://{}", reference.qualified())]), &[])?;
    let list = output(isolated(&scratch).args(["manifest", "inspect", "localhost/list"]), &[])?;
    let list: serde_json::Value = serde_json::from_slice(&list).unwrap_or_default();
    let digest = list["manifests"][0]["digest"].as_str();
    Ok(format!(
        "{}@{}",
        reference.repository(),
        digest.ok_or_else(|| Error::Image(format!("{image} has no manifest")))?
    ))
}

/// Whether the registry accepts a login.
///
/// # Errors
/// It has given no verdict.
pub fn accepts(login: &Login) -> Result<bool, Error> {
    let scratch = scratch()?;
    let mut command = isolated(&scratch);
    command.args(["login", "--password-stdin", "--authfile"]).arg(scratch.path().join("auth.json"));
    command.args([&format!("--username={}", login.user), "--", &login.registry]);
    match output(&mut command, &login.password.0) {
        Err(Error::Image(reason)) if reason.contains("invalid username/password") => Ok(false),
        result => result.map(|_| true),
    }
}
