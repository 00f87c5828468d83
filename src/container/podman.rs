//! podman invocations.

use std::process::Command;

use crate::Error;

/// podman, without access to the unit's notification socket.
pub fn command() -> Command {
    let mut command = proa_docker_engine::podman();
    command.env_remove("NOTIFY_SOCKET");
    command
}

/// Runs podman and returns its output. Removals may use the disk's reserved space.
pub fn output(arguments: &[&str]) -> Result<Vec<u8>, Error> {
    proa_docker_engine::admit(&arguments.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>());
    let output = command().args(arguments).output().map_err(Error::io("start podman"))?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let subcommand: Vec<&str> = arguments.iter().copied().take_while(|word| !word.starts_with('-')).collect();
    Err(Error::Podman(subcommand.join(" "), String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}
