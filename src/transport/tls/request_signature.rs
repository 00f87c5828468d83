//! Signatures on HTTP requests, made with a client certificate of the cluster.
//!
//! They authenticate a caller where mutual TLS is not possible: to a server that has a user's
//! identity file but no server certificate, or through a proxy. The caller's message must contain
//! whatever prevents replay.

use std::sync::Arc;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use proa_key::{Role, made_unix_s};
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage, ring::ECDSA_P256_SHA256};

use super::x509::Certificate;
use super::{Fresh, Pass, Roots, TlsError, TlsFiles, common_name, organization};

/// The header with a request's signature: the certificate and the signature in base64, joined by a dot.
pub const HEADER: &str = "proa-signature";

/// Prefix of every signed message, so that none is valid in a TLS handshake.
const CONTEXT: &[u8] = b"proa request signature 1\n";

/// The value of [`HEADER`] for `message`.
///
/// # Errors
/// A file that cannot be read, or has no P-256 key as every certificate of a cluster does.
pub fn sign(pass: &Pass, message: &[u8]) -> Result<String, TlsError> {
    let schemes = [SignatureScheme::ECDSA_NISTP256_SHA256];
    let unusable = || TlsError::Content { path: pass.file().to_owned(), want: "an ECDSA P-256 key" };
    let identity =
        ResolvesClientCert::resolve(&*pass.open()?.identity, &[], &schemes).ok_or_else(unusable)?;
    let signer = identity.key.choose_scheme(&schemes).ok_or_else(unusable)?;
    let signature = signer.sign(&[CONTEXT, message].concat()).map_err(TlsError::Library)?;
    let certificate = identity.end_entity_cert().map_err(TlsError::Library)?;
    Ok(format!("{}.{}", STANDARD.encode(certificate), STANDARD.encode(signature)))
}

/// The subject of a certificate that the cluster issued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    /// The name of the user or machine.
    pub name: String,
    /// Its role.
    pub role: Role,
    /// When the certificate was issued, to compare with a revocation.
    pub issued_unix_s: u64,
}

impl Subject {
    /// `None` for a certificate without a role. Does not verify it.
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        Some(Self {
            name: common_name(certificate).unwrap_or_default(),
            role: Role::of_certificate(&organization(certificate)?)?,
            issued_unix_s: made_unix_s(Certificate::of(certificate)?.serial),
        })
    }
}

/// Verifies signatures against the CAs that a client of the store trusts. Files are reloaded
/// when they change. Revocation is the caller's duty.
#[derive(Clone, Debug)]
pub struct Verifier(Arc<Fresh<(Roots, bool)>>);

impl Verifier {
    /// Reads the files for the first time.
    ///
    /// # Errors
    /// A file that cannot be used.
    pub fn new(files: &TlsFiles) -> Result<Self, TlsError> {
        let (pass, ca) = (files.pass.clone(), files.trusted_ca.clone());
        let paths = pass.iter().map(|pass| pass.file().to_owned()).chain(ca.clone()).collect();
        let load = move || match (&pass, &ca) {
            (Some(pass), _) => pass.open().map(|opened| (opened.roots, opened.takes_open)),
            (None, Some(ca)) => Ok((Roots::read(ca)?, false)),
            (None, None) => Ok((Roots::of(Vec::new()), false)),
        };
        Fresh::new(paths, load).map(|fresh| Self(Arc::new(fresh)))
    }

    /// Whether the cluster currently also accepts machines without a key (`KEY,open`).
    pub fn accepts_unauthenticated(&self) -> bool {
        self.0.get().1
    }

    /// The signer of `message`, by the value of [`HEADER`].
    ///
    /// # Errors
    /// The reason, for the client.
    pub fn verify(&self, header: &str, message: &[u8]) -> Result<Subject, &'static str> {
        let malformed = "the request's signature is malformed";
        let (certificate, signature) = header.split_once('.').ok_or(malformed)?;
        let certificate = CertificateDer::from(STANDARD.decode(certificate).map_err(|_| malformed)?);
        let signature = STANDARD.decode(signature).map_err(|_| malformed)?;
        let parsed = EndEntityCert::try_from(&certificate).map_err(|_| malformed)?;
        let (anchors, usage) = (self.0.get().0.anchors(), KeyUsage::client_auth());
        parsed
            .verify_for_usage(&[ECDSA_P256_SHA256], &anchors.roots, &[], UnixTime::now(), usage, None, None)
            .map_err(|_| "the client certificate has expired or was issued by another cluster")?;
        parsed
            .verify_signature(ECDSA_P256_SHA256, &[CONTEXT, message].concat(), &signature)
            .map_err(|_| "the signature does not match the request")?;
        Subject::of(&certificate).ok_or("the client certificate has no role")
    }
}
