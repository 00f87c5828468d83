//! `POST /units/NAME/exec`: connects the request and response bodies to `fleet-container exec`.
//!
//! The connection is not upgraded, so the listener's limits and revocation keep applying to it.

use std::io;

use futures_util::stream;
use http::{HeaderValue, Request, Response, header};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{self, Bytes, Incoming};
use proa_fleet_client::client;
use proa_fleet_model::exec::{CONTENT_TYPE, Frame, SOCKET, Session};
use proa_fleet_model::{api::ApiError, unit_name::UnitName};
use proa_transport::http::Body;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixStream, unix::OwnedWriteHalf};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinSet;

use super::{Api, FORWARD_TIMEOUT, FORWARDED, forward};

/// Concurrent sessions on one machine. Each is a small process.
const MAX_SESSIONS: usize = 32;
static SESSIONS: Semaphore = Semaphore::const_new(MAX_SESSIONS);
/// The connections of `fleetctl port-forward` count separately, because a client's pool keeps many open.
const MAX_CONNECTIONS: usize = 96;
static CONNECTIONS: Semaphore = Semaphore::const_new(MAX_CONNECTIONS);
const CHUNK_BYTES: usize = 32 << 10;

impl Api {
    /// Opens a session on the unit's machine.
    pub(super) async fn exec(
        &self,
        name: &UnitName,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, ApiError> {
        let (parts, input) = request.into_parts();
        if parts.headers.get(header::CONTENT_TYPE).is_none_or(|kind| kind != CONTENT_TYPE) {
            return Err(ApiError::new(415, format!("expected the Content-Type {CONTENT_TYPE}")));
        }
        if self.is_here(name) {
            return open_session(name, input).await;
        }
        let (machine, endpoint) = self.locate(name, parts.headers.contains_key(FORWARDED)).await?;
        let headers = [(FORWARDED, "1"), ("content-type", CONTENT_TYPE)];
        let response =
            client::stream(&endpoint, parts.method, parts.uri.path(), input, &headers, FORWARD_TIMEOUT);
        forward::relay(name, machine, response.await)
    }
}

async fn open_session(name: &UnitName, input: Incoming) -> Result<Response<Body>, ApiError> {
    let permit = SESSIONS.try_acquire().map_err(|_| {
        ApiError::new(
            503,
            format!("the limit of {MAX_SESSIONS} exec sessions on this machine is reached; close one"),
        )
    })?;
    let unavailable =
        |error| ApiError::new(503, format!("cannot connect to {SOCKET}: {error}; check fleet-exec.socket"));
    let (reader, mut writer) = UnixStream::connect(SOCKET).await.map_err(unavailable)?.into_split();
    writer.write_all(&Frame::Unit(name.clone()).encode()).await.map_err(unavailable)?;
    // The response owns the task, so the socket closes when the client disconnects.
    let mut upload = JoinSet::new();
    upload.spawn(copy_input(input, writer, permit));
    let output = stream::try_unfold((reader, upload), |(mut reader, held)| async move {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let length = reader.read_buf(&mut chunk).await?;
        io::Result::Ok((length > 0).then(|| (body::Frame::data(Bytes::from(chunk)), (reader, held))))
    });
    let mut response = Response::new(StreamBody::new(output).boxed_unsync());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE));
    Ok(response)
}

/// Returns the session's permit, so that it lasts as long as the response.
async fn copy_input(
    mut input: Incoming,
    mut writer: OwnedWriteHalf,
    mut permit: SemaphorePermit<'static>,
) -> SemaphorePermit<'static> {
    let mut is_first = true;
    while let Some(Ok(frame)) = input.frame().await {
        let bytes = frame.into_data().unwrap_or_default();
        if std::mem::take(&mut is_first)
            && let Ok(Some(Frame::Open(Session::Connect(_)))) = Frame::decode(&mut bytes.to_vec())
        {
            let Ok(other) = CONNECTIONS.try_acquire() else { break };
            permit = other;
        }
        if writer.write_all(&bytes).await.is_err() {
            break;
        }
    }
    permit
}
