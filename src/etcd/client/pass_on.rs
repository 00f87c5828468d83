//! Requests of others, passed on as they came: for a proxy.

use std::time::{Duration, Instant};

use http_body_util::Full;
use prost::bytes::Bytes;
use tonic::body::Body;
use tonic::codegen::{Service as _, http};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Code, Status};

use crate::error::{Error, classify};
use crate::login::Login;
use crate::route::{Route, Spot};
use crate::{Arc, Caller, Client};

/// Whoever gives up sooner may have changed its mind. Clients of etcd wait for five seconds.
const GIVEN_UP_AFTER: Duration = Duration::from_secs(2);

fn is_unavailable(answer: &http::Response<Body>) -> bool {
    let status = Status::from_header_map(answer.headers());
    status.is_some_and(|status| status.code() == Code::Unavailable)
}

/// A member that is asked. One that lets its client wait until that gives up is left: it may be cut
/// off from the others, and would let the next one wait as long.
struct Asked<'a> {
    members: &'a Arc<Route>,
    spot: Spot,
    since: Instant,
    is_answered: bool,
}

impl Drop for Asked<'_> {
    fn drop(&mut self) {
        if !self.is_answered && self.since.elapsed() >= GIVEN_UP_AFTER {
            self.members.leave(self.spot.clone());
        }
    }
}

impl Client {
    /// The same connections, for somebody who has logged in: the token is shown as it is, and
    /// never replaced by another.
    #[must_use]
    pub fn with_token(&self, token: MetadataValue<Ascii>) -> Self {
        let Caller { members, timeouts, .. } = &*self.caller;
        let login = Some(Login::with_token(token));
        Self { caller: Arc::new(Caller { members: Arc::clone(members), timeouts: *timeouts, login }) }
    }

    /// Passes a gRPC request on, whose body is there as a whole, and gives the answer as it comes.
    /// It has no deadline but that of whoever asks, who drops it then. If a member cannot be
    /// reached the next one is asked; if one is lost or has no leader, only for what `changes_nothing`.
    ///
    /// # Errors
    /// [`Error::Unavailable`]; a refusal is an answer.
    pub async fn pass_on(
        &self,
        request: &http::Request<Bytes>,
        changes_nothing: bool,
    ) -> Result<http::Response<Body>, Error> {
        let members = &self.caller.members;
        let mut tries_left = members.count();
        loop {
            let (spot, mut channel) = members.current();
            let copy = request.clone().map(|bytes| Body::new(Full::new(bytes)));
            let sent = async {
                std::future::poll_fn(|context| channel.poll_ready(context)).await?;
                channel.call(copy).await
            };
            let mut asked = Asked { members, spot: spot.clone(), since: Instant::now(), is_answered: false };
            let answer = sent.await;
            asked.is_answered = true;
            drop(asked);
            let error = match answer {
                Ok(answer) if !is_unavailable(&answer) => {
                    members.answered();
                    return Ok(answer);
                }
                // It has no leader, or ends: another member may know more, next time at least.
                Ok(answer) => {
                    members.leave(spot);
                    tries_left -= 1;
                    if tries_left == 0 || !changes_nothing {
                        return Ok(answer);
                    }
                    continue;
                }
                Err(error) => classify(Status::from_error(error.into())),
            };
            members.leave(spot);
            tries_left -= 1;
            if tries_left == 0 || !(changes_nothing || error.is_without_effect()) {
                return Err(error);
            }
        }
    }
}
