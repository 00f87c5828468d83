//! A copy of the registry in memory, which a watch keeps current.
//!
//! Every plan starts from a linearizable mirror: the engine reads the store's revision and waits for its watch to
//! reach it. The dashboard and drain reports use a mirror while they are polled.

use std::time::Duration;

use proa_etcd_client::Error;
use proa_fleet_model::{
    cluster::Cluster,
    registry::{Event, PREFIX, Revision},
};
use tokio::{task::spawn_blocking, time::timeout};

use crate::cache::Cache;
use crate::store::{Change, Changes, Store};

/// The silence after which a watch that seems to be behind is asked for its progress. The missing revisions may
/// have changed only keys outside the registry.
const PROGRESS_DELAY: Duration = Duration::from_millis(10);
/// The number of such requests without progress after which the watch counts as lost: 5 s.
const MAX_PROGRESS_REQUESTS: u32 = 500;

/// The registry as of one revision.
pub struct Mirror {
    /// The records.
    pub cluster: Cluster,
    /// No change up to this revision is missing.
    pub revision: Revision,
    changes: Changes,
}

/// The watch has ended or stalled. Load a new [`Mirror`].
#[derive(Debug)]
pub struct WatchLost;

/// The function that applies an event, such as [`Cluster::apply`].
pub type Apply<'a> = &'a mut (dyn FnMut(&mut Cluster, Event) + Send);

impl Mirror {
    /// Reads the whole registry.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn load(store: &Store) -> Result<Self, Error> {
        let (cluster, revision) = store.read_cluster().await?;
        Ok(Self { cluster, revision, changes: store.watch(PREFIX, revision) })
    }

    /// Waits for the next delivery and applies it. Cancelling it loses nothing.
    ///
    /// # Errors
    /// [`WatchLost`].
    pub async fn advance(&mut self, apply: Apply<'_>) -> Result<(), WatchLost> {
        let Change::Events(revision, events) = self.changes.next().await else { return Err(WatchLost) };
        events.into_iter().for_each(|event| apply(&mut self.cluster, event));
        self.revision = self.revision.max(revision);
        Ok(())
    }

    /// Catches up with the store's current revision, which makes reads of the mirror linearizable.
    ///
    /// # Errors
    /// [`WatchLost`], also if the store was restored to an earlier revision.
    pub async fn catch_up(&mut self, current: Revision, apply: Apply<'_>) -> Result<(), WatchLost> {
        let mut requests = 0;
        if current < self.revision {
            return Err(WatchLost);
        }
        while self.revision < current {
            let before = self.revision;
            match timeout(PROGRESS_DELAY, self.advance(apply)).await {
                Ok(result) => result?,
                Err(_) if requests == MAX_PROGRESS_REQUESTS => return Err(WatchLost),
                Err(_) => {
                    requests += 1;
                    self.changes.request_progress();
                }
            }
            if self.revision > before {
                requests = 0;
            }
        }
        Ok(())
    }
}

impl Cache<Mirror> {
    /// Runs `read` on the current registry. For a client that polls, only the changes are fetched.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn read<T: Send + 'static>(
        &self,
        store: &Store,
        read: impl FnOnce(&Mirror) -> T + Send + 'static,
    ) -> Result<T, Error> {
        // Before the lock, so that readers do not time out one after the other while the store is unavailable.
        store.revision().await?;
        let mut slot = self.lock().await;
        if let Some(mirror) = slot.as_mut()
            && mirror.catch_up(store.revision().await?, &mut Cluster::apply).await.is_err()
        {
            *slot = None;
        }
        let mirror = match slot.take() {
            Some(mirror) => mirror,
            None => Mirror::load(store).await?,
        };
        spawn_blocking(move || read(slot.insert(mirror)))
            .await
            .map_err(|error| Error::Protocol(error.to_string()))
    }
}
