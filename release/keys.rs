//! The keys of who publishes, and signing with them.

use crate::error::{Error, content, file};
use base64::{Engine, engine::general_purpose::STANDARD};
use ring::{
    rand::SystemRandom,
    signature::{Ed25519KeyPair, KeyPair, RSA_PKCS1_SHA256, RsaKeyPair},
};
use std::{
    fs::{self, OpenOptions},
    io::Write,
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

/// The usual name of a private Ed25519 key, PKCS#8.
pub const RELEASE_KEY: &str = "release.pk8";

/// Bytes of a signature by the payload key: those of its modulus.
const PAYLOAD_SIGNATURE_BYTES: usize = 256;

/// Makes a new release key at `path`.
///
/// # Errors
/// When something is there already, or cannot be written.
pub fn generate_release_key(path: &Path) -> Result<Ed25519KeyPair, Error> {
    let bad =
        |words: &dyn ToString| Error::Key { what: "generating an Ed25519 key", words: words.to_string() };
    let key = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).map_err(|error| bad(&error))?;
    if path.exists() {
        return Err(Error::KeyExists(path.to_owned()));
    }
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(0o600);
    let mut out = options.open(path).map_err(file("creating", path))?;
    out.write_all(key.as_ref()).map_err(file("writing", path))?;
    Ed25519KeyPair::from_pkcs8(key.as_ref()).map_err(|error| bad(&error))
}

/// Reads an Ed25519 private key.
///
/// # Errors
/// When there is none at `path`.
pub fn release_key(path: &Path) -> Result<Ed25519KeyPair, Error> {
    let bytes = fs::read(path).map_err(file("reading", path))?;
    Ed25519KeyPair::from_pkcs8(&bytes).map_err(|error| {
        content(
            path,
            format!("not an Ed25519 key: {error}; run `proa-release keygen` to create {RELEASE_KEY}"),
        )
    })
}

/// The public half of a release key.
pub fn public(key: &Ed25519KeyPair) -> &[u8] {
    key.public_key().as_ref()
}

/// The key that signs payloads.
pub struct PayloadKey(RsaKeyPair);

impl PayloadKey {
    /// Reads a private RSA key of 2048 bits, PKCS#8 as PEM.
    ///
    /// # Errors
    /// When there is none at `path`.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let text = fs::read_to_string(path).map_err(file("reading", path))?;
        let wrong =
            "not a 2048-bit RSA key in PEM format; run `proa-release keygen` to create payload-key.pem";
        let body: String = text.lines().filter(|line| !line.starts_with("-----")).collect();
        let der = STANDARD.decode(body).map_err(|_| content(path, wrong))?;
        let key =
            RsaKeyPair::from_pkcs8(&der).map_err(|error| content(path, format!("{wrong} ({error})")))?;
        match key.public().modulus_len() {
            PAYLOAD_SIGNATURE_BYTES => Ok(Self(key)),
            bytes => Err(content(path, format!("the RSA key has {} bits, expected 2048", bytes * 8))),
        }
    }

    /// Bytes of each signature.
    pub fn signature_bytes(&self) -> usize {
        self.0.public().modulus_len()
    }

    /// Signs `message`: PKCS#1 v1.5 with SHA-256. The same message gives the same signature.
    ///
    /// # Errors
    /// When the library refuses.
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let mut signature = vec![0; self.signature_bytes()];
        self.0
            .sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), message, &mut signature)
            .map_err(|error| Error::Key { what: "signing the payload", words: error.to_string() })?;
        Ok(signature)
    }
}
