//! etcd's alarms during a replay, and the requests that they block.
//!
//! They are tracked apart from Proa's own alarms, which also block v2 writes and nested puts.

use std::collections::BTreeSet;

use proa_etcd_api::etcdserverpb::alarm_request::AlarmAction;
use proa_etcd_api::etcdserverpb::request_op::Request;
use proa_etcd_api::etcdserverpb::{AlarmRequest, AlarmType};

use super::Release;
use super::permission::operations;
use super::request::Operation;

/// The raised alarms, and the chain of appliers that etcd has built from them.
pub(super) struct Alarms {
    /// Member id and alarm type.
    raised: BTreeSet<(u64, i32)>,
    is_capped: bool,
    is_corrupt: bool,
    /// Before 3.6, raising an alarm replaces the whole chain, including its authorization, until
    /// the alarm is cleared or etcd restarts.
    pub skips_authorization: bool,
}

impl Alarms {
    /// The state after a restart.
    pub fn new(raised: BTreeSet<(u64, i32)>) -> Self {
        let mut alarms = Self { raised, is_capped: false, is_corrupt: false, skips_authorization: false };
        (alarms.is_capped, alarms.is_corrupt) =
            (alarms.has(AlarmType::Nospace), alarms.has(AlarmType::Corrupt));
        alarms
    }

    pub fn has(&self, kind: AlarmType) -> bool {
        self.raised.iter().any(|(_, raised)| *raised == kind as i32)
    }

    pub fn apply(&mut self, request: &AlarmRequest, release: Release) {
        let Ok(kind @ (AlarmType::Nospace | AlarmType::Corrupt)) = AlarmType::try_from(request.alarm) else {
            return;
        };
        let (was_raised, alarm) = (self.has(kind), (request.member_id, request.alarm));
        match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Activate) => drop(self.raised.insert(alarm)),
            Ok(AlarmAction::Deactivate) => drop(self.raised.remove(&alarm)),
            Ok(AlarmAction::Get) | Err(_) => {}
        }
        let is_raised = self.has(kind);
        if release >= Release::V3_6 {
            *self = Self::new(std::mem::take(&mut self.raised));
        } else if is_raised != was_raised {
            self.is_capped = is_raised && kind == AlarmType::Nospace;
            self.is_corrupt = is_raised && kind == AlarmType::Corrupt;
            self.skips_authorization = is_raised;
        }
    }

    /// Source: etcd's `applierV3Capped` and `applierV3Corrupt`.
    pub fn block(&self, operation: &Operation) -> bool {
        match operation {
            Operation::Put(_) | Operation::LeaseGrant(_) => self.is_capped || self.is_corrupt,
            Operation::Txn(txn) => {
                let puts = operations(txn).any(|operation| matches!(operation, Request::RequestPut(_)));
                self.is_corrupt || self.is_capped && puts
            }
            other => {
                let changes_keys = matches!(
                    other,
                    Operation::DeleteRange(_) | Operation::Compaction(_) | Operation::LeaseRevoke(_)
                );
                self.is_corrupt && changes_keys
            }
        }
    }
}
