//! The machine API's messages, and the decisions of `proad` and `proactl`.

pub mod alerts;
pub mod doctor;
pub mod keys;
pub mod logs;
pub mod metrics;
pub mod publish;
pub mod quorum;
pub mod recovery;
pub mod retirement;
pub mod rotation;
pub mod routes;

pub use proa_config::{change as config, data_disk, encryption, key_parameter::holds_key, redact};

/// The address at which a machine's updater reaches the cluster's own update server.
pub const UPDATE_ADDRESS: &str = "127.0.0.1:2388";

/// The value of `update.server` that selects the cluster's own update server.
pub fn update_server() -> String {
    format!("http://{UPDATE_ADDRESS}/v1/update/")
}
