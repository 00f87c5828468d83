//! `dockerd hook NAME`: the entry points that podman, conmon, systemd and the API service call.

use std::{path::Path, process::Command};

use proa_podman_executor::Error;

use crate::{broker, create, log_rotation, monitor, restart, unit};

/// The program that runs the hooks.
pub const DOCKERD: &str = "/usr/bin/dockerd";

/// The command for a hook; the caller adds its arguments.
pub fn command(name: &str) -> Command {
    let mut command = Command::new(DOCKERD);
    command.args(["hook", name]);
    command
}

/// Runs the hook that the first argument names.
///
/// # Errors
/// When the hook is unknown or fails.
pub fn hook(arguments: &[String]) -> Result<(), Error> {
    let invalid = || Error::Invalid(format!("invalid hook {arguments:?}; hooks are for internal use"));
    let number = |text: &str| text.parse::<u32>().map_err(|_| invalid());
    let (name, rest) = arguments.split_first().ok_or_else(invalid)?;
    match (name.as_str(), rest) {
        ("command", [client, cwd, words @ ..]) => match broker::work(number(client)?, cwd, words)? {},
        ("monitor", _) => match monitor::start(rest)? {},
        ("exit", [id, owner, invocation, program, cleanup @ ..]) => {
            restart::after_exit(id, owner, invocation, Command::new(program).args(cleanup))
        }
        ("rotate", [id, log, files]) => log_rotation::watch(id, Path::new(log), number(files)? as usize)
            .map_err(Error::file("rotate", log)),
        ("pull", [policy, image]) => {
            create::pull(policy, image, &["pull".into(), "--".into(), image.clone()])
        }
        ("boot", []) => restart::at_boot(),
        ("stop-unit", []) => {
            unit::stop();
            Ok(())
        }
        _ => Err(invalid()),
    }
}
