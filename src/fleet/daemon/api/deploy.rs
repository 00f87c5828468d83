//! The requests that create a release: `fleetctl up` and `fleetctl rollback`.

use std::collections::BTreeMap;

use proa_base::utc::now_unix_s;
use proa_fleet_model::api::ApiError;
use proa_fleet_model::cluster::Cluster;
use proa_fleet_model::images::{self, Digest};
use proa_fleet_model::registry::{PREFIX, Revision};
use proa_fleet_model::service::container::Confidential;
use proa_fleet_model::service::name::{Name, first_word};
use proa_fleet_model::service::records::SecretId;
use proa_fleet_model::service::release::rollback::{self, Resealed, Rollback, Target};
use proa_fleet_model::service::release::{self, origin};
use proa_fleet_model::service::spec::{Stack, Workload};
use proa_fleet_model::service::submit::{self, Report, Sealed, Submission};
use proa_fleet_model::service::tenancy::{self, ImageOwners, names::Kind};
use proa_fleet_model::service::{backup, features, schedule, store_prefixes, template};
use proa_fleet_registry::store::Place;

use super::secrets::unavailable;
use super::services::{DEFINITIONS, Scope, UNENCRYPTED};
use super::{Api, no_store};
use crate::people::User;

const UNAUTHENTICATED: &str = "the cluster has no key, so other stacks can reach the reserved prefixes through \
    another machine; run proactl auth enable";

impl Scope {
    /// What the release of the project with this name or service depends on.
    fn of_release(name: &Name) -> Self {
        let mut scope = Self::of(&DEFINITIONS);
        let own =
            [format!("{PREFIX}replicas/{}", first_word(name.as_str())), release::prefix_of(name.as_str())];
        scope.places.extend(own.map(Place::Under).into_iter().chain([Place::all("machines")]));
        scope
    }
}

fn request(user: &User, cluster: &Cluster, read_at: Revision) -> release::Request {
    let is_recorded = features::has_releases(cluster);
    release::Request { read_at, now_unix_s: now_unix_s(), user: user.name().to_owned(), is_recorded }
}

fn log_release(user: &User, stack: &Name, report: &Report) {
    report.release.inspect(|number| user.has_done("begin release", &format!("{stack} {number}")));
}

impl Api {
    pub(super) async fn up(
        &self,
        user: &User,
        name: &Name,
        mut submission: Submission,
    ) -> Result<Report, ApiError> {
        submission.options.confined = user.projects.is_some();
        self.complete(&mut submission.stack).await?;
        let submission = &submission;
        let Submission { stack, options } = submission;
        let refuse = |reason| Err(ApiError::new(400, reason));
        if *name != stack.name {
            return refuse(format!("the URL names the stack {name}, but the body {}", stack.name));
        }
        if serde_json::to_vec(&options.origin).is_ok_and(|it| it.len() > origin::MAX_BYTES) {
            return refuse(format!("the origin is larger than {} bytes", origin::MAX_BYTES));
        }
        submit::validate(stack)?;
        for (service, definition) in &stack.services {
            let mut schedules = definition.spec.schedule.iter().chain(&definition.auto_update);
            if let Some(reason) = schedules.find_map(|it| schedule::next(it, 0, schedule::zones()).err()) {
                return refuse(format!("service {service}: {reason}"));
            }
        }
        let needed = features::of(stack).into_iter().chain(options.confined.then_some(tenancy::FEATURE));
        for feature in needed.filter(|_| !options.dry_run) {
            self.require(feature).await?;
        }
        let images = if options.confined { self.image_owners(stack).await? } else { BTreeMap::new() };
        let own = ["services", "versions"].map(|kind| Place::Under(format!("{PREFIX}{kind}/{name}")));
        let before = self.read(&own).await?.cluster;
        let mut sealed = BTreeMap::new();
        for (service, definition) in &stack.services {
            let old = before.catalog().target(service).and_then(|version| version.confidential.as_ref());
            sealed.insert(service.clone(), self.seal(old, &definition.confidential, options.dry_run).await?);
        }
        let decide = |cluster: &Cluster, read_at| {
            if options.confined {
                tenancy::refuse(name, tenancy::refusals(cluster.catalog(), stack, &images, options.dry_run))?;
            }
            submit::check_plain_units(cluster, stack)?;
            let request = request(user, cluster, read_at);
            let (mut txns, mut report) = submit::submit(cluster.catalog(), &request, submission, &sealed)?;
            let claims = tenancy::names::claim_all(cluster.catalog(), stack, options.confined);
            txns.extend(claims.map_err(|it| ApiError::new(409, it))?);
            if let Some(projects) = user.projects.as_ref().filter(|_| options.dry_run) {
                tenancy::check_changes(cluster, &txns, projects)?;
            }
            report.warnings.extend(backup::single_copy_warning(cluster.catalog(), stack));
            report.release.take_if(|_| options.dry_run);
            Ok((if options.dry_run { Vec::new() } else { txns }, report))
        };
        let mut scope =
            Scope::of_release(name).with_units(stack.services.keys().map(|name| format!("{name}.service")));
        scope.places.extend(
            stack.services.values().any(|it| !it.spec.volumes.is_empty()).then(|| Place::all("disks")),
        );
        let claims = Kind::ALL.map(|kind| Place::Under(format!("{PREFIX}names/{}/{name}", kind.as_str())));
        scope.places.extend(claims);
        let mut report = self.apply(user, scope, decide).await?;
        log_release(user, name, &report);
        if sealed.values().any(|it| it.id.is_some()) && !self.vault().encrypts().map_err(unavailable)? {
            report.warnings.push(UNENCRYPTED.to_owned());
        }
        if store_prefixes::of(stack).next().is_some() && !self.vault().encrypts().map_err(unavailable)? {
            report.warnings.push(UNAUTHENTICATED.to_owned());
        }
        Ok(report)
    }

