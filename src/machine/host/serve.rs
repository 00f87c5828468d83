//! The server's side of a route: its request is read, and its response written, with the declared types.

use std::path::Path;
use std::time::Duration;

use futures_util::stream;
use http::{Request, Response};
use hyper::body::Incoming;
use proa_config::change::MAX_FILES_BYTES;
use proa_fleet_model::exec::{Frame, KEEPALIVE_MS};
use proa_machine_api::route::{Json, Route, Stream};
use proa_machine_api::{Code, Error, Result};
use proa_machine_client::wire::{self, Body, MODE_HEADER};
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::mpsc::{self, Sender};
use tokio::time::timeout;

/// The frames that may wait for a slow client.
pub const QUEUE_FRAMES: usize = 4;

/// The type of a request's body.
pub trait Input {
    /// The handler's argument.
    type Value;

    /// Reads it.
    fn read(request: Request<Incoming>) -> impl Future<Output = Result<Self::Value>> + Send;
}

impl Input for () {
    type Value = ();

    async fn read(_: Request<Incoming>) -> Result {
        Ok(())
    }
}

impl Input for Stream {
    type Value = Request<Incoming>;

    async fn read(request: Request<Incoming>) -> Result<Self::Value> {
        Ok(request)
    }
}

impl<T: DeserializeOwned> Input for Json<T> {
    type Value = T;

    async fn read(request: Request<Incoming>) -> Result<T> {
        // Files are in base64.
        let body = proa_transport::http::read_body_up_to(request.into_body(), 2 * MAX_FILES_BYTES).await;
        let body = body.map_err(|error| Error::new(Code::Invalid, error.to_string()))?;
        serde_json::from_slice(&body)
            .map_err(|error| Error::new(Code::Invalid, format!("invalid request body: {error}")))
    }
}

/// The type of a response's body.
pub trait Output {
    /// The handler's result.
    type Value;

    /// The response with it.
    fn respond(value: Self::Value) -> Response<Body>;
}

impl Output for Stream {
    type Value = Response<Body>;

    fn respond(response: Response<Body>) -> Response<Body> {
        response
    }
}

impl<T: Serialize> Output for Json<T> {
    type Value = T;

    fn respond(value: T) -> Response<Body> {
        wire::json(&value)
    }
}

/// Reads the request of a route.
pub fn read<I: Input, O>(
    _: Route<I, O>,
    request: Request<Incoming>,
) -> impl Future<Output = Result<I::Value>> + Send {
    I::read(request)
}

/// Writes the response of a route.
pub fn respond<I, O: Output>(_: Route<I, O>, value: O::Value) -> Response<Body> {
    O::respond(value)
}

/// Returns from the function with the response of the handler for `$definition`, if there is one. Each handler is
/// written as `ROUTE(request) => response`, where `ROUTE` is in the caller's module `routes`.
#[macro_export]
macro_rules! dispatch {
    ($definition:expr, $request:expr, $($route:ident($input:pat) => $output:expr,)*) => {$(
        if $definition == routes::$route.0 {
            let $input = $crate::serve::read(routes::$route, $request).await?;
            return Ok($crate::serve::respond(routes::$route, $output));
        }
    )*};
}

/// A response with a file and its permission bits.
pub async fn file(path: &Path) -> Result<Response<Body>> {
    let (body, mode) = wire::open(path).await?;
    Ok(Response::builder().header(MODE_HEADER, mode).body(body)?)
}

/// A response with the frames of `fleetctl exec`, and their sender. It sends keepalives by itself.
pub fn frames() -> (Sender<Frame>, Response<Body>) {
    let (sender, frames) = mpsc::channel(QUEUE_FRAMES);
    let chunks = stream::unfold(frames, |mut frames| async {
        let frame = timeout(Duration::from_millis(KEEPALIVE_MS), frames.recv()).await;
        Some((Ok(frame.unwrap_or(Some(Frame::Stdout(Vec::new())))?.encode()), frames))
    });
    (sender, Response::new(wire::streamed(chunks)))
}
