//! The manifest of a backup directory.

use proa_machine_api::{inventory::Machine, view::Volume};
use proa_volume_model::marker::Marker;
use serde::{Deserialize, Serialize};

/// The file that describes a backup directory. It is written last.
pub const MANIFEST: &str = "manifest.json";
/// The version of [`Manifest`].
pub const FORMAT: u32 = 1;

/// The contents of a backup directory.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Manifest {
    /// [`FORMAT`].
    pub format: u32,
    /// The store's snapshot.
    pub store: Option<Archive>,
    /// The name of the cluster key that decrypts the snapshot's secrets.
    pub key: Option<String>,
    /// The time of the snapshot.
    pub created_unix_s: Option<u64>,
    /// The exported volumes.
    pub volumes: Vec<Export>,
    /// The blobs of the cluster's own images.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<Archive>,
}

/// A file in a backup directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Archive {
    /// Its name.
    pub file: String,
    /// Its SHA-256, in hexadecimal.
    pub sha256: String,
}

/// An exported volume.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Export {
    /// The volume.
    pub volume: Volume,
    /// The machine that it was on.
    pub machine: Machine,
    /// Its tar file; `None` if its files are part of another volume.
    pub archive: Option<Archive>,
    /// The record of the files that deploys have copied into it.
    pub markers: Vec<Marker>,
    /// In place of the archive, its backup at the target.
    #[serde(skip)]
    pub origin: Option<crate::api::Origin>,
}
