//! Every watcher of this member, and who feeds it.
//!
//! A watcher is either *synced*: the distributor hands it each revision as it
//! is applied; or *behind*: a task of its own reads history from the disk until
//! it has caught up. A watcher whose queue is full becomes behind, so a slow
//! reader costs nobody else anything and still misses nothing. The hand-over is
//! under one lock: all revisions up to `distributed` were given to synced
//! watchers, and a watcher joins them only when it needs nothing older. For
//! revisions that none of them wants the distributor is not woken.

mod catch_up;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use proa_etcd_api::etcdserverpb::{ResponseHeader, WatchResponse};
use proa_etcd_api::mvccpb::Event;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::time::{Instant, sleep_until};

use self::catch_up::catch_up;
use super::answer::{Answer, encode_event};
use super::batches::{self, BATCH_BYTES, revision_of};
use super::deliveries::{Gathering, Postponed};
use super::groups::{Groups, Interest};
use super::{past::Past, quiet::QuietSpans};
use crate::lock;

/// Revisions between the applying thread and the distributor. When it is full
/// everybody catches up from the disk.
const SINK_REVISIONS: usize = 4096;
/// Watchers that read history at the same time. The others wait, and then skip what those have found empty.
const READERS: usize = 4;

/// What a stream gets for one of its watchers.
#[derive(Debug)]
pub struct Delivery {
    /// The answer, whole.
    pub answer: Answer,
    /// Cut it into pieces of about this many bytes.
    pub fragment_bytes: Option<usize>,
    /// Whose events these are; `None` for what says nothing about keys.
    pub watcher: Option<WatcherId>,
}

/// Where one watcher's deliveries go.
#[derive(Clone, Debug)]
pub struct Outlet {
    /// The stream's queue, shared by its watchers.
    pub queue: mpsc::Sender<Delivery>,
    /// The watcher's number on that stream.
    pub watch_id: i64,
    /// As [`Delivery::fragment_bytes`].
    pub fragment_bytes: Option<usize>,
}

/// A watcher's number on this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatcherId(u64);

struct Watcher {
    interest: Interest,
    outlet: Outlet,
    /// The first revision that it has not got.
    next: i64,
    synced: bool,
}

struct State {
    /// Synced watchers have everything up to this revision.
    distributed: i64,
    last_id: u64,
    watchers: BTreeMap<WatcherId, Watcher>,
    /// The synced ones.
    groups: Groups<WatcherId>,
    /// How many want to know what was there before, for [`Sink::wants_previous`].
    wanting_previous: Arc<AtomicUsize>,
}

/// See the module.
pub struct Hub {
    past: Arc<dyn Past>,
    state: Arc<Mutex<State>>,
    /// The turns of the watchers that are behind.
    readers: Semaphore,
    quiet: Mutex<QuietSpans>,
}

/// The events of one or more revisions, and whether they tell what was there before.
type Announced = (Arc<Vec<Event>>, bool);

/// The end of the hub that the applying thread holds: never blocks.
pub struct Sink {
    revisions: mpsc::Sender<Announced>,
    latest: Arc<AtomicI64>,
    overflow: Arc<Notify>,
    wanting_previous: Arc<AtomicUsize>,
    state: Arc<Mutex<State>>,
}

impl Sink {
    /// Whether there are watchers of what was there before. One that comes after this
    /// was asked reads from the disk what the events do not tell.
    pub fn wants_previous(&self) -> bool {
        self.wanting_previous.load(Ordering::Relaxed) > 0
    }

    /// Announces applied events, in order of revision, and whether they tell what was
    /// there before.
    pub fn announce(&self, events: Arc<Vec<Event>>, with_previous: bool) {
        let Some(last) = events.last() else { return };
        self.latest.store(revision_of(last), Ordering::Release);
        if self.state.try_lock().is_ok_and(|mut state| state.pass_over(&events)) {
            return;
        }
        if self.revisions.try_send((events, with_previous)).is_err() {
            self.overflow.notify_one();
        }
    }

    /// Announces that a snapshot has replaced the state, which is now at
    /// `revision`: what it skipped is to be read from the disk.
    pub fn replaced(&self, revision: i64) {
        self.latest.store(revision, Ordering::Release);
        self.overflow.notify_one();
    }
}

