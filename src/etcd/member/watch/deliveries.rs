//! What a stream is given, and when it is woken for that.
//!
//! A connection has many streams. If each were woken as soon as it got an event, the
//! connection would write nearly every event to its socket alone. So whoever gives to many
//! (`Gathering`) wakes them when all have got theirs.

use std::cell::RefCell;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use futures_util::Stream;
use futures_util::task::AtomicWaker;
use tokio::sync::mpsc;

use super::hub::Delivery;

thread_local! {
    /// Whom this thread is to wake later; nothing while it does not gather.
    static LATER: RefCell<Option<Vec<Arc<Bell>>>> = const { RefCell::new(None) };
}

/// While this exists, what is given on this thread wakes nobody. Dropping it wakes them all.
pub(super) struct Gathering(());

impl Gathering {
    pub(super) fn begin() -> Self {
        LATER.set(Some(Vec::new()));
        Self(())
    }
}

impl Drop for Gathering {
    fn drop(&mut self) {
        LATER.take().into_iter().flatten().for_each(|bell| bell.0.wake());
    }
}

/// Wake-ups that outlast a [`Gathering`].
#[derive(Default)]
pub(super) struct Postponed(Vec<Arc<Bell>>);

impl Postponed {
    /// Runs `send`, and keeps the wake-ups that it causes.
    pub(super) fn collect(&mut self, send: impl FnOnce()) {
        let outer = LATER.replace(Some(std::mem::take(&mut self.0)));
        send();
        self.0 = LATER.replace(outer).unwrap_or_default();
    }

    pub(super) fn wake(&mut self) {
        self.0.drain(..).for_each(|bell| bell.0.wake());
    }
}

/// Wakes the task of a stream, now or later.
#[derive(Default)]
struct Bell(AtomicWaker);

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        let now = LATER.with_borrow_mut(|later| match later {
            Some(later) => {
                later.push(self);
                None
            }
            None => Some(self),
        });
        if let Some(bell) = now {
            bell.0.wake();
        }
    }
}

/// The receiving end of a stream's queue.
pub struct Deliveries {
    queue: mpsc::Receiver<Delivery>,
    bell: Arc<Bell>,
    waker: Waker,
}

impl From<mpsc::Receiver<Delivery>> for Deliveries {
    fn from(queue: mpsc::Receiver<Delivery>) -> Self {
        let bell = Arc::<Bell>::default();
        let waker = Arc::clone(&bell).into();
        Self { queue, bell, waker }
    }
}

impl Stream for Deliveries {
    type Item = Delivery;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Delivery>> {
        let this = &mut *self;
        this.bell.0.register(context.waker());
        this.queue.poll_recv(&mut Context::from_waker(&this.waker))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use proa_etcd_api::etcdserverpb::WatchResponse;

    use super::super::answer::Answer;
    use super::*;

    /// Counts how often it is woken.
    #[derive(Default)]
    struct Counter(AtomicUsize);

    impl Wake for Counter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn who_gives_to_many_wakes_them_at_the_end() {
        let counter = Arc::<Counter>::default();
        let waker = Waker::from(Arc::clone(&counter));
        let woken = || counter.0.load(Ordering::Relaxed);
        let delivery = || Delivery {
            answer: Answer::new(WatchResponse::default()),
            fragment_bytes: None,
            watcher: None,
        };
        let (queues, mut streams): (Vec<_>, Vec<_>) = (0..3)
            .map(|_| {
                let (queue, deliveries) = mpsc::channel(4);
                (queue, Deliveries::from(deliveries))
            })
            .unzip();
        let mut poll = |at: usize| Pin::new(&mut streams[at]).poll_next(&mut Context::from_waker(&waker));
        assert!((0..3).all(|at| poll(at).is_pending()));

        let gathering = Gathering::begin();
        queues.iter().for_each(|queue| queue.try_send(delivery()).expect("an empty queue"));
        assert_eq!(woken(), 0);
        drop(gathering);
        assert_eq!(woken(), 3);

        assert!((0..3).all(|at| poll(at).is_ready() && poll(at).is_pending()));
        queues[1].try_send(delivery()).expect("an empty queue");
        assert_eq!(woken(), 4, "who gives to one wakes it at once");

        let (gathering, mut postponed) = (Gathering::begin(), Postponed::default());
        postponed.collect(|| queues[0].try_send(delivery()).expect("an empty queue"));
        queues[2].try_send(delivery()).expect("an empty queue");
        drop(gathering);
        assert_eq!(woken(), 5);
        postponed.wake();
        assert_eq!(woken(), 6);
    }
}
