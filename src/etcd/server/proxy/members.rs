//! Pages of the members, for who looks after them through the proxy.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::client::conn::http1;
use proa_etcd_api::url;
use proa_transport::tls::ClientTls;
use proa_transport::web::{Line, Proxies};
use tokio::time::timeout;

/// Longest time for one member's page.
const PATIENCE: Duration = Duration::from_secs(5);
/// Largest page: metrics of a member take some 100 KB.
const MAX_PAGE_BYTES: usize = 16 << 20;

/// Where members serve HTTP, and how they are dialed.
#[derive(Clone)]
pub struct Members {
    urls: Arc<Vec<String>>,
    tls: Option<ClientTls>,
    /// The one that answered last.
    current: Arc<AtomicUsize>,
}

impl Members {
    /// The members at `urls`, with `tls` for HTTP where it is spoken.
    pub fn new(urls: Vec<String>, tls: Option<ClientTls>) -> Self {
        Self { urls: Arc::new(urls), tls, current: Arc::default() }
    }

    /// The page of the first member that is well, else what another says, and its status.
    ///
    /// # Errors
    /// No member answers; the last one's reason.
    pub async fn page(&self, path: &str) -> io::Result<(StatusCode, Bytes)> {
        let first = self.current.load(Ordering::Relaxed);
        let mut last = Err(io::Error::other("no members are available"));
        for number in (first..first + self.urls.len()).map(|number| number % self.urls.len()) {
            let late = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "no response"));
            let page = timeout(PATIENCE, self.ask(&self.urls[number], path)).await.unwrap_or_else(late);
            let is_good = matches!(page, Ok((StatusCode::OK, _)));
            if is_good {
                self.current.store(number, Ordering::Relaxed);
            }
            // What a member says that is not well is more than that another is not there.
            if page.is_ok() || last.is_err() {
                last = page;
            }
            if is_good {
                break;
            }
        }
        last
    }

    async fn ask(&self, url: &str, path: &str) -> io::Result<(StatusCode, Bytes)> {
        let url = url::parse(url).map_err(io::Error::other)?;
        let request = Request::get(path).header(header::HOST, url.address.authority());
        let request = request.body(Empty::<Bytes>::new()).map_err(io::Error::other)?;
        // Members are asked directly, as by their gRPC clients.
        let line = Line::open(&url, self.tls.as_ref(), &Proxies::default()).await?;
        let mut talk = line.talk(&http1::Builder::new()).await.map_err(io::Error::other)?;
        let (head, body) = talk.ask(request).await.map_err(io::Error::other)?.into_parts();
        let body = Limited::new(body, MAX_PAGE_BYTES).collect().await.map_err(io::Error::other)?;
        Ok((head.status, body.to_bytes()))
    }
}

/// Whether a member says that a majority agrees with it.
pub async fn is_led(members: &Members) -> bool {
    matches!(members.page("/health").await, Ok((StatusCode::OK, _)))
}