/// The distributor's end of a [`Sink`].
pub struct Source {
    revisions: mpsc::Receiver<Announced>,
    latest: Arc<AtomicI64>,
    overflow: Arc<Notify>,
    state: Arc<Mutex<State>>,
}

/// Both ends of the way from the applying thread to the hub.
pub fn channel() -> (Sink, Source) {
    let (sender, receiver) = mpsc::channel(SINK_REVISIONS);
    let wanting_previous = Arc::default();
    let state = State {
        // No revision follows this one: until the hub starts, all of them wait for it.
        distributed: i64::MIN,
        last_id: 0,
        watchers: BTreeMap::new(),
        groups: Groups::default(),
        wanting_previous: Arc::clone(&wanting_previous),
    };
    let state = Arc::new(Mutex::new(state));
    let source = Source { revisions: receiver, latest: Arc::default(), overflow: Arc::default(), state };
    let sink = Sink {
        revisions: sender,
        latest: Arc::clone(&source.latest),
        overflow: Arc::clone(&source.overflow),
        wanting_previous,
        state: Arc::clone(&source.state),
    };
    (sink, source)
}

impl Hub {
    /// A hub whose distributor runs until the [`Sink`] is dropped.
    ///
    /// The sink must be connected already, so that nothing falls between it
    /// and `past`.
    pub fn start(past: Arc<dyn Past>, source: Source) -> Arc<Self> {
        let distributed = past.head().revision;
        lock(&source.state).distributed = distributed;
        let (readers, quiet) = (Semaphore::new(READERS), Mutex::default());
        let hub = Arc::new(Self { past, state: Arc::clone(&source.state), readers, quiet });
        tokio::spawn(distribute(Arc::clone(&hub), source));
        hub
    }

    /// The header of an answer at `revision`.
    pub fn header(&self, revision: i64) -> ResponseHeader {
        self.past.header(revision)
    }

    /// The newest revision that a watcher may have seen.
    pub fn revision(&self) -> i64 {
        self.past.head().revision.max(self.state().distributed)
    }

    /// Adds a watcher from revision `from` on; 0 means from now on. A negative
    /// one is compacted, or the beginning, as in etcd.
    /// It gets nothing before [`Hub::release`].
    pub fn add(&self, interest: Interest, from: i64, outlet: Outlet) -> WatcherId {
        let readable = self.past.head().revision;
        let mut state = self.state();
        state.wanting_previous.fetch_add(usize::from(interest.prev_kv), Ordering::Relaxed);
        state.last_id += 1;
        let id = WatcherId(state.last_id);
        let next = if from == 0 { readable.max(state.distributed) + 1 } else { from };
        state.watchers.insert(id, Watcher { interest, outlet, next, synced: false });
        id
    }

    /// Starts the deliveries of a watcher that was added.
    pub fn release(self: &Arc<Self>, id: WatcherId) {
        if !self.advance(id, None) {
            tokio::spawn(catch_up(Arc::clone(self), id));
        }
    }

    /// Ends a watcher; one that has ended is no mistake.
    pub fn remove(&self, id: WatcherId) {
        self.state().remove(id);
    }

    /// How many watchers there are, and how many of them are behind.
    pub fn counts(&self) -> (usize, usize) {
        let state = self.state();
        let behind = state.watchers.values().filter(|watcher| !watcher.synced).count();
        (state.watchers.len(), behind)
    }

    /// Reports on the queue how far `watchers` all are, as one answer with
    /// `watch_id`; `false` if one of them is behind, or starts at a future revision. A client
    /// resumes after the reported revision, which must not be before the start that it asked for.
    pub fn report_progress(&self, watchers: &[WatcherId], outlet: &Outlet) -> bool {
        let state = self.state();
        let is_current = |watcher: &Watcher| watcher.synced && watcher.next - 1 <= state.distributed;
        if !watchers.iter().filter_map(|id| state.watchers.get(id)).all(is_current) {
            return false;
        }
        let header = Some(self.past.header(state.distributed));
        let answer = WatchResponse { header, watch_id: outlet.watch_id, ..WatchResponse::default() };
        // Under the lock, so that no later revision overtakes the report.
        let delivery = Delivery { answer: Answer::new(answer), fragment_bytes: None, watcher: None };
        outlet.queue.try_send(delivery).is_ok()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Nothing below panics halfway through a change.
        lock(&self.state)
    }

