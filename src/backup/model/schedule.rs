//! The choice of a machine's next piece of scheduled work.

use crate::records::{Record, Settings};

/// A piece of work. `T` identifies the repositories that are backed up together.
#[derive(Debug, PartialEq, Eq)]
pub enum Step<'a, T> {
    /// Delete the expired backups of a repository.
    Prune(&'a str),
    /// Check a repository.
    Check(&'a str),
    /// Make a backup.
    BackUp(T),
    /// Restore the backups of a repository and its group into a copy of their services.
    Drill(&'a str),
    /// Wait until this time, in seconds since 1970.
    Wait(u64),
}

/// The most urgent step, from the machine's repositories and the time at which each of its backups is due.
///
/// Maintenance goes first: it is rare, and backups that never pause must not keep it from freeing space. Drills go last.
pub fn next_step<'a, T>(
    repositories: &[(&'a str, Record)],
    backups: Vec<(u64, T)>,
    settings: &Settings,
    now_unix_s: u64,
) -> Step<'a, T> {
    let prune = repositories.iter().find(|(_, record)| record.is_prune_due(now_unix_s));
    let check = repositories.iter().find(|(_, record)| record.is_check_due(settings, now_unix_s));
    match (prune, check, backups.into_iter().min_by_key(|(due, _)| *due)) {
        (Some((name, _)), ..) => Step::Prune(name),
        (_, Some((name, _)), _) => Step::Check(name),
        (.., Some((due, backup))) if due <= now_unix_s => Step::BackUp(backup),
        (.., next) => match repositories.iter().find(|(_, record)| record.is_drill_due(settings, now_unix_s))
        {
            Some((name, _)) => Step::Drill(name),
            None => Step::Wait(next.map_or(u64::MAX, |(due, _)| due)),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maintenance_precedes_the_backup_that_has_waited_longest() {
        const NOW: u64 = 100 * 86_400;
        #[rustfmt::skip]
        let rows = [
            ("nothing to save",  NOW, NOW, vec![],                             Step::Wait(u64::MAX)),
            ("nothing due",      NOW, NOW, vec![(NOW + 9, 1), (NOW + 5, 2)],   Step::Wait(NOW + 5)),
            ("two are due",      NOW, NOW, vec![(NOW, 1), (NOW - 1, 2)],       Step::BackUp(2)),
            ("an overdue check", NOW, 1,   vec![(0, 1)],                       Step::Check("db")),
            ("an overdue prune", 1,   1,   vec![(0, 1)],                       Step::Prune("db")),
        ];
        for (name, pruned, checked, backups, want) in rows {
            let (pruned_unix_s, checked_unix_s) = (Some(pruned), Some(checked));
            let record = Record {
                since_unix_s: 1,
                saved_unix_s: Some(NOW),
                pruned_unix_s,
                checked_unix_s,
                ..Record::default()
            };
            assert_eq!(next_step(&[("db", record)], backups, &Settings::default(), NOW), want, "{name}");
        }
    }
}
