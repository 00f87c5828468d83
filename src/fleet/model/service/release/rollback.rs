//! The return of a project or of one service to earlier definitions, with today's secrets.

use std::collections::{BTreeMap, BTreeSet};

use super::{Cause, Release, Request, State, current, history, record, services};
use crate::api::ApiError;
use crate::service::catalog::Catalog;
use crate::service::commands::{Outcome, existing, write_service};
use crate::service::container::{Confidential, MountSource};
use crate::service::name::Name;
use crate::service::ports::Ports;
use crate::service::records::{self, SecretId, ServiceRecord, Version};
use crate::service::submit::{Change, Report, Sealed, check_count, merge};
use crate::service::volumes::{self, operations};
use crate::service::{status, store_prefixes};
use crate::txn::Txn;

/// The directory in which Compose mounts secrets.
const SECRETS_DIRECTORY: &str = "/run/secrets/";

/// The subject of `fleetctl rollback`, with its `--to`.
#[derive(Clone, Copy, Debug)]
pub enum Target<'a> {
    /// A project, and the number of a release.
    Project(&'a Name, Option<u32>),
    /// A service, and the number of a version.
    Service(&'a Name, Option<u32>),
}

/// The step that makes one service as an earlier release had it.
#[derive(Clone, Copy, Debug)]
pub enum Difference<'a> {
    /// It gets the definition of this version.
    Version(u32, &'a Version),
    /// The release did not have it.
    Surplus,
}

/// Earlier encrypted parts with today's secret files, by the IDs of the earlier part and of today's.
pub type Resealed = BTreeMap<(SecretId, SecretId), Sealed>;

pub(super) fn job_warning(job: &Name) -> String {
    format!("the job {job} has already run; its changes to data, such as a migration, are not undone")
}

/// The services whose target differs from a release.
pub(super) fn differences<'a>(
    catalog: &'a Catalog,
    stack: &'a Name,
    release: &'a Release,
) -> BTreeMap<&'a Name, Difference<'a>> {
    let surplus = services(catalog, stack).filter(|(name, _)| !release.services.contains_key(name));
    let changed = release.services.iter().filter_map(|(name, member)| {
        let (old, record) = (member.find(catalog, name)?, catalog.services.get(name));
        let is_same = match record {
            // `fleetctl down` is final.
            Some(record) if record.removing => !record.keeps_versions,
            Some(record) if record.stack != *stack => true,
            Some(_) | None => catalog.target(name).is_some_and(|it| it.has_definition_of(old)),
        };
        (!is_same).then_some((name, Difference::Version(member.version, old)))
    });
    surplus.map(|(name, _)| (name, Difference::Surplus)).chain(changed).collect()
}

/// The transaction that gives a running service an earlier replica count, if it can have that.
pub(super) fn rescale(catalog: &Catalog, name: &Name, replicas: u32) -> Option<Txn> {
    let (record, target) = existing(catalog, name).ok().filter(|it| it.0.stopped.is_none())?;
    check_count(name, &target.spec, replicas).ok().filter(|()| record.replicas != replicas)?;
    Some(write_service(catalog, name, ServiceRecord { replicas, ..record }, None))
}

/// The return of some services of one project.
pub(super) struct Return<'a> {
    catalog: &'a Catalog,
    stack: &'a Name,
    ports: Ports<'a>,
    submission: i64,
    resealed: Option<&'a Resealed>,
    /// Whether a job runs its earlier version again. An earlier migration may fail on the newer schema.
    repeats_jobs: bool,
}

impl<'a> Return<'a> {
    pub fn new(catalog: &'a Catalog, stack: &'a Name, services: BTreeSet<&Name>, submission: i64) -> Self {
        let ports = Ports::except(catalog, |it| services.contains(it));
        Self { catalog, stack, ports, submission, resealed: None, repeats_jobs: false }
    }

    /// The transaction for one service, and its effect. The error is for users.
    pub fn service(
        &mut self,
        name: &'a Name,
        difference: Difference<'_>,
        replicas: Option<u32>,
    ) -> Result<(Txn, Change), String> {
        let catalog = self.catalog;
        let stored = catalog.services.get(name).map(|it| it.record.clone());
        let mut record = stored.unwrap_or_else(|| ServiceRecord::new(catalog, self.stack, name));
        let Difference::Version(number, old) = difference else {
            let record = ServiceRecord { removing: true, keeps_versions: true, ..record };
            return Ok((write_service(catalog, name, record, None), Change::new(name, "remove", &[])));
        };
        let target = catalog.target(name);
        let sources = target.into_iter().chain([old]).flat_map(|it| it.spec.all_sources());
        operations::check_idle(catalog, &Vec::from_iter(sources)).map_err(|it| it.message)?;
        let (mut version, envelope) = self.copy(name, number, old)?;
        self.ports.claim(name, &mut version.spec.network)?;
        store_prefixes::check(catalog, self.stack, version.spec.store_prefixes.iter())?;
        let count = record.stopped.as_mut().unwrap_or(&mut record.replicas);
        *count = replicas.unwrap_or(*count);
        if !self.repeats_jobs
            && volumes::has_one_writer(&old.spec)
            && !catalog.is_stateful(name)
            && !old.spec.stateful
        {
            *count = (*count).min(1);
        }
        check_count(name, &version.spec, *count).map_err(|it| it.message)?;
        (record.removing, record.keeps_versions) = (false, false);
        let next = record.last_version + 1;
        let stable = record.stable.and_then(|it| Some((it, catalog.version(name, it)?)));
        let (mut txn, versions) = match stable.filter(|(_, it)| it.has_definition_of(&version)) {
            Some((stable, it)) => {
                record.cancel(stable, it);
                record.failure = None;
                (write_service(catalog, name, record, None), vec![stable, next])
            }
            None => {
                record.attempted_secrets.clone_from(&version.secrets);
                let is_skipped = !self.repeats_jobs && old.spec.job && old.spec.schedule.is_none();
                record.skipped_run = is_skipped.then_some(next);
                (write_service(catalog, name, record, Some(&version)), vec![next])
            }
        };
        txn.ops.extend(envelope);
        Ok((txn, Change::new(name, format!("roll back to version {number}"), &versions)))
    }