    /// Records how far a watcher has come; `true` when it needs no task any
    /// more, because it is synced or gone.
    fn advance(&self, id: WatcherId, next: Option<i64>) -> bool {
        let mut guard = self.state();
        let state = &mut *guard;
        let Some(watcher) = state.watchers.get_mut(&id) else { return true };
        watcher.next = next.unwrap_or(watcher.next);
        if watcher.next > state.distributed {
            watcher.synced = true;
            state.groups.insert(&watcher.interest, id);
        }
        watcher.synced
    }

    /// Hands the events of consecutive revisions to the synced watchers; who wants to know
    /// what was there before is behind if the events do not tell. Returns the size of the largest group.
    /// The wake-ups of large groups go to `postponed`, if there is one.
    fn deliver(
        self: &Arc<Self>,
        events: &[Event],
        with_previous: bool,
        postponed: Option<&mut Postponed>,
    ) -> usize {
        let (behind, watchers) = {
            // Dropped after the lock: those who wake up want it soon.
            let _gathering = Gathering::begin();
            let mut state = self.state();
            let events = &events[events.partition_point(|event| revision_of(event) <= state.distributed)..];
            let (Some(first), Some(last)) = (events.first(), events.last().map(revision_of)) else {
                return 0;
            };
            if revision_of(first) > state.distributed + 1 {
                (state.unsync_all(last), 0)
            } else {
                state.deliver(self.past.header(last), last, events, with_previous, postponed)
            }
        };
        self.send_catching_up(behind);
        watchers
    }

    /// After revisions were dropped on the way: `latest` is the newest of them.
    fn recover(self: &Arc<Self>, latest: i64) {
        let behind = {
            let mut state = self.state();
            if latest > state.distributed { state.unsync_all(latest) } else { Vec::new() }
        };
        self.send_catching_up(behind);
    }

    fn send_catching_up(self: &Arc<Self>, behind: Vec<WatcherId>) {
        for id in behind {
            tokio::spawn(catch_up(Arc::clone(self), id));
        }
    }
}

impl State {
    fn remove(&mut self, id: WatcherId) {
        if let Some(watcher) = self.watchers.remove(&id) {
            self.groups.remove(&watcher.interest, id);
            self.wanting_previous.fetch_sub(usize::from(watcher.interest.prev_kv), Ordering::Relaxed);
        }
    }

    /// Declares events distributed if they are the next ones and no synced watcher wants them; whether it did.
    fn pass_over(&mut self, events: &[Event]) -> bool {
        let (Some(first), Some(last)) = (events.first(), events.last()) else { return false };
        let is_passed = revision_of(first) == self.distributed + 1 && !self.groups.may_want(events);
        if is_passed {
            self.distributed = revision_of(last);
        }
        is_passed
    }

    /// Takes a watcher out of the synced ones; it needs `next` from the disk.
    fn unsync(&mut self, id: WatcherId, next: i64) {
        if let Some(watcher) = self.watchers.get_mut(&id) {
            watcher.synced = false;
            watcher.next = watcher.next.max(next);
            self.groups.remove(&watcher.interest, id);
        }
    }

    /// Declares everything up to `revision` distributed without having done
    /// so; returns who now has to catch up.
    fn unsync_all(&mut self, revision: i64) -> Vec<WatcherId> {
        let next = self.distributed + 1;
        let is_short = |watcher: &Watcher| watcher.synced && watcher.next <= revision;
        let short = self.watchers.iter().filter(|(_, watcher)| is_short(watcher));
        let ids: Vec<WatcherId> = short.map(|(id, _)| *id).collect();
        ids.iter().for_each(|id| self.unsync(*id, next));
        self.distributed = revision;
        ids
    }

