//! One request to a fleet API: over its socket or over TCP.

use std::{fmt, io, path::PathBuf, str::FromStr, sync::Arc, time::Duration};

use http::{Method, Request, Response, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    body::{Bytes, Incoming},
    client::conn::http1,
};
use proa_etcd_api::url::{Address, Url};
use proa_transport::tls::{ClientTls, TlsFiles};
use proa_transport::web::{Line, Proxies, Target};

/// The largest answer that is read into memory: 10 000 units of 4 KiB.
const MAX_ANSWER_BYTES: usize = 64 << 20;

/// Where a fleet API is: `unix:///PATH`, `http://HOST[:PORT]` or `https://HOST[:PORT]`.
#[derive(Clone, Debug)]
pub struct Endpoint {
    url: Url,
    /// Whether no proxy leads there.
    is_near: bool,
    /// What it is reached with by TLS; else whom the system trusts.
    tls: Option<Arc<TlsFiles>>,
    /// The local socket of a tunnel that leads to it.
    tunnel: Option<Arc<PathBuf>>,
}

impl Endpoint {
    /// The socket at `path`.
    pub fn socket(path: impl Into<PathBuf>) -> Self {
        let url = Url { encrypted: false, address: Address::Unix(path.into()) };
        Self { url, is_near: true, tls: None, tunnel: None }
    }

    /// The same, reached with these files if it asks for TLS.
    #[must_use]
    pub fn opened_by(self, tls: Option<TlsFiles>) -> Self {
        Self { tls: tls.map(Arc::new), ..self }
    }

    /// The same endpoint, reached through the local socket of a tunnel to [`Self::address`].
    #[must_use]
    pub fn through(self, socket: PathBuf) -> Self {
        Self { tunnel: Some(Arc::new(socket)), is_near: true, ..self }
    }

    /// Its host and port, or its socket.
    pub fn address(&self) -> &Address {
        &self.url.address
    }

    /// Another machine of the cluster, which tells its API as `HOST:PORT`. A proxy that leads
    /// out of the cluster's network does not lead there.
    ///
    /// # Errors
    /// [`BadEndpoint`].
    pub fn of_machine(api: &str) -> Result<Self, BadEndpoint> {
        Ok(Self { is_near: true, ..format!("http://{api}").parse()? })
    }

    /// What a request's header calls the host.
    fn host(&self) -> String {
        match &self.url.address {
            Address::Tcp(there) => there.to_string(),
            Address::Unix(_) => "fleet".to_owned(),
        }
    }
}

/// A text that is no [`Endpoint`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("bad endpoint {0:?}: expected unix:///PATH, http://HOST:PORT or https://HOST:PORT")]
pub struct BadEndpoint(String);

impl FromStr for Endpoint {
    type Err = BadEndpoint;

