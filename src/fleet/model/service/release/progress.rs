//! The scheduler's steps for releases: their outcome, the return of their services, and their deletion.

use std::collections::BTreeSet;

use proa_base::audit::Entry;

use super::rollback::{self, Return};
use super::{Member, Release, State, key, remove_all, snapshot, write};
use crate::cluster::Cluster;
use crate::service::catalog::Catalog;
use crate::service::name::Name;
use crate::service::plan::Step;
use crate::service::records::{self, CatalogKey, Failure, Phase};
use crate::service::spec::FailureAction;
use crate::service::{status, submit, volumes};
use crate::txn::{MAX_TXN_OPS, Txn, delete, unchanged};

/// The releases that are kept. The last two that were deployed stay besides.
const HISTORY: usize = 10;

pub(in crate::service) fn steps(cluster: &Cluster) -> Vec<Step> {
    let catalog = cluster.catalog();
    let is_readable = |stack: &Name| {
        !catalog.unreadable.iter().any(|key| match key {
            CatalogKey::Service(name) | CatalogKey::Version(name, _) | CatalogKey::Release(name, _) => {
                name.as_str().starts_with(stack.as_str())
            }
            _ => false,
        })
    };
    let stacks = BTreeSet::from_iter(catalog.releases.keys().map(|key| &key.0));
    let mut steps =
        Vec::from_iter(stacks.into_iter().filter(|it| is_readable(it)).filter_map(|it| step(catalog, it)));
    steps.extend(cluster.garbage().is_empty().then(|| unused_versions(catalog)));
    steps
}

fn step(catalog: &Catalog, stack: &Name) -> Option<Step> {
    let (number, release) = catalog.latest_release(stack)?;
    if catalog.services_of(stack).next().is_none() {
        let mut txn = remove_all(catalog, stack);
        txn.guards.push(unchanged(&CatalogKey::Submissions.into(), catalog.submissions));
        return Some(Step { txn, events: Vec::new() });
    }
    let progress = Progress { catalog, stack, number, release: &release.record };
    match release.state {
        State::Deploying => progress.fail().or_else(|| progress.complete()),
        State::RollingBack => progress.roll_back(release.record.clone()).or_else(|| progress.end_rollback()),
        State::Deployed | State::RolledBack | State::Failed | State::Superseded => prune(catalog, stack),
    }
}

/// An open release.
struct Progress<'a> {
    catalog: &'a Catalog,
    stack: &'a Name,
    number: u32,
    release: &'a Release,
}

