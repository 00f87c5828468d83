//! `init`: the first process of the initramfs.
//!
//! Thin by rule: what it does is in `proa-boot`, and this row tells it which
//! programs own words of the kernel command line.

use crate::Applet;
use proa_base::{settings::Program, usage::Usage};
use std::process::ExitCode;

/// This applet's row; `applets/lib.rs` lists it.
pub const APPLET: Applet = Applet { name: "init", link: "/init", main, usage };

/// Whose words of the kernel command line are ours.
pub const KNOWN: [&Program; 11] = [
    &proa_base::machine::MACHINE,
    &proa_admin_daemon::settings::PROGRAM,
    &proa_docker_model::registries::PROGRAM,
    &proa_etcd_server::settings::PROGRAM,
    &proa_fleet_registry::config::PROGRAM,
    &proa_network_daemon::config::PROGRAM,
    &proa_network_daemon::firewall::settings::PROGRAM,
    &proa_provision_agent::settings::PROGRAM,
    &proa_update_engine::feed::PROGRAM,
    &proa_update_engine::settings::PROGRAM,
    &proa_update_server::config::PROGRAM,
];

fn usage() -> Usage {
    let words = |program: &&'static Program| {
        let (cmdline, settings) = (program.cmdline, program.settings);
        settings.iter().map(move |setting| (format!("{cmdline}.{}=", setting.name), setting.help))
    };
    let about = "The first process of a machine. It selects a slot and boots the system according to the \
         kernel parameters.";
    Usage { kernel_words: KNOWN.iter().flat_map(words).collect(), ..Usage::new(APPLET.name, about) }
}

fn main(arguments: Vec<String>) -> ExitCode {
    proa_boot::run(&arguments, &KNOWN)
}
