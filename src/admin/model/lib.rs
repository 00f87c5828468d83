//! The machine API's messages, and the decisions of `proad` and `proactl`.

pub mod alerts;
pub mod backup;
pub mod context;
pub mod doctor;
pub mod images;
pub mod inventory;
pub mod keys;
pub mod liveness;
pub mod logs;
pub mod metrics;
pub mod publish;
pub mod quorum;
pub mod recovery;
pub mod restic;
pub mod retirement;
pub mod rotation;
pub mod route;
pub mod snapshot;
pub mod status;
pub mod task;
pub mod view;
pub mod volumes;

pub use proa_config::{change as config, encryption, key_parameter::holds_key, redact};
pub use proa_fleet_model::api::{MACHINE_API_PORT as PORT, MACHINE_API_SOCKET as SOCKET};

/// The address at which a machine's updater reaches the cluster's own update server.
pub const UPDATE_ADDRESS: &str = "127.0.0.1:2388";

/// The value of `update.server` that selects the cluster's own update server.
pub fn update_server() -> String {
    format!("http://{UPDATE_ADDRESS}/v1/update/")
}

/// A duration in its largest unit, such as `3 days`.
pub fn age(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}
