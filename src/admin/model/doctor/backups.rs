//! Findings about the backups at the cluster's target.

use std::collections::BTreeMap;

use proa_backup_model::records::{Overview, Record};
use proa_machine_api::age;

use super::{Findings, list};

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
    for (error, names) in by_error(current(), |it| &it.drill_error) {
        let remedy = "remove the cause, and run proactl backup run and proactl backup verify; if the service cannot \
                      start without a network, set x-proa.backup.verify to false";
        findings.error(
            "failed-backup-drill",
            format!("the restore drill of {names} failed: {error}"),
            remedy,
        );
    }
    for (cause, names) in by_error(current().filter(|it| it.error.is_none()), |it| &it.obstacle) {
        let cause = format!("the next backup of {names} will fail: {cause}");
        findings.warning("backup-lacks-space", cause, "see proactl disk usage");
    }
    for record in current() {
        if let Some(suspicion) = &record.suspicion {
            let remedy = format!(
                "restore that with proactl backup restore {0} --snapshot ID, or run proactl backup accept {0}",
                record.name()
            );
            findings.warning("suspicious-backup", format!("{} {suspicion}", record.name()), remedy);
        }
    }
    let describe = |it: &Record| {
        let last =
            it.proven_unix_s.map(|time| format!("{} ago", age(overview.now_unix_s.saturating_sub(time))));
        let cause = it.drill_obstacle.as_ref().map(|cause| format!("; {cause}")).unwrap_or_default();
        format!("{} (last proven: {}{cause})", it.name(), last.as_deref().unwrap_or("never"))
    };
    if let Some(names) =
        list(in_use().filter(|it| it.is_unproven(settings, overview.now_unix_s)).map(describe))
    {
        let cause = format!("no restore drill has recently passed for {names}");
        findings.warning("unproven-backup", cause, "run proactl backup verify");
    }
    let overdue = current().filter(|it| it.error.is_none() && it.is_overdue(overview.now_unix_s));
    let describe = |it: &Record| match it.protected_unix_s() {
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