impl Progress<'_> {
    fn base(&self) -> Option<&Release> {
        Some(&self.catalog.releases.get(&(self.stack.clone(), self.release.base?))?.record)
    }

    /// The services that it changes, as far as they still exist.
    fn changed(&self) -> impl Iterator<Item = (&Name, &Member, &records::ServiceRecord)> {
        let changed = self.release.services.iter().filter(|(_, it)| it.change.is_some());
        changed.filter_map(|(name, member)| {
            Some((name, member, &self.catalog.services.get(name).filter(|it| !it.removing)?.record))
        })
    }

    /// The step that stores its outcome, with the line for the audit log.
    fn end(&self, release: &Release) -> Step {
        let object = format!("{} {}", self.stack, self.number);
        let entry = Entry {
            user: &release.user,
            role: "machine",
            operation: "end release",
            object: object.as_bytes(),
        };
        let events = vec![format!("{entry} result=\"{}\"", release.state)];
        Step { txn: write(self.catalog, self.stack, self.number, release), events }
    }

    fn failure(&self) -> Option<(Name, Failure)> {
        let pending = self.changed().filter(|(_, member, record)| record.stable < Some(member.version));
        let failures = pending.filter_map(|(name, member, record)| {
            // Another command may have cleared the failure. A check for a new image returns without one.
            let has_returned = || {
                let (version, stable) = (member.find(self.catalog, name)?, self.catalog.target(name)?);
                let reason = "it has returned to its previous version".to_owned();
                (!record.is_deploying() && !version.has_definition_of(stable)).then_some(Failure {
                    version: member.version,
                    reason,
                    replica: None,
                    wrote_data: false,
                })
            };
            Some((name.clone(), record.failure.clone().or_else(has_returned)?))
        });
        // The others have only lost their dependency.
        failures.min_by_key(|(_, it)| it.replica.is_none())
    }

    fn fail(&self) -> Option<Step> {
        let (service, failure) = self.failure()?;
        let action = self.catalog.version(&service, failure.version).map(|it| it.spec.update.on_failure);
        let mut release =
            Release { state: State::Failed, failure: Some((service, failure)), ..self.release.clone() };
        let Some(base) = self.base() else { return Some(self.end(&release)) };
        release.reject(self.release, base);
        if action == Some(FailureAction::Pause) {
            return Some(self.end(&release));
        }
        (release.state, release.notes) = (State::RollingBack, self.lasting_effects());
        self.roll_back(release)
    }

    /// What its services have done that their return does not undo.
    fn lasting_effects(&self) -> Vec<String> {
        let effect = |(name, member, record): (&Name, &Member, &records::ServiceRecord)| {
            let version = member.find(self.catalog, name)?;
            let mut replicas = self.catalog.replicas_of(name).map(|(_, it)| it);
            let has_run = record.failure.as_ref().is_some_and(|it| it.wrote_data)
                || replicas.any(|it| it.version >= member.version && it.phase > Phase::Preparing);
            let base = self.base()?.services.get(name).and_then(|it| it.find(self.catalog, name));
            let is_job = version.spec.job && version.spec.schedule.is_none();
            match has_run && version.image.is_some() && base.is_none_or(|it| !it.has_definition_of(version)) {
                true if is_job => Some(rollback::job_warning(name)),
                true if volumes::writes(&version.spec) => Some(status::data_warning(name)),
                true | false => None,
            }
        };
        self.changed().filter_map(effect).collect()
    }

    fn complete(&self) -> Option<Step> {
        if self.changed().any(|(.., record)| record.is_deploying()) {
            return None;
        }
        let mut services = snapshot(self.catalog, self.stack, |_, it| it.stable).services;
        let mut is_changed = !self.release.removed.is_empty();
        for (name, member) in &mut services {
            let old = self.base().and_then(|it| it.services.get(name)?.find(self.catalog, name));
            if old.zip(member.find(self.catalog, name)).is_none_or(|(old, new)| !old.has_definition_of(new)) {
                let submitted = self.release.services.get(name).and_then(|it| it.change.as_deref());
                member.change = Some(submitted.unwrap_or("update").replace(submit::PULL, "update (image)"));
                is_changed = true;
            }
        }
        let mut release = Release { state: State::Deployed, services, ..self.release.clone() };
        release.rejected =
            self.release.rejected.iter().filter(|it| !release.has_digest(it)).cloned().collect();
        let mut step = self.end(&release);
        // A check that has found the same images would push real releases out of the history.
        if !is_changed && self.release.cause == super::Cause::Up {
            step.txn.ops = vec![delete(&key(self.stack, self.number))];
            step.events.iter_mut().for_each(|it| *it = it.replace("result=\"deployed", "result=\"unchanged"));
        }
        Some(step)
    }

    /// Whether a service's new replica is starting as the only writer of its data. It is never interrupted.
    fn may_be_converting(&self, name: &Name) -> bool {
        let Some((record, target)) = self.catalog.services.get(name).zip(self.catalog.target(name)) else {
            return false;
        };
        let mut replicas = self.catalog.replicas_of(name).map(|(_, it)| it);
        record.is_deploying()
            && record.failure.is_none()
            && volumes::has_one_writer(&target.spec)
            && replicas.any(|it| it.version == record.target && it.phase == Phase::Starting)
    }

    /// The services that still differ from its base, and the result of preparing their return. One whose return has
    /// been tried is left alone.
    fn returns(&self) -> Vec<(Name, Result<Txn, String>)> {
        let (catalog, release) = (self.catalog, self.release);
        let mut differences =
            self.base().map(|it| rollback::differences(catalog, self.stack, it)).unwrap_or_default();
        differences.retain(|name, _| release.services.contains_key(*name) || release.removed.contains(*name));
        differences.retain(|name, _| !self.may_be_converting(name));
        // The versions of one rollback share a submission.
        let submission = catalog.releases[&(self.stack.clone(), self.number)].revision.0;
        let mut plan = Return::new(catalog, self.stack, differences.keys().copied().collect(), submission);
        let prepare = |(name, difference)| {
            let member = release.services.get(name);
            let removed = || Some(self.base()?.services.get(name)?.replicas);
            let mut later =
                catalog.versions_of(name).filter(|(number, _)| member.is_some_and(|it| *number > it.version));
            let result = match later.any(|(_, it)| matches!(it.cause, records::Cause::Rollback(_))) {
                true => Err("its earlier version has failed too".to_owned()),
                false => plan.service(name, difference, member.map_or_else(removed, |it| it.replicas_before)),
            };
            (Name::clone(name), result.map(|it| it.0))
        };
        differences.into_iter().map(prepare).collect()
    }

    /// Stores `release`, and returns as many services as fit into one transaction.
    fn roll_back(&self, mut release: Release) -> Option<Step> {
        let mut txns =
            Vec::from_iter(self.returns().into_iter().filter_map(|(name, txn)| Some((name, txn.ok()?))));
        for (name, member) in &mut release.services {
            // A service that has returned by itself has kept the release's replica count.
            if txns.iter().all(|it| it.0 != *name)
                && let Some(txn) =
                    member.replicas_before.take().and_then(|it| rollback::rescale(self.catalog, name, it))
            {
                txns.push((name.clone(), txn));
            }
        }
        if txns.is_empty() && release == *self.release {
            return None;
        }
        let event = |(name, _): &(Name, Txn)| {
            format!("service {name}: returning, because release {} has failed", self.number)
        };
        let (events, own) =
            (txns.iter().map(event).collect(), write(self.catalog, self.stack, self.number, &release));
        let txns = [own].into_iter().chain(txns.into_iter().map(|it| it.1)).collect();
        Some(Step { txn: submit::merge(self.catalog, txns).swap_remove(0), events })
    }

    fn end_rollback(&self) -> Option<Step> {
        let names = self.release.services.keys().chain(&self.release.removed);
        let mut records = names.filter_map(|it| self.catalog.services.get(it));
        if records.any(|it| !it.removing && it.is_deploying() && it.failure.is_none()) {
            return None;
        }
        let mut release = Release { state: State::RolledBack, ..self.release.clone() };
        for (name, reason) in self.returns().into_iter().filter_map(|(name, it)| Some((name, it.err()?))) {
            release.state = State::Failed;
            release.notes.push(format!("{name} could not be rolled back: {reason}"));
        }
        Some(self.end(&release))
    }
}

