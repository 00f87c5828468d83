//! The task that feeds a watcher from the disk while it is behind.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use proa_etcd_store::History;
use tokio::time::sleep;

use super::{Hub, WatcherId};
use crate::lock;
use crate::watch::answer::encode_event;

/// Changes that one turn of catching up looks at: about a millisecond of work.
const CHUNK_CHANGES: usize = 500;
/// How long a watcher waits for a revision that was announced but cannot be
/// read yet; the two happen within one turn of the applying thread.
const PUBLISH_PAUSE: Duration = Duration::from_millis(2);

/// Feeds one watcher from the disk until it is synced or gone.
pub(super) async fn catch_up(hub: Arc<Hub>, id: WatcherId) {
    loop {
        let (interest, outlet, next) = match hub.state().watchers.get(&id) {
            Some(watcher) => (watcher.interest.clone(), watcher.outlet.clone(), watcher.next),
            None => return,
        };
        let Ok(turn) = hub.readers.acquire().await else { return };
        // A watcher that needs compacted history is told so, even if it has missed nothing.
        let is_kept = next > hub.past.head().compact_revision;
        let next = if is_kept { lock(&hub.quiet).skip(&interest, next) } else { next };
        let past = Arc::clone(&hub.past);
        let reading = tokio::task::spawn_blocking(move || {
            let readable = past.head().revision;
            if next > readable {
                return (Ok(History { revisions: Vec::new(), next }), interest);
            }
            (past.events(next, CHUNK_CHANGES, &interest), interest)
        });
        let Ok((history, interest)) = reading.await else { return };
        if let Ok(History { revisions, next: end }) = &history
            && is_kept
            && next < *end
            && revisions.iter().all(|(_, events)| events.is_empty())
        {
            lock(&hub.quiet).insert(&interest, next..*end);
        }
        drop(turn);
        let history = match history {
            Ok(history) => history,
            // `Compacted` is all that reading the past can be refused with.
            Err(_) => {
                hub.remove(id);
                let head = hub.past.head();
                let header = hub.past.header(head.revision);
                // A stream that is gone needs no farewell.
                let _ = outlet.queue.send(outlet.cancelled(header, head.compact_revision)).await;
                return;
            }
        };
        let wanted = history.revisions.iter().flat_map(|(_, events)| events);
        let encoded: Vec<Bytes> = wanted
            .filter(|event| interest.passes(event.r#type()))
            .map(|event| encode_event(&interest.cut(event)))
            .collect();
        let header = hub.past.header(history.next - 1);
        if !encoded.is_empty() && outlet.queue.send(outlet.events(id, header, &encoded)).await.is_err() {
            return hub.remove(id);
        }
        if hub.advance(id, Some(history.next)) {
            return;
        }
        if history.next == next {
            sleep(PUBLISH_PAUSE).await;
        }
    }
}
