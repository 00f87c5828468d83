//! Fetches user data and applies it to the machine.
//!
//! A configuration is reduced to the parameters and files of a `proactl config` change. [`first_boot`] writes
//! them before any daemon starts, and `proad` tries them on a running machine with [`live`].

mod download;
pub mod encryption;
pub mod every_boot;
mod firewall;
pub mod first_boot;
pub mod instance;
pub mod live;
mod network;
mod plan;
pub mod record;
mod rescue;
pub mod settings;
pub mod source;
mod storage;
mod system;

/// The result of a step. Every failure is handled alike, so an error is only its message for the operator.
pub type Result<T = (), E = String> = std::result::Result<T, E>;
