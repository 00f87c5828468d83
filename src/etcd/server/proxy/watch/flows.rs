//! Who shares which watch at the cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use proa_etcd_api::etcdserverpb::ResponseHeader;
use proa_etcd_client::{Client, WatchItem, WatchOptions};
use tokio::sync::{Notify, mpsc};
use tokio_stream::StreamExt as _;
use tonic::metadata::{Ascii, MetadataValue};

use super::event::{self, Written};
use super::watcher::{Delivery, Taken, Watcher};
use crate::proxy::namespace::Namespace;

/// What a flow is about: all who agree on it can share one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Topic {
    /// The first key, as clients know it.
    pub key: Bytes,
    /// The end of the range, as in a request.
    pub range_end: Bytes,
    /// Whether what was there before comes along.
    pub prev_kv: bool,
    /// By whose rights: those of a token end for all who showed it.
    pub token: Option<String>,
}

/// One watch at the cluster.
#[derive(Debug)]
struct Flow {
    /// The first revision that it has not given out.
    next: i64,
    /// The store's revision when it began: what is older is history.
    began: i64,
    watchers: Vec<Watcher>,
    /// Wakes its task when watchers have gone or ask something.
    changed: Arc<Notify>,
}

impl Flow {
    /// Whether it gives out what happens now.
    fn is_live(&self) -> bool {
        self.next > self.began
    }
}

/// The flows of one topic, in the order of their begin.
type Group = BTreeMap<u64, Flow>;

/// The flow that somebody can join who needs everything from `next` on: one that is as far, or a
/// live one that is not further.
fn joinable(flows: &Group, next: i64) -> Option<u64> {
    let can_join = |flow: &Flow| flow.next == next || flow.is_live() && flow.next <= next;
    let found = flows.iter().filter(|(_, flow)| can_join(flow));
    found.max_by_key(|(number, flow)| (flow.next, std::cmp::Reverse(**number))).map(|(number, _)| *number)
}

/// The older flow that flow `own` can join as a whole.
fn elder(flows: &Group, own: u64) -> Option<u64> {
    let flow = flows.get(&own)?;
    let can_join = |other: &Flow| {
        other.next == flow.next || other.is_live() && flow.is_live() && other.next <= flow.next
    };
    flows.range(..own).find(|(_, other)| can_join(other)).map(|(number, _)| *number)
}

#[derive(Debug, Default)]
struct State {
    topics: BTreeMap<Topic, Group>,
    last: u64,
}

impl State {
    fn flow(&mut self, topic: &Topic, number: u64) -> Option<&mut Flow> {
        self.topics.get_mut(topic)?.get_mut(&number)
    }

    fn remove(&mut self, topic: &Topic, number: u64) -> Vec<Watcher> {
        let Some(flows) = self.topics.get_mut(topic) else { return Vec::new() };
        let flow = flows.remove(&number);
        if flows.is_empty() {
            self.topics.remove(topic);
        }
        flow.map_or(Vec::new(), |flow| flow.watchers)
    }
}

/// What follows from a delivery.
enum Outcome {
    /// The next one may come.
    Done,
    /// The flow has nobody any more.
    Over,
    /// Its only watcher does not read: the delivery is repeated when there is room.
    Wait(mpsc::Sender<Delivery>),
}

/// All watches at the cluster.
pub struct Flows {
    client: Client,
    namespace: Namespace,
    state: Mutex<State>,
}

impl Flows {
    /// None yet.
    pub fn new(client: Client, namespace: Namespace) -> Arc<Self> {
        Arc::new(Self { client, namespace, state: Mutex::default() })
    }

