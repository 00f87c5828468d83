//! What clients are told by a member whose disk is stalled or full.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::Frame;
use proa_etcd_api::EtcdError;
use proa_etcd_member::node::Node;
use tonic::Status;
use tonic::body::Body;

use crate::ending::last_frame;

/// Whether a withdrawn member refuses this call outright. It still answers what needs no current
/// state of its own: status, membership, serializable ranges and lease renewals.
pub(super) fn is_refused(path: &str) -> bool {
    let service = path.split('/').nth(1).unwrap_or_default();
    let needs_state = matches!(
        service,
        "etcdserverpb.KV"
            | "etcdserverpb.Watch"
            | "etcdserverpb.Lease"
            | "v3lockpb.Lock"
            | "v3electionpb.Election"
    );
    needs_state && !matches!(path, "/etcdserverpb.KV/Range" | "/etcdserverpb.Lease/LeaseKeepAlive")
}

/// The member's storage fault, with its name and id.
pub(super) fn describe(node: &Node) -> Option<String> {
    let fault = node.health().fault?;
    let id = node.now().member_id;
    let name = node.members().into_iter().find(|member| member.id == id).map(|member| member.name);
    Some(format!("{}: {} ({id:x}): {fault}", EtcdError::Degraded, name.unwrap_or_default()))
}

/// The refusal of a request that had no effect.
pub(super) fn refusal(node: &Node) -> Status {
    let what = describe(node).unwrap_or_else(|| EtcdError::Degraded.to_string());
    Status::unavailable(format!("{what}; use another endpoint"))
}

/// The status of `error`; for [`EtcdError::Degraded`] with the member and its fault.
pub(super) fn explain(node: &Node, error: EtcdError) -> Status {
    if error == EtcdError::Degraded { refusal(node) } else { super::refuse(error) }
}

/// Completes when the member withdraws.
pub(super) async fn withdrawn(node: Node) -> Status {
    // The sender lives as long as `node`.
    let _ = node.status().wait_for(|status| status.health.is_withdrawn).await;
    refusal(&node)
}

/// Ends a stream of responses when the member withdraws: it would fall silent, and its client
/// would miss events without being told.
pub(super) fn cut(node: &Node, responses: Body) -> Body {
    Body::new(Cut { responses: Some(responses), withdrawn: Box::pin(withdrawn(node.clone())) })
}

struct Cut {
    responses: Option<Body>,
    withdrawn: Pin<Box<dyn Future<Output = Status> + Send>>,
}

impl hyper::body::Body for Cut {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(responses) = &mut self.responses else { return Poll::Ready(None) };
        if let Poll::Ready(frame) = Pin::new(responses).poll_frame(context) {
            return Poll::Ready(frame);
        }
        let status = std::task::ready!(self.withdrawn.as_mut().poll(context));
        self.responses = None;
        Poll::Ready(Some(last_frame(&status)))
    }
}
