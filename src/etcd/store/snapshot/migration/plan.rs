//! Selection of the WAL entries that etcd would apply at its next start.

use std::collections::VecDeque;

use prost::Message;

use super::membership::{ConfChange, Membership};
use super::replay::{Replay, Step};
use super::request::{self, Operation};
use super::v2_request::V2Effect;
use super::wal::{CONF_CHANGE, Entry, NORMAL};
use super::{Backend, MigrationError, Release, SnapFile, Wal};

/// The settings and the clock of the member that migrates.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// `--force-new-cluster`.
    pub force_new_cluster: bool,
    /// The shortest TTL of a lease, which follows from the election timeout.
    pub min_lease_ttl_s: i64,
    /// Nanoseconds since 1970.
    pub now_ns: i64,
}

/// The cluster-level state while the log is scanned.
struct Scan {
    membership: Membership,
    /// Index of the last entry that `membership` already reflects.
    membership_index: u64,
    release: Release,
    /// Whether the v2 tree holds the cluster version, which etcd sets at its first start.
    has_version: bool,
    steps: VecDeque<(u64, Step)>,
}

/// Plans the replay of `wal` on top of the database and the `.snap` file that it starts from.
///
/// A sole voter commits its whole log when it restarts. A member of a larger cluster only
/// continues with `--force-new-cluster`, and then discards its uncommitted entries.
///
/// # Errors
/// [`MigrationError`].
pub fn plan(
    backend: Backend,
    snap_file: Option<SnapFile>,
    mut wal: Wal,
    options: Options,
) -> Result<Replay, MigrationError> {
    let content = snap_file.as_ref().map(SnapFile::content).transpose()?.flatten().unwrap_or_default();
    let starts_empty = snap_file.is_none() && backend.start_without_snap_file() == 0;
    let (membership, membership_index) = match starts_empty || content.membership.len() > 0 {
        true => (content.membership, 0),
        false => (backend.membership.clone(), backend.consistent_index),
    };
    let (release, has_version) = (content.release.unwrap_or(backend.release), content.release.is_some());
    let mut scan = Scan { membership, membership_index, release, has_version, steps: VecDeque::new() };
    // etcd serves no v2 data from the bucket that Proa's snapshots carry. It is still the user's
    // v2 tree if etcd's tool has restored such a snapshot and etcd has never run on the result.
    let is_fresh_restore = snap_file.is_some() && !has_version && wal.entries.is_empty();

    let uncommitted = wal.entries.split_off(&wal.commit.saturating_add(1));
    wal.entries.into_values().try_for_each(|entry| scan.add(entry, options))?;
    let mut discarded = 0;
    if scan.membership.is_only_voter(wal.member_id) {
        uncommitted.into_values().try_for_each(|entry| scan.add(entry, options))?;
    } else {
        discarded = uncommitted.values().filter(|entry| !entry.data.is_empty()).count();
    }
    if !options.force_new_cluster {
        match (scan.membership.contains(wal.member_id), scan.membership.len()) {
            (true, 1) => {}
            (true, members) => return Err(MigrationError::Clustered { members }),
            (false, _) => return Err(MigrationError::NotMember),
        }
    }
    // At its start etcd publishes the member's attributes and, once, the cluster version.
    scan.steps.push_back((wal.last_index, Step::UseV2Indexes(1 + u64::from(!scan.has_version))));
    let tree = (!is_fresh_restore).then_some(content.tree);
    Ok(Replay::new(scan.steps, tree, backend.alarms, scan.release, options, discarded))
}

impl Scan {
    fn add(&mut self, entry: Entry, options: Options) -> Result<(), MigrationError> {
        let index = entry.index;
        let unknown = || MigrationError::Ambiguous { index, request: "a request that Proa cannot decode" };
        let step = match entry.kind {
            CONF_CHANGE if index <= self.membership_index => None,
            CONF_CHANGE => {
                let change = ConfChange::decode(entry.data).map_err(|_| unknown())?;
                Some(Step::UseV2Indexes(self.membership.apply(&change, self.release).ok_or_else(unknown)?))
            }
            NORMAL => {
                let request = request::decode(entry.data).ok_or_else(unknown)?;
                match request.operation {
                    Some(Operation::V2(request)) => self.v2_step(request.effect(options.now_ns))?,
                    Some(Operation::SetVersion(set)) => self.v2_step(V2Effect::SetVersion(set.version))?,
                    Some(Operation::SetAttributes(set)) => {
                        self.v2_step(V2Effect::SetAttributes(set.member_id))?
                    }
                    operation => {
                        operation.map(|operation| Step::V3(request.header.unwrap_or_default(), operation))
                    }
                }
            }
            _ => return Err(unknown()),
        };
        self.steps.extend(step.map(|step| (index, step)));
        Ok(())
    }

    fn v2_step(&mut self, effect: V2Effect) -> Result<Option<Step>, MigrationError> {
        Ok(match effect {
            V2Effect::Write(write) => Some(Step::V2Write(write)),
            V2Effect::Expire(now_ns) => Some(Step::V2Expire(now_ns)),
            V2Effect::SetAttributes(id) => self.membership.contains(id).then_some(Step::UseV2Indexes(1)),
            V2Effect::SetVersion(version) => {
                (self.release, self.has_version) = (Release::parse(&version)?, true);
                Some(Step::UseV2Indexes(1))
            }
            V2Effect::None => None,
        })
    }
}
