//! Whom to trust: CAs, and certificates that are trusted as they are.
//!
//! What `openssl req -x509` makes is in one a CA's certificate and its server's,
//! and Go, so etcd, takes it when it is itself among the trusted ones. The
//! library refuses a CA's certificate that somebody shows as his own, whatever is
//! trusted. Where it does for that reason and no other, what is shown is accepted
//! if a trusted file has it byte for byte; who shows it proves in the handshake
//! that he has its key, as ever. Nobody else gets in by it: that a CA has signed
//! another CA's certificate is not looked at here.

use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error, OtherError, RootCertStore};

use super::refusal::Refusal;
use super::x509::{Certificate, Purpose};
use super::{TlsError, certificates, provider};

/// The trusted certificates of a file.
#[derive(Clone, Debug)]
pub struct Roots {
    anchors: Arc<RootCertStore>,
    certificates: Vec<CertificateDer<'static>>,
}

impl Roots {
    /// The CAs of a PEM file.
    ///
    /// # Errors
    /// A file that cannot be read, holds none, or holds one that is no CA's.
    pub fn read(path: &Path) -> Result<Self, TlsError> {
        let certificates = certificates(path)?;
        let mut anchors = RootCertStore::empty();
        for certificate in &certificates {
            let bad = |_| TlsError::Content { path: path.to_owned(), want: "X.509 CA certificates" };
            anchors.add(certificate.clone()).map_err(bad)?;
        }
        Ok(Self { anchors: Arc::new(anchors), certificates })
    }

    /// These certificates, of which those that are no CA's count for nothing.
    pub(super) fn of(certificates: Vec<CertificateDer<'static>>) -> Self {
        let mut anchors = RootCertStore::empty();
        anchors.add_parsable_certificates(certificates.iter().cloned());
        Self { anchors: Arc::new(anchors), certificates }
    }

    /// The CAs of a file without those that this library cannot use: a bundle
    /// of hundreds always has some.
    pub(super) fn read_usable(path: &Path) -> Result<Self, TlsError> {
        certificates(path).map(Self::of)
    }

    /// The CAs as the library takes them.
    pub fn anchors(&self) -> Arc<RootCertStore> {
        Arc::clone(&self.anchors)
    }

    /// Takes back the library's `refusal` of `shown` if it is only that a CA's certificate was
    /// shown, and it is a trusted one; or that it is of version 1, and a trusted CA has signed
    /// it. Whether it is for the right host, or revoked, is left to the caller.
    ///
    /// # Errors
    /// The refusal, with what would be right if that is known; or that the certificate is not
    /// good now, or for this purpose. Source: Go's `x509.Certificate.Verify`, which looks at
    /// these two.
    pub fn reconsider(
        &self,
        refusal: Error,
        shown: &CertificateDer<'_>,
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Error> {
        let Some(certificate) = Certificate::of(shown) else { return Err(refusal) };
        match reason(&refusal) {
            Some(webpki::Error::CaUsedAsEndEntity) if self.certificates.contains(shown) => {}
            Some(webpki::Error::CaUsedAsEndEntity) => return Err(Refusal::StrangersCa.into()),
            // One of version 3 may have come with such a CA's.
            Some(webpki::Error::UnsupportedCertVersion) if certificate.version < 3 => match purpose {
                Purpose::Server => return Err(Refusal::NoHost.into()),
                Purpose::Client => self.have_signed(&certificate)?,
            },
            Some(_) | None => return Err(self.explain(refusal, &certificate)),
        }
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if now < certificate.not_before_s {
            return Err(CertificateError::NotValidYet.into());
        }
        if now > certificate.not_after_s {
            return Err(CertificateError::Expired.into());
        }
        if !certificate.serves(purpose) {
            return Err(CertificateError::InvalidPurpose.into());
        }
        Ok(())
    }

    /// The refusal, or that a CA's key is not taken if that may be the reason.
    fn explain(&self, refusal: Error, certificate: &Certificate<'_>) -> Error {
        use CertificateError as Is;
        let Error::InvalidCertificate(
            Is::BadSignature
            | Is::Other(_)
            | Is::UnsupportedSignatureAlgorithmContext { .. }
            | Is::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) = refusal
        else {
            return refusal;
        };
        let mut cas = self.certificates.iter().filter_map(|ca| Certificate::of(ca));
        let ca = cas.find(|ca| ca.subject == certificate.issuer);
        ca.and_then(|ca| Refusal::of_ca_key(&ca)).map_or(refusal, Error::from)
    }

    /// Whether one of the trusted CAs has signed a certificate itself.
    fn have_signed(&self, certificate: &Certificate<'_>) -> Result<(), Error> {
        let known = provider().signature_verification_algorithms.all;
        for ca in self.certificates.iter().filter_map(|ca| Certificate::of(ca)) {
            // One that may sign for some names only may not sign what has none to compare.
            if ca.subject == certificate.issuer
                && !ca.is_constrained()
                && certificate.is_signed_by(&ca, known)
            {
                return Ok(());
            }
        }
        Err(CertificateError::UnknownIssuer.into())
    }
}

/// What the library found wrong with a certificate, where it has no word of its own for it.
fn reason(refusal: &Error) -> Option<&webpki::Error> {
    let Error::InvalidCertificate(CertificateError::Other(OtherError(inner))) = refusal else { return None };
    inner.downcast_ref()
}
