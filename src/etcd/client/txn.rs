//! The guards and operations of transactions.

use proa_etcd_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proa_etcd_api::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
};
use proa_etcd_api::etcdserverpb::{request_op::Request, response_op::Response};
use prost::bytes::Bytes;

use crate::{Client, Error, prefix_range};

fn bytes(key: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(key.as_ref())
}

fn guard(key: impl AsRef<[u8]>, target: CompareTarget, value: TargetUnion) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key: bytes(key),
        target_union: Some(value),
        ..Compare::default()
    }
}

/// A guard that the key was created at this revision.
pub fn created_at(key: impl AsRef<[u8]>, revision: i64) -> Compare {
    guard(key, CompareTarget::Create, TargetUnion::CreateRevision(revision))
}

/// A guard that the key was last written at this revision, or with 0 that it does not exist.
pub fn modified_at(key: impl AsRef<[u8]>, revision: i64) -> Compare {
    guard(key, CompareTarget::Mod, TargetUnion::ModRevision(revision))
}

/// A guard that the key does not exist.
pub fn missing(key: impl AsRef<[u8]>) -> Compare {
    created_at(key, 0)
}

/// A guard that the key exists.
pub fn exists(key: impl AsRef<[u8]>) -> Compare {
    Compare { result: CompareResult::Greater.into(), ..missing(key) }
}

/// A guard that no key with this prefix was written after the revision. It does not notice deletions.
pub fn unwritten_after(prefix: impl AsRef<[u8]>, revision: i64) -> Compare {
    let (key, range_end) = prefix_range(prefix.as_ref());
    Compare { result: CompareResult::Less.into(), range_end, ..modified_at(key, revision + 1) }
}

/// An operation that writes a key, under a lease unless that is 0.
pub fn put(key: impl AsRef<[u8]>, value: impl Into<Bytes>, lease: i64) -> RequestOp {
    let put = PutRequest { key: bytes(key), value: value.into(), lease, ..PutRequest::default() };
    RequestOp { request: Some(Request::RequestPut(put)) }
}

/// An operation that deletes a key, if it exists.
pub fn delete(key: impl AsRef<[u8]>) -> RequestOp {
    let delete = DeleteRangeRequest { key: bytes(key), ..DeleteRangeRequest::default() };
    RequestOp { request: Some(Request::RequestDeleteRange(delete)) }
}

/// A read of one key.
pub fn one(key: impl AsRef<[u8]>) -> RangeRequest {
    RangeRequest { key: bytes(key), ..RangeRequest::default() }
}

/// A read of all keys with a prefix.
pub fn under(prefix: impl AsRef<[u8]>) -> RangeRequest {
    let (key, range_end) = prefix_range(prefix.as_ref());
    RangeRequest { key, range_end, ..RangeRequest::default() }
}

impl Client {
    /// Executes all operations if all guards hold, and returns the store's revision. `None` means that a guard failed.
    ///
    /// # Errors
    /// After [`Error::Unavailable`], the operations may have been executed.
    pub async fn commit(&self, compare: Vec<Compare>, success: Vec<RequestOp>) -> Result<Option<i64>, Error> {
        let response = self.txn(TxnRequest { compare, success, failure: Vec::new() }).await?;
        Ok(response.succeeded.then(|| response.header.map_or(0, |header| header.revision)))
    }

    /// Executes reads at one moment. Returns the store's revision, and the results in the same order.
    ///
    /// # Errors
    /// The store's.
    pub async fn read_together(&self, reads: Vec<RangeRequest>) -> Result<(i64, Vec<RangeResponse>), Error> {
        let success =
            reads.into_iter().map(|read| RequestOp { request: Some(Request::RequestRange(read)) }).collect();
        let response = self.txn(TxnRequest { success, ..TxnRequest::default() }).await?;
        let results = response.responses.into_iter().map(|result| match result.response {
            Some(Response::ResponseRange(range)) => Ok(range),
            _ => Err(Error::Protocol("a read in a transaction has no result".to_owned())),
        });
        Ok((response.header.map_or(0, |header| header.revision), results.collect::<Result<_, _>>()?))
    }
}
