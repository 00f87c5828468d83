//! Whether the one who was dialed is believed.

use std::sync::Arc;

use proa_key::Role;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};

use super::refusal::Refusal;
use super::roots::Roots;
use super::x509::Purpose;
use super::{Pass, TlsError, organization, provider, verify_tls12, verify_tls13};

/// Takes what trusted CAs have signed, and their own certificates.
#[derive(Debug)]
pub(super) struct Trusted {
    inner: Arc<WebPkiServerVerifier>,
    roots: Roots,
    /// Replaces `UnknownIssuer` for a server of another cluster key.
    other_key: Option<Refusal>,
}

impl Trusted {
    pub(super) fn new(roots: Roots, provider: Arc<CryptoProvider>) -> Result<Self, TlsError> {
        let builder = WebPkiServerVerifier::builder_with_provider(roots.anchors(), provider);
        let inner = builder.build().map_err(|error| TlsError::Setting(format!("tls: {error}")))?;
        Ok(Self { inner, roots, other_key: None })
    }

    /// The same verifier for roots that come from `pass`.
    pub(super) fn of_pass(self, pass: &Pass) -> Self {
        let other_key = match pass {
            Pass::Person(path) => Refusal::OtherKeyThanIdentity(path.clone()),
            Pass::Machine(_) | Pass::Programs(..) => Refusal::OtherKeyThanMachine,
        };
        Self { other_key: Some(other_key), ..self }
    }
}

impl ServerCertVerifier for Trusted {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let refusal = match self.inner.verify_server_cert(shown, chain, name, ocsp, now) {
            Ok(verified) => return Ok(verified),
            Err(refusal) => refusal,
        };
        if let (Error::InvalidCertificate(CertificateError::UnknownIssuer), Some(other_key)) =
            (&refusal, &self.other_key)
            && organization(shown).is_some_and(|role| role == Role::Machine.as_str())
        {
            return Err(other_key.clone().into());
        }
        self.roots.reconsider(refusal, shown, Purpose::Server, now)?;
        // The library had not come so far.
        verify_server_name(&ParsedCertificate::try_from(shown)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12(message, certificate, signature, &provider().signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13(message, certificate, signature, &provider().signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

/// Believes anybody, where that was asked for by name. Whoever shows one must still have its key.
#[derive(Debug)]
pub(super) struct Anybody {
    pub(super) provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Anybody {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let known = &self.provider.signature_verification_algorithms;
        verify_tls12(message, certificate, signature, known)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let known = &self.provider.signature_verification_algorithms;
        verify_tls13(message, certificate, signature, known)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