fn prune(catalog: &Catalog, stack: &Name) -> Option<Step> {
    let newest = || catalog.releases_of(stack).rev();
    let kept = Vec::from_iter(newest().filter(|(_, it)| it.state == State::Deployed).take(2).map(|it| it.0));
    let (number, _) = newest().skip(HISTORY).find(|(number, _)| !kept.contains(number))?;
    // A rollback to it may have been submitted meanwhile, but has copied its versions.
    Some(Step { txn: Txn { guards: Vec::new(), ops: vec![delete(&key(stack, number))] }, events: Vec::new() })
}

/// Deletes the versions of removed services once no release has them.
fn unused_versions(catalog: &Catalog) -> Step {
    let mut txn = Txn::default();
    let orphans = catalog.versions.keys().filter(|(name, _)| !catalog.services.contains_key(name));
    let is_used = |(name, number): &&(Name, u32)| {
        let mut members = catalog.releases.values().filter_map(|it| it.services.get(name));
        members.any(|it| it.version == *number && it.find(catalog, name).is_some())
    };
    for (name, number) in orphans.filter(|it| !is_used(it)).take(MAX_TXN_OPS - 1) {
        txn.guards.push(unchanged(&CatalogKey::Service(name.clone()).into(), None));
        txn.ops.push(delete(&CatalogKey::Version(name.clone(), *number).into()));
    }
    Step { txn, events: Vec::new() }
}
