//! The keys that apps and containers may use: all but the protected ones and those that other stacks have reserved.
//!
//! fleetd keeps the reservations in the store, as a JSON object that maps each prefix to its stack. They are checked
//! before a request is proposed, so members of other releases apply the same log.
//!
//! A stack is recognized by its replicas' addresses, so clients need no credentials. A relaying machine names the
//! stack in its client certificate.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use proa_etcd_api::etcdserverpb::RangeRequest;
use proa_etcd_member::node::ReadView;
use proa_etcd_store::Bounds;

use crate::guests::Protected;

/// A client to which reservations apply.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct App {
    /// Its stack, if it is a replica.
    pub stack: Option<String>,
    /// Whether a cluster key restricts it. Otherwise only the reservations do.
    pub is_restricted: bool,
}

/// The restrictions of all apps of one member.
pub struct Reservations {
    protected: Protected,
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    /// The revision at which `owners` was read.
    revision: Option<i64>,
    /// Stacks by prefix.
    owners: BTreeMap<String, String>,
    /// Stacks without a prefix share the entry of clients without a stack.
    bounds: BTreeMap<App, Option<Arc<Bounds>>>,
}

impl Reservations {
    pub fn new(protected: Protected) -> Self {
        Self { protected, cache: Mutex::default() }
    }

    /// The restrictions of a client in the state `now`.
    pub fn bounds(&self, app: &App, now: &ReadView) -> Option<Arc<Bounds>> {
        let cache = &mut *self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.revision.replace(now.head.revision) != Some(now.head.revision) {
            let owners = self.read(now);
            if owners != cache.owners {
                (cache.owners, cache.bounds) = (owners, BTreeMap::new());
            }
        }
        let stack = app.stack.as_ref().filter(|stack| cache.owners.values().any(|owner| owner == *stack));
        let entry = cache.bounds.entry(App { stack: stack.cloned(), ..*app });
        entry.or_insert_with_key(|app| bounds(&self.protected, &cache.owners, app).map(Arc::new)).clone()
    }

    fn read(&self, now: &ReadView) -> BTreeMap<String, String> {
        let read = |key: &String| {
            let request = RangeRequest { key: key.clone().into(), ..RangeRequest::default() };
            let stored = proa_etcd_store::range(&now.view, now.head, &request).ok()?.kvs.pop()?;
            serde_json::from_slice::<BTreeMap<String, String>>(&stored.value).ok()
        };
        self.protected.reservation_keys.iter().filter_map(read).flatten().collect()
    }
}

fn bounds(protected: &Protected, owners: &BTreeMap<String, String>, app: &App) -> Option<Bounds> {
    let foreign = owners.iter().filter(|(_, owner)| Some(*owner) != app.stack.as_ref());
    let mut prefixes: Vec<String> = foreign.map(|(prefix, _)| prefix.clone()).collect();
    if !app.is_restricted {
        return (!prefixes.is_empty()).then(|| Bounds::without(&prefixes, &[]).administering());
    }
    prefixes.extend_from_slice(&protected.prefixes);
    Some(Bounds::without(&prefixes, &protected.v2_prefixes))
}

#[cfg(test)]
mod tests {
    use proa_etcd_store::auth::needs::KeyRange;
    use proa_etcd_store::{MemView, Need};

    use super::*;

    #[test]
    fn only_the_owner_uses_a_reserved_prefix_and_nobody_a_protected_one() {
        let protected = Protected { prefixes: vec!["/p/".into()], ..Protected::default() };
        let owners = [("/a/", "a"), ("/b/", "b"), ("/p/a/", "a")]
            .map(|(prefix, stack)| (prefix.into(), stack.into()))
            .into();
        #[rustfmt::skip]
        let rows = [
            // The keys /a/x, /b/x, /shared and /p/a/x, then administration.
            (Some("a"), true,  [true,  false, true, false, false]),
            (Some("c"), true,  [false, false, true, false, false]),
            (None,      true,  [false, false, true, false, false]),
            (Some("b"), false, [false, true,  true, false, true]),
        ];
        for (stack, is_restricted, want) in rows {
            let bounds = bounds(&protected, &owners, &App { stack: stack.map(str::to_owned), is_restricted });
            let [a, b, shared, own] =
                ["/a/x", "/b/x", "/shared", "/p/a/x"].map(|key| Need::Write(KeyRange::key(key.as_bytes())));
            let allows =
                |need| bounds.as_ref().is_none_or(|it| it.check(&[need], &MemView::default()).is_ok());
            assert_eq!([a, b, shared, own, Need::Root].map(allows), want, "{stack:?}");
        }
        assert!(bounds(&protected, &BTreeMap::new(), &App { stack: None, is_restricted: false }).is_none());
    }
}
