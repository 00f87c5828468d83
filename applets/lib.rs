//! Every command of the binary, a row each.
//!
//! An applet parses, calls and prints; what is worth testing lives in the crates
//! below it.

mod context;
mod coreos_setup_environment;
mod docker;
mod dockerd;
mod etcd;
mod etcdctl;
mod fleet_container;
mod fleetctl;
mod fleetd;
mod init;
mod locksmithctl;
mod locksmithd;
mod memory;
mod netd;
mod omahactl;
mod omahad;
mod own;
mod proa_install;
mod proa_key;
mod proa_provision;
mod proactl;
mod proad;
mod protected;
mod slotctl;
mod start;
mod update_engine;
mod update_engine_client;

use std::process::ExitCode;

use proa_base::usage::Usage;

pub use init::KNOWN;
pub use own::{own, start, usage};
pub use proa_base::version::set_commit;

/// One command of the binary.
pub struct Applet {
    /// The name that argv\[0\] or the first argument must be, exactly.
    pub name: &'static str,
    /// Where the image has its link; `symlinks.txt` lists the same path.
    pub link: &'static str,
    /// Runs it with the arguments after its name.
    pub main: fn(Vec<String>) -> ExitCode,
    /// What it takes: its manual page and its completions are made of this.
    pub usage: fn() -> Usage,
}

/// All commands, by name.
pub const APPLETS: &[&Applet] = &[
    &coreos_setup_environment::APPLET,
    &docker::APPLET,
    &dockerd::APPLET,
    &etcd::APPLET,
    &etcdctl::APPLET,
    &etcdctl::etcdutl::APPLET,
    &fleet_container::APPLET,
    &fleetctl::APPLET,
    &fleetd::APPLET,
    &init::APPLET,
    &locksmithctl::APPLET,
    &locksmithd::APPLET,
    &netd::APPLET,
    &omahactl::APPLET,
    &omahad::APPLET,
    &proa_install::APPLET,
    &proa_key::APPLET,
    &proa_provision::APPLET,
    &proactl::APPLET,
    &proad::APPLET,
    &slotctl::APPLET,
    &update_engine::APPLET,
    &update_engine_client::APPLET,
];

/// The command of this name.
pub fn find(name: &str) -> Option<&'static Applet> {
    APPLETS.iter().copied().find(|applet| applet.name == name)
}
