//! Health reports in heartbeats and heartbeat responses.
//!
//! They use two fields that raft leaves at zero in these messages.
//! `reject_hint` holds the flags below and the disk space; `index` holds a member id.

use raft::eraftpb::Message;

use super::{DiskSpace, Shortage};

const SPACE_MASK: u64 = 0b11;
const SPACES: [DiskSpace; 4] = [DiskSpace::Ample, DiskSpace::Low, DiskSpace::Full, DiskSpace::Exhausted];
/// Set in every heartbeat that has a report.
const PRESENT: u64 = 1 << 2;
const REDUNDANT: u64 = 1 << 3;
const BUSY: u64 = 1 << 4;
const PAUSED: u64 = 1 << 5;

fn flag(is_set: bool, bit: u64) -> u64 {
    if is_set { bit } else { 0 }
}

fn space(message: &Message) -> DiskSpace {
    SPACES[(message.reject_hint & SPACE_MASK) as usize]
}

/// What a follower says about itself. The default is a healthy member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FollowerReport {
    pub(super) space: DiskSpace,
    /// Its log or applier has made no progress for a period.
    pub(super) is_busy: bool,
    /// It ignores entries and snapshots.
    pub(super) is_paused: bool,
}

impl FollowerReport {
    pub(super) fn is_healthy(self) -> bool {
        self.space < DiskSpace::Full && !self.is_busy && !self.is_paused
    }

    pub(super) fn write(self, message: &mut Message) {
        message.reject_hint = self.space as u64 | flag(self.is_busy, BUSY) | flag(self.is_paused, PAUSED);
    }

    pub(super) fn read(message: &Message) -> Self {
        let flags = message.reject_hint;
        Self { space: space(message), is_busy: flags & BUSY != 0, is_paused: flags & PAUSED != 0 }
    }
}

/// What a leader tells one follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeaderReport {
    /// The healthy voters are a majority without the recipient.
    pub(super) is_redundant: bool,
    pub(super) shortage: Option<Shortage>,
}

impl LeaderReport {
    pub(super) fn write(self, message: &mut Message) {
        let space = self.shortage.map_or(DiskSpace::Ample, |shortage| shortage.space);
        message.reject_hint = PRESENT | space as u64 | flag(self.is_redundant, REDUNDANT);
        message.index = self.shortage.map_or(0, |shortage| shortage.member_id);
    }

    pub(super) fn read(message: &Message) -> Option<Self> {
        let space = space(message);
        (message.reject_hint & PRESENT != 0).then(|| Self {
            is_redundant: message.reject_hint & REDUNDANT != 0,
            shortage: (space != DiskSpace::Ample).then_some(Shortage { member_id: message.index, space }),
        })
    }
}
