//! The API of services, volumes and secrets.

use std::collections::BTreeMap;

use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use proa_base::cluster_version::{ClusterVersion, Feature};
use proa_base::utc::now_unix_s;
use proa_fleet_model::api::ApiError;
use proa_fleet_model::cluster::Cluster;
use proa_fleet_model::lookup::failed_on;
use proa_fleet_model::registry::{PREFIX, Revision};
use proa_fleet_model::service::certificates::orders;
use proa_fleet_model::service::name::{Name, first_word};
use proa_fleet_model::service::records::CatalogKey;
use proa_fleet_model::service::release::{self, rollback::Target};
use proa_fleet_model::service::submit::{MAX_SECRET_BYTES, MAX_SUBMISSION_BYTES, Submission};
use proa_fleet_model::service::volumes::{decisions, inventory, operations, request};
use proa_fleet_model::service::{commands, lifecycle, status, tenancy};
use proa_fleet_model::txn::Txn;
use proa_fleet_model::unit_name::{UnitName, with_default_type};
use proa_fleet_registry::{features, store::Place};
use proa_transport::http::{Body, json, read_body_up_to};
use serde::de::DeserializeOwned;

use super::{Api, MAX_ATTEMPTS, access::Filter, contended, is_json, no_store};
use crate::{people::User, route::ServiceRoute};

pub(super) const UNENCRYPTED: &str = "authentication is not enabled on all machines, so environment values, files and secrets \
     are stored unencrypted; set a cluster key with proa-key set";

/// The records that tell where volumes are and which services use them.
const VOLUMES: [&str; 8] =
    ["services", "versions", "replicas", "volumes", "disks", "volume-work", "machines", "cordons"];
/// The records that tell which services and plain units use secrets.
const SECRETS: [&str; 5] = ["services", "versions", "secrets", "bodies", "units"];
/// The records of all services without their replicas. Ports and routes are unique across them.
pub(super) const DEFINITIONS: [&str; 5] = ["services", "versions", "secrets", "volumes", "volume-work"];

/// The part of the registry that a command depends on.
pub(super) struct Scope {
    pub places: Vec<Place>,
    units: Vec<UnitName>,
}

impl Scope {
    pub fn of(kinds: &[&str]) -> Self {
        let places =
            kinds.iter().map(|kind| Place::all(kind)).chain([Place::Key(CatalogKey::Submissions.into())]);
        Self { places: places.collect(), units: Vec::new() }
    }

    /// Adds what [`Self::of`] reads.
    pub fn add(&mut self, kinds: &[&str]) {
        for place in Self::of(kinds).places {
            if !self.places.contains(&place) {
                self.places.push(place);
            }
        }
    }

    /// Any plain unit may use a volume.
    fn with_plain_units() -> Self {
        Self::of(&[&VOLUMES[..], &["units", "bodies", "schedule", "states", "metadata"]].concat())
    }

    /// The services of the same stack, and perhaps others.
    fn stack_of(service: &Name) -> Self {
        let word = first_word(service.as_str());
        let places = ["services", "versions"].map(|kind| Place::Under(format!("{PREFIX}{kind}/{word}")));
        Self { places: places.into(), units: Vec::new() }
    }

    fn with_replicas(mut self, service: &Name) -> Self {
        self.places.push(Place::Under(format!("{PREFIX}replicas/{service}/")));
        self
    }

    /// Adds plain units, as far as these are valid names.
    pub fn with_units(self, names: impl IntoIterator<Item = String>) -> Self {
        Self { units: names.into_iter().flat_map(|name| name.parse()).collect(), ..self }
    }
}

impl Api {
    pub(super) async fn require(&self, feature: Feature<'_>) -> Result<(), ApiError> {
        features::require(&self.store, feature)
            .await
            .map_err(no_store)?
            .map_err(|refusal| ApiError::new(409, refusal))
    }

