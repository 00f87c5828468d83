//! `proad`: the machine API.

use std::process::ExitCode;

use proa_admin_daemon::settings::{self, PROGRAM};
use proa_base::{cli, usage::Usage};

use crate::{Applet, init::KNOWN};

/// This applet's row.
pub const APPLET: Applet = Applet { name: "proad", link: "/usr/bin/proad", main, usage };

/// Without optimization, a backup of the cluster overflows tokio's 2 MiB. Only the pages in use take memory.
const STACK_BYTES: usize = 8 << 20;

fn usage() -> Usage {
    let about = "Serve the machine API for proactl, send alerts and forward logs.";
    let worker = Usage::new(
        "worker",
        "Look after volumes, images and backups, with the settings of the running proad.",
    );
    Usage { commands: vec![worker], ..PROGRAM.usage(APPLET.name, about) }
        .with_examples(&["proad --backup-interval 1h", "proad worker"])
}

fn main(args: Vec<String>) -> ExitCode {
    proa_base::log::start("info");
    let run = || -> proa_machine_api::Result {
        let settings = (args != ["worker"]).then(|| settings::load(&args)).transpose()?;
        if !proa_base::copied::is_machine() {
            return Err("this daemon runs only on a Proa machine; use proactl on your computer".into());
        }
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .thread_stack_size(STACK_BYTES)
            .enable_all()
            .build()?;
        let result = match settings {
            Some(settings) => runtime.block_on(proa_admin_daemon::run(settings, &KNOWN)),
            None => runtime.block_on(proa_worker::run()),
        };
        // A thread may be blocked on a hung disk.
        runtime.shutdown_background();
        result
    };
    run().map_or_else(
        |error| cli::fail(APPLET.name, &std::io::Error::other(error.message)),
        |()| ExitCode::SUCCESS,
    )
}
