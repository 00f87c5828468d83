//! One timer for all the deadlines of an HTTP/1 connection.
//!
//! The library sets a deadline for each request's header, and nearly none of them passes. To start and to
//! end a timer takes a lock that all threads share. So one timer runs on, and is set anew when it rings.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};

/// For one task that waits for one deadline at a time; clones are of the same one.
#[derive(Clone, Default)]
pub struct HeaderTimer(Arc<Mutex<Option<Pin<Box<tokio::time::Sleep>>>>>);

struct Until {
    timer: HeaderTimer,
    deadline: tokio::time::Instant,
}

impl Timer for HeaderTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        Box::pin(Until { timer: self.clone(), deadline: deadline.into() })
    }
}

impl Sleep for Until {}

impl Future for Until {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut timer = self.timer.0.lock().unwrap_or_else(PoisonError::into_inner);
        let timer = timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(self.deadline)));
        if timer.deadline() < self.deadline {
            ready!(timer.as_mut().poll(context));
        }
        if timer.deadline() != self.deadline {
            timer.as_mut().reset(self.deadline);
        }
        timer.as_mut().poll(context)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn each_deadline_holds_whichever_was_given_up_before() {
        const SOON: Duration = Duration::from_millis(40);
        for given_up in [SOON / 2, SOON, Duration::from_secs(3600)] {
            let (timer, begun) = (HeaderTimer::default(), Instant::now());
            let _ = timer.sleep_until(begun + given_up).now_or_never();
            let rings = tokio::time::timeout(Duration::from_secs(60), timer.sleep_until(begun + SOON));
            assert!(rings.await.is_ok(), "after one of {given_up:?}");
            assert!((SOON..Duration::from_secs(60)).contains(&begun.elapsed()), "after one of {given_up:?}");
        }
    }
}