    /// Delivers the revisions up to `revision`. Returns who is behind now, and the size of the largest group.
    fn deliver(
        &mut self,
        header: ResponseHeader,
        revision: i64,
        events: &[Event],
        with_previous: bool,
        mut postponed: Option<&mut Postponed>,
    ) -> (Vec<WatcherId>, usize) {
        let (mut behind, mut closed, mut largest) = (Vec::new(), Vec::new(), 0);
        for (interest, (ids, places)) in self.groups.wanting(events) {
            if interest.prev_kv && !with_previous {
                behind.extend(ids.iter().filter(|id| self.watchers[id].next <= revision));
                continue;
            }
            let encoded: Vec<Bytes> =
                places.iter().map(|place| encode_event(&interest.cut(&events[*place]))).collect();
            // One buffer saves each watcher a reference and a copy for every event.
            let joined = (ids.len() > 1 && encoded.len() > 1).then(|| [Bytes::from(encoded.concat())]);
            largest = largest.max(ids.len());
            let mut send = || {
                for id in ids {
                    let watcher = &self.watchers[id];
                    let seen = places.partition_point(|it| revision_of(&events[*it]) < watcher.next);
                    let unseen = joined.as_ref().filter(|_| seen == 0).map_or(&encoded[seen..], |it| &it[..]);
                    if unseen.is_empty() {
                        continue;
                    }
                    match watcher.outlet.queue.try_send(watcher.outlet.events(*id, header, unseen)) {
                        Ok(()) => {}
                        Err(mpsc::error::TrySendError::Full(_)) => behind.push(*id),
                        Err(mpsc::error::TrySendError::Closed(_)) => closed.push(*id),
                    }
                }
            };
            match postponed.as_mut().filter(|_| batches::wake_interval(ids.len()).is_some()) {
                Some(postponed) => {
                    postponed.collect(send);
                    if ids.iter().any(|id| self.watchers[id].outlet.is_half_full()) {
                        postponed.wake();
                    }
                }
                None => send(),
            }
        }
        closed.into_iter().for_each(|id| self.remove(id));
        behind.iter().for_each(|id| self.unsync(*id, self.distributed + 1));
        self.distributed = revision;
        (behind, largest)
    }
}

impl Outlet {
    fn is_half_full(&self) -> bool {
        self.queue.capacity() <= self.queue.max_capacity() / 2
    }

    fn events(&self, id: WatcherId, header: ResponseHeader, encoded: &[Bytes]) -> Delivery {
        let answer = Answer::events(header, self.watch_id, encoded);
        Delivery { answer, fragment_bytes: self.fragment_bytes, watcher: Some(id) }
    }

    /// The end of a watcher that needs what is compacted; etcd gives no reason
    /// besides the revision.
    fn cancelled(&self, header: ResponseHeader, compact_revision: i64) -> Delivery {
        let answer = WatchResponse {
            header: Some(header),
            watch_id: self.watch_id,
            canceled: true,
            compact_revision,
            ..WatchResponse::default()
        };
        Delivery { answer: Answer::new(answer), fragment_bytes: None, watcher: None }
    }
}

async fn distribute(hub: Arc<Hub>, mut source: Source) {
    // When the streams of large groups are woken next, and the size of the largest one that waits for that.
    let (mut wake_at, mut waiting) = (None, 0);
    let mut postponed = Postponed::default();
    loop {
        let (mut watchers, mut is_full) = (0, false);
        tokio::select! {
            biased;
            events = source.revisions.recv() => {
                let Some((mut events, mut with_previous)) = events else { return postponed.wake() };
                let max_bytes = wake_at.map_or(0, |_| BATCH_BYTES);
                let mut bytes = wake_at.map_or(0, |_| batches::size_bytes(&events));
                while bytes < max_bytes && let Ok((more, has_previous)) = source.revisions.try_recv() {
                    bytes += batches::size_bytes(&more);
                    with_previous &= has_previous;
                    Arc::make_mut(&mut events).extend_from_slice(&more);
                }
                for run in batches::runs(&events, max_bytes) {
                    watchers = watchers.max(hub.deliver(run, with_previous, wake_at.map(|_| &mut postponed)));
                }
                is_full = bytes >= BATCH_BYTES;
            }
            () = source.overflow.notified() => hub.recover(source.latest.load(Ordering::Acquire)),
            () = sleep_until(wake_at.unwrap_or_else(Instant::now)), if wake_at.is_some() => {}
        }
        waiting = waiting.max(watchers);
        let pause = batches::pause(watchers).filter(|_| !is_full);
        if pause.is_none() || wake_at <= Some(Instant::now()) {
            postponed.wake();
            (wake_at, waiting) = (batches::wake_interval(waiting).map(|it| Instant::now() + it), 0);
        }
        if let Some(pause) = pause
            && batches::writes_end_within(pause, &source.latest).await
        {
            wake_at = Some(Instant::now());
        }
    }
}
