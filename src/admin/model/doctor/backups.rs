//! Findings about the backups at the cluster's target.

use std::collections::BTreeMap;

use super::{Findings, list};
use crate::age;
use crate::restic::records::{Overview, Record};

pub(super) fn check(overview: &Overview, findings: &mut Findings) {
    let current = || overview.records.values().filter(|it| it.is_current);
    let in_use = || current().filter(|it| it.has_content() && !it.volume.users.is_empty());
    let Some(settings) = &overview.settings else {
        if let Some(names) = list(in_use().map(Record::name)) {
            findings.warning(
                "no-backup-target",
                format!("the data of {names} has only one copy, because the cluster has no backup target"),
                "set one with proactl backup target set, or declare disposable data with x-proa: {backup: false}",
            );
        }
        return;
    };
    // A global service has a copy on every machine, which cannot be moved.
    let exposed = in_use().filter(|it| !it.volume.per_machine && settings.is_on(&it.volume.machine));
    if let Some(names) = list(exposed.map(Record::name)) {
        findings.warning(
            "backup-on-same-machine",
            format!("the data of {names} is on the same machine as its backups, {}", settings.location),
            "move it with proactl volume move, or set a target outside the cluster",
        );
    }
    for (error, names) in by_error(current(), |it| &it.error) {
        let remedy =
            "remove the cause, and retry with proactl backup run; the cluster also retries by itself";
        findings.error("failed-backup", format!("the last backup of {names} failed: {error}"), remedy);
    }
    for (error, names) in by_error(current(), |it| &it.check_error) {
        let remedy = "run proactl backup check, and repair a damaged repository with restic";
        findings.error(
            "failed-backup-check",
            format!("the backups of {names} cannot be read: {error}"),
            remedy,
        );
    }
    for (error, names) in by_error(current(), |it| &it.prune_error) {
        let cause = format!("the expired backups of {names} were not deleted: {error}");
        findings.warning(
            "failed-backup-prune",
            cause,
            "remove the cause, and retry with proactl backup prune",
        );
    }
    let overdue = current().filter(|it| it.error.is_none() && it.is_overdue(overview.now_unix_s));
    let describe = |it: &Record| match it.saved_unix_s {
        Some(saved) => format!("{} ({} old)", it.name(), age(overview.now_unix_s.saturating_sub(saved))),
        None => format!("{} (none yet)", it.name()),
    };
    if let Some(names) = list(overdue.map(describe)) {
        let remedy = "run proactl backup run, which prints the reason if it fails";
        findings.error("overdue-backup", format!("the backup of {names} is overdue"), remedy);
    }
}

/// One cause, such as an unreachable target, is one finding.
fn by_error<'a>(
    records: impl Iterator<Item = &'a Record>,
    error: fn(&Record) -> &Option<String>,
) -> impl Iterator<Item = (&'a String, String)> {
    let mut all: BTreeMap<&String, Vec<&str>> = BTreeMap::new();
    for record in records {
        error(record).iter().for_each(|it| all.entry(it).or_default().push(record.name()));
    }
    all.into_iter().filter_map(|(error, names)| Some((error, list(names)?)))
}
