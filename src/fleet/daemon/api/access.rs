//! The limits of an identity that has only some projects: the requests that it may send, and the parts of lists that it
//! sees. [`Api::apply`] also checks what its changes write.

use proa_base::projects::{Pattern, Projects};
use proa_fleet_model::api::ApiError;
use proa_fleet_model::cluster::Cluster;
use proa_fleet_model::service::catalog::Catalog;
use proa_fleet_model::service::name::{Name, first_word};
use proa_fleet_model::service::status::SecretStatus;
use proa_fleet_model::service::tenancy::{self, Operation, denied, secrets};
use proa_fleet_model::{registry::PREFIX, unit_name::UnitName};
use proa_fleet_registry::store::Place;

use super::Api;
use crate::people::User;
use crate::route::{Route, ServiceRoute};

/// The object of a request.
enum Subject<'a> {
    /// Nothing that belongs to a project, or a list that [`Filter`] reduces.
    Public,
    /// A list of operations, which are attributed by their volumes.
    Operations,
    /// A unit to read.
    Unit(&'a str),
    /// A replica to enter or restart.
    Replica(&'a UnitName),
    /// Services to read.
    Services(&'a [Name]),
    /// A service to change.
    Service(&'a Name),
    /// A project to read.
    Project(&'a Name),
    /// A project to change.
    Deployment(&'a Name),
    /// A project or a service, as `fleetctl down` resolves the name.
    Either(&'a Name),
    Secret(&'a Name),
    /// The ID of a volume.
    Volume(&'a str),
    Operation(u64),
    /// The host of a route.
    Host(&'a str),
    /// The machines or the whole cluster.
    Cluster,
}

fn subject(route: &Route) -> Subject<'_> {
    match route {
        Route::Units(_)
        | Route::AllUnits
        | Route::States(_)
        | Route::AllStates
        | Route::Machines(_)
        | Route::AllMachines
        | Route::MachineUsage(_)
        | Route::Discovery
        | Route::Absent
        // Clients try a service's name as a unit first, so other units look absent.
        | Route::Lookup(..)
        | Route::Unit(_)
        | Route::State(_)
        // proad checks these.
        | Route::Images => Subject::Public,
        Route::Journal(name, _) | Route::Status(name) => Subject::Unit(name.as_str()),
        Route::RestartUnit(name) | Route::Exec(name) => Subject::Replica(name),
        Route::MachineJournal(_, names, _) => Subject::Services(names),
        Route::MachineLog(_, query) => Subject::Services(&query.services),
        Route::PatchUnits
        | Route::PutUnit(_)
        | Route::DeleteUnit(_)
        | Route::PatchMachines
        | Route::Cordons
        | Route::Cordon(_)
        | Route::PutCordon(_)
        | Route::DeleteCordon(_)
        | Route::Moves
        | Route::Move(_) => Subject::Cluster,
        Route::Service(route) => match route {
            ServiceRoute::List(_)
            | ServiceRoute::Volumes
            | ServiceRoute::Secrets
            | ServiceRoute::Grants
            // Its body names the volumes.
            | ServiceRoute::StartOperation => Subject::Public,
            ServiceRoute::Operations => Subject::Operations,
            ServiceRoute::Releases(name) => Subject::Project(name),
            ServiceRoute::Up(name) | ServiceRoute::RollbackStack(name, _) => Subject::Deployment(name),
            ServiceRoute::Down(name, _) | ServiceRoute::Deletable(name) => Subject::Either(name),
            ServiceRoute::Scale(name, _)
            | ServiceRoute::Rollback(name, _)
            | ServiceRoute::Stop(name)
            | ServiceRoute::Start(name)
            | ServiceRoute::Restart(name) => Subject::Service(name),
            ServiceRoute::SetSecret(name) | ServiceRoute::RemoveSecret(name) => Subject::Secret(name),
            ServiceRoute::RemoveVolume(id, _) => Subject::Volume(id),
            ServiceRoute::CancelOperation(id) => Subject::Operation(*id),
            ServiceRoute::RetryCertificate(host) => Subject::Host(host),
            // The first two give up the data of a lost machine.
            ServiceRoute::Replace(_) | ServiceRoute::Unpin(..) | ServiceRoute::ChangeGrant(_) => Subject::Cluster,
        },
    }
}

impl Subject<'_> {
    /// The records that [`Self::check`] and [`Filter`] need.
    fn places(&self) -> Vec<Place> {
        let of_word = |name: &str, kinds: &[&str]| {
            let under = |kind| Place::Under(format!("{PREFIX}{kind}/{}", first_word(name)));
            Vec::from_iter(kinds.iter().map(under))
        };
        let project = |name: &str| of_word(name, &["services", "versions", "replicas", "names/service"]);
        match self {
            Self::Cluster | Self::Project(_) => Vec::new(),
            Self::Public | Self::Unit(_) | Self::Services(_) | Self::Host(_) => {
                ["services", "names/service"].map(Place::all).into()
            }
            Self::Replica(unit) => project(unit.prefix()),
            Self::Service(name) | Self::Deployment(name) | Self::Either(name) => project(name.as_str()),
            Self::Secret(name) => secrets::project_of(name).map(project).unwrap_or_default(),
            Self::Operations | Self::Operation(_) | Self::Volume(_) => {
                ["services", "volumes", "volume-work", "disks", "names"].map(Place::all).into()
            }
        }
    }

    /// A name that does not exist passes, so that its command reports that as usual.
    fn check(&self, cluster: &Cluster, projects: &Projects) -> Result<(), ApiError> {
        let catalog = cluster.catalog();
        let require = |is_own: bool, what: &dyn ToString| {
            is_own.then_some(()).ok_or_else(|| denied(&what.to_string(), projects))
        };
        let service_of = |name: &str| tenancy::names::of_service(catalog, name);
        match *self {
            Self::Public | Self::Operations => Ok(()),
            Self::Unit(name) => require(tenancy::shows_unit(catalog, name, projects), &name),
            Self::Replica(unit) => {
                require(tenancy::shows_unit(catalog, unit.as_str(), projects), unit)?;
                let stack = catalog.replica(unit).and_then(|(name, _)| service_of(name.as_str()));
                tenancy::check_project(catalog, stack.ok_or_else(ApiError::no_such_unit)?, projects)
            }
            Self::Services(names) => names.iter().try_for_each(|name| {
                require(service_of(name.as_str()).is_none_or(|it| projects.contains(it.as_str())), name)
            }),
            Self::Service(name) => match service_of(name.as_str()) {
                Some(stack) if !projects.contains(stack.as_str()) => require(false, name),
                Some(stack) => tenancy::check_project(catalog, stack, projects),
                None => Ok(()),
            },
            Self::Project(name) => require(projects.contains(name.as_str()), &format!("the project {name}")),
            Self::Deployment(name) => tenancy::check_project(catalog, name, projects),
            Self::Either(name) => {
                require(projects.contains(tenancy::project_of(catalog, name).as_str()), name)
            }
            Self::Secret(name) => match secrets::project_of(name).and_then(|it| it.parse().ok()) {
                Some(stack) => tenancy::check_project(catalog, &stack, projects),
                None => Err(ApiError::new(
                    403,
                    format!(
                        "permission denied: {name} would belong to the whole cluster; name a project, as in fleetctl -p PROJECT"
                    ),
                )),
            },
            Self::Volume(id) => {
                require(tenancy::visible_volumes(cluster, projects).iter().any(|it| it.name == id), &id)
            }
            Self::Operation(id) => {
                let is_own = catalog
                    .operations
                    .get(&id)
                    .is_none_or(|it| tenancy::shows_operation(catalog, it, projects));
                require(is_own, &format!("the operation {id}"))
            }
            Self::Host(host) => {
                let own = catalog.services.values().filter(|it| projects.contains(it.stack.as_str()));
                require(own.flat_map(|it| &it.network.routes).any(|it| it.tls_host() == Some(host)), &host)
            }
            Self::Cluster => Err(ApiError::new(
                403,
                format!(
                    "permission denied: this concerns the whole cluster, and this identity has only the projects {projects}"
                ),
            )),
        }
    }
}

/// The caller's projects with the records that attribute things to them. The default shows everything.
#[derive(Default)]
pub(super) struct Filter(Option<(Projects, Cluster)>);

impl Filter {
    fn shows(&self, is_own: impl Fn(&Catalog, &Projects) -> bool) -> bool {
        self.0.as_ref().is_none_or(|(projects, cluster)| is_own(cluster.catalog(), projects))
    }

    pub fn shows_project(&self, name: &Name) -> bool {
        self.shows(|_, projects| projects.contains(name.as_str()))
    }

    pub fn shows_unit(&self, name: &str) -> bool {
        self.shows(|catalog, projects| tenancy::shows_unit(catalog, name, projects))
    }

    pub fn shows_operation(&self, operation: &Operation) -> bool {
        self.shows(|catalog, projects| tenancy::shows_operation(catalog, operation, projects))
    }

    pub fn shows_grant(&self, pattern: &Pattern) -> bool {
        self.shows(|_, projects| projects.patterns().iter().any(|it| it.overlaps(pattern)))
    }

    /// The projects' own secrets, and those that their services use.
    pub fn secrets(&self, mut all: Vec<SecretStatus>) -> Vec<SecretStatus> {
        all.retain_mut(|secret| {
            secret.users.retain(|name| {
                self.shows(|catalog, projects| tenancy::shows_service(catalog, name, projects))
            });
            let project = secrets::project_of(&secret.name);
            !secret.users.is_empty()
                || self.shows(|_, projects| project.is_some_and(|it| projects.contains(it)))
        });
        all
    }
}

impl Api {
    /// Checks that a request concerns only the user's projects, if it is limited to some.
    pub(super) async fn authorize(&self, user: &User, route: &Route) -> Result<Filter, ApiError> {
        let Some(projects) = &user.projects else { return Ok(Filter::default()) };
        let subject = subject(route);
        let cluster = match &subject.places()[..] {
            [] => Cluster::default(),
            places => self.read(places).await?.cluster,
        };
        subject.check(&cluster, projects)?;
        Ok(Filter(Some((projects.clone(), cluster))))
    }
}