    /// An earlier version with today's secrets, and the write of its encrypted part if that is new.
    fn copy(
        &self,
        name: &Name,
        number: u32,
        old: &Version,
    ) -> Result<(Version, Option<crate::txn::Op>), String> {
        let secrets = self.catalog.resolve_secrets(&old.spec.secrets).map_err(|secret| {
            format!(
                "it needs the secret {secret}, which was removed; create it with fleetctl secret set {secret}"
            )
        })?;
        let (cause, submission) = (records::Cause::Rollback(number), self.submission);
        let mut version = Version { secrets, cause, submission, restart_of: None, ..old.clone() };
        let Some((resealed, ids)) = self.resealed.zip(encrypted_parts(self.catalog, name, old)) else {
            return Ok((version, None));
        };
        let sealed = resealed.get(&ids).ok_or("it was modified concurrently; try again")?;
        version.confidential.clone_from(&sealed.id);
        Ok((version, sealed.envelope.clone()))
    }
}

/// The IDs of a version's encrypted part and of the service's current one, if they differ and it has secret files.
fn encrypted_parts(catalog: &Catalog, name: &Name, old: &Version) -> Option<(SecretId, SecretId)> {
    let ids = old.confidential.clone().zip(catalog.target(name)?.confidential.clone());
    ids.filter(|(earlier, current)| earlier != current && secret_files(old).next().is_some())
}

/// The keys in [`Confidential::files`] of a version's Compose secrets.
fn secret_files(version: &Version) -> impl Iterator<Item = &String> {
    version.spec.mounts().iter().filter_map(|mount| match &mount.source {
        MountSource::Shipped(key) if mount.target.starts_with(SECRETS_DIRECTORY) => Some(key),
        _ => None,
    })
}

/// The encrypted part of the version `old`, with the current content of its secret files.
pub fn with_current_secrets(
    old: &Version,
    mut earlier: Confidential,
    current: &Confidential,
) -> Confidential {
    for key in secret_files(old) {
        if let Some((file, now)) = earlier.files.get_mut(key).zip(current.files.get(key)) {
            file.content.clone_from(&now.content);
        }
    }
    earlier
}

/// A rollback whose release or version has been chosen.
pub struct Rollback<'a> {
    catalog: &'a Catalog,
    stack: Name,
    cause: Cause,
    release: Release,
}

impl<'a> Rollback<'a> {
    /// By default, a rollback cancels the deployment in progress, or else reverts the last one.
    ///
    /// # Errors
    /// 404 for an unknown name or number, 409 if there is nothing to return to.
    pub fn choose(catalog: &'a Catalog, target: Target<'_>) -> Result<Self, ApiError> {
        match target {
            Target::Project(stack, to) => Self::of_project(catalog, stack, to),
            Target::Service(name, to) => Self::of_service(catalog, name, to),
        }
    }

    fn of_project(catalog: &'a Catalog, stack: &Name, to: Option<u32>) -> Result<Self, ApiError> {
        let conflict = |reason: String| ApiError::new(409, format!("cannot roll back {stack}: {reason}"));
        let history = history(catalog, stack);
        let Some((&last, latest)) = history.last_key_value() else {
            return Err(ApiError::new(
                404,
                format!("the project {stack} has no release; see fleetctl list-services"),
            ));
        };
        let differs = |it: &Release| !differences(catalog, stack, it).is_empty();
        let number = match (to, current(&history)) {
            (Some(number), _) => number,
            // A script that rolls back after a failed `up` must not go back twice.
            (None, Some((number, it))) if latest.failure.is_some() && !differs(it) => {
                return Err(conflict(format!(
                    "release {last} has failed, and release {number} is back already; to go further, pass --to with a \
                     release from fleetctl history {stack}"
                )));
            }
            (None, Some((_, it)))
                if !differs(it) && latest.base.is_some_and(|base| latest.cause == Cause::Rollback(base)) =>
            {
                return Err(conflict(format!(
                    "release {last} has canceled a deployment already; to go further, pass --to with a release from \
                     fleetctl history {stack}"
                )));
            }
            (None, _) => {
                let earlier = history.iter().rev().find(|(_, it)| it.state == State::Deployed && differs(it));
                *earlier
                    .ok_or_else(|| {
                        conflict("no earlier release that was deployed differs from what runs".into())
                    })?
                    .0
            }
        };
        let unknown =
            || ApiError::new(404, format!("{stack} has no release {number}; see fleetctl history {stack}"));
        let release = history.get(&number).ok_or_else(unknown)?.clone();
        if release.state != State::Deployed {
            return Err(conflict(format!("release {number} was never deployed completely")));
        }
        let is_lost = |(name, it): &(&Name, &super::Member)| {
            catalog.target(name).is_some() && it.find(catalog, name).is_none()
        };
        if let Some((name, _)) = release.services.iter().find(is_lost) {
            return Err(conflict(format!(
                "the version of {name} in release {number} is no longer in its history"
            )));
        }
        Ok(Self { catalog, stack: stack.clone(), cause: Cause::Rollback(number), release })
    }

