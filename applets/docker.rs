//! `docker`: run containers, as Docker's command line does.
//!
//! Thin by rule: what it does is in `proa-docker-engine`.

use std::process::ExitCode;

use proa_base::usage::{Argument, Usage};
use proa_podman_executor::Error;

use crate::Applet;

/// This applet's row.
pub const APPLET: Applet = Applet { name: "docker", link: "/usr/bin/docker", main, usage };

fn usage() -> Usage {
    let engine = "The container engine is podman. Each command has a man page, such as podman-run(1).";
    Usage {
        arguments: Argument::list("COMMAND [ARG...]"),
        notes: vec![engine.to_owned()],
        ..Usage::new(APPLET.name, "Run containers with Docker's command-line interface.")
    }
    .with_examples(&["docker run --rm -p 80:80 nginx"])
}

fn main(words: Vec<String>) -> ExitCode {
    let Err(error) = proa_docker_engine::run(&words);
    fail(&error)
}

/// Prints an error, unless podman has, and returns Docker's exit status for it.
pub(crate) fn fail(error: &Error) -> ExitCode {
    const NOT_RUN: u8 = 125;
    if matches!(error, Error::Podman(_)) {
        return NOT_RUN.into();
    }
    let status = proa_base::cli::fail(APPLET.name, error);
    if matches!(error, Error::Usage(_)) { NOT_RUN.into() } else { status }
}
