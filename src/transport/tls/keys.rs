//! The cryptography that everything here uses, and what of our own is shown with it.

use std::path::Path;
use std::sync::{Arc, LazyLock};

use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::SignatureVerificationAlgorithm;
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use rustls::{InconsistentKeys, NamedGroup, SignatureScheme};

use super::p521::{Key, P521};
use super::refusal::of_private_key;
use super::x509::Certificate;
use super::{TlsError, certificates, private_key};

/// ring's, and P-521.
static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    #[expect(deprecated, reason = "the provider with post-quantum key exchange needs AWS-LC beside ring")]
    let usual = ring::default_provider();
    let signature_verification_algorithms = with_p521(usual.signature_verification_algorithms);
    // A client sends its share for the first one.
    let kx_groups = vec![ring::kx_group::X25519, ring::kx_group::SECP256R1, ring::kx_group::SECP384R1];
    Arc::new(CryptoProvider { signature_verification_algorithms, kx_groups, ..usual })
});

/// The cryptography everything here uses.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::clone(&PROVIDER)
}

/// The same without the key exchange on P-384, which a server would prefer. It makes a handshake several times as
/// expensive, and all machines of a cluster connect at once after an outage.
pub(super) fn door_provider() -> Arc<CryptoProvider> {
    let mut provider = CryptoProvider::clone(&PROVIDER);
    provider.kx_groups.retain(|it| it.name() != NamedGroup::secp384r1);
    Arc::new(provider)
}

/// What is made here lives as long as the process, once.
fn with_p521(usual: WebPkiSupportedAlgorithms) -> WebPkiSupportedAlgorithms {
    type One = &'static dyn SignatureVerificationAlgorithm;
    let ours: [One; 3] = [&P521::Sha256, &P521::Sha384, &P521::Sha512];
    let mut mapping: Vec<(SignatureScheme, &'static [One])> = usual.mapping.to_vec();
    // In TLS 1.2 these say nothing of the curve. In TLS 1.3 only the first of each counts.
    for (scheme, known) in &mut mapping {
        let more = match scheme {
            SignatureScheme::ECDSA_NISTP256_SHA256 => ours[0],
            SignatureScheme::ECDSA_NISTP384_SHA384 => ours[1],
            _ => continue,
        };
        *known = Vec::leak([*known, &[more]].concat());
    }
    // The last choice: whoever has another key would be understood with SHA-512 by nobody here.
    mapping.push((SignatureScheme::ECDSA_NISTP521_SHA512, Vec::leak(vec![ours[2]])));
    WebPkiSupportedAlgorithms { all: Vec::leak([usual.all, &ours].concat()), mapping: Vec::leak(mapping) }
}

/// A certificate with its chain, and its key, to show to others.
///
/// # Errors
/// Files that cannot be used, or not together.
pub fn identity(certificate: &Path, key: &Path) -> Result<Arc<SingleCertAndKey>, TlsError> {
    let pair = |source| TlsError::Pair { certificate: certificate.to_owned(), key: key.to_owned(), source };
    let secret = private_key(key)?;
    let signing: Arc<dyn SigningKey> = match Key::read(&secret) {
        Some(signing) => Arc::new(signing),
        None => provider()
            .key_provider
            .load_private_key(secret.clone_key())
            .map_err(|_| TlsError::Key { path: key.to_owned(), why: of_private_key(&secret) })?,
    };
    let chain = certificates(certificate)?;
    // The library would read none but certificates of version 3 for this.
    let own = Certificate::of(&chain[0]).map(|own| own.public_key());
    if own.is_none() || signing.public_key() != own {
        return Err(pair(InconsistentKeys::KeyMismatch.into()));
    }
    Ok(Arc::new(CertifiedKey::new(chain, signing).into()))
}
