//! The listeners, limits and bodies of the daemons' HTTP/1.1 APIs.

use std::{
    fs,
    future::Future,
    io::{self, ErrorKind},
    os::{
        fd::{FromRawFd, OwnedFd},
        unix::fs::{FileTypeExt, PermissionsExt},
    },
    path::Path,
    time::Duration,
};

use futures_util::{Stream, TryStreamExt, stream};
use http::{Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::{Bytes, Frame, Incoming};
use proa_base::url::Address;
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::listener::{Limits, Listen, Listener, Server, Ticket};
use crate::{Socket, host, listener::http::serve_http1, tls::server::ServerTls};

/// A body that is sent in one piece or as it comes.
pub type Body = UnsyncBoxBody<Bytes, io::Error>;

/// The largest request body. A unit file of this size could not be stored: the
/// store refuses requests over 1.5 MiB.
pub const MAX_BODY_BYTES: usize = 1 << 20;
/// A body of [`MAX_BODY_BYTES`] needs 30 s at 35 kB/s.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// Open connections of one listener, `journal --follow` included. Each costs a task; only
/// machines and operators send a body.
const LIMITS: Limits = Limits::of(512);

/// Why a listener could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {place}: {source}")]
pub struct CannotListen {
    /// The path or the address.
    pub place: String,
    /// What the system said.
    #[source]
    pub source: io::Error,
}

/// Opens a socket at `path`, mode 0660, in place of one that nobody listens on any more.
///
/// # Errors
/// [`CannotListen`], also when another process listens there.
pub fn listen_unix(path: &Path) -> Result<Listener, CannotListen> {
    let failed = |source| CannotListen { place: path.display().to_string(), source };
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent).map_err(failed)?;
    }
    let address = Address::Unix(path.to_owned());
    let bound = Listen { address, encrypted: false, also_plain: false, reuse_port: false }.bind();
    let listener = bound.map_err(|error| match fs::symlink_metadata(path) {
        Ok(found) if error.kind() == ErrorKind::AddrInUse => {
            let is_socket = found.file_type().is_socket();
            let text = if is_socket {
                "the socket is in use by another process"
            } else {
                "it exists and is not a socket"
            };
            failed(io::Error::new(ErrorKind::AddrInUse, text))
        }
        Ok(_) | Err(_) => failed(error),
    })?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o660)).map_err(failed)?;
    Ok(listener)
}

/// Opens a TCP listener at `HOST:PORT`.
///
/// # Errors
/// [`CannotListen`].
pub async fn listen_tcp(address: &str) -> Result<Listener, CannotListen> {
    let failed = |source| CannotListen { place: address.to_owned(), source };
    host::listen(address).await.map(Listener::from).map_err(failed)
}

/// Takes over the sockets that systemd opened for this process.
///
/// Source: sd_listen_fds(3): `LISTEN_PID` names the process, `LISTEN_FDS` counts descriptors from 3 on.
///
/// # Errors
/// When a descriptor is no listening stream socket.
///
/// # Panics
/// Never twice in one process: call it once, before anything else opens descriptors.
pub fn inherited() -> Result<Vec<Listener>, CannotListen> {
    let number = |name: &str| std::env::var(name).ok().and_then(|value| value.parse::<u32>().ok());
    if number("LISTEN_PID") != Some(std::process::id()) {
        return Ok(Vec::new());
    }
    let count = number("LISTEN_FDS").unwrap_or(0);
    (3..3 + count).map(adopt).collect()
}

fn adopt(number: u32) -> Result<Listener, CannotListen> {
    let failed = |source| CannotListen { place: format!("inherited descriptor {number}"), source };
    let raw = i32::try_from(number).expect("LISTEN_FDS counts descriptors");
    // SAFETY: systemd passed this descriptor to this process and nobody else owns it.
    let fd = unsafe { OwnedFd::from_raw_fd(raw) };
    Listener::inherit(fd).map_err(failed)
}