    pub(super) async fn services(
        &self,
        (user, filter): (&User, &Filter),
        route: ServiceRoute,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, ApiError> {
        let report = match &route {
            ServiceRoute::List(name) => return self.list_services(name.as_ref(), filter).await,
            ServiceRoute::Volumes => {
                let cluster = self.read_all().await?.cluster;
                let own = user.projects.as_ref().map(|it| tenancy::visible_volumes(&cluster, it));
                return Ok(json(StatusCode::OK, &own.unwrap_or_else(|| inventory::list(&cluster))));
            }
            ServiceRoute::Deletable(name) => {
                let cluster = self.read(&VOLUMES.map(Place::all)).await?.cluster;
                return Ok(json(StatusCode::OK, &commands::deletable(cluster.catalog(), name)?));
            }
            ServiceRoute::Operations => {
                let cluster = self.read(&[Place::all("volume-work")]).await?.cluster;
                let all = cluster.catalog().operations.iter().map(|(id, it)| (id, &it.record));
                let all = all.filter(|(_, it)| filter.shows_operation(it));
                return Ok(json(StatusCode::OK, &all.collect::<BTreeMap<_, _>>()));
            }
            ServiceRoute::StartOperation => {
                self.require(Feature { name: "a volume operation", needs: ClusterVersion::OLDEST }).await?;
                return self.start_operation(user, read(request, MAX_SECRET_BYTES).await?).await;
            }
            ServiceRoute::CancelOperation(id) => {
                let work = self.apply(user, Scope::with_plain_units(), |it, _| operations::cancel(it, *id));
                user.change("cancel volume operation", &id.to_string(), work).await
            }
            ServiceRoute::RemoveVolume(name, machine) => {
                let work = self
                    .apply(user, Scope::with_plain_units(), |it, _| decisions::remove(it, name, *machine));
                user.change("remove volume", name, work).await
            }
            ServiceRoute::Secrets => {
                let all = status::secrets(&self.read(&SECRETS.map(Place::all)).await?.cluster);
                return Ok(json(StatusCode::OK, &filter.secrets(all)));
            }
            ServiceRoute::Grants => {
                let cluster = self.read(&[Place::all("grants")]).await?.cluster;
                let all = cluster.catalog().grants.iter().filter(|it| filter.shows_grant(it.0));
                return Ok(json(
                    StatusCode::OK,
                    &BTreeMap::from_iter(all.map(|(pattern, it)| (pattern, &it.record))),
                ));
            }
            ServiceRoute::ChangeGrant(pattern) => {
                let change = read(request, MAX_SECRET_BYTES).await?;
                let work = self.apply(user, Scope::of(&["grants"]), |it, _| {
                    tenancy::grants::change(it.catalog(), pattern, &change)
                        .map_err(|it| ApiError::new(409, it))
                });
                return Ok(json(
                    StatusCode::OK,
                    &user.change("change grant", &format!("{pattern} {change}"), work).await?,
                ));
            }
            ServiceRoute::Up(name) => {
                self.require(Feature { name: "a deployment", needs: ClusterVersion::OLDEST }).await?;
                let submission: Submission = read(request, MAX_SUBMISSION_BYTES).await?;
                let operation = if submission.options.dry_run { "dry run of stack" } else { "deploy stack" };
                user.change(operation, name.as_str(), self.up(user, name, submission)).await
            }
            ServiceRoute::Down(name, volumes) => {
                let deletes = *volumes == commands::Volumes::Delete;
                let mut scope = Scope::of(if deletes { &VOLUMES } else { &DEFINITIONS });
                scope.places.push(Place::Under(release::prefix_of(name.as_str())));
                let work = self.apply(user, scope, |it, _| commands::down(it.catalog(), name, *volumes));
                user.change(
                    if deletes { "remove stack and volumes" } else { "remove stack" },
                    name.as_str(),
                    work,
                )
                .await
            }
            ServiceRoute::Scale(name, count) => {
                let work = self
                    .apply(user, Scope::stack_of(name), |it, _| commands::scale(it.catalog(), name, *count));
                user.change("scale service", &format!("{name} {count}"), work).await
            }
            ServiceRoute::Releases(name) => {
                let own = ["services", "versions", "releases"]
                    .map(|kind| Place::Under(format!("{PREFIX}{kind}/{name}")));
                return Ok(json(
                    StatusCode::OK,
                    &release::history(self.read(&own).await?.cluster.catalog(), name),
                ));
            }
            ServiceRoute::RollbackStack(name, to) => {
                user.change(
                    "roll back stack",
                    name.as_str(),
                    self.roll_back(user, Target::Project(name, *to)),
                )
                .await
            }
            ServiceRoute::Rollback(name, to) => {
                user.change(
                    "roll back service",
                    name.as_str(),
                    self.roll_back(user, Target::Service(name, *to)),
                )
                .await
            }
            ServiceRoute::Stop(name) => {
                let work =
                    self.apply(user, Scope::stack_of(name), |it, _| lifecycle::stop(it.catalog(), name));
                user.change("stop service", name.as_str(), work).await
            }
            ServiceRoute::Start(name) => {
                let work = self.apply(user, Scope::of(&DEFINITIONS).with_replicas(name), |it, _| {
                    lifecycle::start(it.catalog(), name, now_unix_s())
                });
                user.change("start service", name.as_str(), work).await
            }
            ServiceRoute::Restart(name) => {
                let work = self.apply(user, Scope::of(&DEFINITIONS), |it, _| {
                    lifecycle::restart(it.catalog(), name, now_unix_s())
                });
                user.change("restart service", name.as_str(), work).await
            }
            ServiceRoute::Replace(name) => {
                let work =
                    self.apply(user, Scope::with_plain_units(), |it, _| commands::replace(it, name.as_str()));
                user.change("replace replica", name.as_str(), work).await
            }
            ServiceRoute::Unpin(name, to) => {
                let unit = name.strip_prefix("unit:").unwrap_or(name);
                let scope = Scope::of(&VOLUMES).with_units([with_default_type(name), unit.to_owned()]);
                user.change("unpin", name, self.apply(user, scope, |it, _| commands::unpin(it, name, *to)))
                    .await
            }
            ServiceRoute::RetryCertificate(host) => {
                let retry = |it: &Cluster, _| orders::retry(it.catalog(), host, now_unix_s());
                user.change("retry certificate", host, self.apply(user, Scope::of(&["orders"]), retry)).await
            }
            ServiceRoute::SetSecret(name) => {
                user.change("set secret", name.as_str(), self.set_secret(user, name, request)).await
            }
            ServiceRoute::RemoveSecret(name) => {
                user.change(
                    "remove secret",
                    name.as_str(),
                    self.apply(user, Scope::of(&SECRETS), |it, _| commands::remove_secret(it, name)),
                )
                .await
            }
        };
        Ok(json(StatusCode::OK, &report?))
    }

    async fn start_operation(
        &self,
        user: &User,
        request: request::Request,
    ) -> Result<Response<Body>, ApiError> {
        let sources: Vec<&str> = request.items.iter().map(|it| it.source.as_str()).collect();
        let operation =
            format!("{}{} volume", if request.dry_run { "dry run of " } else { "" }, request.kind.noun());
        let work = self.apply(user, Scope::with_plain_units(), |it, _| {
            let mut request = request.clone();
            let claims =
                user.projects.as_ref().map(|own| tenancy::confine_operation(it.catalog(), &mut request, own));
            let claims = claims.transpose()?.unwrap_or_default();
            request::start(it, &request).map(|(txns, started)| ([txns, claims].concat(), started))
        });
        Ok(json(StatusCode::OK, &user.change(&operation, &sources.join(" "), work).await?))
    }

    /// The records of the services whose names start with `name`, which includes those of that stack.
    async fn records_of(&self, name: &str) -> Result<Cluster, ApiError> {
        let own = ["services", "versions", "replicas", "units", "states"]
            .map(|kind| format!("{PREFIX}{kind}/{name}"));
        let shared = ["secrets", "orders"].map(|kind| format!("{PREFIX}{kind}/"));
        let releases = release::prefix_of(name);
        let places: Vec<Place> = own.into_iter().chain(shared).chain([releases]).map(Place::Under).collect();
        let mut excerpt = self.read(&places).await?;
        // Any machine's record may have a vote that a replica's machine is unreachable.
        if !excerpt.cluster.catalog().replicas.is_empty() {
            self.read_more(&mut excerpt, &[Place::all("machines")]).await?;
        }
        Ok(excerpt.cluster)
    }

    async fn list_services(&self, name: Option<&Name>, filter: &Filter) -> Result<Response<Body>, ApiError> {
        let mut services =
            status::services(&self.records_of(name.map_or("", Name::as_str)).await?, now_unix_s());
        services.retain(|service| name.is_none_or(|name| [&service.name, &service.stack].contains(&name)));
        services.retain(|service| filter.shows_project(&service.stack));
        Ok(json(StatusCode::OK, &services))
    }

    /// Decides on the current registry and commits, again if a guard fails.
    pub(super) async fn apply<T: Clone>(
        &self,
        user: &User,
        mut scope: Scope,
        decide: impl Fn(&Cluster, Revision) -> Result<(Vec<Txn>, T), ApiError>,
    ) -> Result<T, ApiError> {
        let mut first_report = None;
        if user.projects.is_some() {
            scope.add(&[&DEFINITIONS[..], &tenancy::KINDS].concat());
        }
        'attempts: for _ in 0..MAX_ATTEMPTS {
            let excerpt = self.read_with_units(&scope.places, &scope.units).await?;
            let (mut txns, report) =
                decide(&excerpt.cluster, excerpt.revision).map_err(|error| match &user.projects {
                    Some(projects) => tenancy::conceal(excerpt.cluster.catalog(), error, projects),
                    None => error,
                })?;
            if let Some(projects) = &user.projects {
                tenancy::check_changes(&excerpt.cluster, &txns, projects)?;
                txns = tenancy::serialize(excerpt.cluster.catalog(), txns);
            }
            for txn in &txns {
                if self.store.commit(txn).await.map_err(no_store)?.is_none() {
                    continue 'attempts;
                }
                // A later attempt would call the part that is already committed unchanged.
                first_report.get_or_insert_with(|| report.clone());
            }
            return Ok(first_report.unwrap_or(report));
        }
        Err(contended("the stack"))
    }

