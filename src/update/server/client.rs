//! One request to the API: what omahactl sends.

use std::{
    fmt, io,
    path::Path,
    str::FromStr,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures_util::stream;
use http::{Method, Request, header, request::Builder};
use http_body_util::{BodyExt, Full, Limited, StreamBody};
use hyper::{
    body::{Bytes, Frame},
    client::conn::http1,
};
use proa_base::random::random;
use proa_etcd_client::api::url::Url;
use proa_transport::http::Body;
use proa_transport::tls::{ClientTls, Pass, TlsError, TlsFiles, request_signature};
use proa_transport::web::{Line, Proxies, Target};
use serde_json::Value;
use tokio::io::AsyncReadExt;

use crate::callers::{NONCE_HEADER, message};

/// The largest answer that is read: 10 000 machines of 600 bytes.
const ANSWER_BYTES_MAX: usize = 32 << 20;
/// How long one answer may take, uploads aside.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long an upload may take: 4 GiB at 1 MB/s.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(4096);
/// A file is sent in pieces of this size.
const PIECE_BYTES: usize = 64 << 10;

/// An omahad: `http://HOST[:PORT]` or `https://HOST[:PORT]`.
#[derive(Clone, Debug)]
pub struct Endpoint {
    url: Url,
    tls: Arc<TlsFiles>,
    signer: Option<Arc<Pass>>,
}

impl Endpoint {
    /// The same, reached with these files where TLS is spoken.
    #[must_use]
    pub fn opened_by(self, tls: TlsFiles) -> Self {
        Self { tls: Arc::new(tls), ..self }
    }

    /// The same, with each request signed by this identity, for an omahad on a user's computer.
    #[must_use]
    pub fn signed_by(self, signer: Option<Pass>) -> Self {
        Self { signer: signer.map(Arc::new), ..self }
    }

    /// The head of a request, signed together with `body`.
    fn request(&self, method: Method, path: &str, body: &[u8]) -> Result<Builder, Error> {
        let request = Request::builder().uri(path).header(header::HOST, self.url.address.authority());
        let Some(signer) = &self.signer else { return Ok(request.method(method)) };
        let random = random().map_err(|source| Error::File { path: "random numbers".to_owned(), source })?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let nonce = format!("{}.{:x}", now.as_secs(), u128::from_be_bytes(random));
        let signature = request_signature::sign(signer, &message(&method, path, &nonce, body))?;
        Ok(request.method(method).header(NONCE_HEADER, nonce).header(request_signature::HEADER, signature))
    }

    async fn connect(&self) -> Result<Line, Error> {
        let is_wanted = self.url.encrypted || self.tls.pass.is_some();
        let tls = if is_wanted { Some(ClientTls::new(TlsFiles::clone(&self.tls))?) } else { None };
        let line = Line::open(&self.url, tls.as_ref(), &Proxies::of_environment()).await;
        line.map_err(|error| Error::Connect { endpoint: self.clone(), source: error.into() })
    }
}

impl FromStr for Endpoint {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let target = Target::parse(text).ok().filter(Target::is_bare);
        let url = target.map(|target| target.url).filter(|url| url.address.tcp().is_some());
        Ok(Self {
            url: url.ok_or_else(|| Error::BadEndpoint(text.to_owned()))?,
            tls: Arc::default(),
            signer: None,
        })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}://{}", if self.url.encrypted { "https" } else { "http" }, self.url.address)
    }
}

