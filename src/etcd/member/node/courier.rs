//! Brings a single answer to the threads that serve clients, and wakes only one of them.
//!
//! If a thread from outside wakes a task, tokio's worker that takes it wakes a second one in case there is
//! more. It does not for a task that a descriptor has woken, nor for the one that this task wakes.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::FromRawFd as _;
use std::sync::{Arc, Mutex};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::oneshot::Sender;

use super::vigil::Vigil;
use crate::lock;

/// Who waits, and for what.
type Answers<T> = Vec<(Sender<T>, T)>;

/// Seen by those who wait, and by who answers them.
pub(super) struct Courier<T> {
    /// While it runs: what wakes it, and what it is to bring.
    errand: Mutex<Option<(Arc<File>, Answers<T>)>>,
    /// Who keeps it is awake, and takes an answer directly.
    pub(super) vigil: Vigil,
}

impl<T> Courier<T> {
    pub(super) fn new() -> Self {
        Self { errand: Mutex::new(None), vigil: Vigil::new() }
    }

    /// Answers, also if nobody runs [`Courier::run`]. Several answers are work for several threads.
    pub(super) fn send(&self, mut answers: Answers<T>) {
        let mut bell = None;
        if answers.len() == 1
            && !self.vigil.is_kept()
            && let Some((file, waiting)) = &mut *lock(&self.errand)
        {
            waiting.append(&mut answers);
            bell = Some(Arc::clone(file));
        }
        if bell.is_some_and(|bell| (&*bell).write_all(&1_u64.to_ne_bytes()).is_err()) {
            answers = self.take();
        }
        deliver(answers);
    }

    fn take(&self) -> Answers<T> {
        lock(&self.errand).as_mut().map(|(_, waiting)| std::mem::take(waiting)).unwrap_or_default()
    }

    /// Brings answers until the future is dropped.
    pub(super) async fn run(&self) -> io::Result<()> {
        // SAFETY: the call takes numbers only, and nobody else has the new descriptor.
        let file = match unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) } {
            -1 => return Err(io::Error::last_os_error()),
            descriptor => Arc::new(unsafe { File::from_raw_fd(descriptor) }),
        };
        // SAFETY: the file stays open for as long as a clone of it lives.
        let bell = unsafe { AsyncFd::register_with_interest(Arc::clone(&file), Interest::READABLE) }?;
        *lock(&self.errand) = Some((file, Vec::new()));
        let _running = Running(self);
        loop {
            // Each write is an event, so the counter is never read: it has 64 bits.
            bell.readable().await?.clear_ready();
            deliver(self.take());
        }
    }
}

/// Leaves no answer behind.
struct Running<'a, T>(&'a Courier<T>);

impl<T> Drop for Running<'_, T> {
    fn drop(&mut self) {
        let left = lock(&self.0.errand).take();
        deliver(left.map(|(_, waiting)| waiting).unwrap_or_default());
    }
}

/// Answers from the calling thread.
fn deliver<T>(answers: Answers<T>) {
    for (waiter, answer) in answers {
        // It may have given up meanwhile.
        let _ = waiter.send(answer);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn each_answer_arrives_whether_it_runs_or_not() {
        let courier = Courier::new();
        let send = |number| {
            let (waiter, answer) = tokio::sync::oneshot::channel();
            courier.send(vec![(waiter, number)]);
            answer
        };
        assert_eq!(send(0).try_recv(), Ok(0));
        let sends = async {
            for number in 1..100 {
                let answer = send(number);
                assert!(answer.is_empty(), "it is the courier's to bring");
                assert_eq!(tokio::time::timeout(Duration::from_secs(60), answer).await, Ok(Ok(number)));
            }
            [send(100)]
        };
        let [mut last] = tokio::select! {
            biased;
            ended = courier.run() => panic!("{ended:?}"),
            last = sends => last,
        };
        assert_eq!([last.try_recv(), send(101).try_recv()], [Ok(100), Ok(101)]);
    }
}
