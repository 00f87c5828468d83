//! Plain HTTP on the client port: which path is whose.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method, Request, StatusCode, header};
use hyper::body::Incoming;
use proa_etcd_api::etcdserverpb::RangeRequest;
use proa_etcd_member::answers::{method_not_allowed, not_found, respond, text, version};
use tonic::body::Body;

use crate::grpc::Front;
use crate::{debug, gateway, health, metrics};

/// What browsers are told about every answer. Source: etcd's `addCORSHeader`.
const CORS: [(HeaderName, HeaderValue); 2] = [
    (header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE")),
    (header::ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static("accept, content-type, authorization")),
];

/// The content type of Go's `/debug/vars`.
const JSON_TEXT: &str = "application/json; charset=utf-8";

/// Answers one plain HTTP request, which is large and handed on from one to the next.
pub async fn answer(front: &Arc<Front>, request: Box<Request<Incoming>>) -> http::Response<Body> {
    let origin = front.visitors.origin(request.headers());
    // A browser asks before it sends.
    let mut response = match *request.method() {
        Method::OPTIONS => http::Response::new(Body::empty()),
        _ => route(front, request).await,
    };
    response.headers_mut().extend(CORS);
    let origin = origin.map(|origin| (header::ACCESS_CONTROL_ALLOW_ORIGIN, origin));
    response.headers_mut().extend(origin);
    response
}

/// The answer to who comes by a name that is not on `--host-whitelist`. Source: etcd's `accessController`.
pub fn misdirected() -> http::Response<Body> {
    text(StatusCode::MISDIRECTED_REQUEST, "this host name is not in the member's --host-whitelist\n")
}

async fn route(front: &Arc<Front>, request: Box<Request<Incoming>>) -> http::Response<Body> {
    let path = request.uri().path();
    if front.serves_json && (path.starts_with("/v3/") || path.starts_with("/v3beta/")) {
        return Box::pin(gateway::answer(front, *request)).await;
    }
    if path.starts_with("/v2/") {
        return crate::v2::answer(front, request).await;
    }
    if let Some(response) = Box::pin(answer_watchman(front, &request)).await {
        return response;
    }
    match path {
        "/version" | "/debug/vars" if *request.method() != Method::GET => method_not_allowed("GET"),
        "/version" => version(),
        "/debug/vars" => respond(StatusCode::OK, JSON_TEXT, debug::variables(&front.node.status().borrow())),
        _ => not_found(),
    }
}

/// Answers a request on a port of `--listen-metrics-urls`.
pub async fn answer_metrics_port(front: &Arc<Front>, request: Request<Incoming>) -> http::Response<Body> {
    answer_watchman(front, &request).await.unwrap_or_else(not_found)
}

/// What is asked by those who look after a member; `None` when it is something else.
async fn answer_watchman<B>(front: &Arc<Front>, request: &Request<B>) -> Option<http::Response<Body>> {
    if health::is_health(request.uri().path()) {
        return Some(health::answer(front, request).await);
    }
    if request.uri().path() != "/metrics" {
        return None;
    }
    if *request.method() != Method::GET {
        return Some(method_not_allowed("GET"));
    }
    if let Some(counting) = front.keys.begin() {
        count_keys(front, counting).await;
    }
    Some(respond(StatusCode::OK, metrics::CONTENT_TYPE, metrics_page(front)))
}

/// Goes on when whoever asked does not wait for it: the next one has the number.
async fn count_keys(front: &Arc<Front>, counting: metrics::Counting) {
    let front = Arc::clone(front);
    let counted = tokio::task::spawn_blocking(move || {
        let now = front.node.view();
        let all = Bytes::from_static(&[0]);
        let request =
            RangeRequest { key: all.clone(), range_end: all, count_only: true, ..RangeRequest::default() };
        match proa_etcd_store::range(&now.view, now.head, &request) {
            Ok(answer) => front.keys.counted(counting, now.head.revision, answer.count),
            Err(_) => front.keys.forget(),
        }
    });
    // Nothing is counted in a process that ends.
    let _ = counted.await;
}

fn metrics_page(front: &Front) -> String {
    let head = front.node.view().head;
    // By itself: it is let go before the other locks are taken.
    let mut status = front.node.now().clone();
    status.health = front.node.health();
    metrics::render(&metrics::Facts {
        status,
        pending_proposals: front.node.pending_proposals(),
        quota_bytes: front.limits.quota_bytes,
        database_bytes: front.space.database_bytes(),
        in_use_bytes: front.space.size().in_use_bytes,
        revision: head.revision,
        compact_revision: head.compact_revision,
        watchers: front.hub.counts(),
        keys: front.keys.get(),
        auth_revision: front.node.auth_stamp().revision,
        is_replaced: front.node.is_being_replaced(),
        detail: front.metrics,
    })
}
