//! Calls that are passed on one by one: all but watches and renewals of leases.

use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use http::request::Parts;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use proa_etcd_api::etcdserverpb::{RangeRequest, ResponseHeader};
use proa_etcd_client::Client;
use prost::Message;
use tonic::body::Body;
use tonic::{Code, Status};

use super::messages::{Changed, decompress, frame, only_message};
use super::namespace::Namespace;
use super::status_of;
use crate::grpc::request_encoding;

const RANGE: &str = "/etcdserverpb.KV/Range";

/// What every answer of `KV` begins with.
#[derive(Clone, Copy, PartialEq, Message)]
struct Head {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
}

/// Bounds on messages.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// `--max-send-bytes`: of a request.
    pub request_bytes: usize,
    /// `--max-recv-bytes`: of an answer.
    pub answer_bytes: usize,
}

/// Passes calls on.
pub struct Forwarder {
    /// The cluster.
    pub client: Client,
    /// What stands in front of keys.
    pub namespace: Namespace,
    /// Bounds on messages.
    pub limits: Limits,
    /// The newest revision that a client was told. Members may be behind each other, and clients
    /// do not know which one they ask.
    pub seen: std::sync::Arc<AtomicI64>,
}

/// Whether a call may be made twice.
fn changes_nothing(path: &str) -> bool {
    let (service, method) = path.rsplit_once('/').unwrap_or_default();
    match service {
        "/etcdserverpb.KV" => method == "Range",
        "/etcdserverpb.Lease" => matches!(method, "LeaseTimeToLive" | "LeaseLeases"),
        "/etcdserverpb.Cluster" => method == "MemberList",
        "/etcdserverpb.Maintenance" => matches!(method, "Status" | "Hash" | "HashKV" | "Snapshot"),
        "/etcdserverpb.Auth" => {
            matches!(method, "AuthStatus" | "UserGet" | "UserList" | "RoleGet" | "RoleList" | "Authenticate")
        }
        "/v3electionpb.Election" => matches!(method, "Leader" | "Observe"),
        _ => false,
    }
}

impl Forwarder {
    /// Passes one call on, and its answer back.
    pub async fn pass(&self, request: Request<Incoming>) -> Response<Body> {
        let (head, body) = request.into_parts();
        match self.try_pass(head, body).await {
            Ok(answer) => answer,
            Err(status) => status.into_http(),
        }
    }

    async fn try_pass(&self, head: Parts, body: Incoming) -> Result<Response<Body>, Status> {
        let path = head.uri.path().to_owned();
        let limit = self.limits.request_bytes;
        let body = read(body, limit).await?;
        let message = match request_encoding(&head.headers)? {
            Some(encoding) => decompress(body, encoding, limit).await?,
            None => only_message(body)?,
        };
        let malformed = |error: prost::DecodeError| Status::internal(error.to_string());
        let message = self.namespace.request(&path, message).map_err(malformed)?;
        if message.len() > limit {
            return Err(too_large(message.len(), limit));
        }
        let may_be_old =
            path == RANGE && RangeRequest::decode(message.clone()).is_ok_and(|range| range.serializable);
        let answer = self.ask(&head, &message).await?;
        if !may_be_old {
            return Ok(self.told(path, answer));
        }
        // The whole of it, to see how old it is.
        let (parts, body) = answer.into_parts();
        let body = body.collect().await?;
        let trailers = body.trailers().cloned();
        let bytes = body.to_bytes();
        let revision = only_message(bytes.clone()).ok().and_then(|message| revision_of(&message));
        if revision.is_some_and(|revision| revision < self.seen.load(Ordering::Relaxed)) {
            return Ok(self.told(path, self.ask(&head, &newest(message)?).await?));
        }
        let body = Full::new(bytes).with_trailers(async { trailers.map(Ok) });
        Ok(self.told(path, Response::from_parts(parts, Body::new(body))))
    }

