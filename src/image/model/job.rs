//! The input of a machine that builds or loads an image, and the limits under which it does.
//!
//! The input is one line with a [`Job`] as JSON. An image archive follows, or for a build a gzip-compressed tar archive
//! that has each context in a directory named by its position.

use std::collections::BTreeMap;

use proa_base::secret::SecretBytes;
use proa_fleet_model::images::Digest;
use proa_fleet_model::service::name::Name;
use serde::{Deserialize, Serialize};

/// The limit for the first line, with the Dockerfile and the secrets.
pub const MAX_JOB_BYTES: u64 = 8 << 20;
/// The label of the build cache's images.
pub const CACHE_LABEL: &str = "proa.build-cache";

/// The work.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Job {
    /// Builds an image.
    Build(Build),
    /// Reads a `docker save` or OCI archive. A name replaces those in the archive.
    Load(Option<String>),
}

/// A build, without its files.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Build {
    /// The text of the Dockerfile.
    pub dockerfile: String,
    /// Options of `podman build`, each of the form `--name=value`.
    pub options: Vec<String>,
    /// The names of the contexts after the first.
    pub contexts: Vec<String>,
    /// The references for names that the Dockerfile uses as images.
    pub images: BTreeMap<String, String>,
    /// The secrets, by ID.
    pub secrets: BTreeMap<String, SecretBytes>,
    /// The project whose own registry logins apply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<Name>,
}

/// An image that a job has produced.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Product {
    /// Its ID.
    pub id: Digest,
    /// The names of a loaded image.
    pub names: Vec<String>,
    /// The size of its blobs.
    pub size_bytes: u64,
}

/// The space that a job may use on a disk: all but 15 %, or 10 GiB of a large one. Services keep the rest.
pub fn disk_budget_bytes(size_bytes: u64, available_bytes: u64) -> u64 {
    available_bytes.saturating_sub((size_bytes / 100 * 15).min(10 << 30))
}

/// The memory that a job may use: three quarters of what is available when it starts.
pub fn memory_budget_bytes(available_bytes: u64) -> u64 {
    available_bytes / 4 * 3
}
