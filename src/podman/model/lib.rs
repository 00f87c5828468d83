//! podman's storage records, and the rules for cleanup and the disk reserve.

pub mod cleanup;
pub mod image_name;
pub mod reserve;
pub mod room;
pub mod store;
