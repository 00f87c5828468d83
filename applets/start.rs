//! What commands have in common before and around what they do.

use crate::Applet;
use argh::EarlyExit;
use std::process::ExitCode;
#[cfg(feature = "machine")]
use {
    std::{error::Error, io},
    tokio::runtime::Runtime,
};

/// Ends a command whose line is a question about it, or is wrong: help goes to
/// standard output, what is wrong to standard error on one line.
pub fn early(applet: &Applet, args: &[String], exit: &EarlyExit) -> ExitCode {
    proa_base::cli::early_exit(&(applet.usage)(), args, exit)
}

/// Whether a daemon's first argument is `version`, which it then prints.
#[cfg(feature = "machine")]
pub fn prints_version(name: &str, args: &[String]) -> bool {
    let is_version = args.first().is_some_and(|word| word.trim_start_matches('-') == "version");
    if is_version {
        println!("{}", proa_base::version::line(name));
    }
    is_version
}

/// Offers a daemon's metrics to the machine API, if systemd has started it on a machine.
#[cfg(feature = "machine")]
pub fn serve_metrics(name: &str) {
    let is_system_service = proa_base::copied::is_machine() && std::os::unix::process::parent_id() == 1;
    if is_system_service && let Err(error) = proa_metrics::serve(name) {
        tracing::warn!("cannot serve metrics: {error}");
    }
}

/// Runs a daemon until it ends.
#[cfg(feature = "machine")]
pub fn daemon<E: Error>(
    name: &str,
    runtime: io::Result<Runtime>,
    work: impl Future<Output = Result<(), E>>,
) -> ExitCode {
    let ended = match runtime {
        Ok(runtime) => runtime.block_on(work),
        Err(error) => return proa_base::cli::fail(name, &error),
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => proa_base::cli::fail(name, &error),
    }
}
