//! The client port: gRPC and plain HTTP over one listener.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use http::{Request, Response, header};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use proa_net::Socket;
use proa_net::listener::Listener;
use proa_net::tls::server::{Caller, ClientName, ServerTls};
use proa_net::tls::{Stream, until_out};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::body::Body;

use crate::authority::Filtered;
use crate::grpc::{Front, Services};
use crate::header_timer::HeaderTimer;
use crate::joining::Joining;
use crate::prompt::{Begun, Prompt};
use crate::together::{Arrived, Together};

/// Connections at a time; each takes a descriptor and some 10 KiB.
pub(crate) const MAX_CONNECTIONS: u32 = 8192;
/// The same for a port of metrics: a handful of programs ask there.
const MAX_METRICS_CONNECTIONS: usize = 64;
/// Requests at a time on one connection, whatever `--max-concurrent-streams` says.
/// etcd's default is no limit; a client that keeps one connection for everything
/// must not meet this one.
pub(crate) const MAX_STREAMS: u32 = 100_000;
/// How long a client may take from one HTTP/1 request to the next, its header
/// included; the first has the deadline of [`Prompt`].
pub(crate) const HEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// A silent client is asked whether it is there. Go's clients allow a ping at
/// most every ten seconds while idle.
const PING_INTERVAL: Duration = Duration::from_secs(60);
const PING_TIMEOUT: Duration = Duration::from_secs(20);
/// For the requests under way of who may not stay, such as a machine that still shows the
/// key of before.
const GOODBYE: Duration = Duration::from_secs(1);
/// For those who are connecting while the member ends: a packet's way there and back.
const LAST_CALL: Duration = Duration::from_millis(50);
/// For the first request of who has just connected then. Nobody can be told to go
/// elsewhere before it.
const FIRST_REQUEST: Duration = Duration::from_millis(250);
pub(crate) const STREAM_WINDOW_BYTES: u32 = 1 << 20;
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// When descriptors run out, accepting again at once would only burn time.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Serves clients, with TLS if it is given, until the member ends; then until
/// the last connection has ended.
pub async fn serve(mut listener: Listener, tls: Option<Arc<ServerTls>>, front: Arc<Front>) {
    let services = Arc::new(Services::new(&front));
    let places = Arc::new(Semaphore::new(MAX_CONNECTIONS as usize));
    tokio::select! {
        never = accept(&listener, &places, tls.as_ref(), &services, &front) => match never {},
        () = front.ending.begun() => {}
    }
    // Who has connected may have sent a request, and would not know what became of it.
    listener.refuse_newcomers();
    let _ = timeout(LAST_CALL, accept(&listener, &places, tls.as_ref(), &services, &front)).await;
    drop(listener);
    let _ = places.acquire_many(MAX_CONNECTIONS).await;
}

