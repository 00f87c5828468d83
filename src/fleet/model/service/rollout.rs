//! One plan for one service. It edits a copy of the service's records; [`writes`] turns that into a step.
//!
//! A slot has one current replica and at most one replacement, besides replicas that are stopping.

mod images;
mod moves;
mod pins;
mod progress;
mod replacement;
mod runs;
mod stateful;
mod writes;

use std::collections::BTreeMap;

use super::catalog::{Catalog, Stored};
use super::name::Name;
use super::observation::{Health, Observation};
use super::plan::{Context, Step};
use super::records::{
    CatalogKey, Cause, Failure, Phase, Replica, ServiceRecord, Version, Waiting, unit_name,
};
use super::release::State;
use super::spec::{Condition, FailureAction, UpdatePolicy};
use super::volumes;
use writes::Writes;

/// Versions that are kept for `fleetctl rollback`, besides those in use.
const HISTORY: usize = 10;

pub(super) struct Rollout<'p, 'a> {
    context: &'p mut Context<'a>,
    catalog: &'a Catalog,
    name: &'a Name,
    stored: &'a Stored<ServiceRecord>,
    record: ServiceRecord,
    /// By instance number.
    replicas: BTreeMap<u32, Replica>,
    /// The conditions of the replicas that existed before this plan.
    observations: BTreeMap<u32, Observation<'a>>,
    writes: Writes,
    /// Whether this plan has added volumes to a version, which it must therefore not place.
    is_version_stale: bool,
}

impl<'p, 'a> Rollout<'p, 'a> {
    /// `None` if a record that the service depends on is missing or unreadable.
    pub fn new(
        context: &'p mut Context<'a>,
        name: &'a Name,
        stored: &'a Stored<ServiceRecord>,
        observations: BTreeMap<u32, Observation<'a>>,
    ) -> Option<Self> {
        let catalog = context.cluster.catalog();
        let replicas: BTreeMap<u32, Replica> = catalog.replicas_of(name).map(|(n, it)| (n, *it)).collect();
        let mut has_volumes = false;
        for number in replicas.values().map(|it| it.version).chain([stored.target]).chain(stored.stable) {
            has_volumes |= !catalog.version(name, number)?.spec.volumes.is_empty();
        }
        let is_needed = |key: &CatalogKey| {
            matches!(key, CatalogKey::Replica(service, _) if service == name)
                || (has_volumes && matches!(key, CatalogKey::Volume(_) | CatalogKey::Operation(_)))
        };
        let (record, writes) = (ServiceRecord { waiting: None, ..stored.record.clone() }, Writes::default());
        let rollout = Self {
            context,
            catalog,
            name,
            stored,
            record,
            replicas,
            observations,
            writes,
            is_version_stale: false,
        };
        (!catalog.unreadable.iter().any(is_needed)).then_some(rollout)
    }

    pub fn plan(mut self) -> Step {
        self.reap();
        if self.record.removing && self.has_stopping_dependent() {
            self.context.inputs.is_polling.set(true);
        } else if self.record.removing {
            self.live().into_iter().for_each(|number| self.stop(number, "the service is being removed"));
        } else if !(self.adopt_digest()
            || self.skip_run()
            || self.deploy_changed_secrets()
            || self.adopt_image_volumes())
        {
            self.detect_failure();
            self.yield_to_operations();
            self.advance();
            self.end_run();
            let is_complete = !self.is_version_stale && self.fill_and_replace();
            if is_complete && self.record.is_deploying() {
                self.log(format!("version {} is deployed", self.record.target));
                let replaced = self.record.stable.replace(self.record.target);
                // A rollback after a restart or a changed secret must not return to the same definition.
                if replaced.is_none_or(|it| !self.version(it).has_definition_of(self.target())) {
                    self.record.previous = replaced;
                }
                self.record.failure = None;
            }
            self.remove_one_off();
        }
        self.prune_history();
        self.finish()
    }

