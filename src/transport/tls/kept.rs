//! The verification of client certificates that a key rotation has kept; see [`proa_key::kept`].

use std::sync::Arc;

use proa_key::{ShutOut, certificate_fingerprint, kept};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::identities::is_kept;
use super::x509::Certificate;

/// The names of a machine's keys, and the revocation list that it has cached.
#[derive(Debug)]
pub(super) struct Kept {
    pub keys: Vec<String>,
    pub list: ShutOut,
}

impl Kept {
    fn has(&self, fingerprint: &str) -> bool {
        self.keys.iter().any(|key| kept::has(&self.list, key, fingerprint) || is_kept(key, fingerprint))
    }

    /// Whether a verified certificate from the CA of `key` is still accepted.
    pub fn trusts(&self, key: &String, fingerprint: &str) -> bool {
        self.keys.contains(key) || self.has(fingerprint)
    }
}

/// Accepts what the cluster's CAs have signed, and the kept certificates.
#[derive(Debug)]
pub(super) struct KeptVerifier {
    authorities: Arc<dyn ClientCertVerifier>,
    kept: Arc<Kept>,
    /// Go's clients send no certificate unless its issuer is among these.
    issuers: Vec<DistinguishedName>,
}

impl KeptVerifier {
    pub fn new(authorities: Arc<dyn ClientCertVerifier>, kept: Arc<Kept>) -> Self {
        let chains = kept.keys.iter().flat_map(|key| kept::chain(&kept.list, key));
        let earlier = chains
            .filter_map(|it| Some(DistinguishedName::in_sequence(Certificate::of(&it.certificate)?.issuer)));
        let issuers = authorities.root_hint_subjects().iter().cloned().chain(earlier).collect();
        Self { authorities, kept, issuers }
    }
}

impl ClientCertVerifier for KeptVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.issuers
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        // The door checks the expiry of all certificates.
        if self.kept.has(&certificate_fingerprint(shown)) {
            return Ok(ClientCertVerified::assertion());
        }
        // Only a CA itself issues identities.
        self.authorities.verify_client_cert(shown, &[], now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.authorities.supported_verify_schemes()
    }
}
