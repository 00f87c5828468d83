//! When the distributor sends several revisions in one response.
//!
//! A response costs each watcher a write to its socket. While many watch the same keys, the distributor
//! therefore pauses after each turn, and merges what has accumulated. Otherwise each revision leaves at once.
//! That pause delays every watcher, so it is short. The streams of a large group also collect several turns.
//! Both delays end when the writes do, because then there is nothing to merge.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use proa_etcd_api::mvccpb::Event;
use prost::Message as _;
use tokio::time::{Instant, sleep};

/// The number of watchers of one event from which revisions are merged.
const MANY_WATCHERS: usize = 64;
/// Several times the cost of a response, so that responses take a fraction of a core.
const PAUSE_PER_WATCHER: Duration = Duration::from_micros(300);
const MAX_PAUSE: Duration = Duration::from_millis(100);
const WAKE_INTERVAL_PER_WATCHER: Duration = Duration::from_micros(1500);
const MAX_WAKE_INTERVAL: Duration = Duration::from_millis(500);
/// The time without a write after which the writes count as ended.
const QUIET_PERIOD: Duration = Duration::from_millis(20);
/// No further revision joins a response of this size.
pub(super) const BATCH_BYTES: usize = 256 << 10;

/// The pause after an event has gone to so many watchers; `None` if they are few.
pub(super) fn pause(watchers: usize) -> Option<Duration> {
    (watchers >= MANY_WATCHERS).then(|| PAUSE_PER_WATCHER.saturating_mul(watchers as u32).min(MAX_PAUSE))
}

/// The time between two wake-ups of the streams in a group of so many watchers; `None` if they are few.
pub(super) fn wake_interval(watchers: usize) -> Option<Duration> {
    // Longer than a pause, so that what accumulates during one is merged.
    let shortest = pause(watchers)? * 2;
    let excess = (watchers - MANY_WATCHERS) as u32;
    Some(WAKE_INTERVAL_PER_WATCHER.saturating_mul(excess).clamp(shortest, MAX_WAKE_INTERVAL))
}

/// Waits until the `latest` revision stops changing, but no longer than `limit`.
pub(super) async fn writes_end_within(limit: Duration, latest: &AtomicI64) -> bool {
    let end = Instant::now() + limit;
    while Instant::now() < end {
        let before = latest.load(Ordering::Acquire);
        sleep(QUIET_PERIOD).await;
        if latest.load(Ordering::Acquire) == before {
            return true;
        }
    }
    false
}

pub(super) fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

pub(super) fn size_bytes(events: &[Event]) -> usize {
    events.iter().map(Event::encoded_len).sum()
}

/// Splits events into runs of whole, consecutive revisions. A run ends once it has `max_bytes`.
pub(super) fn runs(events: &[Event], max_bytes: usize) -> impl Iterator<Item = &[Event]> {
    let mut rest = events;
    std::iter::from_fn(move || {
        let (mut length, mut bytes, mut next) = (0, 0, revision_of(rest.first()?));
        for same in rest.chunk_by(|a, b| revision_of(a) == revision_of(b)) {
            if revision_of(&same[0]) != next {
                break;
            }
            (length, next) = (length + same.len(), next + 1);
            bytes += if max_bytes > 0 { size_bytes(same) } else { 0 };
            if bytes >= max_bytes {
                break;
            }
        }
        rest.split_off(..length)
    })
}

#[cfg(test)]
mod tests {
    use proa_etcd_api::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn a_run_has_whole_consecutive_revisions() {
        let event = |mod_revision| Event {
            kv: Some(KeyValue { mod_revision, value: vec![0; 100].into(), ..KeyValue::default() }),
            ..Event::default()
        };
        let events = [2, 2, 3, 4, 6, 7].map(event);
        let lengths = |max_bytes| Vec::from_iter(runs(&events, max_bytes).map(<[Event]>::len));
        assert_eq!(lengths(0), [2, 1, 1, 1, 1]);
        assert_eq!(lengths(150), [2, 2, 2]);
        assert_eq!(lengths(BATCH_BYTES), [4, 2]);
    }
}
