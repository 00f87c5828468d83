//! The machine API's messages, and the decisions of `proad` and `proactl`.

pub mod alerts;
pub mod doctor;
pub mod identities;
pub mod keys;
pub mod logs;
pub mod metrics;
pub mod publish;
pub mod quorum;
pub mod recovery;
pub mod retirement;
pub mod rotation;
pub mod routes;
pub mod tenancy;

pub use proa_config::{change as config, data_disk, encryption, key_parameter::holds_key, redact};
pub use proa_update_model::follow::{UPDATE_ADDRESS, update_server};
