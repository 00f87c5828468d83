//! `update_engine`: keeps this machine's system up to date.

use std::process::ExitCode;

use proa_base::usage::Usage;
use proa_update_engine::settings::{CONF_FILES, Config, PROGRAM};

use crate::{Applet, memory, start};

/// This applet's row.
pub const APPLET: Applet = Applet { name: "update_engine", link: "/usr/sbin/update_engine", main, usage };

fn usage() -> Usage {
    let mut usage = PROGRAM.usage(APPLET.name, "Download and install OS updates on this machine.");
    usage.notes.push(files());
    usage.with_examples(&["update_engine --server http://10.0.0.2:8000/v1/update/ --group canary"])
}

fn files() -> String {
    format!("Settings are also read from these files, in order of precedence: {}.", CONF_FILES.join(", "))
}

fn main(args: Vec<String>) -> ExitCode {
    if start::prints_version(APPLET.name, &args) {
        return ExitCode::SUCCESS;
    }
    // The updater has 16 MiB.
    memory::keep_nothing();
    proa_base::log::start("info");
    let config = match Config::load(&args) {
        Ok(config) => config,
        Err(error) => return proa_base::cli::fail("update_engine", &error),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    start::serve_metrics(APPLET.name);
    start::daemon("update_engine", runtime, proa_update_engine::run(config))
}
