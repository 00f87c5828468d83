//! `proad`: the machine API.
//!
//! It must work when nothing else does. Only the routes that concern the store, fleetd or the updater use them,
//! and no invalid setting keeps it from starting. It authorizes the requests for volumes, images and backups, and
//! forwards them to its worker, whose failure then leaves the rest of the API alone.

// The futures of the routes nest those of the gRPC client.
#![recursion_limit = "256"]

mod alert_target;
mod alerts;
mod api;
mod audit;
mod checks;
mod config;
mod daemon;
mod effective;
mod encryption;
mod exec;
mod exposure;
mod feed;
mod identities;
mod inventory;
mod journal;
mod keys;
mod limit;
mod metrics;
mod observer;
mod recovery;
mod retire;
mod serve;
pub mod settings;
mod status;
mod traffic;
mod updates;
mod usage;
mod view;
mod webhook;
mod worker;

pub use daemon::ETCD_FILE;
pub use serve::run;
