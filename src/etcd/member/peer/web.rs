//! Plain HTTP on the peers' port: `/version` and `/members`, for who knows only that URL.
//!
//! Members of the original etcd come here as well. They speak another protocol below `/raft`, and
//! are told so; so is the log, once.
//!
//! Source: etcd 3.5, `etcdhttp/peer.go` and `rafthttp`.

use std::io::{self, Cursor};
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use http::{HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use proa_transport::{Socket, tls::Stream};
use serde_json::json;
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;
use tonic::body::Body;

use super::question::{self, Known, Question};
use super::{Shared, frame::ORIGINAL};
use crate::answers::{method_not_allowed, not_found, respond, text, version};

/// Longest time for a connection: whoever asks here has one question.
const PATIENCE: Duration = Duration::from_secs(10);

/// Answers requests on a connection of which `first` was read already.
pub(super) async fn serve(first: Vec<u8>, stream: Stream<Socket>, weak: Weak<Shared>) -> io::Result<()> {
    let from = stream.socket().peer().ok();
    let (reader, writer) = tokio::io::split(stream);
    let connection = TokioIo::new(tokio::io::join(Cursor::new(first).chain(reader), writer));
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let weak = weak.clone();
        async move { Ok::<_, std::convert::Infallible>(answer(&request, from, &weak).await) }
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().title_case_headers(true);
    timeout(PATIENCE, builder.serve_connection(connection, service)).await?.map_err(io::Error::other)
}

/// Whether somebody who begins like this speaks HTTP: a method and a blank come first.
pub(super) fn is_http(first: &[u8]) -> bool {
    let method = first.split(|byte| *byte == b' ').next().unwrap_or_default();
    method.len() < first.len() && !method.is_empty() && method.iter().all(u8::is_ascii_uppercase)
}

async fn answer(
    request: &Request<Incoming>,
    from: Option<SocketAddr>,
    weak: &Weak<Shared>,
) -> Response<Body> {
    let path = request.uri().path();
    if path == "/raft" || path.starts_with("/raft/") {
        if let Some(shared) = weak.upgrade()
            && !shared.has_met_original.swap(true, Relaxed)
        {
            let from = from.map_or_else(|| "an unknown address".to_owned(), |address| address.to_string());
            tracing::warn!("rejected a peer at {from}: {ORIGINAL}");
        }
        return text(StatusCode::NOT_IMPLEMENTED, &format!("{ORIGINAL}\n"));
    }
    match path {
        "/version" | "/members" if *request.method() != Method::GET => method_not_allowed("GET"),
        "/version" => version(),
        "/members" => members(weak).await.unwrap_or_else(|error| {
            text(StatusCode::SERVICE_UNAVAILABLE, &format!("cannot list the members: {error}\n"))
        }),
        _ => not_found(),
    }
}

async fn members(weak: &Weak<Shared>) -> io::Result<Response<Body>> {
    let shared: Arc<Shared> = weak.upgrade().ok_or_else(|| io::Error::other("stopping"))?;
    let cluster_id = shared.config.cluster_id;
    let answer = question::put(shared, Question::Members, std::net::Ipv4Addr::LOCALHOST.into()).await?;
    let known = Known::decode(cluster_id, answer)?;
    let list: Vec<serde_json::Value> = known.members.iter().map(member).collect();
    let mut response = respond(StatusCode::OK, "application/json", format!("{}\n", json!(list)));
    if let Ok(id) = HeaderValue::from_str(&format!("{cluster_id:x}")) {
        response.headers_mut().insert("x-etcd-cluster-id", id);
    }
    Ok(response)
}

/// Source: etcd's `membership.Member`, which leaves out what is empty.
fn member(member: &proa_etcd_api::etcdserverpb::Member) -> serde_json::Value {
    let mut fields = serde_json::Map::new();
    fields.insert("id".to_owned(), member.id.into());
    fields.insert("peerURLs".to_owned(), json!(member.peer_urls));
    if member.is_learner {
        fields.insert("isLearner".to_owned(), true.into());
    }
    if !member.name.is_empty() {
        fields.insert("name".to_owned(), member.name.as_str().into());
    }
    if !member.client_urls.is_empty() {
        fields.insert("clientURLs".to_owned(), json!(member.client_urls));
    }
    fields.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_begins_with_a_method() {
        let yes = ["GET /ver", "HEAD /me", "POST /ra", "OPTIONS ", "PRI * HT"];
        let no = ["PROAPEER", "", " GET /ve", "get /ver", "\u{16}\u{3}\u{1} \0\0\0\0"];
        assert!(yes.iter().all(|first| is_http(first.as_bytes())));
        assert!(no.iter().all(|first| !is_http(first.as_bytes())));
    }
}
