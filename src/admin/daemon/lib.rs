//! `proad`: the machine API.
//!
//! It must work when nothing else does. Only the routes that concern the store, fleetd or the updater use them,
//! and no invalid setting keeps it from starting.

// The futures of the routes nest those of the gRPC client.
#![recursion_limit = "256"]

mod alerts;
mod api;
mod audit;
mod backups;
mod checks;
mod config;
mod daemon;
mod effective;
mod encryption;
mod exec;
mod images;
mod inventory;
mod journal;
mod keys;
mod metrics;
mod observer;
mod peers;
mod recovery;
mod restic;
mod retire;
mod serve;
pub mod settings;
mod status;
mod system;
mod updates;
mod usage;
mod view;
mod volumes;

pub use daemon::ETCD_FILE;
pub use serve::run;
