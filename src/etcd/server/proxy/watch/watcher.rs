//! One watch of one client.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use proa_etcd_api::etcdserverpb::{ResponseHeader, WatchResponse};
use proa_etcd_member::watch::answer::Answer;
use tokio::sync::mpsc::{self, error::TrySendError};

use super::event::{Written, share};

/// The id of answers that are about the whole stream.
/// Source: etcd's `clientv3.InvalidWatchID`.
pub const NO_WATCH_ID: i64 = -1;

/// An answer, and whether it may be sent in pieces.
pub type Delivery = (Answer, bool);

/// A report on progress that a client has asked for: it is due when all of its watchers have said
/// how far they are.
#[derive(Debug, Default)]
pub struct Report(Mutex<BTreeMap<u64, Option<i64>>>);

impl Report {
    /// Asks these watchers.
    pub fn ask(&self, watchers: impl Iterator<Item = u64>) {
        *self.lock() = watchers.map(|number| (number, None)).collect();
    }

    /// Whether this watcher has not answered yet.
    fn awaits(&self, number: u64) -> bool {
        self.lock().get(&number).is_some_and(Option::is_none)
    }

    /// A watcher that has ended is not waited for; gives the report when it was the last one.
    pub fn forget(&self, number: u64) -> Option<i64> {
        let mut all = self.lock();
        all.remove(&number)?;
        Self::finish(&mut all)
    }

    /// A watcher has everything up to `revision`; gives the report when it was the last one.
    fn note(&self, number: u64, revision: i64) -> Option<i64> {
        let mut all = self.lock();
        *all.get_mut(&number)? = Some(revision);
        Self::finish(&mut all)
    }

    fn finish(all: &mut BTreeMap<u64, Option<i64>>) -> Option<i64> {
        let least = all.values().copied().collect::<Option<Vec<i64>>>()?.into_iter().min()?;
        all.clear();
        Some(least)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<u64, Option<i64>>> {
        // Each change is whole before the lock is let go.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Watcher {
    /// Its number among all watchers of the proxy.
    pub number: u64,
    /// Its id on the client's stream.
    pub watch_id: i64,
    /// What the cluster said of itself when the watch began.
    pub header: ResponseHeader,
    /// The first revision that it was not given.
    pub next: i64,
    /// Kinds of events that it does not want.
    pub unwanted: Vec<i32>,
    /// Whether it wants to hear now and then how far it is.
    pub wants_progress: bool,
    /// Whether it takes an answer in pieces.
    pub takes_fragments: bool,
    /// The client's stream.
    pub queue: mpsc::Sender<Delivery>,
    /// What the client's stream has asked for.
    pub report: Arc<Report>,
}

/// What became of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Taken {
    /// The watcher has it, or did not want it.
    Yes,
    /// There is no room: the client does not read.
    NoRoom,
    /// The client has gone.
    Gone,
}

impl Watcher {
    /// Gives it its share of `events`, which end with revision `last`.
    pub fn give(&mut self, header: ResponseHeader, events: &[Written], last: i64) -> Taken {
        let share = share(events, self.next, &self.unwanted);
        if !share.is_empty() {
            let answer = Answer::events(header, self.watch_id, &share);
            match self.queue.try_send((answer, self.takes_fragments)) {
                Ok(()) => {}
                Err(TrySendError::Full(_)) => return Taken::NoRoom,
                Err(TrySendError::Closed(_)) => return Taken::Gone,
            }
        }
        self.next = self.next.max(last + 1);
        Taken::Yes
    }

    /// It has everything up to the revision of `header`.
    pub fn progress(&self, header: ResponseHeader) {
        // A client resumes after the reported revision, which must not be before its start.
        if header.revision < self.next - 1 {
            return;
        }
        if self.wants_progress {
            self.say(header, WatchResponse::default());
        }
        if let Some(revision) = self.report.note(self.number, header.revision) {
            let answer = WatchResponse { watch_id: NO_WATCH_ID, ..WatchResponse::default() };
            let header = Some(ResponseHeader { revision, ..header });
            // Who does not read has asked in vain, and may ask again.
            let _ = self.queue.try_send((Answer::new(WatchResponse { header, ..answer }), false));
        }
    }

    /// Whether its client waits to hear how far it is.
    pub fn is_asked(&self) -> bool {
        self.report.awaits(self.number)
    }

    fn say(&self, header: ResponseHeader, answer: WatchResponse) {
        let answer = WatchResponse { header: Some(header), watch_id: self.watch_id, ..answer };
        let _ = self.queue.try_send((Answer::new(answer), false));
    }

    /// Its end, for its client; waits for room, for an end must not get lost.
    pub fn end(self, compact_revision: i64, cancel_reason: String) {
        let Self { watch_id, header, queue, .. } = self;
        let end = WatchResponse {
            header: Some(header),
            watch_id,
            canceled: true,
            compact_revision,
            cancel_reason,
            ..WatchResponse::default()
        };
        tokio::spawn(async move { queue.send((Answer::new(end), false)).await });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_due_when_the_last_watcher_has_answered() {
        let report = Report::default();
        assert_eq!(report.note(1, 5), None, "nobody has asked");
        report.ask([1, 2, 3].into_iter());
        assert_eq!((report.note(1, 5), report.note(3, 4)), (None, None));
        assert!(report.awaits(2) && !report.awaits(1));
        assert_eq!(report.forget(2), Some(4));
        assert_eq!(report.note(1, 9), None, "it was told");
    }
}