    /// The records of the service that a unit would be a replica of.
    pub(super) async fn service_of(&self, unit: &UnitName) -> Result<Cluster, ApiError> {
        let number = unit.instance().and_then(|instance| instance.parse().ok());
        let Some((service, number)) = unit.prefix().parse::<Name>().ok().zip(number) else {
            return Ok(Cluster::default());
        };
        let releases = Place::Under(release::prefix_of(service.as_str()));
        let keys = [CatalogKey::Replica(service.clone(), number), CatalogKey::Service(service)];
        let [replica, service] = keys.map(|key| Place::Key(key.into()));
        let snapshot = self.store.read_together(&[replica, service, releases]).await;
        Ok(Cluster::from_entries(snapshot.map_err(no_store)?.entries))
    }

    /// Whether a unit's journal is on this machine, including that of a failed replica that was removed.
    pub(super) async fn has_journal(&self, unit: &UnitName) -> Result<bool, ApiError> {
        Ok(self.is_here(unit)
            || failed_on(&self.service_of(unit).await?, unit) == Some(self.config.machine_id))
    }
}

pub(super) async fn read<T: DeserializeOwned>(
    request: Request<Incoming>,
    limit_bytes: usize,
) -> Result<T, ApiError> {
    is_json(&request)?;
    let body = read_body_up_to(request.into_body(), limit_bytes).await;
    let body = body.map_err(|error| ApiError::new(400, error.to_string()))?;
    serde_json::from_slice(&body)
        .map_err(|error| ApiError::new(400, format!("unable to decode body: {error}")))
}
