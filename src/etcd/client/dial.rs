//! How a gRPC channel reaches a member.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hyper_util::rt::TokioIo;
use proa_etcd_api::url::Url;
use proa_transport::tls::{ClientTls, Stream};
use proa_transport::{Socket, reach};
use tokio::time::timeout;
use tonic::codegen::Service;
use tonic::codegen::http::Uri;

use crate::backoff::Backoff;

/// Dials a member and, with TLS, shakes hands with it.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub(crate) url: Url,
    pub(crate) tls: Option<ClientTls>,
    /// How long both may take. The channel's own limit would not say that nothing was sent.
    pub(crate) patience: Duration,
    pub(crate) backoff: Arc<Mutex<Backoff>>,
}

impl Service<Uri> for Dialer {
    type Response = TokioIo<Stream<Socket>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let Self { url, tls, patience, backoff } = self.clone();
        Box::pin(async move {
            let backoff = || backoff.lock().unwrap_or_else(PoisonError::into_inner);
            let patience = backoff().permit(Instant::now(), patience)?;
            let result = timeout(patience, reach(&url, tls.as_ref())).await.unwrap_or_else(|_| {
                let text = format!("connection timed out after {} ms", patience.as_millis());
                Err(io::Error::new(io::ErrorKind::TimedOut, text))
            });
            let [random] = proa_base::random::random().unwrap_or_default();
            backoff().record(Instant::now(), result.as_ref().err(), random);
            result.map(TokioIo::new)
        })
    }
}
