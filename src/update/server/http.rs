//! HTTP/1.1 plumbing: listeners, limits, bodies.

use std::{future::Future, net::SocketAddr, time::Duration};

use http::{Request, Response, StatusCode};
use hyper::body::{Bytes, Incoming};
use proa_transport::http::{BadBody, Body, content, read_body_up_to, with_status};
use proa_transport::listener::{Limits, Server, Ticket};
use proa_transport::{listener::http::serve_http1, tls::server::ServerTls};
use tokio::net::TcpListener;

use crate::error::Refused;

/// Open connections of one listener. Each costs a task and at most two pieces
/// of a package: 144 MiB if all read as slowly as they can.
const LIMITS: Limits = Limits { descriptors_each: 2, ..Limits::of(1024) };
/// The longest that one connection may last: 60 MiB at 5 kB/s. Who reads more
/// slowly begins where it was cut off.
const CONNECTION_MAX: Duration = Duration::from_secs(4 * 3600);
/// Who takes nothing of an answer for so long is let go of: a place is worth more.
const WRITE_TIMEOUT: Duration = if cfg!(test) { Duration::from_millis(300) } else { Duration::from_secs(30) };

/// Answers requests, by TLS if there is any, until `stop`, and then those under way.
pub async fn serve<F, Fut>(
    listener: TcpListener,
    tls: Option<ServerTls>,
    stop: impl Future<Output = ()>,
    answer: F,
) where
    F: Fn(Request<Incoming>, SocketAddr) -> Fut + Clone + Send + Sync + 'static,
    Fut: Future<Output = Response<Body>> + Send + 'static,
{
    let handler = |socket, ticket: Ticket| {
        let (answer, tls) = (answer.clone(), tls.clone());
        async move {
            let caller = ticket.authenticate(socket, tls.as_ref()).await?;
            let served =
                serve_http1(caller, &ticket, Some(WRITE_TIMEOUT), |request| answer(request, ticket.peer()));
            tokio::time::timeout(CONNECTION_MAX, served).await?
        }
    };
    Server::new("omahad", LIMITS).serve(listener.into(), stop, handler).await;
}

/// Reads a request's whole body of at most `bytes_max`.
///
/// # Errors
/// 413 for more, 408 when it does not arrive in time.
pub async fn read_body(body: Incoming, bytes_max: usize) -> Result<Bytes, Refused> {
    read_body_up_to(body, bytes_max).await.map_err(|error| match error {
        BadBody::TooLarge(_) => Refused::new(StatusCode::PAYLOAD_TOO_LARGE, error.to_string()),
        BadBody::Lost => Refused::new(StatusCode::REQUEST_TIMEOUT, error.to_string()),
    })
}

/// An answer in one piece.
pub fn answer(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Response<Body> {
    with_status(status, content(kind, body))
}

/// An answer in JSON.
pub fn json(value: &serde_json::Value) -> Response<Body> {
    answer(StatusCode::OK, "application/json", value.to_string())
}

/// A refusal in JSON.
pub fn json_refusal(refused: &Refused) -> Response<Body> {
    let body = serde_json::json!({"error": {"code": refused.status.as_u16(), "message": refused.text}});
    answer(refused.status, "application/json", body.to_string())
}

/// A refusal in text.
pub fn text_refusal(refused: &Refused) -> Response<Body> {
    answer(refused.status, "text/plain; charset=utf-8", format!("{}\n", refused.text))
}

#[cfg(test)]
#[path = "http_test.rs"]
mod tests;
