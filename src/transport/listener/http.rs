//! The life of an admitted HTTP connection: idle timeout, revocation and graceful shutdown.

use std::convert::Infallible;
use std::error::Error;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use http::{Request, Response};
use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::{HttpService, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::time::{Instant, sleep, timeout};
use tokio_io_timeout::TimeoutStream;

use super::{Activity, FirstRequestTimeout, Ticket};
use crate::tls::server::Caller;
use crate::tls::{Guest, until_out};

/// Idle timeout of HTTP/1, from one response to the end of the next request's header.
const HTTP1_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Grace period for the requests of a client whose certificate was revoked or has expired.
const REVOKED_GRACE: Duration = Duration::from_secs(1);
/// The same at the end of a key rotation, which must fail no write: as long as clients wait for one.
const ROTATED_GRACE: Duration = Duration::from_secs(5);
/// How long a stopping server waits for the first request of a new connection: a client cannot be
/// sent elsewhere before it.
const FIRST_REQUEST_GRACE: Duration = Duration::from_millis(250);

/// An HTTP server connection that [`drive`] can run.
pub trait Connection {
    /// Serves requests until the connection is closed.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>>;
    /// Tells the client to send no further requests. Those under way are finished.
    fn close_gracefully(&mut self);
    /// Whether an HTTP/2 stream, such as a watch, is open.
    fn has_streams(&self) -> bool;
}

/// Runs a connection until it is closed. It is closed gracefully when the server stops, when the
/// client's certificate is revoked, and after a whole period of `idle` without a request or stream.
///
/// # Errors
/// The error of the connection.
pub async fn drive(
    connection: &mut impl Connection,
    ticket: &Ticket,
    guest: Option<&Guest>,
    activity: &Activity,
    idle: Duration,
) -> io::Result<()> {
    let (mut stopping, mut revoked) = (pin!(ticket.stopping()), pin!(until_out(guest)));
    let mut idle_check = pin!(sleep(idle));
    loop {
        tokio::select! {
            outcome = poll_fn(|context| connection.poll(context)) => return outcome,
            () = &mut stopping => break,
            () = &mut revoked => {
                connection.close_gracefully();
                let grace = if guest.is_some_and(Guest::has_retired_key) { ROTATED_GRACE } else { REVOKED_GRACE };
                return timeout(grace, poll_fn(|context| connection.poll(context))).await.unwrap_or(Ok(()));
            }
            () = &mut idle_check => {
                if !activity.take_recent() && !connection.has_streams() {
                    connection.close_gracefully();
                }
                idle_check.as_mut().reset(Instant::now() + idle);
            }
        }
    }
    let first_request = poll_fn(|context| match connection.poll(context) {
        Poll::Pending if activity.has_begun() => Poll::Ready(None),
        polled => polled.map(Some),
    });
    if let Ok(Some(outcome)) = timeout(FIRST_REQUEST_GRACE, first_request).await {
        return outcome;
    }
    connection.close_gracefully();
    poll_fn(|context| connection.poll(context)).await
}

/// Serves HTTP/1.1. Each request's extensions hold the client's [`proa_key::Role`], its
/// [`std::net::SocketAddr`] and, under a cluster key, its [`Guest`]. A client that reads nothing of a
/// response for `write_timeout` is disconnected.
///
/// # Errors
/// The error of the connection.
pub async fn serve_http1<B, F>(
    caller: Caller,
    ticket: &Ticket,
    write_timeout: Option<Duration>,
    answer: impl Fn(Request<Incoming>) -> F,
) -> io::Result<()>
where
    F: Future<Output = Response<B>>,
    B: Body + 'static,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    let Caller { stream, role, guest, .. } = caller;
    let activity = Activity::default();
    let service = service_fn(|mut request: Request<Incoming>| {
        activity.note_request();
        let extensions = request.extensions_mut();
        extensions.insert(role);
        extensions.insert(ticket.peer());
        if let Some(guest) = &guest {
            extensions.insert(guest.clone());
        }
        let response = answer(request);
        async move { Ok::<_, Infallible>(response.await) }
    });
    let mut stream = TimeoutStream::new(FirstRequestTimeout::new(stream, activity.clone()));
    stream.set_write_timeout(write_timeout);
    let mut connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HTTP1_IDLE_TIMEOUT)
        .serve_connection(TokioIo::new(Box::pin(stream)), service);
    drive(&mut connection, ticket, guest.as_ref(), &activity, HTTP1_IDLE_TIMEOUT).await
}

impl<I, S> Connection for http1::Connection<I, S>
where
    I: hyper::rt::Read + hyper::rt::Write + Unpin,
    S: HttpService<Incoming> + Unpin,
    S::Error: Into<Box<dyn Error + Send + Sync>>,
    S::ResBody: 'static,
    <S::ResBody as Body>::Error: Into<Box<dyn Error + Send + Sync>>,
    Self: Unpin,
{
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Future::poll(Pin::new(self), context).map_err(io::Error::other)
    }

    fn close_gracefully(&mut self) {
        Pin::new(self).graceful_shutdown();
    }

    fn has_streams(&self) -> bool {
        false
    }
}
