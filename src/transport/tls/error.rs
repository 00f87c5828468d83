//! Why TLS cannot be spoken as it was asked for.

use std::io;
use std::path::PathBuf;

use rustls::{CertificateError, Error, InvalidMessage, OtherError};

use super::refusal::Refusal;

/// Why TLS cannot be spoken as it was asked for.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file that cannot be read.
    #[error("cannot read {}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The system's word.
        source: io::Error,
    },
    /// A file that holds something else.
    #[error("{} does not contain {want}", path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// What it should hold.
        want: &'static str,
    },
    /// A private key that nothing can be signed with here.
    #[error("{} cannot be used: {why}", path.display())]
    Key {
        /// The file.
        path: PathBuf,
        /// What the key is, and what would be right.
        why: String,
    },
    /// A certificate and a key that do not make a pair.
    #[error("{} and {} cannot be used together", certificate.display(), key.display())]
    Pair {
        /// The file of the certificate.
        certificate: PathBuf,
        /// The file of the key.
        key: PathBuf,
        /// The library's word.
        source: rustls::Error,
    },
    /// Nobody to trust: no CA was named and the system has none.
    #[error("no trusted CA: none was specified, and none was found in {}", path.display())]
    NoRoots {
        /// Where they were looked for.
        path: PathBuf,
    },
    /// A host that no certificate can be for.
    #[error("{name:?} is neither a host name nor an IP address")]
    BadName {
        /// The host.
        name: String,
    },
    /// The library refused what the files hold.
    #[error("tls: {0}")]
    Library(#[source] rustls::Error),
    /// Settings or files that cannot be honoured together.
    #[error("{0}")]
    Setting(String),
}

/// A handshake failure for which rustls has no helpful message.
#[derive(Debug, thiserror::Error)]
enum HandshakeError {
    #[error("the server does not use TLS; try an http:// URL")]
    NoTls,
    #[error("invalid peer certificate: {0}")]
    Certificate(Refusal),
}

fn inner<E: std::error::Error + 'static>(error: &io::Error) -> Option<&E> {
    error.get_ref()?.downcast_ref()
}

/// Whether a handshake failed as it does with who knows nothing of TLS.
pub(super) fn speaks_no_tls(error: &io::Error) -> bool {
    let has_ended = matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset);
    has_ended || matches!(inner(error), Some(HandshakeError::NoTls))
}

/// The same error with what would be right, if that is known.
pub(super) fn explained(error: io::Error) -> io::Error {
    let cause = inner(&error).and_then(explain);
    cause.map_or(error, |cause| io::Error::new(io::ErrorKind::InvalidData, cause))
}

fn explain(error: &rustls::Error) -> Option<HandshakeError> {
    match error {
        Error::InvalidCertificate(CertificateError::Other(OtherError(inner))) => {
            inner.downcast_ref().cloned().map(HandshakeError::Certificate)
        }
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => Some(HandshakeError::NoTls),
        _ => None,
    }
}

/// Whether a connection failed because the other end's certificate is of no trusted CA.
pub fn is_untrusted(error: &io::Error) -> bool {
    matches!(inner(error), Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)))
        || matches!(inner(error), Some(HandshakeError::Certificate(Refusal::StrangersCa)))
}

/// Adds the remedy to a client's message about a server that has rejected its certificate's CA. In TLS 1.3, that alert
/// arrives after the handshake, and HTTP/2 keeps only its text.
pub fn with_remedy(message: String) -> String {
    match message.contains(&Error::AlertReceived(rustls::AlertDescription::UnknownCA).to_string()) {
        true => format!(
            "{message}; this identity is from a cluster key that was replaced, so ask an operator for a new one"
        ),
        false => message,
    }
}

/// What went wrong with a connection, in the words that those of etcd's members have
/// for it: what the other end complains of is a remote error.
///
/// Source: Go's `crypto/tls`, `alertText`.
pub fn in_words(error: &io::Error) -> String {
    let alert = match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::AlertReceived(alert)) => format!("{alert:?}"),
        Some(_) | None if error.kind() == io::ErrorKind::UnexpectedEof => {
            return "the peer closed the connection".to_owned();
        }
        Some(error) => return explain(error).map_or_else(|| error.to_string(), |cause| cause.to_string()),
        None => return error.to_string(),
    };
    let mut words = String::new();
    for letter in alert.replace("UnknownCA", "UnknownCertificateAuthority").chars() {
        if letter.is_uppercase() && !words.is_empty() {
            words.push(' ');
        }
        words.extend(letter.to_lowercase());
    }
    format!("remote error: tls: {words}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::AlertDescription;

    #[test]
    fn alerts_are_worded_as_in_go() {
        let of = |error: Error| in_words(&io::Error::new(io::ErrorKind::InvalidData, error));
        #[rustfmt::skip]
        let cases = [
            (AlertDescription::BadCertificate,     "remote error: tls: bad certificate"),
            (AlertDescription::UnknownCA,          "remote error: tls: unknown certificate authority"),
            (AlertDescription::HandshakeFailure,   "remote error: tls: handshake failure"),
        ];
        for (alert, want) in cases {
            assert_eq!(of(Error::AlertReceived(alert)), want);
        }
        assert_eq!(of(Error::DecryptError), Error::DecryptError.to_string());
        assert_eq!(in_words(&io::Error::other("no way")), "no way");
    }

    #[test]
    fn handshake_failures_are_recognized_by_type() {
        let kinds = |error: &io::Error| (speaks_no_tls(error), is_untrusted(error));
        let cases: [(Error, _); 3] = [
            (InvalidMessage::InvalidContentType.into(), (true, false)),
            (Refusal::StrangersCa.into(), (false, true)),
            (CertificateError::UnknownIssuer.into(), (false, true)),
        ];
        for (cause, want) in cases {
            let error = explained(io::Error::other(cause));
            assert_eq!(kinds(&error), want, "{error}");
            assert_eq!(kinds(&io::Error::other(error.to_string())), (false, false), "{error}");
        }
    }
}
