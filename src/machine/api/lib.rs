//! The machine API's routes, errors and basic messages.
//!
//! Each feature declares its own routes with [`routes!`], in the crate that has their types.

pub mod context;
mod error;
pub mod feed;
pub mod inventory;
pub mod liveness;
pub mod recovery;
pub mod route;
pub mod routes;
pub mod status;
pub mod task;
pub mod traffic;
pub mod view;

pub use error::{About, Code, Error, Result};
pub use proa_fleet_model::api::{MACHINE_API_PORT as PORT, MACHINE_API_SOCKET as SOCKET};

/// The keys that encrypt secrets, by the name of their cluster key. They authenticate nobody.
pub type WrappingKeys = std::collections::BTreeMap<String, [u8; 32]>;

/// A duration in its largest unit, such as `3 days`.
pub fn age(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}
