//! The `grpc-timeout` header: a call that outlasts it ends with `DEADLINE_EXCEEDED`.
//!
//! Source: gRPC over HTTP2, "Timeout".

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, Response};
use hyper::body::Frame;
use tokio::time::{Instant, Sleep, sleep_until, timeout_at};
use tonic::Status;
use tonic::body::Body;

use crate::ending::last_frame;

/// The header that carries a call's timeout.
pub(crate) const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
/// Most digits of a timeout.
const MAX_DIGITS: usize = 8;

/// The time at which a call is cancelled.
#[derive(Clone, Copy)]
pub(crate) struct Deadline(Instant);

impl Deadline {
    /// The deadline of a request that arrives now; `None` if it has no timeout.
    ///
    /// # Errors
    /// `INTERNAL` for a malformed header, as in etcd.
    pub(crate) fn of(headers: &HeaderMap) -> Result<Option<Self>, Status> {
        let Some(value) = headers.get(GRPC_TIMEOUT) else { return Ok(None) };
        let timeout = parse_timeout(value.as_bytes()).ok_or_else(|| {
            Status::internal(format!(
                "malformed grpc-timeout {value:?}: expected 1 to {MAX_DIGITS} digits and a unit (H, M, S, m, u or n)"
            ))
        })?;
        Ok(Instant::now().checked_add(timeout).map(Self))
    }

    /// Runs a unary call until the deadline. A write that was already proposed may still be applied.
    pub(crate) async fn enforce(self, call: impl Future<Output = Response<Body>>) -> Response<Body> {
        // Timers have a resolution of 1 ms, in which a whole write may complete.
        if !self.has_passed()
            && let Ok(response) = timeout_at(self.0, call).await
            && !self.has_passed()
        {
            return response;
        }
        exceeded().into_http()
    }

    /// As [`Deadline::enforce`], and also ends the stream of responses at the deadline.
    pub(crate) async fn enforce_on_stream(
        self,
        call: impl Future<Output = Response<Body>>,
    ) -> Response<Body> {
        let response = self.enforce(call).await;
        // An error has its status in the headers, and nothing may follow them.
        if response.headers().contains_key(Status::GRPC_STATUS) {
            return response;
        }
        let timer = Box::pin(sleep_until(self.0));
        response.map(|body| Body::new(UntilDeadline { body: Some(body), timer }))
    }

    fn has_passed(self) -> bool {
        Instant::now() >= self.0
    }
}

/// Source: Go's `context.DeadlineExceeded`, whose text etcd's clients get.
fn exceeded() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

fn parse_timeout(value: &[u8]) -> Option<Duration> {
    let (unit, digits) = value.split_last()?;
    if !(1..=MAX_DIGITS).contains(&digits.len()) || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let count = digits.iter().fold(0, |count, digit| count * 10 + u64::from(digit - b'0'));
    match unit {
        b'H' => Some(Duration::from_secs(count * 3600)),
        b'M' => Some(Duration::from_secs(count * 60)),
        b'S' => Some(Duration::from_secs(count)),
        b'm' => Some(Duration::from_millis(count)),
        b'u' => Some(Duration::from_micros(count)),
        b'n' => Some(Duration::from_nanos(count)),
        _ => None,
    }
}

/// A response stream that ends with `DEADLINE_EXCEEDED` when its timer fires.
struct UntilDeadline {
    /// `None` after the timer has fired.
    body: Option<Body>,
    timer: Pin<Box<Sleep>>,
}

impl hyper::body::Body for UntilDeadline {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        let Some(body) = &mut this.body else { return Poll::Ready(None) };
        if this.timer.as_mut().poll(context).is_pending() {
            return Pin::new(body).poll_frame(context);
        }
        this.body = None;
        Poll::Ready(Some(last_frame(&exceeded())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_up_to_eight_digits_and_a_unit() {
        #[rustfmt::skip]
        let cases = [
            ("2H",         Some(Duration::from_secs(7200))),
            ("2M",         Some(Duration::from_secs(120))),
            ("02S",        Some(Duration::from_secs(2))),
            ("250m",       Some(Duration::from_millis(250))),
            ("99999999u",  Some(Duration::from_micros(99_999_999))),
            ("0n",         Some(Duration::ZERO)),
            ("100000000u", None),
            ("",           None),
            ("S",          None),
            ("5",          None),
            ("5s",         None),
            ("+5S",        None),
            ("-5S",        None),
            ("1.5S",       None),
        ];
        for (text, want) in cases {
            assert_eq!(parse_timeout(text.as_bytes()), want, "{text:?}");
        }
    }
}