    async fn ask(&self, head: &Parts, message: &[u8]) -> Result<Response<Body>, Status> {
        let mut request = Request::new(frame(message));
        *request.method_mut() = head.method.clone();
        *request.uri_mut() = head.uri.path().parse().map_err(|_| Status::internal("invalid request path"))?;
        *request.headers_mut() = head.headers.clone();
        // The length may be another one; the host is that of the member.
        request.headers_mut().remove(http::header::CONTENT_LENGTH);
        request.headers_mut().remove(http::header::HOST);
        // The message was decompressed here.
        request.headers_mut().remove("grpc-encoding");
        let changes_nothing = changes_nothing(head.uri.path());
        self.client.pass_on(&request, changes_nothing).await.map_err(|error| status_of(&error))
    }

    /// An answer as the client must get it.
    fn told(&self, path: String, answer: Response<Body>) -> Response<Body> {
        let (namespace, seen) = (self.namespace.clone(), std::sync::Arc::clone(&self.seen));
        let counts = path.starts_with("/etcdserverpb.KV/");
        let change = move |message: Bytes| {
            if counts && let Some(revision) = revision_of(&message) {
                seen.fetch_max(revision, Ordering::Relaxed);
            }
            namespace.answer(&path, message).map_err(|error| Status::internal(error.to_string()))
        };
        let limit = self.limits.answer_bytes;
        answer.map(|body| Body::new(Changed::new(body, limit, Box::new(change))))
    }
}

fn revision_of(message: &[u8]) -> Option<i64> {
    Head::decode(message).ok()?.header.map(|header| header.revision)
}

/// The same question, of which the answer may not be old.
fn newest(message: Bytes) -> Result<Bytes, Status> {
    let range = RangeRequest::decode(message).map_err(|error| Status::internal(error.to_string()))?;
    Ok(RangeRequest { serializable: false, ..range }.encode_to_vec().into())
}

/// Source: Go's `google.golang.org/grpc`.
fn too_large(length: usize, limit: usize) -> Status {
    Status::resource_exhausted(format!("trying to send message larger than max ({length} vs. {limit})"))
}

async fn read(body: Incoming, limit: usize) -> Result<Bytes, Status> {
    // The prefix of a message is no part of it.
    match Limited::new(body, limit.saturating_add(5)).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => Err(too_large(limit.saturating_add(1), limit)),
        Err(error) => Err(Status::new(Code::Cancelled, error.to_string())),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use proa_etcd_api::descriptor::RPCS;
    use proa_etcd_api::etcdserverpb::{PutResponse, RangeResponse};

    #[test]
    fn only_what_reads_is_asked_twice() {
        let writes = [
            "Put",
            "Delete",
            "Txn",
            "Compact",
            "Grant",
            "Revoke",
            "Add",
            "Remove",
            "Update",
            "Promote",
            "Alarm",
            "Defrag",
            "MoveLeader",
            "Downgrade",
            "Enable",
            "Disable",
            "Change",
            "Lock",
            "Campaign",
            "Proclaim",
            "Resign",
        ];
        for rpc in RPCS {
            let path = format!("/{}/{}", rpc.service, rpc.method);
            let is_write = writes.iter().any(|word| rpc.method.contains(word));
            assert!(!(is_write && changes_nothing(&path)), "{path}");
        }
        assert!(changes_nothing(RANGE));
    }

    #[test]
    fn the_revision_is_found_in_every_answer_about_keys() {
        let header = Some(ResponseHeader { revision: 7, ..ResponseHeader::default() });
        let range = RangeResponse { header, count: 3, ..RangeResponse::default() };
        let put = PutResponse { header, ..PutResponse::default() };
        assert_eq!(
            (revision_of(&range.encode_to_vec()), revision_of(&put.encode_to_vec())),
            (Some(7), Some(7))
        );
        let request =
            RangeRequest { key: "k".into(), limit: 2, serializable: true, ..RangeRequest::default() };
        let asked = RangeRequest::decode(newest(request.encode_to_vec().into()).unwrap()).unwrap();
        assert_eq!(asked, RangeRequest { serializable: false, ..request });
    }
}
