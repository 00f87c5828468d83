//! The requests in etcd's raft entries.

use bytes::Bytes;
use proa_etcd_api::etcdserverpb as pb;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};

use super::v2_request::V2Request;

/// Source: etcd's `InternalRaftRequest`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Request {
    #[prost(message, optional, tag = "100")]
    pub header: Option<Header>,
    /// `None` for a request that only reads.
    #[prost(
        oneof = "Operation",
        tags = "2, 4, 5, 6, 7, 8, 9, 10, 11, 1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204, 1300, 1301"
    )]
    pub operation: Option<Operation>,
}

/// The authenticated caller. Source: etcd's `RequestHeader`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Header {
    #[prost(string, tag = "2")]
    pub user: String,
    #[prost(uint64, tag = "3")]
    pub auth_revision: u64,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(super) enum Operation {
    #[prost(message, tag = "2")]
    V2(V2Request),
    #[prost(message, tag = "4")]
    Put(pb::PutRequest),
    #[prost(message, tag = "5")]
    DeleteRange(pb::DeleteRangeRequest),
    #[prost(message, tag = "6")]
    Txn(pb::TxnRequest),
    #[prost(message, tag = "7")]
    Compaction(pb::CompactionRequest),
    #[prost(message, tag = "8")]
    LeaseGrant(pb::LeaseGrantRequest),
    #[prost(message, tag = "9")]
    LeaseRevoke(pb::LeaseRevokeRequest),
    #[prost(message, tag = "10")]
    Alarm(pb::AlarmRequest),
    #[prost(message, tag = "11")]
    LeaseCheckpoint(pb::LeaseCheckpointRequest),
    #[prost(message, tag = "1000")]
    AuthEnable(pb::AuthEnableRequest),
    #[prost(message, tag = "1011")]
    AuthDisable(pb::AuthDisableRequest),
    #[prost(message, tag = "1100")]
    UserAdd(pb::AuthUserAddRequest),
    #[prost(message, tag = "1101")]
    UserDelete(pb::AuthUserDeleteRequest),
    #[prost(message, tag = "1103")]
    UserChangePassword(pb::AuthUserChangePasswordRequest),
    #[prost(message, tag = "1104")]
    UserGrantRole(pb::AuthUserGrantRoleRequest),
    #[prost(message, tag = "1105")]
    UserRevokeRole(pb::AuthUserRevokeRoleRequest),
    #[prost(message, tag = "1200")]
    RoleAdd(pb::AuthRoleAddRequest),
    #[prost(message, tag = "1201")]
    RoleDelete(pb::AuthRoleDeleteRequest),
    #[prost(message, tag = "1203")]
    RoleGrantPermission(pb::AuthRoleGrantPermissionRequest),
    #[prost(message, tag = "1204")]
    RoleRevokePermission(pb::AuthRoleRevokePermissionRequest),
    #[prost(message, tag = "1300")]
    SetVersion(SetVersion),
    #[prost(message, tag = "1301")]
    SetAttributes(SetAttributes),
}

/// Source: `membershippb.ClusterVersionSetRequest`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct SetVersion {
    #[prost(bytes = "bytes", tag = "1")]
    pub version: Bytes,
}

/// Source: `membershippb.ClusterMemberAttrSetRequest`.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct SetAttributes {
    #[prost(uint64, tag = "1")]
    pub member_id: u64,
}

/// Number and wire type of each top-level field, up to the first malformed one.
fn fields(mut message: &[u8]) -> impl Iterator<Item = (u32, WireType)> {
    std::iter::from_fn(move || {
        let (tag, wire_type) = decode_key(&mut message).ok()?;
        skip_field(wire_type, tag, &mut message, DecodeContext::default()).ok()?;
        Some((tag, wire_type))
    })
}

/// v2 requests are logged without an envelope. They always have numeric fields above 1, which the
/// envelope never has.
fn is_bare_v2(data: &[u8]) -> bool {
    fields(data).any(|(tag, wire_type)| tag > 1 && wire_type == WireType::Varint)
}

/// Whether etcd applies an entry again even if its database is newer.
pub(super) fn changes_v2_tree(data: &[u8]) -> bool {
    is_bare_v2(data) || fields(data).any(|(tag, _)| matches!(tag, 2 | 1300 | 1301))
}

/// Decodes the payload of a normal entry; `None` if it is malformed or of an unknown kind.
pub(super) fn decode(data: Bytes) -> Option<Request> {
    if is_bare_v2(&data) {
        return Some(Request { header: None, operation: Some(Operation::V2(V2Request::decode(data).ok()?)) });
    }
    let is_known =
        |(tag, _)| matches!(tag, 1..=11 | 100 | 1000 | 1011..=1013 | 1100..=1107 | 1200..=1204 | 1300..=1302);
    let is_understood = fields(&data).all(is_known);
    Request::decode(data).ok().filter(|_| is_understood)
}
