//! The bookkeeping in etcd's database, which a snapshot import ignores.

use std::collections::BTreeSet;

use proa_etcd_api::etcdserverpb::AlarmMember;
use prost::Message;

use super::membership::Membership;
use super::{MigrationError, Release};
use crate::snapshot::bolt::Bolt;

/// Raft position, version, alarms and members, as stored in `member/snap/db`.
#[derive(Clone, Debug, Default)]
pub struct Backend {
    /// Index of the last raft entry that etcd does not apply to the database again.
    pub consistent_index: u64,
    pub(super) release: Release,
    /// Member id and alarm type.
    pub(super) alarms: BTreeSet<(u64, i32)>,
    /// Can be stale before 3.6, where the v2 tree is authoritative.
    pub(super) membership: Membership,
}

impl Backend {
    /// Reads the bookkeeping buckets.
    ///
    /// # Errors
    /// [`MigrationError::Damaged`].
    pub fn read(bolt: &Bolt<'_>) -> Result<Self, MigrationError> {
        let mut backend = Self::default();
        let damaged = |what: &str| MigrationError::Damaged(format!("the database has an invalid {what}"));
        for (key, value) in bucket(bolt, "meta")? {
            if key == b"consistent_index" {
                let bytes = value.try_into().map_err(|_| damaged("consistent index"))?;
                backend.consistent_index = u64::from_be_bytes(bytes);
            }
        }
        for (key, value) in bucket(bolt, "cluster")? {
            if key == b"clusterVersion" {
                backend.release = Release::parse(&value)?;
            }
        }
        for (key, _) in bucket(bolt, "alarm")? {
            let alarm = AlarmMember::decode(&key[..]).map_err(|_| damaged("alarm"))?;
            backend.alarms.insert((alarm.member_id, alarm.alarm));
        }
        for (key, value) in bucket(bolt, "members")? {
            backend.membership.insert(&key, &value).ok_or_else(|| damaged("member"))?;
        }
        for (key, _) in bucket(bolt, "members_removed")? {
            backend.membership.insert_removed(&key).ok_or_else(|| damaged("removed member"))?;
        }
        Ok(backend)
    }

    /// The index after which the WAL is needed if there is no `.snap` file: the v2 tree is built
    /// from the very first entry, but etcd 3.6 and newer have no v2 tree.
    pub fn start_without_snap_file(&self) -> u64 {
        if self.release >= Release::V3_6 { self.consistent_index } else { 0 }
    }
}

fn bucket(bolt: &Bolt<'_>, name: &str) -> Result<Vec<crate::view::Entry>, MigrationError> {
    let mut entries = Vec::new();
    let read = bolt.each(name, &mut |key, value| {
        entries.push((key.to_vec(), value.to_vec()));
        Ok(())
    });
    read.map(|()| entries).map_err(|error| MigrationError::Damaged(error.to_string()))
}
