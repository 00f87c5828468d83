//! The only code that creates, seeds, replaces or deletes application data. [`proa_volume_model`] decides.
//!
//! `fleet-container` and `proad worker` both call it, and a file lock serializes their changes. All functions block.
//!
//! Staging and the trash are on the data's own file system, so that replacing and deleting are renames.

pub mod archive;
pub mod binds;
pub mod blocks;
mod changes;
mod child;
mod devices;
mod error;
pub mod files;
pub mod freeze;
pub mod job;
pub mod markers;
mod mounts;
mod place;
mod podman;
pub mod prepare;
pub mod report;
pub mod scratch;
mod seed;
pub mod sftp;
pub mod snapshot;
pub mod transfer;
pub mod trash;
mod users;

pub use child::lower_priority;
pub use error::{Error, Result};
pub use users::Claim;

/// The tmpfs directory for locks and links.
const RUNTIME_DIRECTORY: &str = "/run/proa-volumes";

fn random_id() -> Result<String> {
    let bytes: [u8; 6] = proa_base::random::random().map_err(Error::io("generate an ID"))?;
    Ok(bytes.map(|byte| format!("{byte:02x}")).concat())
}

fn now_unix_s() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}
