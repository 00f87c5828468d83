//! The transactions of `fleetctl stop`, `start` and `restart` for a service.

use super::catalog::Catalog;
use super::commands::{Outcome, existing, write_service};
use super::name::Name;
use super::records::{Cause, Failure, Phase, ServiceRecord, Version};
use super::sidecars;
use super::submit::{Change, Report, check_count};
use super::volumes::operations;
use crate::api::ApiError;
use crate::txn::Txn;

/// The summary of the change that starts a run of a scheduled job.
pub const RUN_NOW: &str = "run now";

/// Stops the replicas of a service and of its sidecars, and keeps their counts.
///
/// # Errors
/// 404 for an unknown service.
pub fn stop(catalog: &Catalog, name: &Name) -> Outcome {
    with_sidecars(catalog, name, |name, mut record, _| {
        let summary = if record.stopped.is_some() { "already stopped" } else { "stop" };
        record.stopped.get_or_insert(record.replicas);
        if let Some(runs) = record.runs.as_mut().filter(|it| it.is_active) {
            let (version, reason) = (record.target, "it was interrupted by fleetctl stop".into());
            (runs.is_active, runs.failure) =
                (false, Some(Failure { version, reason, replica: None, wrote_data: false }));
        }
        record.failure = record.failure.take().filter(|_| record.is_deploying());
        let change = Change::new(name, summary, &[record.target]);
        Ok((
            write_service(catalog, name, ServiceRecord { replicas: 0, waiting: None, ..record }, None),
            change,
        ))
    })
}

/// Undoes [`stop`], or else starts a service that has exited, or a run of a scheduled job.
///
/// # Errors
/// 404 for an unknown service, 409 for one that is scaled to zero.
pub fn start(catalog: &Catalog, name: &Name, now_unix_s: u64) -> Outcome {
    with_sidecars(catalog, name, |name, mut record, target| {
        let has_exited = catalog.replicas_of(name).any(|(_, it)| it.phase == Phase::Completed);
        let summary = match record.stopped.take() {
            Some(count) => {
                check_count(name, &target.spec, count)?;
                record.replicas = count;
                "start"
            }
            None if record.replicas == 0 => {
                return Err(ApiError::new(409, format!("service {name} is scaled to 0; use fleetctl scale")));
            }
            None if record.is_idle(&target.spec) => {
                let runs = record.runs.get_or_insert_default();
                (runs.is_active, runs.started_unix_s) = (true, Some(now_unix_s));
                RUN_NOW
            }
            // A job, such as a migration, runs again only by `restart`.
            None if has_exited && !target.spec.job => return redeploy(catalog, name, record, target),
            None => "already started",
        };
        record.failure = record.failure.take().filter(|_| record.is_deploying());
        let change = Change::new(name, summary, &[record.target]);
        Ok((write_service(catalog, name, record, None), change))
    })
}

/// Replaces the replicas by a rolling update to the same image and settings. A stopped service starts.
///
/// # Errors
/// 404 for an unknown service, 409 during a deployment or a volume operation.
pub fn restart(catalog: &Catalog, name: &Name, now_unix_s: u64) -> Outcome {
    let (record, target) = existing(catalog, name)?;
    if record.replicas == 0 || target.spec.schedule.is_some() {
        return start(catalog, name, now_unix_s);
    }
    let (txn, change) = redeploy(catalog, name, record, target)?;
    Ok((vec![txn], Report { changes: vec![change], ..Report::default() }))
}

fn redeploy(
    catalog: &Catalog,
    name: &Name,
    record: ServiceRecord,
    target: &Version,
) -> Result<(Txn, Change), ApiError> {
    if record.is_deploying() && record.failure.is_none() {
        return Err(ApiError::new(
            409,
            format!("service {name} is being deployed; wait for that, or cancel it with fleetctl rollback"),
        ));
    }
    operations::check_idle(catalog, &target.spec.all_sources())?;
    let (submission, restart_of) = (catalog.services[name].revision.0, Some(record.target));
    let secrets = catalog.resolve_secrets(&target.spec.secrets).unwrap_or(target.secrets.clone());
    let version = Version { cause: Cause::Up, submission, restart_of, secrets, ..target.clone() };
    let change = Change::new(name, "restart", &[record.last_version + 1]);
    Ok((write_service(catalog, name, record, Some(&version)), change))
}

fn with_sidecars(
    catalog: &Catalog,
    name: &Name,
    change: impl Fn(&Name, ServiceRecord, &Version) -> Result<(Txn, Change), ApiError>,
) -> Outcome {
    let (mut all, mut report) = (Txn::default(), Report::default());
    for name in [name].into_iter().chain(sidecars::of(catalog, name).map(|(name, _)| name)) {
        let (record, target) = existing(catalog, name)?;
        let (txn, change) = change(name, record, target)?;
        all.append(txn);
        report.changes.push(change);
    }
    Ok((vec![all], report))
}
