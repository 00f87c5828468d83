//! Connections of clients: gRPC, and pages for who looks after the proxy.

use std::io;
use std::sync::Arc;

use http::{Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use proa_etcd_member::answers::{method_not_allowed, not_found, respond};
use proa_transport::listener::{Listener, Server, Ticket};
use proa_transport::{Socket, tls::server::ServerTls};
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::codegen::Service as _;
use tonic_prost::ProstCodec;

use super::members::{Members, is_led};
use super::renewals::{KeepAlive, Renewals};
use super::{forward::Forwarder, messages, registry::Registry, watch::Watches};
use crate::listen::{CLIENT_LIMITS, Http2, METRICS_LIMITS, serve_http};
use crate::metrics::{CONTENT_TYPE, Text};
use crate::{grpc::deadline::Deadline, grpc::pb::watch_server::WatchServer, relay::exposure};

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
    pub http2: Http2,
    /// The members that are asked without TLS on behalf of clients that show no certificate.
    pub unauthenticated: Vec<String>,
}

/// What a listener is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// Clients.
    Clients,
    /// Pages alone: `--metrics-addr`.
    Pages,
}

/// Serves a listener until `stop`, and then until its last connection is closed.
pub async fn serve(
    listener: Listener,
    tls: Option<Arc<ServerTls>>,
    front: Arc<Front>,
    port: Port,
    stop: impl Future<Output = ()>,
) {
    let server = match port {
        Port::Clients => Server::new("clients", CLIENT_LIMITS),
        Port::Pages => Server::new("metrics", METRICS_LIMITS),
    };
    let handler = |socket, ticket| serve_connection(socket, ticket, tls.clone(), Arc::clone(&front), port);
    server.serve(listener, stop, handler).await;
}

async fn serve_connection(
    socket: Socket,
    ticket: Ticket,
    tls: Option<Arc<ServerTls>>,
    front: Arc<Front>,
    port: Port,
) -> io::Result<()> {
    let mut caller = ticket.authenticate(socket, tls.as_deref()).await?;
    if port == Port::Clients {
        exposure::guard(&mut caller.stream, &front.unauthenticated).await?;
    }
    serve_http(caller, &ticket, front.http2, |request| {
        let front = Arc::clone(&front);
        async move { Ok(answer(&front, request, port).await) }
    })
    .await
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
                format!("no member is responding: {error}\n"),
            ),
        },
        _ if is_led(&front.members).await => health(StatusCode::OK, ""),
        _ => health(StatusCode::SERVICE_UNAVAILABLE, "no member is healthy"),
    }
}

fn health(status: StatusCode, reason: &str) -> Response<Body> {
    let body = format!("{{\"health\":\"{}\",\"reason\":\"{reason}\"}}", status == StatusCode::OK);
    respond(status, "application/json", body)
}

fn metrics(front: &Front) -> String {
    let (watchers, flows) = front.watches.flows.counts();
    let mut page = Text::default();
    page.gauge("etcd_grpc_proxy_watchers_coalescing_total", "Number of client watches.", watchers);
    page.gauge(
        "etcd_grpc_proxy_watches_total",
        "Number of upstream watches that serve the client watches.",
        flows,
    );
    page.finish()
}
