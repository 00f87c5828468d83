//! Connections of clients: gRPC, and pages for who looks after the proxy.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::{Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use proa_etcd_member::answers::{method_not_allowed, not_found, respond};
use proa_net::Socket;
use proa_net::listener::Listener;
use proa_net::tls::Stream;
use proa_net::tls::server::ServerTls;
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::codegen::Service as _;
use tonic_prost::ProstCodec;

use super::forward::Forwarder;
use super::members::{Members, is_led};
use super::messages;
use super::registry::Registry;
use super::renewals::{KeepAlive, Renewals};
use super::watch::Watches;
use crate::authority::Filtered;
use crate::grpc::deadline::Deadline;
use crate::grpc::pb::watch_server::WatchServer;
use crate::listen::{
    ACCEPT_PAUSE, CONNECTION_WINDOW_BYTES, HEADER_TIMEOUT, MAX_CONNECTIONS, MAX_STREAMS, STREAM_WINDOW_BYTES,
};
use crate::metrics::{CONTENT_TYPE, Text};
use crate::prompt::{Begun, Prompt};

/// How connections are kept.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    /// `--max-concurrent-streams`.
    pub streams: u32,
    /// `--grpc-keepalive-interval`.
    pub ping_every: Option<Duration>,
    /// `--grpc-keepalive-timeout`.
    pub ping_timeout: Duration,
}

/// All that a proxy serves.
pub struct Front {
    /// Calls that are passed on one by one.
    pub forwarder: Forwarder,
    /// Watches.
    pub watches: Arc<Watches>,
    /// Renewals of leases.
    pub renewals: Arc<Renewals>,
    /// Who the proxies are.
    pub registry: Registry,
    /// Pages of the members.
    pub members: Members,
    /// How connections are kept.
    pub rules: Rules,
}

/// What a listener is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// Clients.
    Clients,
    /// Pages alone: `--metrics-addr`.
    Pages,
}

/// Serves a listener for ever.
pub async fn serve(listener: Listener, tls: Option<Arc<ServerTls>>, front: Arc<Front>, port: Port) {
    let places = Arc::new(Semaphore::new(MAX_CONNECTIONS as usize));
    loop {
        let Ok(place) = Arc::clone(&places).acquire_owned().await else { return };
        let connection = match listener.accept().await {
            Ok(connection) => connection,
            Err(error) => {
                tracing::warn!("accepting clients: {error}");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let (front, tls) = (Arc::clone(&front), tls.clone());
        tokio::spawn(async move {
            if let Err(error) = serve_connection(connection, tls, front, port).await {
                tracing::debug!("a client's connection ended: {error}");
            }
            drop(place);
        });
    }
}

async fn serve_connection(
    connection: Socket,
    tls: Option<Arc<ServerTls>>,
    front: Arc<Front>,
    port: Port,
) -> io::Result<()> {
    let connection = match tls {
        None => Stream::Plain(connection),
        Some(tls) => tls.accept(connection).await?.stream,
    };
    let Rules { streams, ping_every, ping_timeout } = front.rules;
    let begun = Begun::default();
    let connection = TokioIo::new(Filtered::new(Prompt::new(connection, begun.clone())));
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        begun.set();
        let front = Arc::clone(&front);
        async move { Ok::<_, std::convert::Infallible>(answer(&front, request, port).await) }
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(streams.min(MAX_STREAMS))
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .keep_alive_interval(ping_every)
        .keep_alive_timeout(ping_timeout);
    builder.serve_connection(connection, service).await.map_err(io::Error::other)
}

async fn answer(front: &Arc<Front>, request: Request<Incoming>, port: Port) -> Response<Body> {
    let content_type = request.headers().get(header::CONTENT_TYPE);
    let is_grpc = content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"));
    if !is_grpc || port == Port::Pages {
        return page(front, &request).await;
    }
    match Deadline::of(request.headers()) {
        Ok(None) => call(front, request).await,
        Ok(Some(deadline)) => deadline.enforce_on_stream(call(front, request)).await,
        Err(status) => status.into_http(),
    }
}

async fn call(front: &Arc<Front>, request: Request<Incoming>) -> Response<Body> {
    match request.uri().path() {
        "/etcdserverpb.Watch/Watch" => {
            let limit = front.forwarder.limits.request_bytes;
            let mut watch = WatchServer::new(Arc::clone(&front.watches))
                .max_decoding_message_size(limit)
                .accept_compressed(Gzip);
            match watch.call(request).await {
                Ok(answer) => answer,
                Err(never) => match never {},
            }
        }
        "/etcdserverpb.Lease/LeaseKeepAlive" => {
            let renewals = KeepAlive(Arc::clone(&front.renewals));
            tonic::server::Grpc::new(ProstCodec::default())
                .accept_compressed(Gzip)
                .streaming(renewals, request)
                .await
        }
        "/etcdserverpb.Cluster/MemberList" => match front.registry.members().await {
            Some(members) => messages::respond(&members),
            None => front.forwarder.pass(request).await,
        },
        path if path.split('/').nth(1).is_some_and(is_served) => front.forwarder.pass(request).await,
        path => Status::unimplemented(format!("unknown service {path}")).into_http(),
    }
}

/// The services of the cluster that are for clients.
fn is_served(service: &str) -> bool {
    service.starts_with("etcdserverpb.")
        || matches!(service, "v3lockpb.Lock" | "v3electionpb.Election" | "grpc.health.v1.Health")
}

/// Source: etcd's `proxy/grpcproxy/metrics.go` and `health.go`: pages of a member, and below `/proxy`
/// the proxy's own.
async fn page(front: &Arc<Front>, request: &Request<Incoming>) -> Response<Body> {
    let path = request.uri().path();
    if !matches!(path, "/metrics" | "/health" | "/proxy/metrics" | "/proxy/health") {
        return not_found();
    }
    if *request.method() != Method::GET {
        return method_not_allowed("GET");
    }
    match path {
        "/proxy/metrics" => respond(StatusCode::OK, CONTENT_TYPE, metrics(front)),
        "/metrics" => match front.members.page(path).await {
            Ok((status, page)) => respond(status, CONTENT_TYPE, String::from_utf8_lossy(&page).into_owned()),
            Err(error) => respond(
                StatusCode::BAD_GATEWAY,
                "text/plain; charset=utf-8",
                format!("no member answers: {error}\n"),
            ),
        },
        _ if is_led(&front.members).await => health(StatusCode::OK, ""),
        _ => health(StatusCode::SERVICE_UNAVAILABLE, "no member says that it is well"),
    }
}

fn health(status: StatusCode, reason: &str) -> Response<Body> {
    let body = format!("{{\"health\":\"{}\",\"reason\":\"{reason}\"}}", status == StatusCode::OK);
    respond(status, "application/json", body)
}

fn metrics(front: &Front) -> String {
    let (watchers, flows) = front.watches.flows.counts();
    let mut page = Text::default();
    page.gauge("etcd_grpc_proxy_watchers_coalescing_total", "Watches of clients.", watchers);
    page.gauge("etcd_grpc_proxy_watches_total", "Watches at the cluster that serve them.", flows);
    page.finish()
}