/// Answers requests until `stop`, and then those under way. Each has the `Role` of who
/// sends it among its extensions: everybody may do everything who reaches the socket, and, unless
/// there is `tls`, who reaches the address.
pub async fn serve<F, Fut>(
    listener: Listener,
    tls: Option<ServerTls>,
    stop: impl Future<Output = ()>,
    answer: F,
) where
    F: Fn(Request<Incoming>) -> Fut + Clone + Send + Sync + 'static,
    Fut: Future<Output = Response<Body>> + Send + 'static,
{
    let handler = |socket: Socket, ticket: Ticket| {
        let (answer, tls) = (answer.clone(), tls.clone().filter(|_| matches!(socket, Socket::Tcp(_))));
        async move { serve_http1(ticket.authenticate(socket, tls.as_ref()).await?, &ticket, None, answer).await }
    };
    Server::new("API", LIMITS).serve(listener, stop, handler).await;
}

/// Why a request's body could not be read.
#[derive(Debug, thiserror::Error)]
pub enum BadBody {
    /// More than this limit.
    #[error("the request body is larger than {0} bytes")]
    TooLarge(usize),
    /// The client stopped in the middle of it.
    #[error("the request body was not received")]
    Lost,
}

/// Reads a request's whole body.
///
/// # Errors
/// [`BadBody`].
pub async fn read_body(body: Incoming) -> Result<Bytes, BadBody> {
    read_body_up_to(body, MAX_BODY_BYTES).await
}

/// [`read_body`] with another limit, and a timeout in proportion.
///
/// # Errors
/// [`BadBody`].
pub async fn read_body_up_to(body: Incoming, limit_bytes: usize) -> Result<Bytes, BadBody> {
    let reading = Limited::new(body, limit_bytes).collect();
    match tokio::time::timeout(BODY_TIMEOUT * limit_bytes.div_ceil(MAX_BODY_BYTES) as u32, reading).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<http_body_util::LengthLimitError>() => {
            Err(BadBody::TooLarge(limit_bytes))
        }
        Ok(Err(_)) | Err(_) => Err(BadBody::Lost),
    }
}

/// A body in one piece.
pub fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// An answer without a body.
pub fn empty(status: StatusCode) -> Response<Body> {
    with_status(status, Response::new(full("")))
}

/// An answer in JSON.
pub fn json(status: StatusCode, value: &impl serde::Serialize) -> Response<Body> {
    with_status(
        status,
        content("application/json", serde_json::to_vec(value).expect("our own types become JSON")),
    )
}

/// A response with a media type.
pub fn content(media_type: &'static str, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(full(body));
    response.headers_mut().insert(header::CONTENT_TYPE, http::HeaderValue::from_static(media_type));
    response
}

/// A received body, to be sent on.
pub fn relay(body: Incoming) -> Body {
    body.map_err(io::Error::other).boxed_unsync()
}

/// A streamed body. An error aborts it, so the receiver cannot mistake it for a complete one.
pub fn streamed(chunks: impl Stream<Item = io::Result<Vec<u8>>> + Send + 'static) -> Body {
    StreamBody::new(chunks.map_ok(|bytes| Frame::data(bytes.into()))).boxed_unsync()
}

/// The content of a file or pipe.
pub fn chunks(reader: impl AsyncRead + Unpin) -> impl Stream<Item = io::Result<Vec<u8>>> {
    stream::try_unfold(reader, |mut reader| async {
        let mut bytes = Vec::with_capacity(CHUNK_BYTES);
        Ok((reader.read_buf(&mut bytes).await? > 0).then_some((bytes, reader)))
    })
}

const CHUNK_BYTES: usize = 64 << 10;

/// A response with another status.
pub fn with_status(status: StatusCode, mut response: Response<Body>) -> Response<Body> {
    *response.status_mut() = status;
    response
}
