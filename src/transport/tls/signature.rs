//! Signatures in handshakes, also by those whose certificate is of version 1.
//!
//! The library looks for the key in the certificate, and reads none but those of version 3.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved};

use super::refusal::Refusal;
use super::x509::Certificate;

/// Whether the owner of a certificate has signed a message of TLS 1.2.
///
/// # Errors
/// He has not.
pub fn verify_tls12(
    message: &[u8],
    shown: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
    known: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let Some(old) = old(shown) else {
        let verified = rustls::crypto::verify_tls12_signature(message, shown, signature, known);
        return verified.map_err(|refusal| explain(refusal, shown));
    };
    let fitting = known.mapping.iter().find(|(scheme, _)| *scheme == signature.scheme);
    let (_, fitting) = fitting.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    let key = old.public_key();
    let key = webpki::RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
    // The name of the scheme leaves the curve open in this version.
    match fitting.iter().any(|one| key.verify_signature(*one, message, signature.signature()).is_ok()) {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(explain(CertificateError::BadSignature.into(), shown)),
    }
}

/// Whether the owner of a certificate has signed a message of TLS 1.3.
///
/// # Errors
/// He has not.
pub fn verify_tls13(
    message: &[u8],
    shown: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
    known: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let verified = match old(shown) {
        None => rustls::crypto::verify_tls13_signature(message, shown, signature, known),
        Some(old) => verify_tls13_signature_with_raw_key(message, &old.public_key(), signature, known),
    };
    verified.map_err(|refusal| explain(refusal, shown))
}

/// The refusal, or that the key is not taken if that is the reason.
fn explain(refusal: Error, shown: &CertificateDer<'_>) -> Error {
    Certificate::of(shown).and_then(|shown| Refusal::of_key(&shown)).map_or(refusal, Error::from)
}

fn old<'a>(shown: &'a CertificateDer<'_>) -> Option<Certificate<'a>> {
    Certificate::of(shown).filter(|certificate| certificate.version < 3)
}