async fn accept(
    listener: &Listener,
    places: &Arc<Semaphore>,
    tls: Option<&Arc<ServerTls>>,
    services: &Arc<Services>,
    front: &Arc<Front>,
) -> Infallible {
    loop {
        let place = Arc::clone(places).acquire_owned().await;
        match listener.accept().await {
            Ok(connection) => {
                let (services, front, tls) = (Arc::clone(services), Arc::clone(front), tls.cloned());
                tokio::spawn(async move {
                    if let Err(error) = serve_connection(connection, tls, services, front).await {
                        tracing::debug!("a client's connection ended: {error}");
                    }
                    drop(place);
                });
            }
            Err(error) => {
                tracing::warn!("accepting clients: {error}");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Serves metrics and health alone, until the task is dropped: for a port that
/// others may reach than those who may be clients.
pub async fn serve_metrics(listener: Listener, tls: Option<Arc<ServerTls>>, front: Arc<Front>) {
    let places = Arc::new(Semaphore::new(MAX_METRICS_CONNECTIONS));
    loop {
        let Ok(place) = Arc::clone(&places).acquire_owned().await else { return };
        let Ok(connection) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let (front, tls) = (Arc::clone(&front), tls.clone());
        tokio::spawn(async move {
            if let Err(error) = serve_metrics_connection(connection, tls, front).await {
                tracing::debug!("a connection for metrics ended: {error}");
            }
            drop(place);
        });
    }
}

async fn serve_metrics_connection(
    connection: Socket,
    tls: Option<Arc<ServerTls>>,
    front: Arc<Front>,
) -> io::Result<()> {
    let connection = match tls {
        None => Stream::Plain(connection),
        Some(tls) => tls.accept(connection).await?.stream,
    };
    let begun = Begun::default();
    let connection = TokioIo::new(Prompt::new(connection, begun.clone()));
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        begun.set();
        let front = Arc::clone(&front);
        async move { Ok::<_, Infallible>(crate::http::answer_metrics_port(&front, request).await) }
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    builder.serve_connection(connection, service).await.map_err(io::Error::other)
}

async fn serve_connection(
    connection: Socket,
    tls: Option<Arc<ServerTls>>,
    services: Arc<Services>,
    front: Arc<Front>,
) -> io::Result<()> {
    let Caller { stream: connection, name, guest, .. } = match tls {
        None => Caller::unasked(Stream::Plain(connection), None),
        Some(tls) => tls.accept(connection).await?,
    };
    let (services, front) = match front.for_caller(name.as_ref(), guest.as_ref()) {
        None => (services, front),
        Some(front) => (Arc::new(Services::new(&front)), front),
    };
    let is_plain = matches!(connection, Stream::Plain(_));
    let ends = front.ending.begun();
    let max_streams = front.limits.streams.min(MAX_STREAMS);
    let begun = Begun::default();
    let connection = Joining::new(TokioIo::new(Filtered::new(Prompt::new(connection, begun.clone()))));
    let has_asked = begun.clone();
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        begun.set();
        let (services, front, name) = (Arc::clone(&services), Arc::clone(&front), name.clone());
        async move {
            let is_welcome = !is_plain || front.visitors.is_welcome(&request);
            Ok::<_, Infallible>(answer(services, front, name, is_welcome, request).await)
        }
    });
    let arrived = Arrived::default();
    let mut builder = auto::Builder::new(arrived.clone());
    // `X-Etcd-Index`: some clients of the v2 API look for it in these letters.
    let http1 = &mut builder.http1();
    http1.timer(HeaderTimer::default()).header_read_timeout(HEADER_TIMEOUT).title_case_headers(true);
    builder
        .http2()
        .timer(TokioTimer::new())
        // gRPC has no use for it.
        .auto_date_header(false)
        .max_concurrent_streams(max_streams)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT);
    let connection = pin!(builder.serve_connection(connection, service));
    let mut served = Together::new(connection, arrived);
    tokio::select! {
        outcome = &mut served => return outcome.map_err(io::Error::other),
        () = ends => {}
        () = until_out(guest.as_ref()) => {
            served.connection.as_mut().graceful_shutdown();
            // A watch would go on for ever.
            let ended = timeout(GOODBYE, &mut served).await;
            return ended.unwrap_or(Ok(())).map_err(io::Error::other);
        }
    }
    let first_request = poll_fn(|context| match Pin::new(&mut served).poll(context) {
        Poll::Pending if !has_asked.get() => Poll::Pending,
        Poll::Pending => Poll::Ready(None),
        Poll::Ready(outcome) => Poll::Ready(Some(outcome)),
    });
    if let Ok(Some(outcome)) = timeout(FIRST_REQUEST, first_request).await {
        return outcome.map_err(io::Error::other);
    }
    served.connection.as_mut().graceful_shutdown();
    served.await.map_err(io::Error::other)
}

async fn answer(
    services: Arc<Services>,
    front: Arc<Front>,
    name: Option<ClientName>,
    is_welcome: bool,
    mut request: Request<Incoming>,
) -> Response<Body> {
    if let Some(name) = name {
        request.extensions_mut().insert(name);
    }
    let content_type = request.headers().get(header::CONTENT_TYPE);
    if content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc")) {
        return services.answer(request).await;
    }
    // A page cannot speak gRPC.
    if !is_welcome {
        return crate::http::misdirected();
    }
    // In a place of its own: gRPC would have to take room for it.
    Box::pin(crate::http::answer(&front, Box::new(request))).await
}
