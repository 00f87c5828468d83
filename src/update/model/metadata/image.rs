//! The signed manifest of a disk image, which the unattended installer verifies.

use serde::{Deserialize, Serialize};

use super::{Envelope, KeySet, Refusal, parse_signed};
use crate::hash::Sha256;

/// Identifies a compressed disk image. It does not expire: a new machine has no reliable clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename = "proa-image")]
pub struct ImageManifest {
    /// The hash of the compressed file.
    pub sha256: Sha256,
    /// The size after decompression.
    pub disk_bytes: u64,
}

impl ImageManifest {
    /// The bytes to sign.
    pub fn render(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("text and numbers always have a JSON form")
    }

    /// Reads the manifest in an envelope.
    ///
    /// # Errors
    /// The trusted keys have not signed it, or it is not an image manifest.
    pub fn verify(envelope: &[u8], trusted: &KeySet) -> Result<Self, Refusal> {
        let envelope = Envelope::parse(envelope)?;
        trusted.check(&envelope)?;
        parse_signed(&envelope.signed, "image manifest", "proa-image")
    }
}
