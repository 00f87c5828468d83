//! The schedule and retention of the store's snapshots on a machine.

use proa_machine_api::status::{Backup, Trigger};

/// The longest delay of the first backup after a start, and of a retry.
pub const RETRY_S: u64 = 300;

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

#[cfg(test)]
mod tests {
    use proa_volume_model::backup::reserve_bytes;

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
