//! `dockerd`: what a machine does for containers before the first one and beside them.
//!
//! There is no daemon. `docker.service` calls `dockerd prepare` when the machine starts,
//! `docker-api.service` calls `dockerd serve` when a program asks at Docker's socket.
//! `dockerd hook` is internal, and not part of the help.

use crate::{Applet, start};
use proa_base::usage::Usage;
use proa_docker_model::registries::PROGRAM;
use std::process::ExitCode;

/// This applet's row.
pub const APPLET: Applet = Applet { name: "dockerd", link: "/usr/bin/dockerd", main, usage };

const PREPARE: &str = "Prepare container storage and registry settings; runs once at each boot.";
const SERVE: &str = "Serve the Docker API on the socket passed by systemd.";

fn usage() -> Usage {
    let commands = vec![PROGRAM.usage("prepare", PREPARE), Usage::new("serve", SERVE)];
    let about = "Prepare the machine for containers, and serve the Docker API.";
    Usage { commands, ..Usage::new(APPLET.name, about) }
        .with_examples(&["dockerd prepare --registry-mirror=https://mirror.example.com", "dockerd serve"])
}

fn main(args: Vec<String>) -> ExitCode {
    if let Some((word, rest)) = args.split_first()
        && word == "hook"
    {
        return proa_docker_engine::hook(rest)
            .map_or_else(|error| crate::docker::fail(&error), |()| ExitCode::SUCCESS);
    }
    if start::prints_version(APPLET.name, &args) {
        return ExitCode::SUCCESS;
    }
    let done = match args.split_first() {
        Some((word, rest)) if word == "prepare" => {
            let settings = PROGRAM.settle_here(rest, &[]).map_err(Into::into);
            settings.and_then(|settings| proa_docker_engine::prepare(&settings))
        }
        Some((word, [])) if word == "serve" => proa_docker_engine::serve(),
        _ => {
            let word = args.first().map_or("", String::as_str);
            let otherwise = "run 'dockerd --help' for usage";
            eprintln!(
                "dockerd: expected the command prepare or serve; {}",
                usage().hint(&args, word, otherwise)
            );
            return ExitCode::FAILURE;
        }
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => proa_base::cli::fail(APPLET.name, &error),
    }
}
