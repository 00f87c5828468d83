//! Admission control for reads that scan many keys.
//!
//! Each scan occupies a thread and cannot be cancelled. After an outage, every machine reads its records at once.
//! Hundreds of such threads would starve raft and the renewal of leases, and finish only after their clients had
//! timed out. A queued scan costs nothing, and leaves the queue when its client gives up.
//!
//! Watchers that catch up do not queue: they must outrun the writers, or hundreds stay behind for a whole
//! deployment.

use std::sync::Arc;

use proa_etcd_api::etcdserverpb::{RangeRequest, TxnRequest, request_op::Request};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

use super::Front;
use super::kv::{blocking, ops};

/// A scan of up to this many stored versions never queues. It takes about as long as starting a thread.
const SHORT_SCAN_VERSIONS: usize = 256;
/// More than one, because a scan also waits for the disk.
const SCANS_PER_CORE: usize = 2;
const MIN_SCANS: usize = 4;

/// The scans that may run on one member at a time.
pub struct Scans {
    unrestricted: Arc<Semaphore>,
    /// Apps and viewers have their own queue, so that they cannot block machines and operators.
    restricted: Arc<Semaphore>,
}

impl Default for Scans {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let slots = || Arc::new(Semaphore::new(MIN_SCANS.max(SCANS_PER_CORE * cores)));
        Self { unrestricted: slots(), restricted: slots() }
    }
}

impl Front {
    /// Waits until `ranges` may be read. Take the view afterwards, and pass the permit to [`scan`].
    pub(super) async fn admit_scan(
        &self,
        ranges: Vec<RangeRequest>,
    ) -> Result<Option<OwnedSemaphorePermit>, Status> {
        let Scans { unrestricted, restricted } = &*self.scans;
        let is_long = async {
            let now = self.node.view();
            blocking(move || {
                ranges.iter().any(|it| proa_etcd_store::scans_more_than(&now.view, it, SHORT_SCAN_VERSIONS))
            })
            .await
        };
        admit(if self.auth.bounds().is_some() { restricted } else { unrestricted }, is_long).await
    }
}

/// The ranges that a transaction may read, at any depth: in its comparisons and in both branches.
pub(super) fn ranges(request: &TxnRequest) -> Vec<RangeRequest> {
    let compared = request.compare.iter().map(|compare| RangeRequest {
        key: compare.key.clone(),
        range_end: compare.range_end.clone(),
        ..RangeRequest::default()
    });
    let read = ops(request).flat_map(|op| match &op.request {
        Some(Request::RequestRange(range)) => vec![range.clone()],
        Some(Request::RequestTxn(inner)) => ranges(inner),
        Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) | None => Vec::new(),
    });
    compared.chain(read).collect()
}

/// Runs a scan on a thread, which keeps the permit even if the client leaves.
pub(super) async fn scan<T: Send + 'static>(
    permit: Option<OwnedSemaphorePermit>,
    read: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    blocking(move || {
        let _permit = permit;
        read()
    })
    .await
}

/// Evaluates `is_long` only if all slots are taken.
async fn admit(
    slots: &Arc<Semaphore>,
    is_long: impl Future<Output = Result<bool, Status>>,
) -> Result<Option<OwnedSemaphorePermit>, Status> {
    Ok(match Arc::clone(slots).try_acquire_owned() {
        Ok(permit) => Some(permit),
        Err(_) if is_long.await? => Arc::clone(slots).acquire_owned().await.ok(),
        Err(_) => None,
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt as _;
    use proa_etcd_api::etcdserverpb::{Compare, RequestOp};

    use super::*;

    #[test]
    fn a_transaction_scans_its_comparisons_and_both_branches() {
        let range =
            |key: &'static str| RangeRequest { key: key.into(), range_end: "z".into(), ..Default::default() };
        let compare = |key: &'static str| {
            vec![Compare { key: key.into(), range_end: "z".into(), ..Default::default() }]
        };
        let branch = |request| vec![RequestOp { request: Some(request) }];
        let inner = TxnRequest { compare: compare("c"), ..TxnRequest::default() };
        let request = TxnRequest {
            compare: compare("a"),
            success: branch(Request::RequestRange(range("b"))),
            failure: branch(Request::RequestTxn(inner)),
        };
        assert_eq!(ranges(&request), ["a", "b", "c"].map(range));
    }

    #[test]
    fn only_long_scans_queue_and_a_cancelled_one_gives_up_its_place() {
        let slots = Arc::new(Semaphore::new(1));
        let running = admit(&slots, pending()).now_or_never().unwrap().unwrap();
        assert!(running.is_some());
        let [mut cancelled, mut next, mut last] = [(); 3].map(|()| admit(&slots, ready(Ok(true))).boxed());
        for scan in [&mut cancelled, &mut next, &mut last] {
            assert!(scan.now_or_never().is_none());
        }
        assert!(matches!(admit(&slots, ready(Ok(false))).now_or_never(), Some(Ok(None))));
        drop((cancelled, running));
        assert!((&mut last).now_or_never().is_none());
        assert!(matches!(next.now_or_never(), Some(Ok(Some(_)))));
    }
}