    /// Whether a service that depends on this one is being removed too, and may still be saving its state.
    fn has_stopping_dependent(&self) -> bool {
        let is_alive = |it: &Replica| self.context.cluster.machines().contains_key(&it.machine);
        // Rollbacks of single services can create a cycle.
        let own = self.catalog.dependencies(self.name);
        let mut others = self.catalog.services.iter().filter(|(name, it)| it.removing && !own.contains(name));
        others.any(|(name, _)| {
            self.catalog.replicas_of(name).any(|(_, it)| is_alive(it))
                && self.catalog.dependencies(name).contains(self.name)
        })
    }

    fn version(&self, number: u32) -> &'a Version {
        self.catalog.version(self.name, number).expect("checked by Rollout::new")
    }

    fn target(&self) -> &'a Version {
        self.version(self.record.target)
    }

    /// The replicas that are not stopping, oldest first.
    fn live(&self) -> Vec<u32> {
        self.replicas
            .iter()
            .filter(|(_, it)| it.phase != Phase::Stopping)
            .map(|(number, _)| *number)
            .collect()
    }

    /// The live replica that this one replaces.
    fn predecessor(&self, number: u32) -> Option<u32> {
        let slot = self.replicas[&number].slot;
        let mut older = self.replicas.range(..number);
        older.find(|(_, it)| it.slot == slot && it.phase != Phase::Stopping).map(|(number, _)| *number)
    }

    fn observe(&self, number: u32) -> Observation<'a> {
        self.observations.get(&number).copied().unwrap_or(Observation {
            health: Health::Pending,
            state: None,
            desired: None,
        })
    }

    /// Whether a replica passes a readiness check, as a database's primary does.
    fn has_traffic(&self, number: u32) -> bool {
        self.observe(number).readiness() == Some(true)
    }

    fn policy(&self) -> UpdatePolicy {
        let is_reverting = |failure: &&Failure| {
            !self.record.is_deploying() && self.replicas.values().any(|it| it.version == failure.version)
        };
        let failed = self.record.failure.as_ref().filter(is_reverting);
        failed.and_then(|it| self.version(it.version).spec.rollback).unwrap_or(self.target().spec.update)
    }

    fn deploy_changed_secrets(&mut self) -> bool {
        let Some(secrets) = self.catalog.changed_secrets(self.name) else { return false };
        // A new version would clear the failure before the release has seen it.
        let release = self.catalog.latest_release(&self.stored.stack);
        let member =
            release.filter(|it| it.1.state == State::Deploying).and_then(|it| it.1.services.get(self.name));
        if self.record.failure.is_some() && member.is_some_and(|it| self.record.stable < Some(it.version)) {
            return false;
        }
        let revisions = secrets.keys().map(|name| self.catalog.secrets[name].revision.0);
        let submission = revisions.max().unwrap_or(0);
        self.record.attempted_secrets.clone_from(&secrets);
        let version =
            Version { secrets, cause: Cause::Secret, submission, restart_of: None, ..self.target().clone() };
        let number = self.record.deploy(&version);
        self.writes.put(CatalogKey::Version(self.name.clone(), number), &version);
        self.log(format!("deploying version {number}: a secret has changed"));
        true
    }

    /// Records the failure of the deployment in progress, and begins its rollback.
    fn detect_failure(&mut self) {
        if !self.record.is_deploying() || self.record.failure.is_some() {
            return;
        }
        let version = self.record.target;
        let mut new = self.live().into_iter().filter(|number| self.replicas[number].version == version);
        let failed_replica = new.find_map(|number| {
            let fault = self.fault(number)?;
            let (unit, replica) = (unit_name(self.name, number), self.replicas[&number]);
            let reason = format!("{unit} {fault} on machine {}", replica.machine.short());
            let wrote_data = replica.phase > Phase::Preparing && volumes::writes(&self.target().spec);
            Some(Failure { version, reason, replica: Some((unit, replica.machine.to_string())), wrote_data })
        });
        let failed_dependency = || {
            let name = self.target().spec.depends_on.keys().find(|name| self.has_failed_together(name))?;
            let reason = format!("its dependency {name} failed to deploy");
            (!self.has_begun()).then_some(Failure { version, reason, replica: None, wrote_data: false })
        };
        let Some(failure) = failed_replica.or_else(failed_dependency) else { return };
        self.log(format!("version {version} failed: {}", failure.reason));
        self.record.failure = Some(failure);
        if self.target().spec.update.on_failure == FailureAction::Rollback {
            self.return_to_stable();
        }
    }

    fn return_to_stable(&mut self) {
        if let Some(stable) = self.record.stable {
            let (attempted, failed) = (self.record.attempted_secrets.clone(), self.target());
            self.record.cancel(stable, self.version(stable));
            // Only then is a new secret's value known to be at fault.
            if failed.has_definition_of(self.target()) {
                self.record.attempted_secrets = attempted;
            }
            if volumes::has_one_writer(&self.target().spec) && !self.target().spec.stateful {
                self.record.replicas = self.record.replicas.min(1);
            }
        }
    }

    /// Whether a failure of this version is blamed on the machine. With nothing to roll back to, one healthy
    /// replica is evidence enough.
    fn is_trusted(&self, version: u32) -> bool {
        let is_evidence = |(number, it): (&u32, &Replica)| {
            it.version == version
                && it.phase != Phase::Stopping
                && self.observe(*number).health == Health::Healthy
        };
        self.record.stable.map_or_else(|| self.replicas.iter().any(is_evidence), |stable| stable == version)
    }

    fn has_begun(&self) -> bool {
        !self.record.is_deploying() || self.replicas.values().any(|it| it.version == self.record.target)
    }

    /// Whether a dependency's version from the same command has failed.
    fn has_failed_together(&self, dependency: &Name) -> bool {
        let failure = self.catalog.services.get(dependency).and_then(|service| service.failure.as_ref());
        let failed = failure.and_then(|failure| self.catalog.version(dependency, failure.version));
        failed.is_some_and(|version| version.submission == self.target().submission)
    }

    /// Whether new replicas may run the target version. Records the dependency that it waits for.
    fn may_roll(&mut self) -> bool {
        if self.record.is_deploying() && self.record.failure.is_some() && self.record.stable.is_some() {
            return false;
        }
        let mut dependencies = self.target().spec.depends_on.iter().filter(|_| !self.has_begun());
        let is_skipped = |name| self.record.skipped_dependencies.get(name) == Some(&self.record.target);
        let unmet =
            dependencies.find(|(name, condition)| !is_skipped(*name) && !self.is_met(name, **condition));
        self.record.waiting = unmet.map(|(name, _)| Waiting::Dependency(name.clone()));
        unmet.is_none()
    }

    fn is_met(&self, dependency: &Name, condition: Condition) -> bool {
        let Some(service) = self.catalog.services.get(dependency).filter(|it| it.replicas > 0) else {
            return true;
        };
        if self.catalog.target(dependency).is_some_and(|it| it.spec.schedule.is_some()) {
            return true;
        }
        // An update always waits for its dependencies' updates, so that their rollback can cancel it.
        let must_be_deployed = condition == Condition::Ready || service.stable.is_some();
        if (must_be_deployed && service.is_deploying()) || self.catalog.changed_secrets(dependency).is_some()
        {
            return false;
        }
        let mut replicas =
            self.catalog.replicas_of(dependency).filter(|(_, it)| it.phase != Phase::Preparing);
        replicas.any(|(number, replica)| {
            let seen = Observation::of(self.context.cluster, &unit_name(dependency, number), replica.machine);
            let has_started = !matches!(seen.health, Health::Pending | Health::Pulling | Health::Stopped);
            replica.phase == Phase::Completed
                || seen.health.is_ready()
                || (condition == Condition::Started && has_started)
        })
    }

    fn prune_history(&mut self) {
        let ServiceRecord { target, stable, previous, .. } = self.record;
        let is_used = |number: &u32| {
            [Some(target), stable, previous].contains(&Some(*number))
                || self.replicas.values().any(|replica| replica.version == *number)
                || (self.catalog.releases_of(&self.stored.stack))
                    .any(|(_, it)| it.services.get(self.name).is_some_and(|it| it.version == *number))
        };
        let mut old = self.catalog.versions_of(self.name).map(|(number, _)| number).rev().skip(HISTORY);
        if let Some(number) = old.find(|number| !is_used(number)) {
            self.writes.delete(CatalogKey::Version(self.name.clone(), number));
        }
    }
}
