//! One HTTP request to somebody else's server, and its answer.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, StatusCode, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1;
use proa_transport::tls::{ClientTls, TlsFiles};
use proa_transport::web::{Line, Proxies, Target};
use tokio::time::timeout;

/// Longest time for a request and its answer.
const PATIENCE: Duration = Duration::from_secs(5);
/// Largest answer: a discovery service's list of nine members takes a few KiB.
const MAX_ANSWER_BYTES: usize = 1 << 20;

/// An answer.
#[derive(Debug)]
pub struct Answer {
    /// Its status.
    pub status: StatusCode,
    /// Its body.
    pub body: Bytes,
}

/// Asks once, if there is a `proxy` (`http://HOST:PORT`) through it, else by those of the
/// environment. An `https` URL
/// must have a certificate that the system trusts.
///
/// # Errors
/// A URL that is none, and whatever goes wrong on the way.
pub async fn fetch(
    method: Method,
    url: &str,
    form: Option<String>,
    proxy: Option<&str>,
) -> io::Result<Answer> {
    let late = |_| {
        io::Error::new(io::ErrorKind::TimedOut, format!("request timed out after {} s", PATIENCE.as_secs()))
    };
    timeout(PATIENCE, ask(method, url, form, proxy)).await.map_err(late)?
}

async fn ask(method: Method, url: &str, form: Option<String>, proxy: Option<&str>) -> io::Result<Answer> {
    let bad = |error| io::Error::new(io::ErrorKind::InvalidInput, error);
    let Target { url, path } = Target::parse(url).map_err(bad)?;
    let proxies = match proxy {
        None => Proxies::of_environment(),
        Some(proxy) => Proxies::only("discovery-proxy", proxy).map_err(io::Error::other)?,
    };
    let files = TlsFiles { protocols: vec![b"http/1.1".to_vec()], ..TlsFiles::default() };
    let tls = if url.encrypted { Some(ClientTls::new(files).map_err(io::Error::other)?) } else { None };
    let line = Line::open(&url, tls.as_ref(), &proxies).await?;
    let mut request =
        Request::builder().method(method).uri(path).header(header::HOST, url.address.authority());
    if form.is_some() {
        request = request.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
    }
    let request = request.body(Full::<Bytes>::from(form.unwrap_or_default())).map_err(io::Error::other)?;
    let mut talk = line.talk(&http1::Builder::new()).await.map_err(io::Error::other)?;
    let (head, body) = talk.ask(request).await.map_err(io::Error::other)?.into_parts();
    let body = Limited::new(body, MAX_ANSWER_BYTES).collect().await.map_err(io::Error::other)?;
    Ok(Answer { status: head.status, body: body.to_bytes() })
}
