//! Making releases: slots, payloads, signed metadata.
//!
//! A host tool: nothing of it is in the image. What a machine makes of a release is
//! in `proa-update-model`; this crate writes what that one reads.

pub mod bases;
pub mod disk;
mod encode;
pub mod error;
pub mod feed;
pub mod inspect;
pub mod key_folder;
pub mod keys;
mod matches;
pub mod metadata;
pub mod payload;
pub mod rebuild;
pub mod sbom;
pub mod seal;
mod spans;

/// The architecture of the images that this tool builds.
pub const ARCHITECTURE: &str = "x86_64";