/// Why there is no good answer.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A text that is no endpoint.
    #[error("bad endpoint {0:?}: expected http://HOST[:PORT] or https://HOST[:PORT]")]
    BadEndpoint(String),
    /// Nobody listens there.
    #[error("cannot reach omahad at {endpoint}: {source}")]
    Connect {
        /// Where it was tried.
        endpoint: Endpoint,
        /// What the system said.
        #[source]
        source: io::Error,
    },
    /// The CAs cannot be used.
    #[error("cannot set up TLS: {0}")]
    Tls(#[from] TlsError),
    /// The connection ended before the answer did.
    #[error("lost the connection to omahad at {endpoint}: {text}")]
    Lost {
        /// Where it was.
        endpoint: Endpoint,
        /// What happened.
        text: String,
    },
    /// No answer in time.
    #[error("the request to omahad at {0} timed out")]
    Late(Endpoint),
    /// omahad said no.
    #[error("{0}")]
    Refused(String),
    /// Whoever answered is no omahad.
    #[error("cannot parse the response from {endpoint}: {text}")]
    Garbage {
        /// Who answered.
        endpoint: Endpoint,
        /// What is wrong with it.
        text: String,
    },
    /// A file cannot be read.
    #[error("cannot read {path}: {source}")]
    File {
        /// Which.
        path: String,
        /// Why not.
        #[source]
        source: io::Error,
    },
}

/// Sends JSON and returns the JSON of the answer.
///
/// # Errors
/// [`Error`].
///
/// # Panics
/// When `path` is no path of a URL: names come checked.
pub async fn call(
    endpoint: &Endpoint,
    method: Method,
    path: &str,
    body: Option<&Value>,
) -> Result<Value, Error> {
    let body = body.map(Value::to_string).unwrap_or_default();
    let (request, length) = (endpoint.request(method, path, body.as_bytes())?, body.len() as u64);
    let body = Full::new(Bytes::from(body)).map_err(|never| match never {}).boxed_unsync();
    exchange(endpoint, request, body, length, TIMEOUT).await
}

/// Sends a file as the body of a `PUT`.
///
/// # Errors
/// [`Error`].
pub async fn upload(endpoint: &Endpoint, path: &str, file: &Path) -> Result<Value, Error> {
    let failed = |source| Error::File { path: file.display().to_string(), source };
    let opened = tokio::fs::File::open(file).await.map_err(failed)?;
    let length = opened.metadata().await.map_err(failed)?.len();
    let next = |mut file: tokio::fs::File| async move {
        let mut piece = vec![0; PIECE_BYTES];
        match file.read(&mut piece).await {
            Ok(0) => None,
            Ok(count) => {
                piece.truncate(count);
                Some((Ok(Frame::data(Bytes::from(piece))), file))
            }
            Err(error) => Some((Err(error), file)),
        }
    };
    let body = StreamBody::new(stream::unfold(opened, next)).boxed_unsync();
    exchange(endpoint, endpoint.request(Method::PUT, path, &[])?, body, length, UPLOAD_TIMEOUT).await
}

async fn exchange(
    endpoint: &Endpoint,
    request: Builder,
    body: Body,
    length: u64,
    timeout: Duration,
) -> Result<Value, Error> {
    let request = request
        .header(header::CONTENT_LENGTH, length)
        .body(body)
        .expect("the caller checked the names in the path");
    let (status, body) = tokio::time::timeout(timeout, send(endpoint, request))
        .await
        .map_err(|_| Error::Late(endpoint.clone()))??;
    let value = serde_json::from_slice::<Value>(&body);
    let garbage = |text: String| Error::Garbage { endpoint: endpoint.clone(), text };
    match value {
        Ok(value) if status.is_success() => Ok(value),
        Ok(value) => match value.pointer("/error/message").and_then(Value::as_str) {
            Some(message) => Err(Error::Refused(message.to_owned())),
            None => Err(garbage(format!("status {status}"))),
        },
        Err(_) => Err(garbage(format!("status {status} with a response that is not JSON"))),
    }
}

async fn send(endpoint: &Endpoint, request: Request<Body>) -> Result<(http::StatusCode, Bytes), Error> {
    let lost = |text: String| Error::Lost { endpoint: endpoint.clone(), text };
    let line = endpoint.connect().await?;
    let mut talk = line.talk(&http1::Builder::new()).await.map_err(|error| lost(error.to_string()))?;
    let answer = talk.ask(request).await.map_err(|error| lost(error.to_string()))?;
    let status = answer.status();
    let body = Limited::new(answer.into_body(), ANSWER_BYTES_MAX).collect().await;
    Ok((status, body.map_err(|error| lost(error.to_string()))?.to_bytes()))
}