    /// Watchers and flows, at the moment.
    pub fn counts(&self) -> (usize, usize) {
        let state = self.state();
        let flows = state.topics.values().flat_map(BTreeMap::values);
        flows.fold((0, 0), |(watchers, flows), flow| (watchers + flow.watchers.len(), flows + 1))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Nothing below panics between two changes that belong together.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins a watch; the store is at `revision`.
    pub fn add(self: &Arc<Self>, topic: &Topic, revision: i64, watcher: Watcher) {
        self.place(&mut self.state(), topic, watcher, revision);
    }

    fn place(self: &Arc<Self>, state: &mut State, topic: &Topic, watcher: Watcher, revision: i64) {
        let found = state.topics.get(topic).and_then(|flows| joinable(flows, watcher.next));
        match found.and_then(|number| state.flow(topic, number)) {
            Some(flow) => {
                flow.watchers.push(watcher);
                flow.changed.notify_one();
            }
            None => self.begin(state, topic, watcher, revision),
        }
    }

    fn begin(self: &Arc<Self>, state: &mut State, topic: &Topic, watcher: Watcher, revision: i64) {
        state.last += 1;
        let (number, next, changed) = (state.last, watcher.next, Arc::<Notify>::default());
        let flow = Flow { next, began: revision, watchers: vec![watcher], changed: Arc::clone(&changed) };
        state.topics.entry(topic.clone()).or_default().insert(number, flow);
        tokio::spawn(Arc::clone(self).run(topic.clone(), number, next, changed));
    }

    /// Ends a watcher whose client does not want it any more.
    pub fn remove(&self, topic: &Topic, watcher: u64) {
        let mut state = self.state();
        for flow in state.topics.get_mut(topic).into_iter().flat_map(BTreeMap::values_mut) {
            let before = flow.watchers.len();
            flow.watchers.retain(|known| known.number != watcher);
            if flow.watchers.len() < before {
                flow.changed.notify_one();
            }
        }
    }

    /// Has the flows look whether their watchers ask how far they are.
    pub fn ask(&self, topic: &Topic) {
        let state = self.state();
        let flows = state.topics.get(topic).into_iter().flat_map(BTreeMap::values);
        flows.for_each(|flow| flow.changed.notify_one());
    }

    /// One watch at the cluster, from its begin to its end.
    async fn run(self: Arc<Self>, topic: Topic, number: u64, next: i64, changed: Arc<Notify>) {
        let token = topic.token.as_ref().and_then(|token| token.parse::<MetadataValue<Ascii>>().ok());
        let client = token.map_or_else(|| self.client.clone(), |token| self.client.with_token(token));
        let options = WatchOptions {
            from_revision: next,
            prev_kv: topic.prev_kv,
            progress_notify: true,
            ..WatchOptions::default()
        };
        let (key, range_end) = (self.namespace.key(&topic.key), self.namespace.end(&topic.range_end));
        let mut watch = client.watch_with(key, range_end, options);
        loop {
            let item = tokio::select! {
                item = watch.next() => item,
                () = changed.notified() => {
                    match self.look(&topic, number) {
                        None => return,
                        Some(false) => {}
                        Some(true) => watch.request_progress(),
                    }
                    continue;
                }
            };
            match item {
                Some(WatchItem::Begun { .. }) => {}
                Some(WatchItem::Events { header, events }) => {
                    let events = event::write(events, &self.namespace);
                    if !self.give(&topic, number, header, &events, &changed).await {
                        return;
                    }
                }
                Some(WatchItem::Progress { header }) => self.progress(&topic, number, header),
                Some(WatchItem::Compacted { header, revision }) => {
                    return self.compacted(&topic, number, header, revision);
                }
                Some(WatchItem::Refused(error)) => return self.refused(&topic, number, &error.to_string()),
                None => return self.refused(&topic, number, "the proxy lost its upstream watch"),
            }
        }
    }

    /// Whether somebody asks how far the flow is; `None` when it has nobody, and is gone.
    fn look(&self, topic: &Topic, number: u64) -> Option<bool> {
        let mut state = self.state();
        let flow = state.flow(topic, number)?;
        if flow.watchers.is_empty() {
            state.remove(topic, number);
            return None;
        }
        Some(flow.watchers.iter().any(Watcher::is_asked))
    }

    /// Gives events out; says whether the flow goes on.
    async fn give(
        self: &Arc<Self>,
        topic: &Topic,
        number: u64,
        header: ResponseHeader,
        events: &[Written],
        changed: &Notify,
    ) -> bool {
        let mut was_woken = false;
        let goes_on = loop {
            match self.give_now(topic, number, header, events) {
                Outcome::Done => break true,
                Outcome::Over => break false,
                Outcome::Wait(queue) => tokio::select! {
                    // The room stays for the next try, also when the client has gone.
                    _ = queue.reserve() => {}
                    () = changed.notified() => was_woken = true,
                },
            }
        };
        if was_woken {
            // What it was woken for is looked at later.
            changed.notify_one();
        }
        goes_on
    }

    fn give_now(
        self: &Arc<Self>,
        topic: &Topic,
        number: u64,
        header: ResponseHeader,
        events: &[Written],
    ) -> Outcome {
        let last = events.last().map_or(0, |event| event.revision);
        let mut state = self.state();
        let Some(flow) = state.flow(topic, number) else { return Outcome::Over };
        let mut late = Vec::new();
        for mut watcher in std::mem::take(&mut flow.watchers) {
            match watcher.give(header, events, last) {
                Taken::Yes => flow.watchers.push(watcher),
                Taken::NoRoom => late.push(watcher),
                Taken::Gone => {}
            }
        }
        if flow.watchers.is_empty() {
            let Some(only) = late.pop() else {
                state.remove(topic, number);
                return Outcome::Over;
            };
            let queue = only.queue.clone();
            flow.watchers.push(only);
            late.into_iter().for_each(|watcher| self.begin(&mut state, topic, watcher, header.revision));
            return Outcome::Wait(queue);
        }
        flow.next = flow.next.max(last + 1);
        // Nobody waits for those who do not read.
        late.into_iter().for_each(|watcher| self.begin(&mut state, topic, watcher, header.revision));
        let Some(elder) = state.topics.get(topic).and_then(|flows| elder(flows, number)) else {
            return Outcome::Done;
        };
        let watchers = state.remove(topic, number);
        if let Some(elder) = state.flow(topic, elder) {
            elder.watchers.extend(watchers);
            elder.changed.notify_one();
        }
        Outcome::Over
    }

    fn progress(&self, topic: &Topic, number: u64, header: ResponseHeader) {
        if let Some(flow) = self.state().flow(topic, number) {
            flow.watchers.iter().for_each(|watcher| watcher.progress(header));
        }
    }

    /// History before `revision` is gone: who needs none of it goes on.
    fn compacted(self: &Arc<Self>, topic: &Topic, number: u64, header: ResponseHeader, revision: i64) {
        let mut state = self.state();
        for watcher in state.remove(topic, number) {
            match watcher.next >= revision {
                true => self.place(&mut state, topic, watcher, header.revision),
                false => watcher.end(revision, String::new()),
            }
        }
    }

    fn refused(&self, topic: &Topic, number: u64, reason: &str) {
        let watchers = self.state().remove(topic, number);
        watchers.into_iter().for_each(|watcher| watcher.end(0, reason.to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A flow's number, the first revision that it has not given out, and the store's when it began.
    type Short = (u64, i64, i64);

    fn flows(all: &[Short]) -> Group {
        let flow = |(next, began)| Flow { next, began, watchers: Vec::new(), changed: Arc::default() };
        all.iter().map(|(number, next, began)| (*number, flow((*next, *began)))).collect()
    }

    #[test]
    fn nobody_joins_a_flow_that_is_too_far_or_reads_history() {
        #[rustfmt::skip]
        let rows: [(&str, &[Short], i64, Option<u64>); 7] = [
            ("there is none",                     &[],                          5,  None),
            ("a live one",                        &[(1, 10, 9)],                15, Some(1)),
            ("it is further",                     &[(1, 10, 9)],                5,  None),
            ("it reads history",                  &[(1, 3, 9)],                 15, None),
            ("it starts with the same history",   &[(1, 3, 9)],                 3,  Some(1)),
            ("the one that is furthest",          &[(1, 10, 9), (2, 12, 9)],    15, Some(2)),
            ("of equal ones the older",           &[(1, 10, 9), (2, 10, 9)],    10, Some(1)),
        ];
        for (name, all, next, want) in rows {
            assert_eq!(joinable(&flows(all), next), want, "{name}");
        }
    }

    #[test]
    fn a_flow_joins_an_older_one_when_it_loses_nothing() {
        #[rustfmt::skip]
        let rows: [(&str, &[Short], u64, Option<u64>); 5] = [
            ("it is alone",                    &[(1, 10, 9)],              1, None),
            ("both are as far",                &[(1, 5, 9), (2, 5, 9)],    2, Some(1)),
            ("only the younger one goes",      &[(1, 5, 9), (2, 5, 9)],    1, None),
            ("the older one is further",       &[(1, 12, 9), (2, 11, 9)],  2, None),
            ("the older one reads history",    &[(1, 3, 9), (2, 11, 9)],   2, None),
        ];
        for (name, all, own, want) in rows {
            assert_eq!(elder(&flows(all), own), want, "{name}");
        }
    }
}