    fn from_str(text: &str) -> Result<Self, BadEndpoint> {
        let bad = || BadEndpoint(text.to_owned());
        if let Some(path) = text.strip_prefix("unix://") {
            return path.starts_with('/').then(|| Self::socket(path)).ok_or_else(bad);
        }
        // Source: the original's clients take port 80 when none is given.
        let target = Target::parse(text).map_err(|_| bad())?;
        let is_good = target.is_bare() && target.url.address.tcp().is_some();
        if is_good {
            Ok(Self { url: target.url, is_near: false, tls: None, tunnel: None })
        } else {
            Err(bad())
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match &self.url {
            Url { address: Address::Unix(_), .. } => "unix",
            Url { encrypted: true, .. } => "https",
            Url { encrypted: false, .. } => "http",
        };
        write!(f, "{scheme}://{}", self.url.address)
    }
}

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Nobody listens there.
    #[error("cannot reach fleetd at {endpoint}: {source}")]
    Connect {
        /// Where it was tried.
        endpoint: Endpoint,
        /// What the system said.
        #[source]
        source: io::Error,
    },
    /// The connection ended before the answer did.
    #[error("lost the connection to fleetd at {endpoint}: {source}")]
    Lost {
        /// Where it was.
        endpoint: Endpoint,
        /// What happened.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// No answer in time.
    #[error("fleetd at {endpoint} did not respond within {} s", waited.as_secs_f64())]
    Late {
        /// Who was asked.
        endpoint: Endpoint,
        /// How long was waited.
        waited: Duration,
    },
}

/// Sends one request and returns its answer as soon as the header is there.
///
/// # Errors
/// [`Error`]; `timeout` covers the connection and the header, not the body.
///
/// # Panics
/// When `path` is no path and query of a URL: encode names with [`proa_base::percent`].
pub async fn send(
    endpoint: &Endpoint,
    method: Method,
    path: &str,
    body: Option<Vec<u8>>,
    headers: &[(&'static str, &str)],
    timeout: Duration,
) -> Result<Response<Incoming>, Error> {
    let content_type = body.as_ref().map(|_| ("content-type", "application/json"));
    let headers = [headers, content_type.as_slice()].concat();
    stream(endpoint, method, path, Full::new(Bytes::from(body.unwrap_or_default())), &headers, timeout).await
}

/// A request body that is sent as it is produced.
pub trait Upload:
    hyper::body::Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + 'static
{
}

impl<B: hyper::body::Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + 'static> Upload
    for B
{
}

/// Like [`send`], for a body that may continue after the response has begun.
///
/// # Errors
/// See [`send`].
pub async fn stream(
    endpoint: &Endpoint,
    method: Method,
    path: &str,
    body: impl Upload,
    headers: &[(&'static str, &str)],
    timeout: Duration,
) -> Result<Response<Incoming>, Error> {
    let mut request = Request::builder().method(method).uri(path).header(header::HOST, endpoint.host());
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request
        .body(body.map_err(io::Error::other).boxed_unsync())
        .expect("the path was encoded by the caller");
    match tokio::time::timeout(timeout, exchange(endpoint, request)).await {
        Ok(answer) => answer,
        Err(_) => Err(Error::Late { endpoint: endpoint.clone(), waited: timeout }),
    }
}

async fn exchange(
    endpoint: &Endpoint,
    request: Request<proa_transport::http::Body>,
) -> Result<Response<Incoming>, Error> {
    let failed = |source| Error::Connect { endpoint: endpoint.clone(), source };
    let proxies = if endpoint.is_near { Proxies::default() } else { Proxies::of_environment() };
    let is_wanted =
        endpoint.url.address.tcp().is_some() && (endpoint.url.encrypted || endpoint.tls.is_some());
    let (mut url, mut files) = (endpoint.url.clone(), endpoint.tls.as_deref().cloned().unwrap_or_default());
    if let Some(socket) = &endpoint.tunnel {
        files.server_name = url.address.tcp().map(|there| there.host.clone());
        url.address = Address::Unix(socket.to_path_buf());
    }
    let tls = is_wanted.then(|| ClientTls::new(files)).transpose();
    let tls = tls.map_err(|error| failed(io::Error::other(proa_base::cli::chain(&error))))?;
    let reached = Line::open(&url, tls.as_ref(), &proxies).await;
    let line = reached.map_err(|error| failed(error.into()))?;
    let lost = |error: hyper::Error| Error::Lost { endpoint: endpoint.clone(), source: Box::new(error) };
    line.talk(&http1::Builder::new()).await.map_err(lost)?.ask(request).await.map_err(lost)
}

/// Reads the whole body of an answer.
///
/// # Errors
/// [`Error::Lost`] when it ends early or is larger than any real one, [`Error::Late`].
pub async fn read(
    endpoint: &Endpoint,
    answer: Response<Incoming>,
    timeout: Duration,
) -> Result<Bytes, Error> {
    let reading = Limited::new(answer.into_body(), MAX_ANSWER_BYTES).collect();
    match tokio::time::timeout(timeout, reading).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(source)) => Err(Error::Lost { endpoint: endpoint.clone(), source }),
        Err(_) => Err(Error::Late { endpoint: endpoint.clone(), waited: timeout }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_sockets_or_http_addresses() {
        let http = |text: &str| Ok(format!("http://{text}"));
        #[rustfmt::skip]
        let cases = [
            ("unix:///run/fleet.sock", Ok("unix:///run/fleet.sock".to_owned())),
            ("http://node:49153",      http("node:49153")),
            ("http://[::1]:49153/",    http("[::1]:49153")),
            ("http://node",            http("node:80")),
            ("unix://run/fleet.sock",  Err(())),
            ("https://node:49153",     Ok("https://node:49153".to_owned())),
            ("http://:49153",          Err(())),
            ("http://node:0",          Err(())),
            ("http://node:x",          Err(())),
            ("http://",                Err(())),
            ("http://node/x",          Err(())),
            ("node:49153",             Err(())),
        ];
        for (text, want) in cases {
            let got = text.parse::<Endpoint>().map(|endpoint| endpoint.to_string());
            assert_eq!(got.map_err(drop), want, "{text}");
        }
    }
}
