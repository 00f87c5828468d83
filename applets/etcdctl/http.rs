//! One HTTP/1 request, for what etcd does not offer by gRPC.

use std::time::Duration;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::{HeaderMap, Method, Request, StatusCode, header};
use proa_etcd_client::api::url::{self, Address};
use proa_transport::tls::{ClientTls, TlsFiles};
use proa_transport::web::{Line, Proxies, Target, Unreached};

/// More than a whole v2 tree in one answer: a guard against a peer that never ends.
const MAX_BODY_BYTES: usize = 1 << 30;

/// What is asked.
#[derive(Clone, Debug)]
pub struct Ask {
    /// The URL of a member; one of `http` and `https` may have no port.
    pub base: String,
    /// Path and query.
    pub path: String,
    /// GET, PUT, POST or DELETE.
    pub method: Method,
    /// The body and its type; none for GET and DELETE.
    pub body: Option<(&'static str, String)>,
    /// `USER:PASSWORD`.
    pub user: Option<String>,
    /// What `https` is spoken with.
    pub tls: TlsFiles,
    /// The ways out: etcd's v2 client takes those of the environment, its v3 client none.
    pub proxies: Proxies,
}

impl Ask {
    /// A plain read.
    pub fn get(base: &str, path: &str) -> Self {
        let (base, path) = (base.to_owned(), path.to_owned());
        Self {
            base,
            path,
            method: Method::GET,
            body: None,
            user: None,
            tls: TlsFiles::default(),
            proxies: Proxies::default(),
        }
    }
}

/// What was answered.
#[derive(Debug)]
pub struct Answer {
    /// The HTTP status.
    pub status: StatusCode,
    /// Its headers.
    pub headers: HeaderMap,
    /// Its body, whole.
    pub body: Bytes,
}

/// Why there was no answer.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No URL of a member, and what would be one.
    #[error("bad endpoint {0:?}: {1}")]
    BadUrl(String, String),
    /// Nobody listens: nothing was asked.
    #[error("dial {} {at}: connect: {why}", at.network())]
    Connect {
        /// Who was dialed.
        at: Address,
        /// The system's word.
        why: String,
    },
    /// Whoever is there is not to be asked, or does not speak TLS.
    #[error("{0}")]
    Handshake(String),
    /// The answer did not come in time.
    #[error("client: endpoint {0} exceeded header timeout")]
    Late(String),
    /// The conversation broke off.
    #[error("{0}")]
    Broken(String),
}

impl Error {
    /// Whether the request is known to have had no effect.
    pub fn is_unsent(&self) -> bool {
        matches!(self, Self::BadUrl(..) | Self::Connect { .. } | Self::Handshake(_))
    }
}

/// Asks and waits at most `timeout`.
pub async fn ask(ask: &Ask, timeout: Duration) -> Result<Answer, Error> {
    match tokio::time::timeout(timeout, ask_patiently(ask)).await {
        Ok(answer) => answer,
        Err(_) => Err(Error::Late(ask.base.clone())),
    }
}

/// Asks and waits for as long as it takes, as one who watches does.
pub async fn ask_patiently(ask: &Ask) -> Result<Answer, Error> {
    let base = ask.base.trim_end_matches('/');
    let url = match Target::parse(base) {
        Ok(target) if target.is_bare() => target.url,
        // What would be right is told by who reads the URLs of members.
        Ok(_) | Err(_) => url::parse(base).map_err(|right| Error::BadUrl(ask.base.clone(), right))?,
    };
    let broken = |error: hyper::Error| Error::Broken(error.to_string());
    let tls = if url.encrypted || ask.tls.pass.is_some() { Some(tls(ask)?) } else { None };
    let line = Line::open(&url, tls.as_ref(), &ask.proxies).await.map_err(|error| match error {
        Unreached::Dial(error) => Error::Connect { at: url.address.clone(), why: reason(&error) },
        Unreached::Shake(error) => Error::Handshake(error.to_string()),
    })?;
    let mut talk = line.talk(&http1::Builder::new()).await.map_err(broken)?;
    let answer = talk.ask(request(ask, &url.address)?).await.map_err(broken)?;
    let (head, body) = answer.into_parts();
    let body = Limited::new(body, MAX_BODY_BYTES)
        .collect()
        .await
        .map_err(|error| Error::Broken(error.to_string()))?;
    Ok(Answer { status: head.status, headers: head.headers, body: body.to_bytes() })
}

fn tls(ask: &Ask) -> Result<ClientTls, Error> {
    let files = TlsFiles { protocols: vec![b"http/1.1".to_vec()], ..ask.tls.clone() };
    ClientTls::new(files).map_err(|error| {
        let source = std::error::Error::source(&error).map(|source| format!(": {source}"));
        Error::Handshake(format!("{error}{}", source.unwrap_or_default()))
    })
}

fn reason(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        std::io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        _ => error.to_string(),
    }
}

fn request(ask: &Ask, at: &Address) -> Result<Request<Full<Bytes>>, Error> {
    let mut request =
        Request::builder().method(ask.method.clone()).uri(&ask.path).header(header::HOST, at.authority());
    if let Some(user) = &ask.user {
        let token = super::json::base64(user.as_bytes());
        request =
            request.header(header::AUTHORIZATION, format!("Basic {}", token.as_str().unwrap_or_default()));
    }
    let body = match &ask.body {
        None => Bytes::new(),
        Some((kind, body)) => {
            request = request.header(header::CONTENT_TYPE, *kind);
            Bytes::from(body.clone())
        }
    };
    request.body(Full::new(body)).map_err(|error| Error::Broken(error.to_string()))
}
