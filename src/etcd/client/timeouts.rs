//! How long a client waits, for a connection and for an answer.

use std::future::Future;
use std::time::Duration;

use tonic::{Response, Status};

use crate::error::{Error, classify};

/// How long a client waits.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// For the TCP connection to one endpoint.
    pub connect: Duration,
    /// For the answer of one endpoint to one request.
    pub request: Duration,
}

impl Default for Timeouts {
    /// Two and five seconds: the usual ones of etcd's own clients, so that a
    /// leader election (about 1.3 s) ends inside one request.
    fn default() -> Self {
        Self { connect: Duration::from_secs(2), request: Duration::from_secs(5) }
    }
}

impl Timeouts {
    /// One attempt with its deadline.
    pub(crate) async fn ask_once<A>(
        &self,
        sending: impl Future<Output = Result<Response<A>, Status>>,
    ) -> Result<A, Error> {
        match tokio::time::timeout(self.request, sending).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(classify(status)),
            Err(_) => Err(Error::Unavailable {
                text: format!("request timed out after {} ms", self.request.as_millis()),
                sent: true,
                closed: false,
            }),
        }
    }
}