    fn of_service(catalog: &'a Catalog, name: &Name, to: Option<u32>) -> Result<Self, ApiError> {
        let (record, target) = existing(catalog, name)?;
        let conflict = |reason: &str| ApiError::new(409, format!("cannot roll back {name}: {reason}"));
        let number = to.or(if record.is_deploying() { record.stable } else { record.previous });
        let number = number.ok_or_else(|| conflict("no earlier version was deployed successfully"))?;
        let unknown =
            || ApiError::new(404, format!("{name} has no version {number}; see fleetctl history {name}"));
        let old = catalog.version(name, number).ok_or_else(unknown)?;
        if old.has_definition_of(target) && old.secrets != target.secrets && !record.is_deploying() {
            return Err(conflict(
                "only secrets have changed, which a rollback keeps; use fleetctl secret set",
            ));
        }
        let release = Release {
            services: [(name.clone(), super::Member::of(number, old))].into(),
            ..Release::default()
        };
        Ok(Self { catalog, stack: record.stack, cause: Cause::ServiceRollback(name.clone()), release })
    }

    /// The project.
    pub fn stack(&self) -> &Name {
        &self.stack
    }

    fn differences(&self) -> BTreeMap<&Name, Difference<'_>> {
        let Cause::ServiceRollback(name) = &self.cause else {
            return differences(self.catalog, &self.stack, &self.release);
        };
        let member = &self.release.services[name];
        member
            .find(self.catalog, name)
            .map(|it| (name, Difference::Version(member.version, it)))
            .into_iter()
            .collect()
    }

    /// The versions that need [`with_current_secrets`], with their keys in [`Resealed`].
    pub fn to_reseal(&self) -> Vec<(&Version, (SecretId, SecretId))> {
        let version = |(name, difference)| match difference {
            Difference::Version(_, old) => Some((old, encrypted_parts(self.catalog, name, old)?)),
            Difference::Surplus => None,
        };
        self.differences().into_iter().filter_map(version).collect()
    }

    /// The transactions, which make it a new release.
    ///
    /// # Errors
    /// 409 if a service cannot return, because its ports are taken or its secret is gone.
    pub fn plan(&self, request: &Request, resealed: &Resealed) -> Outcome {
        let (catalog, differences) = (self.catalog, self.differences());
        let mut plan =
            Return::new(catalog, &self.stack, differences.keys().copied().collect(), request.read_at.0);
        (plan.resealed, plan.repeats_jobs) =
            (Some(resealed), matches!(self.cause, Cause::ServiceRollback(_)));
        let (mut txns, mut report) = (Vec::new(), Report::default());
        for (name, difference) in differences {
            let conflict = |reason| ApiError::new(409, format!("cannot roll back {name}: {reason}"));
            // A service that returns from its removal has the count that it had then.
            let replicas = self.release.services.get(name).filter(|_| !catalog.services.contains_key(name));
            let (txn, change) =
                plan.service(name, difference, replicas.map(|it| it.replicas)).map_err(conflict)?;
            let has_started =
                || catalog.replicas_of(name).any(|(_, it)| it.version == catalog.services[name].target);
            match catalog.target(name).map(|it| &it.spec) {
                Some(it) if it.job && it.schedule.is_none() && !plan.repeats_jobs && has_started() => {
                    report.warnings.push(job_warning(name));
                }
                Some(it) if volumes::writes(it) => report.warnings.push(status::data_warning(name)),
                Some(_) | None => {}
            }
            txns.push(txn);
            report.changes.push(change);
        }
        let is_gone = |(name, it): &(&Name, &super::Member)| it.find(catalog, name).is_none();
        let gone = self.release.services.iter().filter(is_gone);
        report.warnings.extend(gone.map(|(name, _)| {
            format!("{name} was removed by fleetctl down; only fleetctl up brings it back")
        }));
        let origin = self.release.origin.clone();
        record(catalog, (&self.stack, request), (self.cause.clone(), origin), &mut txns, &mut report);
        Ok((merge(catalog, txns), report))
    }
}
