//! Keys on the curve P-521, which the library's cryptography lacks.

use std::sync::Arc;

use p521::ecdsa::signature::hazmat::{PrehashSigner as _, PrehashVerifier as _};
use p521::ecdsa::{Signature, VerifyingKey};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer, alg_id,
};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};
use sha2::{Digest as _, Sha256, Sha384, Sha512};
use x509_parser::oid_registry::OID_NIST_EC_P521;

use super::private_key::PrivateKey;

/// Bytes of a number on the curve.
const NUMBER_BYTES: usize = 66;

/// A signature over a message of which this is the hash. `openssl` signs with SHA-256 by whatever key.
#[derive(Clone, Copy, Debug)]
pub(super) enum P521 {
    Sha256,
    Sha384,
    Sha512,
}

impl P521 {
    /// The hash of a message. It must not be padded: ECDSA would take only its leftmost 521 bits.
    fn hash(self, message: &[u8]) -> Vec<u8> {
        match self {
            Self::Sha256 => Sha256::digest(message).to_vec(),
            Self::Sha384 => Sha384::digest(message).to_vec(),
            Self::Sha512 => Sha512::digest(message).to_vec(),
        }
    }
}

/// A number with zeros before it.
fn padded(number: &[u8]) -> Option<[u8; NUMBER_BYTES]> {
    let mut whole = [0; NUMBER_BYTES];
    let start = NUMBER_BYTES.checked_sub(number.len())?;
    whole[start..].copy_from_slice(number);
    Some(whole)
}

impl SignatureVerificationAlgorithm for P521 {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let key = VerifyingKey::from_sec1_bytes(key).map_err(|_| InvalidSignature)?;
        let signature = Signature::from_der(signature).map_err(|_| InvalidSignature)?;
        key.verify_prehash(&self.hash(message), &signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        match self {
            Self::Sha256 => alg_id::ECDSA_SHA256,
            Self::Sha384 => alg_id::ECDSA_SHA384,
            Self::Sha512 => alg_id::ECDSA_SHA512,
        }
    }
}

/// A private key.
#[derive(Clone)]
pub(super) struct Key(Arc<p521::ecdsa::SigningKey>);

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key(P-521)")
    }
}

impl Key {
    /// Reads a key in PKCS#8 or SEC1; `None` if it is another one.
    pub(super) fn read(key: &PrivateKeyDer<'_>) -> Option<Self> {
        let PrivateKey::Elliptic { curve, secret } = PrivateKey::of(key)? else { return None };
        if curve != OID_NIST_EC_P521.as_bytes() {
            return None;
        }
        let key = p521::ecdsa::SigningKey::from_slice(&padded(secret)?).ok()?;
        Some(Self(Arc::new(key)))
    }
}

impl SigningKey for Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&SignatureScheme::ECDSA_NISTP521_SHA512).then(|| Box::new(self.clone()) as _)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let point = VerifyingKey::from(&*self.0).to_sec1_point(false);
        Some(public_key_to_spki(&alg_id::ECDSA_P521, point.as_bytes()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: Result<Signature, _> = self.0.sign_prehash(&P521::Sha512.hash(message));
        let signature = signature.map_err(|_| Error::General("P-521 signing failed".to_owned()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}
