//! The client port: gRPC and plain HTTP over one listener.

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::{Request, Response, header};
use hyper::body::Incoming;
use hyper::service::Service;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use proa_transport::listener::http::{Connection, drive};
use proa_transport::listener::{Activity, FirstRequestTimeout, Limits, Listener, Server, Ticket};
use proa_transport::tls::server::{Caller, ClientName, ServerTls};
use proa_transport::{Socket, tls::Stream};
use tonic::body::Body;

use crate::grpc::{Front, Services};
use crate::together::{Arrived, Together};
use crate::{authority::Filtered, header_timer::HeaderTimer, joining::Joining};

/// Connections of clients; each takes a descriptor and some 10 KiB.
pub(crate) const CLIENT_LIMITS: Limits = Limits::of(8192);
/// The same for a port of metrics: a handful of programs ask there.
pub(crate) const METRICS_LIMITS: Limits = Limits { is_secondary: true, ..Limits::of(128) };
/// Requests at a time on one connection, whatever `--max-concurrent-streams` says.
/// etcd's default is no limit; a client that keeps one connection for everything
/// must not meet this one.
const MAX_STREAMS: u32 = 100_000;
/// Idle timeout of HTTP/1, from one response to the end of the next request's header.
const HEADER_TIMEOUT: Duration = Duration::from_secs(60);
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;

/// The settings of HTTP/2 connections.
#[derive(Clone, Copy, Debug)]
pub struct Http2 {
    /// `--max-concurrent-streams`.
    pub streams: u32,
    /// The interval of keep-alive pings to a silent client.
    pub ping_every: Option<Duration>,
    /// How long a client has to answer a ping.
    pub ping_timeout: Duration,
    /// A connection without any stream for this long is closed gracefully; gRPC clients reconnect
    /// with their next request.
    pub idle_timeout: Duration,
}

impl Default for Http2 {
    fn default() -> Self {
        Self {
            streams: MAX_STREAMS,
            // Go's clients allow a ping at most every ten seconds while idle.
            ping_every: Some(Duration::from_secs(60)),
            ping_timeout: Duration::from_secs(20),
            idle_timeout: Duration::from_secs(600),
        }
    }
}

/// Serves clients, with TLS if it is given, until the member ends; then until
/// the last connection has ended.
pub async fn serve(listener: Listener, tls: Option<Arc<ServerTls>>, front: Arc<Front>) {
    let services = Arc::new(Services::new(&front));
    let handler = |socket, ticket| {
        serve_connection(socket, ticket, tls.clone(), Arc::clone(&services), Arc::clone(&front))
    };
    Server::new("clients", CLIENT_LIMITS).serve(listener, front.ending.begun(), handler).await;
}

/// Serves metrics and health alone, until the task is dropped: for a port that
/// others may reach than those who may be clients.
pub async fn serve_metrics(listener: Listener, tls: Option<Arc<ServerTls>>, front: Arc<Front>) {
    let handler = |socket, ticket: Ticket| {
        let (front, tls) = (Arc::clone(&front), tls.clone());
        async move {
            let caller = ticket.authenticate(socket, tls.as_deref()).await?;
            let answer = move |request| {
                let front = Arc::clone(&front);
                async move { Ok(crate::http::answer_metrics_port(&front, request).await) }
            };
            serve_http(caller, &ticket, Http2::default(), answer).await
        }
    };
    Server::new("metrics", METRICS_LIMITS).accept(&listener, handler).await;
}

/// What the requests of one connection share.
struct Session {
    services: Arc<Services>,
    front: Arc<Front>,
    name: Option<ClientName>,
    is_plain: bool,
}

async fn serve_connection(
    socket: Socket,
    ticket: Ticket,
    tls: Option<Arc<ServerTls>>,
    services: Arc<Services>,
    front: Arc<Front>,
) -> io::Result<()> {
    let caller = ticket.authenticate(socket, tls.as_deref()).await?;
    let name = caller.name.clone();
    let (services, front) = match front.for_caller(&caller) {
        None => (services, front),
        Some(front) => (Arc::new(Services::new(&front)), front),
    };
    let http2 = Http2 { streams: front.limits.streams, ..Http2::default() };
    let session =
        Arc::new(Session { services, front, name, is_plain: matches!(caller.stream, Stream::Plain(_)) });
    serve_http(caller, &ticket, http2, move |request| answer(Arc::clone(&session), request)).await
}

