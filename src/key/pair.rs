//! Key pairs on P-256 that follow from a secret, as rcgen signs with them.
//!
//! The curve is one that every client of etcd knows. Signatures need no random number
//! either (RFC 6979), so all machines make the same certificates.

use std::{fmt, str::FromStr};

use data_encoding::BASE64;
use p256::ecdsa::signature::Signer as _;
use p256::ecdsa::{Signature, SigningKey};
use p256::elliptic_curve::point::AffineCoordinates as _;
use rcgen::{Error, KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm};

use crate::ClusterKey;

/// A private key with its public one. Source: RFC 5958 and RFC 5915; the two secrets
/// stand behind these bytes.
const BEFORE_PRIVATE: &[u8] = &[
    0x30, 0x81, 0x87, 0x02, 0x01, 0x00, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01,
    0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x04, 0x6d, 0x30, 0x6b, 0x02, 0x01, 0x01,
    0x04, 0x20,
];
const BEFORE_PUBLIC: &[u8] = &[0xa1, 0x44, 0x03, 0x42, 0x00];

/// The public key of an identity, whose private key stays with its holder. The text form is base64.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey(Vec<u8>);

/// A text that is not a [`PublicKey`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid request: expected the line that `proactl identity request` has printed")]
pub struct BadPublicKey;

impl PublicKey {
    /// A new key pair: the public key, and the private one in PEM.
    pub fn generate(random: [u8; 16]) -> (Self, String) {
        let pair = Pair::derive(&ClusterKey::from_random(random), "holder", b"");
        (Self(pair.public.clone()), pair.pem())
    }
}

impl FromStr for PublicKey {
    type Err = BadPublicKey;

    fn from_str(text: &str) -> Result<Self, BadPublicKey> {
        let bytes = BASE64.decode(text.trim().as_bytes()).map_err(|_| BadPublicKey)?;
        let key = p256::ecdsa::VerifyingKey::from_sec1_bytes(&bytes).map_err(|_| BadPublicKey)?;
        Ok(Self(key.to_sec1_point(false).as_bytes().to_vec()))
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64.encode(&self.0))
    }
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

/// A key pair.
pub struct Pair {
    signing: SigningKey,
    /// As a point of the curve, both coordinates.
    public: Vec<u8>,
}

impl Pair {
    /// The pair that a cluster key gives for one purpose.
    pub fn derive(key: &ClusterKey, purpose: &str, of: &[u8]) -> Self {
        let made = |turn: u8| SigningKey::from_slice(&key.derive(purpose, &[of, &[turn]].concat())).ok();
        // One of 2^32 numbers is none of the curve's.
        let signing = (0..=u8::MAX).find_map(made).expect("256 of 2^32 are not all of them");
        let public = signing.verifying_key().to_sec1_point(false).as_bytes().to_vec();
        Self { signing, public }
    }

    /// The ECDH secret shared with the owner of a public key; `None` if that is not a point on the curve.
    pub fn agree(&self, public: &[u8]) -> Option<Vec<u8>> {
        let peer = p256::PublicKey::from_sec1_bytes(public).ok()?;
        let point = (peer.to_projective() * **self.signing.as_nonzero_scalar()).to_affine();
        Some(point.x().to_vec())
    }

    /// The private key in PKCS#8.
    pub fn pkcs8(&self) -> Vec<u8> {
        [BEFORE_PRIVATE, &self.signing.to_bytes(), BEFORE_PUBLIC, &self.public].concat()
    }

    /// The same in PEM.
    pub fn pem(&self) -> String {
        KeyPair::try_from(self.pkcs8().as_slice()).expect("the pair is one of the curve's").serialize_pem()
    }
}

impl PublicKeyData for Pair {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl rcgen::SigningKey for Pair {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: Signature = self.signing.try_sign(message).map_err(|_| Error::RemoteKeyError)?;
        Ok(signature.to_der().as_bytes().to_vec())
    }
}
