//! etcd's authorization of logged requests, which is more lenient than Proa's own.
//!
//! Source: etcd's `authApplierV3`.

use proa_etcd_api::command::Requester;
use proa_etcd_api::etcdserverpb::request_op::Request;
use proa_etcd_api::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};

use super::request::Header;
use crate::auth::needs::{KeyRange, Need};
use crate::auth::{AuthState, ROOT, authorise};
use crate::leases::lease_keys;
use crate::view::View;

/// etcd's decision about a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Allowed,
    Denied,
    /// Some releases allow the described request and others deny it.
    Ambiguous(&'static str),
}

/// The sender of a request, and the state against which it is authorized.
pub(super) struct Caller<'a> {
    pub header: &'a Header,
    pub auth: &'a AuthState,
    pub view: &'a dyn View,
}

impl Caller<'_> {
    /// Whether the caller may manage users and roles. The auth revision is not checked for this.
    pub fn is_admin(&self) -> bool {
        !self.auth.is_enabled() || self.roles().iter().any(|role| role == ROOT)
    }

    pub fn put(&self, put: &PutRequest) -> Verdict {
        self.verdict(self.may_put(put))
    }

    pub fn delete(&self, delete: &DeleteRangeRequest) -> Verdict {
        self.verdict(self.may_delete(delete))
    }

    pub fn revoke(&self, lease: i64) -> Verdict {
        match self.may_write_lease(lease) {
            false if self.is_admin() => {
                Verdict::Ambiguous("a lease revocation by root with an outdated token")
            }
            is_allowed => self.verdict(is_allowed),
        }
    }

    /// Top-level reads are left to [`Caller::may_read_ranges`], because etcd drops them in a replay.
    pub fn txn(&self, txn: &TxnRequest) -> Verdict {
        let in_all_releases = self.may_compare(txn)
            && operations(txn).all(|operation| match operation {
                Request::RequestPut(put) => self.may(Need::Write(KeyRange::key(&put.key))),
                Request::RequestDeleteRange(delete) => self.may_delete(delete),
                Request::RequestRange(_) | Request::RequestTxn(_) => true,
            });
        // The fixes of CVE-2026-33343 and CVE-2026-44283 check the rest.
        let mut rest = operations(txn).filter(|operation| !matches!(operation, Request::RequestRange(_)));
        match in_all_releases && !rest.all(|operation| self.may_fully(operation)) {
            true => {
                Verdict::Ambiguous("a transaction that passes only the permission check of older releases")
            }
            false => self.verdict(in_all_releases),
        }
    }

    pub fn may_read_ranges(&self, txn: &TxnRequest) -> bool {
        let mut ranges = operations(txn).filter(|operation| matches!(operation, Request::RequestRange(_)));
        ranges.all(|range| self.may_fully(range))
    }

    fn verdict(&self, is_allowed: bool) -> Verdict {
        let mut granted = self.roles().iter().filter_map(|role| self.auth.permissions(role)).flatten();
        if !is_allowed {
            Verdict::Denied
        } else if self.is_admin()
            || granted.all(|range| KeyRange::new(&range.key, &range.range_end).is_sound())
        {
            Verdict::Allowed
        } else {
            Verdict::Ambiguous("a request by a user whose role has a permission with an invalid range")
        }
    }

    fn roles(&self) -> &[String] {
        self.auth.roles_of(&self.header.user).unwrap_or_default()
    }

    fn may(&self, need: Need<'_>) -> bool {
        let Header { user, auth_revision } = self.header;
        let requester =
            Requester { user: user.clone(), auth_revision: *auth_revision, ..Requester::default() };
        !self.auth.is_enabled()
            || *auth_revision >= self.auth.revision()
                && authorise(self.auth, &requester, &[need], self.view).is_ok()
    }

    fn may_put(&self, put: &PutRequest) -> bool {
        let key = KeyRange::key(&put.key);
        self.may(Need::Write(key))
            && (!put.prev_kv || self.may(Need::Read(key)))
            && (put.lease == 0 || self.may_write_lease(put.lease))
    }

    fn may_delete(&self, delete: &DeleteRangeRequest) -> bool {
        let range = KeyRange::new(&delete.key, &delete.range_end);
        self.may(Need::Write(range)) && (!delete.prev_kv || self.may(Need::Read(range)))
    }

    /// A lease without keys needs no user at all.
    fn may_write_lease(&self, lease: i64) -> bool {
        self.may(Need::WriteLease(lease)) || lease_keys(self.view, lease).is_empty()
    }

    fn may_compare(&self, txn: &TxnRequest) -> bool {
        txn.compare
            .iter()
            .all(|compare| self.may(Need::Read(KeyRange::new(&compare.key, &compare.range_end))))
    }

    fn may_fully(&self, operation: &Request) -> bool {
        match operation {
            Request::RequestRange(range) => self.may(Need::Read(KeyRange::new(&range.key, &range.range_end))),
            Request::RequestPut(put) => self.may_put(put),
            Request::RequestDeleteRange(delete) => self.may_delete(delete),
            Request::RequestTxn(inner) => {
                self.may_compare(inner) && operations(inner).all(|operation| self.may_fully(operation))
            }
        }
    }
}

/// The top-level operations of both branches.
pub(super) fn operations(txn: &TxnRequest) -> impl Iterator<Item = &Request> {
    txn.success.iter().chain(&txn.failure).filter_map(|operation| operation.request.as_ref())
}
