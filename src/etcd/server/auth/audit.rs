//! The store's audit log: which requests are logged, under which name and with which words.
//!
//! Changes by users are logged: identities, etcd users and client certificates. Data changes by machines
//! and by anonymous clients are not, and cost nothing here.

use proa_base::audit::Entry;
use proa_etcd_api::EtcdError;
use proa_etcd_api::command::auth_change::Change;
use proa_etcd_api::command::command::Op;
use proa_etcd_api::etcdserverpb::alarm_request::AlarmAction;
use proa_etcd_api::etcdserverpb::request_op::Request;
use proa_etcd_api::etcdserverpb::response_op::Response;
use proa_etcd_api::etcdserverpb::{TxnRequest, TxnResponse};
use proa_etcd_member::node::MemberChange;
use proa_etcd_store::{Need, Reply};

/// An operation and its object: never a value or a secret.
pub type Action = (&'static str, Vec<u8>);

/// The caller of a request, as the log names it.
#[derive(Clone, Copy, Debug)]
pub struct Actor<'a> {
    /// Empty for an anonymous caller.
    pub user: &'a str,
    pub role: &'static str,
}

impl<'a> Actor<'a> {
    fn entry(self, (operation, object): &'a Action) -> Entry<'a> {
        Entry { user: self.user, role: self.role, operation, object }
    }

    /// Logs a refusal, rate-limited.
    pub fn refused(self, action: &Action, reason: &str) {
        self.entry(action).refused(reason);
    }

    /// Begins the record of a request that is about to be performed.
    pub fn begin(self, actions: Vec<Action>) -> Pending<'a> {
        Pending { actor: self, actions }
    }
}

/// A request under way. A client that disconnects cancels the request's future but not its proposal,
/// so dropping this logs the actions with an unknown result.
pub struct Pending<'a> {
    actor: Actor<'a>,
    actions: Vec<Action>,
}

impl Pending<'_> {
    /// Replaces the actions by those that were really performed.
    pub fn narrow(&mut self, actions: Vec<Action>) {
        self.actions = actions;
    }

    /// Logs success.
    pub fn changed(mut self) {
        self.actions.drain(..).for_each(|action| self.actor.entry(&action).changed());
    }

    /// Logs that nothing was changed, and why.
    pub fn refused(mut self, reason: &str) {
        self.actions.drain(..).take(1).for_each(|action| self.actor.refused(&action, reason));
    }

    /// Logs the result of a request to the cluster.
    pub fn end<T>(self, result: &Result<T, EtcdError>) {
        match result {
            Ok(_) => self.changed(),
            // It may still be applied.
            Err(EtcdError::Timeout | EtcdError::Stopped) => drop(self),
            Err(error) => self.refused(error.text()),
        }
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.actions.iter().for_each(|action| self.actor.entry(action).ended("unknown"));
    }
}

/// The changes that `op` has made, given its reply; without one, all that it may make.
pub fn actions(op: &Op, reply: Option<&Reply>) -> Vec<Action> {
    match op {
        Op::Put(put) => vec![("put", put.key.to_vec())],
        Op::DeleteRange(delete) => vec![("delete", range(&delete.key, &delete.range_end))],
        Op::Txn(txn) => {
            let mut all = Vec::new();
            add_txn(
                &mut all,
                txn,
                if let Some(Reply::Txn(response)) = reply { Some(response) } else { None },
            );
            all
        }
        Op::Compaction(compaction) => vec![("compact", compaction.revision.to_string().into())],
        Op::LeaseGrant(grant) => vec![("grant lease", lease(grant.id))],
        Op::LeaseRevoke(revoke) => revoke.ids.iter().map(|id| ("revoke lease", lease(*id))).collect(),
        Op::Alarm(alarm) => {
            let object = format!("{} of member {:x}", alarm.alarm().as_str_name(), alarm.member_id).into();
            match alarm.action() {
                AlarmAction::Get => Vec::new(),
                AlarmAction::Activate => vec![("raise alarm", object)],
                AlarmAction::Deactivate => vec![("disarm alarm", object)],
            }
        }
        Op::Auth(auth) => auth.change.iter().map(auth_change).collect(),
        // v2 logs its own writes; the others are never a client's.
        Op::V2Write(_) | Op::V2Expire(_) | Op::LeaseCheckpoint(_) | Op::Member(_) => Vec::new(),
    }
}

fn add_txn(all: &mut Vec<Action>, txn: &TxnRequest, response: Option<&TxnResponse>) {
    let branches = [(true, &txn.success), (false, &txn.failure)].into_iter();
    let taken =
        branches.filter(|(succeeded, _)| response.is_none_or(|response| response.succeeded == *succeeded));
    for (index, op) in taken.flat_map(|(_, ops)| ops.iter().enumerate()) {
        match &op.request {
            Some(Request::RequestPut(put)) => all.push(("put", put.key.to_vec())),
            Some(Request::RequestDeleteRange(delete)) => {
                all.push(("delete", range(&delete.key, &delete.range_end)))
            }
            Some(Request::RequestTxn(inner)) => {
                let response = response.and_then(|response| match &response.responses.get(index)?.response {
                    Some(Response::ResponseTxn(inner)) => Some(inner),
                    Some(_) | None => None,
                });
                add_txn(all, inner, response);
            }
            Some(Request::RequestRange(_)) | None => {}
        }
    }
}

