//! The updater: it asks for releases, writes and verifies the passive slot, finds
//! out whether a boot is good, and coordinates reboots.
//!
//! It derives its state at startup from the slot flags and one small file. A slot is marked unbootable before it
//! is overwritten, and becomes bootable only after its contents are read back and match the signed root hash.
//!
//! Updates are trusted by signature, not by TLS. Ed25519 signs the release metadata, and RSA signs the payload.

mod baseline;
mod boot;
pub mod bus;
pub mod client;
mod conf;
pub mod daemon;
pub mod download;
mod encryption;
pub mod error;
pub mod feed;
pub mod install;
pub mod locksmith;
pub mod medium;
pub mod offer;
pub mod pipeline;
pub mod settings;
pub mod state;
mod steps;
pub mod store;
mod survey;
mod systemd;
mod telling;
mod watchdog;
mod wishes;

pub use daemon::run;
pub use error::Error;
