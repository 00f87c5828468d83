//! etcd's cluster membership, which decides whether uncommitted WAL entries count.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::Release;

/// Source: `raftpb.ConfChange`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ConfChange {
    #[prost(int32, tag = "2")]
    pub kind: i32,
    #[prost(uint64, tag = "3")]
    pub id: u64,
    #[prost(bytes = "vec", tag = "4")]
    pub context: Vec<u8>,
}

pub(super) const ADD: i32 = 0;
pub(super) const REMOVE: i32 = 1;
const UPDATE: i32 = 2;
const ADD_LEARNER: i32 = 3;

/// Source: etcd's `RaftAttributes` and `ConfigChangeContext`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Attributes {
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "isLearner")]
    is_learner: bool,
    #[serde(rename = "isPromote")]
    is_promotion: bool,
}

/// Current and removed members.
#[derive(Clone, Debug, Default)]
pub(super) struct Membership {
    members: BTreeMap<u64, Attributes>,
    removed: BTreeSet<u64>,
}

/// Parses a member id as etcd writes it in keys.
pub(super) fn parse_id(hex: &[u8]) -> Option<u64> {
    u64::from_str_radix(std::str::from_utf8(hex).ok()?, 16).ok()
}

impl Membership {
    /// Adds a stored member; `None` if id or JSON are invalid.
    pub fn insert(&mut self, id: &[u8], json: &[u8]) -> Option<()> {
        self.members.insert(parse_id(id)?, serde_json::from_slice(json).ok()?);
        Some(())
    }

    /// Adds a stored removal; `None` if the id is invalid.
    pub fn insert_removed(&mut self, id: &[u8]) -> Option<()> {
        self.removed.insert(parse_id(id)?);
        Some(())
    }

    pub fn len(&self) -> usize {
        self.members.len()
    }

    pub fn contains(&self, id: u64) -> bool {
        self.members.contains_key(&id)
    }

    /// Whether `id` commits entries without any other member.
    pub fn is_only_voter(&self, id: u64) -> bool {
        self.members.iter().filter(|(_, member)| !member.is_learner).map(|(id, _)| *id).eq([id])
    }

    /// Applies a change and returns the number of v2 indexes that etcd uses to record it, which
    /// is 0 for a rejected change. `None` if the change is malformed.
    ///
    /// Source: etcd's `ValidateConfigurationChange`.
    pub fn apply(&mut self, change: &ConfChange, release: Release) -> Option<u64> {
        let ConfChange { kind, id, context } = change;
        if self.removed.contains(id) {
            return Some(0);
        }
        if *kind == REMOVE {
            let is_member = self.members.remove(id).is_some();
            self.removed.extend(is_member.then_some(*id));
            return Some(if is_member { 2 } else { 0 });
        }
        let mut wanted: Attributes = serde_json::from_slice(context).ok()?;
        let others = || self.members.iter().filter(|(other, _)| *other != id).map(|(_, member)| member);
        let mut taken = others().flat_map(|member| member.peer_urls.iter().flatten());
        let has_conflict = taken.any(|url| wanted.peer_urls.iter().flatten().any(|own| own == url));
        let known = self.members.get(id);
        let is_valid = match *kind {
            ADD | ADD_LEARNER if wanted.is_promotion => {
                wanted = Attributes { is_learner: false, ..known.cloned().unwrap_or_default() };
                known.is_some_and(|member| member.is_learner)
            }
            ADD | ADD_LEARNER => {
                let is_second_learner = wanted.is_learner && others().any(|member| member.is_learner);
                known.is_none() && !has_conflict && (!is_second_learner || release >= Release::V3_6)
            }
            UPDATE => {
                // Raft keeps treating a learner as one, whatever the update says.
                wanted.is_learner = known.is_some_and(|member| member.is_learner);
                known.is_some() && !has_conflict
            }
            _ => return None,
        };
        if is_valid {
            self.members.insert(*id, wanted);
        }
        Some(u64::from(is_valid))
    }
}