fn auth_change(change: &Change) -> Action {
    let (operation, object) = match change {
        Change::Enable(_) => ("enable auth", String::new()),
        Change::Disable(_) => ("disable auth", String::new()),
        Change::UserAdd(add) => ("add user", add.name.clone()),
        Change::UserDelete(delete) => ("delete user", delete.name.clone()),
        Change::UserChangePassword(change) => ("change password", change.name.clone()),
        Change::UserGrantRole(grant) => ("grant role", format!("{} to {}", grant.role, grant.user)),
        Change::UserRevokeRole(revoke) => ("revoke role", format!("{} from {}", revoke.role, revoke.name)),
        Change::RoleAdd(add) => ("add role", add.name.clone()),
        Change::RoleDelete(delete) => ("delete role", delete.role.clone()),
        Change::RoleGrantPermission(grant) => {
            let permission = grant.perm.clone().unwrap_or_default();
            let role = format!("{} {} ", grant.name, permission.perm_type().as_str_name());
            return (
                "grant permission",
                [role.into_bytes(), range(&permission.key, &permission.range_end)].concat(),
            );
        }
        Change::RoleRevokePermission(revoke) => {
            let keys = range(revoke.key.as_ref(), revoke.range_end.as_ref());
            return ("revoke permission", [revoke.role.as_bytes(), b" ", &keys].concat());
        }
        Change::TokenGrant(grant) => ("authenticate", grant.user.clone()),
    };
    (operation, object.into())
}

/// A change of the cluster's members.
pub fn member_change(change: &MemberChange) -> Action {
    let (operation, object) = match change {
        MemberChange::Add { peer_urls, .. } => ("add member", peer_urls.join(",")),
        MemberChange::Remove { id } => ("remove member", format!("{id:x}")),
        MemberChange::Update { id, peer_urls } => {
            ("update member", format!("{id:x} {}", peer_urls.join(",")))
        }
        MemberChange::Promote { id } => ("promote member", format!("{id:x}")),
    };
    (operation, object.into())
}

/// A description of a request that is known only by the permissions it needs.
pub fn needed(needs: &[Need<'_>]) -> Action {
    let describe = |need: &Need<'_>| match *need {
        Need::Anyone | Need::User | Need::Change => None,
        Need::Root => Some(("administer", Vec::new())),
        Need::OwnUser(name) => Some(("get user", name.into())),
        Need::OwnRole(name) => Some(("get role", name.into())),
        Need::Read(keys) => Some(("read", range(keys.parts().0, keys.parts().1))),
        Need::Write(keys) => Some(("write", range(keys.parts().0, keys.parts().1))),
        Need::ReadLease(id) => Some(("read lease", lease(id))),
        Need::WriteLease(id) => Some(("renew lease", lease(id))),
    };
    needs.iter().find_map(describe).unwrap_or(("read", Vec::new()))
}

fn range(key: &[u8], end: &[u8]) -> Vec<u8> {
    match end {
        [] => key.to_vec(),
        [0] => [key, b" .."].concat(),
        end => [key, b" .. ", end].concat(),
    }
}

/// In hexadecimal, as etcdctl prints it.
fn lease(id: i64) -> Vec<u8> {
    format!("{id:x}").into()
}

#[cfg(test)]
mod tests {
    use proa_etcd_api::etcdserverpb::{PutRequest, RequestOp, ResponseOp};

    use super::*;

    #[test]
    fn a_transaction_is_logged_by_the_branches_that_ran() {
        let op = |request| RequestOp { request: Some(request) };
        let put = |key: &'static str| {
            op(Request::RequestPut(PutRequest { key: key.into(), ..PutRequest::default() }))
        };
        let txn = |success, failure| TxnRequest { success, failure, ..TxnRequest::default() };
        let inner = op(Request::RequestTxn(txn(vec![put("b")], vec![put("c")])));
        let outer = Op::Txn(txn(vec![put("a"), inner], vec![put("d")]));
        let failed = ResponseOp { response: Some(Response::ResponseTxn(TxnResponse::default())) };
        let responses = vec![ResponseOp::default(), failed];
        let reply = Reply::Txn(TxnResponse { succeeded: true, responses, ..TxnResponse::default() });
        let keys = |reply| actions(&outer, reply).into_iter().flat_map(|(_, key)| key).collect::<Vec<u8>>();
        assert_eq!(keys(Some(&reply)), b"ac");
        assert_eq!(keys(None), b"abcd");
    }
}
