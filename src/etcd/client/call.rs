//! One request: which endpoint, how long, and whether to try the next one.

use std::future::Future;
use std::sync::Arc;

use proa_transport::tls::ClientTls;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::{error::Error, login::Login, route::Route, timeouts::Timeouts};

/// Whether a request may be carried out twice.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repeat {
    /// It changes nothing, or the same thing again.
    Safe,
    /// Only when no member has seen the first one.
    IfUnsent,
}

/// What all clones of a client share.
pub(crate) struct Caller {
    pub(crate) members: Arc<Route>,
    pub(crate) timeouts: Timeouts,
    pub(crate) login: Option<Login>,
}

impl Caller {
    pub(crate) fn new(
        endpoints: &[String],
        timeouts: Timeouts,
        tls: Option<&ClientTls>,
    ) -> Result<Arc<Self>, Error> {
        let members = Route::new(endpoints, timeouts, tls)?;
        Ok(Arc::new(Self { members, timeouts, login: None }))
    }

    /// Asks the endpoints in turn, each at most once, until one answers. One
    /// that refuses the token is asked again with a new one, once.
    pub(crate) async fn call<Q, A, F, Fut>(&self, repeat: Repeat, request: Q, send: F) -> Result<A, Error>
    where
        Q: Clone,
        F: Fn(Channel, Request<Q>) -> Fut,
        Fut: Future<Output = Result<Response<A>, Status>>,
    {
        let mut tries_left = self.members.count();
        let (mut may_log_in, mut may_reconnect) = (true, true);
        loop {
            let (number, channel) = self.members.current();
            let answer = match self.signed(&channel, request.clone()).await {
                Ok(request) => self.timeouts.ask_once(send(channel, request)).await,
                Err(error) => Err(error.before_the_request()),
            };
            if let Err(error) = &answer
                && may_log_in
                && self.is_token_void(error)
            {
                may_log_in = false;
                continue;
            }
            let Err(error @ Error::Unavailable { .. }) = answer else {
                self.members.answered();
                return answer;
            };
            self.members.leave(number);
            // A member closes idle connections, and all of them when its key changes. That costs no attempt.
            let was_closed = matches!(error, Error::Unavailable { closed: true, .. });
            if was_closed && std::mem::take(&mut may_reconnect) {
                continue;
            }
            tries_left -= 1;
            let may_repeat = repeat == Repeat::Safe || error.is_without_effect();
            if tries_left == 0 || !may_repeat {
                return Err(error);
            }
        }
    }

    /// A request that says who sends it. Logs in first when that is due.
    ///
    /// # Errors
    /// Of logging in.
    pub(crate) async fn signed<Q>(&self, channel: &Channel, message: Q) -> Result<Request<Q>, Error> {
        let mut request = Request::new(message);
        if let Some(login) = &self.login {
            login.sign(&mut request, channel, self.timeouts).await?;
        }
        Ok(request)
    }

    /// Whether a request that ended so may be sent once more with a new token;
    /// the old one is forgotten.
    pub(crate) fn is_token_void(&self, error: &Error) -> bool {
        self.login.as_ref().is_some_and(|login| login.is_token_void(error))
    }
}
