//! The requests of one HTTP/2 connection, run by the task that serves it.
//!
//! With a task for each request, every answer wakes the connection, which then
//! writes it to the socket alone. Here all that are ready are answered first, and
//! leave together.
//!
//! Watch events bypass the generated services, so that many fit in one frame.

use std::pin::Pin;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use futures_util::task::AtomicWaker;
use hyper::rt::Executor;

type Request = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Where a connection leaves the requests that it has read; clones are of the same one.
#[derive(Clone, Default)]
pub struct Arrived(Arc<Mutex<Vec<Request>>>);

impl Arrived {
    fn requests(&self) -> MutexGuard<'_, Vec<Request>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Arrived {
    fn execute(&self, request: F) {
        self.requests().push(Box::pin(request));
    }
}

/// How often a connection and its requests are looked at in one turn, if they keep waking each other.
const MOST_ROUNDS: usize = 8;

/// Wakes the task of a connection. Who rings while the task runs is heard in the same turn: tokio would
/// take a task that wakes itself for more work than one thread can do, and wake another one for it.
#[derive(Default)]
struct Bell {
    task: AtomicWaker,
    state: AtomicU8,
}

/// The task sleeps, or is about to.
const QUIET: u8 = 0;
/// The task runs, and looks at the bell before it sleeps.
const HEARD: u8 = 1;
/// Somebody has rung since.
const RUNG: u8 = 2;

impl Bell {
    fn listen(&self) {
        self.state.store(HEARD, Ordering::SeqCst);
    }

    /// Whether somebody has rung since [`Bell::listen`].
    fn has_rung(&self) -> bool {
        self.state.load(Ordering::SeqCst) == RUNG
    }

    /// Has the next one wake the task; `false` if somebody has rung already.
    fn leave(&self) -> bool {
        self.state.compare_exchange(HEARD, QUIET, Ordering::SeqCst, Ordering::SeqCst).is_ok()
    }
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let heard = self.state.compare_exchange(HEARD, RUNG, Ordering::SeqCst, Ordering::SeqCst);
        if heard == Err(QUIET) {
            self.task.wake();
        }
    }
}

/// A connection and its requests as one future, which ends with the connection: nobody
/// waits for what is unanswered then.
pub struct Together<'a, C> {
    /// The connection.
    pub connection: Pin<&'a mut C>,
    arrived: Arrived,
    running: FuturesUnordered<Request>,
    /// Rung for the connection, and for the requests.
    bells: [Arc<Bell>; 2],
    wakers: [Waker; 2],
}

impl<'a, C: Future> Together<'a, C> {
    /// `connection` was made with `arrived` as its executor.
    pub fn new(connection: Pin<&'a mut C>, arrived: Arrived) -> Self {
        let bells: [Arc<Bell>; 2] = Default::default();
        let wakers = bells.clone().map(Waker::from);
        Self { connection, arrived, running: FuturesUnordered::new(), bells, wakers }
    }

    /// Whether a request is under way.
    pub fn has_requests(&self) -> bool {
        !self.running.is_empty()
    }

    /// Runs the requests until none can go on. When each has had a turn they ring, to let others have
    /// theirs; here nobody else is waiting.
    fn run(&mut self) {
        let [_, bell] = &self.bells;
        let mut context = Context::from_waker(&self.wakers[1]);
        for _ in 0..MOST_ROUNDS {
            bell.listen();
            // With HTTP/1 there are never any.
            if self.running.is_empty() {
                return;
            }
            while let Poll::Ready(Some(())) = self.running.poll_next_unpin(&mut context) {}
            if !bell.has_rung() {
                return;
            }
        }
    }
}

impl<C: Future> Future for Together<'_, C> {
    type Output = C::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<C::Output> {
        let this = &mut *self;
        this.bells.iter().for_each(|bell| bell.task.register(context.waker()));
        for _ in 0..MOST_ROUNDS {
            // What is answered here is written below, whoever rings for it.
            this.bells[0].listen();
            this.run();
            this.bells[0].listen();
            let polled = this.connection.as_mut().poll(&mut Context::from_waker(&this.wakers[0]));
            // In any case: a request has its connection's `Arrived`, and would keep itself there.
            this.running.extend(this.arrived.requests().drain(..));
            if polled.is_ready() {
                return polled;
            }
            // What is answered at once is written in the next round.
            this.run();
            if this.bells.iter().all(|bell| bell.leave()) {
                return Poll::Pending;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, poll_fn};
    use std::pin::pin;
    use std::sync::atomic::AtomicUsize;

    use tokio::sync::oneshot;

    use super::*;

    fn poll(future: &mut (impl Future<Output = ()> + Unpin)) -> Poll<()> {
        Pin::new(future).poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn all_that_is_ready_is_answered_before_the_connection_writes() {
        let arrived = Arrived::default();
        let (log, seen) = std::sync::mpsc::channel();
        let request = || {
            let (applied, answer) = oneshot::channel::<()>();
            let log = log.clone();
            arrived.execute(async move {
                if answer.await.is_ok() {
                    let _ = log.send("answer");
                }
            });
            applied
        };
        let requests = [request(), request(), request()];
        let connection = pin!(poll_fn(|_| {
            let _ = log.send("write");
            Poll::Pending
        }));
        let mut together = Together::new(connection, arrived.clone());
        assert!(poll(&mut together).is_pending());
        requests.into_iter().for_each(|applied| applied.send(()).expect("the request waits"));
        assert!(poll(&mut together).is_pending());
        let seen: Vec<&str> = seen.try_iter().collect();
        assert_eq!(seen, ["write", "answer", "answer", "answer", "write"]);
    }

    /// Counts how often it is woken.
    #[derive(Default)]
    struct Counter(AtomicUsize);

    impl Wake for Counter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn an_answer_wakes_the_task_once_and_its_writing_not_again() {
        let (arrived, counter) = (Arrived::default(), Arc::<Counter>::default());
        let (applied, answer) = oneshot::channel::<()>();
        // As a connection does: whoever answers wakes it, for it has to write.
        let to_write = Arc::new(AtomicWaker::new());
        let wakes = Arc::clone(&to_write);
        arrived.execute(async move {
            let _ = answer.await;
            wakes.wake();
        });
        let connection = pin!(poll_fn(|context| {
            to_write.register(context.waker());
            Poll::<()>::Pending
        }));
        let mut together = Together::new(connection, arrived.clone());
        let waker = Waker::from(Arc::clone(&counter));
        let mut poll = || Pin::new(&mut together).poll(&mut Context::from_waker(&waker));
        assert!(poll().is_pending());
        applied.send(()).expect("the request waits");
        assert_eq!(counter.0.load(Ordering::Relaxed), 1);
        assert!(poll().is_pending());
        assert_eq!(counter.0.load(Ordering::Relaxed), 1);
        // Afterwards it is heard again.
        to_write.wake();
        assert_eq!(counter.0.load(Ordering::Relaxed), 2);
    }

    #[test]
    fn nothing_is_left_of_a_connection_that_has_ended() {
        let (arrived, held) = (Arrived::default(), Arc::new(()));
        let connection = pin!(poll_fn(|_| {
            // As hyper's do, the request has the executor.
            let has = (arrived.clone(), Arc::clone(&held));
            arrived.execute(async move {
                let _has = has;
                pending::<()>().await;
            });
            Poll::Ready(())
        }));
        assert!(poll(&mut Together::new(connection, arrived.clone())).is_ready());
        assert_eq!(Arc::strong_count(&held), 1);
    }
}
