//! The requests that create a release: `fleetctl up` and `fleetctl rollback`.

use std::collections::BTreeMap;

use proa_base::utc::now_unix_s;
use proa_fleet_model::api::ApiError;
use proa_fleet_model::cluster::Cluster;
use proa_fleet_model::registry::{PREFIX, Revision};
use proa_fleet_model::service::container::Confidential;
use proa_fleet_model::service::name::{Name, first_word};
use proa_fleet_model::service::records::SecretId;
use proa_fleet_model::service::release::rollback::{self, Resealed, Rollback, Target};
use proa_fleet_model::service::release::{self, origin};
use proa_fleet_model::service::submit::{self, Report, Sealed, Submission};
use proa_fleet_model::service::{backup, features, schedule, store_prefixes};
use proa_fleet_registry::store::Place;

use super::Api;
use super::services::{DEFINITIONS, Scope, UNENCRYPTED, unavailable};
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
        submission: &Submission,
    ) -> Result<Report, ApiError> {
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
        for feature in features::of(stack).into_iter().filter(|_| !options.dry_run) {
            self.require(feature).await?;
        }
        let own = ["services", "versions"].map(|kind| Place::Under(format!("{PREFIX}{kind}/{name}")));
        let before = self.read(&own).await?.cluster;
        let mut sealed = BTreeMap::new();
        for (service, definition) in &stack.services {
            let old = before.catalog().target(service).and_then(|version| version.confidential.as_ref());
            sealed.insert(service.clone(), self.seal(old, &definition.confidential, options.dry_run).await?);
        }
        let decide = |cluster: &Cluster, read_at| {
            submit::check_plain_units(cluster, stack)?;
            let request = request(user, cluster, read_at);
            let (txns, mut report) = submit::submit(cluster.catalog(), &request, submission, &sealed)?;
            report.warnings.extend(backup::single_copy_warning(cluster.catalog(), stack));
            report.release.take_if(|_| options.dry_run);
            Ok((if options.dry_run { Vec::new() } else { txns }, report))
        };
        let mut scope =
            Scope::of_release(name).with_units(stack.services.keys().map(|name| format!("{name}.service")));
        scope.places.extend(
            stack.services.values().any(|it| !it.spec.volumes.is_empty()).then(|| Place::all("disks")),
        );
        let mut report = self.apply(scope, decide).await?;
        log_release(user, name, &report);
        if sealed.values().any(|it| it.id.is_some()) && !self.vault().encrypts().map_err(unavailable)? {
            report.warnings.push(UNENCRYPTED.to_owned());
        }
        if store_prefixes::of(stack).next().is_some() && !self.vault().encrypts().map_err(unavailable)? {
            report.warnings.push(UNAUTHENTICATED.to_owned());
        }
        Ok(report)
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
        let report = self.apply(Scope::of_release(name), decide).await?;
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
