//! Why certificates and keys are refused that others take, and what would be right.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::pki_types::PrivateKeyDer;
use rustls::{CertificateError, Error, OtherError};
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

use super::private_key::PrivateKey;
use super::x509::Certificate;

/// Shortest and longest RSA key that we sign with, in bits; others' may have twice as many.
/// Source: ring's `RsaKeyPair`.
const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=4096;

/// Object identifiers. Source: RFC 3279, 5480, 8410 and SEC 2.
const ELLIPTIC: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];
#[rustfmt::skip]
const NAMES: [(&[u8], &str); 9] = [
    (&[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07], "P-256"),
    (&[0x2b, 0x81, 0x04, 0x00, 0x22],                   "P-384"),
    (&[0x2b, 0x81, 0x04, 0x00, 0x23],                   "P-521"),
    (&[0x2b, 0x65, 0x70],                               "Ed25519"),
    (&[0x2b, 0x81, 0x04, 0x00, 0x21],                   "P-224"),
    (&[0x2b, 0x81, 0x04, 0x00, 0x0a],                   "secp256k1"),
    (&[0x2b, 0x65, 0x71],                               "Ed448"),
    (&[0x2a, 0x86, 0x48, 0xce, 0x38, 0x04, 0x01],       "DSA"),
    (&[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x0a], "RSA-PSS"),
];
/// So many of them are taken.
const TAKEN: usize = 4;

/// What is wrong with a certificate that somebody shows.
#[derive(Clone, PartialEq, Eq)]
pub enum Refusal {
    /// A CA's own, which is not among those trusted.
    StrangersCa,
    /// A server's of version 1.
    NoHost,
    /// A key that is not taken.
    Key(Kind),
    /// A CA's key that is not taken.
    CaKey(Kind),
    /// A server of another cluster key than the identity in this file.
    OtherKeyThanIdentity(PathBuf),
    /// A server of another cluster key than this machine's.
    OtherKeyThanMachine,
}

impl Refusal {
    /// Whether the owner's key is the reason.
    pub(super) fn of_key(certificate: &Certificate<'_>) -> Option<Self> {
        Self::kind_of(certificate).map(Self::Key)
    }

    /// Whether its CA's key is the reason.
    pub(super) fn of_ca_key(ca: &Certificate<'_>) -> Option<Self> {
        Self::kind_of(ca).map(Self::CaKey)
    }

    /// That of the key, if it is not taken.
    fn kind_of(certificate: &Certificate<'_>) -> Option<Kind> {
        let kind = Kind::of_public(certificate.key_info())?;
        let most = RSA_BITS.end() * 2;
        let is_taken = match &kind {
            Kind::Rsa(bits) => (*RSA_BITS.start()..=most).contains(bits),
            kind => kind.is_taken(),
        };
        (!is_taken).then_some(kind)
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StrangersCa => f.write_str(
                "the certificate is a self-signed CA certificate, as created by `openssl req \
                 -x509`; add it to the trusted CAs of the verifying side",
            ),
            Self::NoHost => f.write_str(
                "the certificate is X.509 version 1 and contains no host name; create a version \
                 3 certificate with `openssl x509 -req -extfile FILE`, with \
                 subjectAltName=DNS:HOST in that file",
            ),
            Self::OtherKeyThanIdentity(path) => write!(
                f,
                "the server uses a different cluster key than the identity {}: the file was \
                 issued under an old key or for another cluster; get a new one from `proactl identity \
                 issue`",
                path.display()
            ),
            Self::OtherKeyThanMachine => f.write_str(
                "the server uses a cluster key that this machine does not trust; compare `proa-key status` \
                 on both machines",
            ),
            Self::Key(kind) => write!(f, "the certificate's key is {kind}; {}", right()),
            Self::CaKey(kind) => write!(f, "the key of the certificate's CA is {kind}; {}", right()),
        }
    }
}

/// The library shows its errors so.
impl fmt::Debug for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Refusal {}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        CertificateError::Other(OtherError(Arc::new(refusal))).into()
    }
}

/// Which keys are taken.
fn right() -> String {
    let names: Vec<&str> = NAMES[..TAKEN].iter().map(|(_, name)| *name).collect();
    format!("use {}, or RSA with {} to {} bits", names.join(", "), RSA_BITS.start(), RSA_BITS.end())
}

/// A kind of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// RSA with so many bits.
    Rsa(usize),
    /// Another that has a name here.
    Named(&'static str),
    /// On a curve that has none.
    OtherCurve,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rsa(bits) => write!(f, "RSA with {bits} bits"),
            Self::Named(name) => f.write_str(name),
            Self::OtherCurve => f.write_str("on an unsupported curve"),
        }
    }
}

impl Kind {
    fn is_taken(&self) -> bool {
        match self {
            Self::Rsa(bits) => RSA_BITS.contains(bits),
            Self::Named(name) => NAMES[..TAKEN].iter().any(|(_, taken)| taken == name),
            Self::OtherCurve => false,
        }
    }

    /// That of a `SubjectPublicKeyInfo`.
    fn of_public(key: &SubjectPublicKeyInfo<'_>) -> Option<Self> {
        if let Ok(PublicKey::RSA(rsa)) = key.parsed() {
            return bits(rsa.modulus).map(Self::Rsa);
        }
        Some(match key.algorithm.algorithm.as_bytes() {
            // A curve may also be written out, which nobody takes.
            ELLIPTIC => Self::named(key.algorithm.parameters.as_ref()?.data),
            other => Self::named(other),
        })
    }

    /// That of a private key in any of its forms.
    fn of_private(key: &PrivateKeyDer<'_>) -> Option<Self> {
        match PrivateKey::of(key)? {
            PrivateKey::Rsa { modulus } => bits(modulus).map(Self::Rsa),
            PrivateKey::Elliptic { curve, .. } => Some(Self::named(curve)),
            PrivateKey::Other { algorithm } => Some(Self::named(algorithm)),
        }
    }

    fn named(identifier: &[u8]) -> Self {
        let found = NAMES.iter().find(|(one, _)| *one == identifier);
        found.map_or(Self::OtherCurve, |(_, name)| Self::Named(name))
    }
}

/// The length of a big-endian number in bits.
fn bits(number: &[u8]) -> Option<usize> {
    let number = &number[number.iter().take_while(|byte| **byte == 0).count()..];
    Some(number.len() * 8 - number.first()?.leading_zeros() as usize)
}

/// What is wrong with a private key that the cryptography refuses.
pub(super) fn of_private_key(key: &PrivateKeyDer<'_>) -> String {
    match Kind::of_private(key) {
        Some(kind) if !kind.is_taken() => format!("the key is {kind}; {}", right()),
        Some(kind) => format!("the {kind} key is malformed"),
        None => format!("unknown key type; {}", right()),
    }
}
