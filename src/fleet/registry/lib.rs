//! fleet's registry in the store, with its secrets and certificates, for fleetd and the daemons beside it.

pub mod cache;
pub mod certificates;
pub mod config;
pub mod features;
pub mod mirror;
pub mod secrets;
pub mod store;
pub mod usage;