    /// Fills in what no client can know, or be trusted with.
    async fn complete(&self, stack: &mut Stack) -> Result<(), ApiError> {
        let has_secrets = stack.services.values().any(|it| !it.spec.secrets.is_empty());
        let cluster =
            if has_secrets { self.read(&[Place::all("secrets")]).await?.cluster } else { Cluster::default() };
        for definition in stack.services.values_mut() {
            tenancy::secrets::prefer_own(cluster.catalog(), &stack.name, &mut definition.spec);
            if let Workload::Container(container) = &mut definition.spec.workload {
                container.has_privileged_hook =
                    tenancy::privileges::has_privileged_hook(&definition.confidential);
            }
        }
        Ok(())
    }

    /// The records of the cluster's images that a stack refers to.
    async fn image_owners(&self, stack: &Stack) -> Result<BTreeMap<Digest, ImageOwners>, ApiError> {
        let (store, mut all) = (self.store.under(images::RECORDS_PARENT), BTreeMap::new());
        for id in stack.services.values().filter_map(|it| images::id_of(&template::image(&it.spec)?.0)) {
            let record = store.read(&format!("{PREFIX}{id}")).await.map_err(no_store)?.entries.pop();
            all.extend(record.and_then(|it| Some((id, serde_json::from_slice(&it.value).ok()?))));
        }
        Ok(all)
    }

    pub(super) async fn roll_back(&self, user: &User, target: Target<'_>) -> Result<Report, ApiError> {
        let (Target::Project(name, _) | Target::Service(name, _)) = target;
        let before = self.read(&Scope::of_release(name).places).await?.cluster;
        let chosen = Rollback::choose(before.catalog(), target)?;
        if matches!(target, Target::Project(..)) && !features::has_releases(&before) {
            let reason = format!(
                "the rollback of a project needs Proa {} on all machines; name a service",
                features::SINCE
            );
            return Err(ApiError::new(409, reason));
        }
        let mut resealed = Resealed::new();
        for (old, (earlier, current)) in chosen.to_reseal() {
            let [then, now] =
                [self.confidential(Some(&earlier)).await?, self.confidential(Some(&current)).await?];
            let wanted = rollback::with_current_secrets(old, then.clone(), &now);
            let sealed =
                self.seal(Some(if wanted == now { &current } else { &earlier }), &wanted, false).await?;
            // A part that is lost keeps its ID, and fails its deployment.
            let sealed = Sealed { id: sealed.id.or(Some(earlier.clone())), ..sealed };
            resealed.insert((earlier, current), sealed);
        }
        let decide = |cluster: &Cluster, read_at| {
            Rollback::choose(cluster.catalog(), target)?.plan(&request(user, cluster, read_at), &resealed)
        };
        let report = self.apply(user, Scope::of_release(name), decide).await?;
        log_release(user, chosen.stack(), &report);
        Ok(report)
    }

    /// A version's encrypted part, which is empty if it is lost.
    async fn confidential(&self, id: Option<&SecretId>) -> Result<Confidential, ApiError> {
        Ok(self.readable(id).await?.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default())
    }

    /// Compares by decrypting: a hash in the registry would let viewers guess passwords.
    async fn seal(
        &self,
        old: Option<&SecretId>,
        new: &Confidential,
        is_dry_run: bool,
    ) -> Result<Sealed, ApiError> {
        let before = self.confidential(old).await?;
        let (id, envelope) = if *new == Confidential::default() {
            (None, None)
        } else if *new == before {
            (old.cloned(), None)
        } else if is_dry_run {
            ("new".parse().ok(), None)
        } else {
            let bytes = serde_json::to_vec(new).expect("it has only string keys");
            Some(self.vault().seal(&bytes).await.map_err(unavailable)?).unzip()
        };
        Ok(Sealed { id, envelope, before })
    }
}
