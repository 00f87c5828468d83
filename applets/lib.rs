//! Every command of the binary, a row each.
//!
//! An applet parses, calls and prints; what is worth testing lives in the crates
//! below it.

#[cfg(any(test, not(feature = "machine")))]
mod client;
pub mod cluster;
mod context;
#[cfg(feature = "machine")]
mod coreos_setup_environment;
#[cfg(feature = "machine")]
mod docker;
#[cfg(feature = "machine")]
mod dockerd;
#[cfg(feature = "machine")]
mod etcd;
mod etcdctl;
#[cfg(feature = "machine")]
mod fleet_container;
mod fleetctl;
#[cfg(feature = "machine")]
mod fleetd;
#[cfg(feature = "machine")]
mod init;
#[cfg(feature = "machine")]
mod locksmithctl;
#[cfg(feature = "machine")]
mod locksmithd;
#[cfg(feature = "machine")]
mod memory;
#[cfg(feature = "machine")]
mod netd;
mod omahactl;
#[cfg(feature = "machine")]
mod omahad;
mod own;
#[cfg(feature = "machine")]
mod proa_install;
mod proa_key;
#[cfg(feature = "machine")]
mod proa_provision;
mod proactl;
#[cfg(feature = "machine")]
mod proad;
#[cfg(feature = "machine")]
mod protected;
#[cfg(feature = "machine")]
mod slotctl;
mod start;
#[cfg(feature = "machine")]
mod update_engine;
#[cfg(feature = "machine")]
mod update_engine_client;

use std::process::ExitCode;

use proa_base::usage::Usage;

#[cfg(not(feature = "machine"))]
use client::KNOWN;
#[cfg(feature = "machine")]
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
#[cfg(feature = "machine")]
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

/// The commands of the client-only build.
#[cfg(not(feature = "machine"))]
pub const APPLETS: &[&Applet] =
    &[&etcdctl::APPLET, &fleetctl::APPLET, &omahactl::APPLET, &proa_key::APPLET, &proactl::APPLET];

/// The command of this name.
pub fn find(name: &str) -> Option<&'static Applet> {
    APPLETS.iter().copied().find(|applet| applet.name == name)
}
