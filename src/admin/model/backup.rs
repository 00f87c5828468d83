//! The schedule and retention of store snapshots, and the manifest of a backup directory.

pub use proa_volume_model::backup::reserve_bytes;
use proa_volume_model::marker::Marker;
use serde::{Deserialize, Serialize};

use crate::{inventory::Machine, volumes::Volume};

/// The longest delay of the first backup after a start, and of a retry.
pub const RETRY_S: u64 = 300;
/// The file that describes a backup directory. It is written last.
pub const MANIFEST: &str = "manifest.json";
/// The version of [`Manifest`].
pub const FORMAT: u32 = 1;

/// A verified snapshot on a machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Backup {
    /// Its name, which is unique in the cluster.
    pub name: String,
    /// Its position among the machine's backups. Retention does not trust the clock.
    pub sequence: u64,
    /// The time of its creation.
    pub created_unix_s: u64,
    /// The store's revision.
    pub revision: i64,
    /// The file's size.
    pub size_bytes: u64,
    /// The name of the cluster key that decrypts its secrets.
    pub key: Option<String>,
    /// The cause of its creation.
    pub trigger: Trigger,
}

/// The cause of a backup. Each has its own retention, so that requests cannot displace the scheduled history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Trigger {
    /// `proad.backup-interval`.
    #[default]
    Schedule,
    /// A command of `proactl`.
    Request,
}

/// Whether a machine with these backups, oldest first, should create another one.
pub fn is_due(backups: &[Backup], interval_s: u64, now_unix_s: u64) -> bool {
    let last = backups.iter().rfind(|it| it.trigger == Trigger::Schedule);
    interval_s > 0 && last.is_none_or(|last| last.created_unix_s.abs_diff(now_unix_s) >= interval_s)
}

/// The backups beyond the newest `keep` of each trigger, except the one with the highest revision: snapshots of a
/// store that has lost its data must not displace the last good one.
pub fn expired(backups: &[Backup], keep: usize) -> Vec<&Backup> {
    let highest = backups.iter().max_by_key(|backup| backup.revision);
    let old = |trigger| backups.iter().rev().filter(move |it| it.trigger == trigger).skip(keep);
    old(Trigger::Schedule).chain(old(Trigger::Request)).filter(|backup| Some(*backup) != highest).collect()
}

/// The contents of a backup directory.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Manifest {
    /// [`FORMAT`].
    pub format: u32,
    /// The store's snapshot.
    pub store: Option<Archive>,
    /// The name of the cluster key that decrypts the snapshot's secrets.
    pub key: Option<String>,
    /// The time of the snapshot.
    pub created_unix_s: Option<u64>,
    /// The exported volumes.
    pub volumes: Vec<Export>,
    /// The blobs of the cluster's own images.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<Archive>,
}

/// A file in a backup directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Archive {
    /// Its name.
    pub file: String,
    /// Its SHA-256, in hexadecimal.
    pub sha256: String,
}

/// An exported volume.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Export {
    /// The volume.
    pub volume: Volume,
    /// The machine that it was on.
    pub machine: Machine,
    /// Its tar file; `None` if its files are part of another volume.
    pub archive: Option<Archive>,
    /// The record of the files that deploys have copied into it.
    pub markers: Vec<Marker>,
    /// In place of the archive, its backup at the target.
    #[serde(skip)]
    pub origin: Option<crate::restic::api::Origin>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_keeps_the_newest_and_the_last_one_before_a_data_loss() {
        let check = |revisions: &[i64], want: &[u64]| {
            let backup = |(sequence, revision): (u64, &i64)| Backup {
                sequence,
                revision: *revision,
                ..Backup::default()
            };
            let backups: Vec<Backup> = (0..).zip(revisions).map(backup).collect();
            assert_eq!(expired(&backups, 2).iter().map(|it| it.sequence).collect::<Vec<_>>(), want);
        };
        check(&[1, 2], &[]);
        check(&[5, 5, 5, 5], &[1, 0]);
        check(&[800, 900, 1, 2, 3], &[2, 0]);
    }

    #[test]
    fn requested_backups_neither_displace_nor_postpone_scheduled_ones() {
        let requested = |sequence| Backup {
            sequence,
            created_unix_s: 100,
            trigger: Trigger::Request,
            ..Backup::default()
        };
        let backups = [Backup::default(), requested(1), requested(2), requested(3)];
        assert_eq!(expired(&backups, 2), [&backups[1]]);
        assert!(is_due(&backups, 100, 100));
    }

    #[test]
    fn the_reserve_does_not_grow_with_a_large_disk() {
        assert_eq!([5 << 30, 250 << 30, 4 << 40].map(reserve_bytes), [512 << 20, 2 << 30, 2 << 30]);
    }

    #[test]
    fn a_clock_that_was_ahead_does_not_stop_backups() {
        let backups = [Backup { created_unix_s: 1000, ..Backup::default() }];
        assert_eq!([10, 1050, 1100].map(|now| is_due(&backups, 100, now)), [true, false, true]);
        assert!(!is_due(&[], 0, 10));
    }
}
