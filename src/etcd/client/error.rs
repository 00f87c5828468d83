//! Why a request to the store did not succeed.

use std::error::Error as _;

use tonic::{Code, ConnectError, Status};

/// The outcome of a request that did not succeed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An endpoint that this client cannot use; nothing was asked.
    #[error("bad endpoint {endpoint:?}: {reason}")]
    BadEndpoint {
        /// The endpoint as it was given.
        endpoint: String,
        /// What would be right.
        reason: String,
    },
    /// TLS settings that cannot be used; nothing was asked.
    #[error(transparent)]
    Tls(#[from] proa_transport::tls::TlsError),
    /// No endpoint gave an answer in time. Trying again later is reasonable.
    #[error("store unavailable: {text}")]
    Unavailable {
        /// The last endpoint's reason.
        text: String,
        /// Whether a member may have carried the request out all the same:
        /// a write with `sent` is neither known to be done nor to be undone.
        sent: bool,
        /// Whether an established connection was closed before the request was sent on it.
        closed: bool,
    },
    /// The store answered, and the answer is no. Repeating changes nothing.
    #[error("{text}")]
    Refused {
        /// The gRPC code.
        code: Code,
        /// The store's own words, as `etcdserver: ...`.
        text: String,
    },
    /// The store answered with something that the protocol does not allow.
    #[error("protocol error from the store: {0}")]
    Protocol(String),
}

impl Error {
    /// Whether the request is known to have had no effect.
    pub fn is_without_effect(&self) -> bool {
        !matches!(self, Self::Unavailable { sent: true, .. } | Self::Protocol(_))
    }

    /// This error of what had to be asked first, as one of the request that was
    /// to follow: that was never sent.
    pub(crate) fn before_the_request(self) -> Self {
        match self {
            Self::Unavailable { text, closed, .. } => Self::Unavailable { text, sent: false, closed },
            other => other,
        }
    }

    /// The refusal with this gRPC code?
    pub fn is_refused(&self, wanted: Code) -> bool {
        matches!(self, Self::Refused { code, .. } if *code == wanted)
    }
}

/// Sorts a gRPC status into the kinds above.
///
/// A status that has a source was made on this side, by the transport; one
/// without came from the member.
pub(crate) fn classify(status: Status) -> Error {
    let unavailable = |sent| Error::Unavailable { text: chain(&status), sent, closed: was_closed(&status) };
    match status.code() {
        _ if was_never_sent(&status) => unavailable(false),
        Code::Unavailable if is_degraded(status.message()) => unavailable(false),
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => unavailable(true),
        _ if status.source().is_some() => unavailable(true),
        code => Error::Refused { code, text: status.message().to_owned() },
    }
}

/// Whether `text` is the refusal of a member whose disk is stalled or full.
pub(crate) fn is_degraded(text: &str) -> bool {
    text.starts_with(proa_etcd_api::EtcdError::Degraded.text())
}

fn causes(status: &Status) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(status.source(), |&error| error.source())
}

/// Source: hyper cancels the requests that are queued on a connection when it closes (`client/dispatch.rs`).
fn was_closed(status: &Status) -> bool {
    causes(status).any(|error| error.downcast_ref().is_some_and(hyper::Error::is_canceled))
}

fn was_never_sent(status: &Status) -> bool {
    // Source: RFC 9113, section 6.8. h2 reports this only for streams that the member has not processed.
    let is_go_away = |error: &h2::Error| error.is_go_away() && error.is_remote();
    was_closed(status)
        || causes(status)
            .any(|error| error.is::<ConnectError>() || error.downcast_ref().is_some_and(is_go_away))
}

/// The message with its causes, each said once.
fn chain(status: &Status) -> String {
    let mut text = status.message().to_owned();
    let mut next = status.source();
    while let Some(error) = next {
        let cause = error.to_string();
        if !text.contains(&cause) {
            text.push_str(": ");
            text.push_str(&cause);
        }
        next = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn from_transport(code: Code, cause: ConnectError) -> Status {
        let mut status = Status::new(code, "transport error");
        status.set_source(std::sync::Arc::new(cause));
        status
    }

    #[test]
    fn only_a_failed_connect_is_known_to_be_unsent() {
        let refused = ConnectError("connection refused".into());
        let rows = [
            ("connect", from_transport(Code::Unavailable, refused), "unavailable unsent"),
            ("no leader", Status::unavailable("etcdserver: no leader"), "unavailable sent"),
            ("degraded", Status::unavailable("etcdserver: member is degraded: m1"), "unavailable unsent"),
            ("deadline", Status::deadline_exceeded("late"), "unavailable sent"),
            ("compacted", Status::out_of_range("etcdserver: mvcc: ..."), "refused"),
            ("no space", Status::resource_exhausted("etcdserver: ..."), "refused"),
        ];
        for (name, status, want) in rows {
            let got = match classify(status) {
                Error::Unavailable { sent: false, .. } => "unavailable unsent",
                Error::Unavailable { sent: true, .. } => "unavailable sent",
                Error::Refused { .. } => "refused",
                Error::BadEndpoint { .. } | Error::Tls(_) | Error::Protocol(_) => "other",
            };
            assert_eq!(got, want, "{name}");
        }
    }

    #[tokio::test]
    async fn a_closed_connection_is_recognized_by_type() {
        use hyper_util::rt::{TokioExecutor, TokioIo};

        let (stream, _peer) = tokio::io::duplex(1024);
        let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
        let (mut sender, connection) = handshake.await.unwrap();
        let response = sender.send_request(http::Request::new(String::new()));
        drop(connection);
        let error = classify(Status::from_error(response.await.unwrap_err().into()));
        assert!(matches!(error, Error::Unavailable { sent: false, closed: true, .. }), "{error:?}");

        let error = classify(from_transport(Code::Unavailable, ConnectError("connection closed".into())));
        assert!(matches!(error, Error::Unavailable { closed: false, .. }), "{error:?}");
    }
}
