//! `fleetd`: one machine of the cluster.

use std::process::ExitCode;

use proa_base::usage::{Flag, Usage};
use proa_fleet_registry::config::{Config, PROGRAM};

use crate::{Applet, start};

/// This applet's row.
pub const APPLET: Applet = Applet { name: "fleetd", link: "/usr/bin/fleetd", main, usage };

/// Where settings are, too.
const FILE: &str = "Settings are also read from /etc/fleet/fleet.conf, or from the file specified by --config. In \
     that file, write _ instead of - in names.";

fn usage() -> Usage {
    let mut usage =
        PROGRAM.usage(APPLET.name, "Run the cluster agent, which schedules and runs units on this machine.");
    usage.flags.push(Flag::value("config", "file", "configuration file (default /etc/fleet/fleet.conf)"));
    usage.notes.push(FILE.to_owned());
    usage.with_examples(&["fleetd --listen 0.0.0.0:49153 --metadata region=eu"])
}

fn main(args: Vec<String>) -> ExitCode {
    if start::prints_version(APPLET.name, &args) {
        return ExitCode::SUCCESS;
    }
    let config = match Config::load(&args) {
        Ok(config) => config,
        Err(error) => return proa_base::cli::fail("fleetd", &error),
    };
    proa_base::log::start(config.log_level);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    start::serve_metrics(APPLET.name);
    start::daemon("fleetd", runtime, proa_fleet_daemon::run(config))
}