/// Serves HTTP/1 or HTTP/2 on an admitted connection.
pub(crate) async fn serve_http<F>(
    caller: Caller,
    ticket: &Ticket,
    http2: Http2,
    answer: impl Fn(Request<Incoming>) -> F,
) -> io::Result<()>
where
    F: Future<Output = Result<Response<Body>, Infallible>> + Send + 'static,
{
    let activity = Activity::default();
    let connection = FirstRequestTimeout::new(caller.stream, activity.clone());
    let connection = Joining::new(TokioIo::new(Filtered::new(connection)));
    let service = hyper::service::service_fn(|request| {
        activity.note_request();
        answer(request)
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
        .max_concurrent_streams(http2.streams.min(MAX_STREAMS))
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .keep_alive_interval(http2.ping_every)
        .keep_alive_timeout(http2.ping_timeout);
    let connection = pin!(builder.serve_connection(connection, service));
    let mut served = Together::new(connection, arrived);
    drive(&mut served, ticket, caller.guest.as_ref(), &activity, http2.idle_timeout).await
}

impl<I, S> Connection for Together<'_, auto::Connection<'_, I, S, Arrived>>
where
    I: hyper::rt::Read + hyper::rt::Write + Unpin + 'static,
    S: Service<Request<Incoming>, Response = Response<Body>>,
    S::Future: Send + 'static,
    S::Error: Into<Box<dyn Error + Send + Sync>> + Send,
{
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Future::poll(Pin::new(self), context).map_err(io::Error::other)
    }

    fn close_gracefully(&mut self) {
        self.connection.as_mut().graceful_shutdown();
    }

    fn has_streams(&self) -> bool {
        self.has_requests()
    }
}

async fn answer(session: Arc<Session>, mut request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
    let Session { services, front, name, is_plain } = &*session;
    if let Some(name) = name {
        request.extensions_mut().insert(name.clone());
    }
    let content_type = request.headers().get(header::CONTENT_TYPE);
    if content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc")) {
        return Ok(services.answer(request).await);
    }
    // A page cannot speak gRPC.
    if *is_plain && !front.visitors.is_welcome(&request) {
        return Ok(crate::http::misdirected());
    }
    // In a place of its own: gRPC would have to take room for it.
    Ok(Box::pin(crate::http::answer(front, Box::new(request))).await)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use http_body_util::{Empty, StreamBody};
    use hyper::body::{Bytes, Frame};
    use hyper::client::conn::http2;
    use hyper_util::rt::TokioExecutor;
    use tokio::net::{TcpListener, TcpStream};
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn an_idle_connection_is_closed_but_not_one_with_a_silent_stream() {
        const IDLE: Duration = Duration::from_millis(200);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let handler = |socket, ticket: Ticket| async move {
            let silent = |_| async {
                let frames = futures_util::stream::pending::<Result<Frame<Bytes>, Infallible>>();
                Ok(Response::new(Body::new(StreamBody::new(frames))))
            };
            let http2 = Http2 { idle_timeout: IDLE, ..Http2::default() };
            serve_http(ticket.authenticate(socket, None).await?, &ticket, http2, silent).await
        };
        tokio::spawn(Server::new("test", CLIENT_LIMITS).serve(
            listener.into(),
            std::future::pending(),
            handler,
        ));
        let stream = TokioIo::new(TcpStream::connect(address).await.unwrap());
        let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        let closed = tokio::spawn(connection);
        let request = || Request::get("http://x/").body(Empty::<Bytes>::new()).unwrap();
        let watch = sender.send_request(request()).await.unwrap();
        tokio::time::sleep(IDLE * 4).await;
        sender.send_request(request()).await.expect("the connection still takes requests");
        drop(watch);
        let _ = timeout(Duration::from_secs(30), closed).await.expect("the idle connection is closed");
    }
}
