//! Translation of etcd's logged v2 requests. Source: etcd's `applyV2Request`.

use bytes::Bytes;
use proa_etcd_api::command::{V2Write, v2_write::Kind};
use proa_etcd_api::v2::path;

use super::membership::parse_id;

/// Source: `etcdserverpb.Request`. Paths and values need not be UTF-8.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct V2Request {
    #[prost(string, tag = "2")]
    pub method: String,
    #[prost(bytes = "bytes", tag = "3")]
    pub path: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    pub value: Bytes,
    #[prost(bool, required, tag = "5")]
    pub dir: bool,
    #[prost(bytes = "bytes", tag = "6")]
    pub prev_value: Bytes,
    #[prost(uint64, tag = "7")]
    pub prev_index: u64,
    #[prost(bool, optional, tag = "8")]
    pub prev_exist: Option<bool>,
    #[prost(int64, tag = "9")]
    pub expires_ns: i64,
    #[prost(bool, tag = "12")]
    pub recursive: bool,
    #[prost(int64, tag = "15")]
    pub time_ns: i64,
    #[prost(bool, optional, tag = "17")]
    pub refresh: Option<bool>,
}

/// A new node with an expiry before the year 2000 is permanent. Source: etcd's `minExpireTime`.
const MIN_EXPIRY_NS: i64 = 946_684_800 * 1_000_000_000;

/// The effect of a v2 request.
pub(super) enum V2Effect {
    Write(V2Write),
    /// Deletes the nodes that have expired at this time.
    Expire(i64),
    /// A member publishes its name and client URLs.
    SetAttributes(u64),
    SetVersion(Bytes),
    None,
}

impl V2Request {
    /// `now_ns` only sets the remaining TTL that watch events report.
    pub fn effect(self, now_ns: i64) -> V2Effect {
        let compares = self.prev_index > 0 || !self.prev_value.is_empty();
        let kind = match (self.method.as_str(), self.prev_exist) {
            ("SYNC", _) => return V2Effect::Expire(self.time_ns),
            ("POST", _) => Kind::CreateInOrder,
            ("PUT", Some(false)) => Kind::Create,
            ("PUT", _) if compares => Kind::CompareAndSwap,
            ("PUT", Some(true)) => Kind::Update,
            ("PUT", None) => Kind::Set,
            ("DELETE", _) if compares => Kind::CompareAndDelete,
            ("DELETE", _) => Kind::Delete,
            (_, _) => return V2Effect::None,
        };
        let member =
            self.path.strip_prefix(b"/0/members/").and_then(|rest| rest.strip_suffix(b"/attributes"));
        if let Some(id) = member.and_then(parse_id) {
            return V2Effect::SetAttributes(id);
        }
        if self.path == "/0/version" {
            return V2Effect::SetVersion(self.value);
        }
        if !is_migrated(&self.path) {
            return V2Effect::None;
        }
        let creates = matches!(kind, Kind::Set | Kind::Create | Kind::CreateInOrder);
        V2Effect::Write(V2Write {
            kind: kind.into(),
            path: self.path,
            value: self.value,
            dir: self.dir,
            recursive: self.recursive,
            prev_value: self.prev_value,
            prev_index: self.prev_index,
            expires_ns: if creates && self.expires_ns < MIN_EXPIRY_NS { 0 } else { self.expires_ns },
            // etcd ignores the flag when it creates a node that must not exist.
            refresh: self.refresh.unwrap_or(false) && !matches!(kind, Kind::Create | Kind::CreateInOrder),
            now_ns,
        })
    }
}

/// Whether a path belongs to the clients' keys or to v2 authentication. The rest is membership.
pub(super) fn is_migrated(at: &[u8]) -> bool {
    matches!(path::steps(at).next(), Some(path::KEYS | path::AUTH))
}
