//! podman's commands, pulls that survive a power failure, and the disk reserve.
//!
//! The container engine is podman, because it has no daemon. dockerd and containerd use 130 MB even when idle.

pub mod bring;
mod error;
pub mod podman;
mod prune;
mod recovery;
pub mod reserve;

pub use bring::{bring, remove_build_containers};
pub use error::Error;
pub use podman::{STORAGE, podman, records};
pub use reserve::{admit, exclude as exclude_from_reserve, restore_ballast};
