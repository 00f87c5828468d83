//! `locksmithd`: reboots this machine when the cluster can bear it.

use std::process::ExitCode;

use proa_base::usage::Usage;
use proa_update_engine::{locksmith, settings::PROGRAM};

use crate::{Applet, start};

/// This applet's row.
pub const APPLET: Applet = Applet { name: "locksmithd", link: "/usr/bin/locksmithd", main, usage };

const FILES: &str = "locksmithd shares its settings with update_engine. It also reads update.conf and the \
     LOCKSMITHD_ variables of CoreOS locksmith.";

fn usage() -> Usage {
    let mut usage =
        PROGRAM.usage(APPLET.name, "Reboot this machine after an update, when it is safe for the cluster.");
    usage.notes.push(FILES.to_owned());
    usage.with_examples(&["locksmithd --reboot-strategy etcd-lock --lock-group web"])
}

fn main(args: Vec<String>) -> ExitCode {
    if start::prints_version(APPLET.name, &args) {
        return ExitCode::SUCCESS;
    }
    proa_base::log::start("info");
    let config = match locksmith::config::Config::load(&args) {
        Ok(config) => config,
        Err(error) => return proa_base::cli::fail("locksmithd", &error),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    start::serve_metrics(APPLET.name);
    start::daemon("locksmithd", runtime, locksmith::run(config))
}
