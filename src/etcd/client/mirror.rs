//! The two halves of a copy in memory: a scan at one revision, and the changes that a watch delivers after it.

use proa_etcd_api::etcdserverpb::RangeRequest;
use proa_etcd_api::mvccpb::{KeyValue, event::EventType};

use crate::{Client, Error, WatchItem};

/// One delivery of a watch.
#[derive(Debug, Default)]
pub struct Delivery {
    /// The revision up to which nothing is missing; 0 if the delivery does not tell.
    pub revision: i64,
    /// The puts and deletions, in order.
    pub changes: Vec<(EventType, KeyValue)>,
}

impl Delivery {
    /// Interprets the next item of a watch.
    ///
    /// # Errors
    /// The reason why the copy must be read again.
    pub fn of(item: Option<WatchItem>) -> Result<Self, String> {
        match item {
            Some(WatchItem::Events { events, .. }) => {
                let changes =
                    Vec::from_iter(events.into_iter().filter_map(|event| Some((event.r#type(), event.kv?))));
                // The header's revision may be ahead while the watch catches up.
                Ok(Self { revision: changes.last().map_or(0, |(_, record)| record.mod_revision), changes })
            }
            Some(WatchItem::Progress { header }) => {
                Ok(Self { revision: header.revision, changes: Vec::new() })
            }
            Some(WatchItem::Begun { .. }) => Ok(Self::default()),
            Some(WatchItem::Refused(error)) => Err(format!("the store closed a watch: {error}")),
            Some(WatchItem::Compacted { .. }) | None => Err("the watch has missed events".to_owned()),
        }
    }
}

impl Client {
    /// Reads a range in pages of `limit` records, all at one revision, which it returns. For each page the store
    /// counts all remaining keys, so small pages make a scan quadratic.
    ///
    /// # Errors
    /// The store's, or the first of `take`.
    pub async fn scan<E: From<Error>>(
        &self,
        range: RangeRequest,
        limit: i64,
        mut take: impl FnMut(Vec<KeyValue>) -> Result<(), E>,
    ) -> Result<i64, E> {
        let mut request = RangeRequest { limit, ..range };
        loop {
            let page = self.range(request.clone()).await?;
            if request.revision == 0 {
                request.revision = page.header.map_or(0, |header| header.revision);
            }
            let next = page.kvs.last().filter(|_| page.more).map(|last| [&last.key[..], b"\0"].concat());
            take(page.kvs)?;
            let Some(next) = next else { return Ok(request.revision) };
            request.key = next.into();
        }
    }
}
