//! The part of proad's responses that a caller with only some projects gets. Other callers get all of them.

use std::collections::VecDeque;

use proa_admin_model::{doctor::Observation, logs::AuditEntry, metrics::Owners, tenancy::limit_view};
use proa_base::projects::Projects;
use proa_fleet_model::cluster::Cluster;
use proa_fleet_model::service::tenancy::{shows_service, shows_unit};
use proa_fleet_model::usage::Usage;
use proa_fleet_registry::store::Place;
use proa_machine_api::{About, Result, status::Checks, status::Status, view::View};
use proa_machine_host::system::probe;
use proa_transport::delegation::Principal;

use crate::{daemon::Daemon, traffic::Routes};

/// The caller's projects, with the records that attribute things to them.
pub struct Limit(Option<(Projects, Cluster)>);

impl Limit {
    pub async fn of(daemon: &Daemon, user: &Principal) -> Result<Self> {
        let Some(projects) = user.projects.clone() else { return Ok(Self(None)) };
        let places = ["services", "names", "volumes", "grants"].map(Place::all);
        let snapshot =
            probe(daemon.fleet()?.registry.read_together(&places)).await.about("the store is unavailable")?;
        Ok(Self(Some((projects, Cluster::from_entries(snapshot.entries)))))
    }

    /// A limit that needs no store. Without one, it shows no service.
    pub async fn or_nothing(daemon: &Daemon, user: &Principal) -> Self {
        Self::of(daemon, user)
            .await
            .unwrap_or_else(|_| Self(user.projects.clone().map(|it| (it, Cluster::default()))))
    }

    pub fn status(&self, mut status: Status) -> Status {
        if let Some((projects, cluster)) = &self.0 {
            status.services.retain(|name, _| shows_service(cluster.catalog(), name, projects));
            status.routes = self.routes(status.routes);
            // Doctor would report the store's snapshots, which only an operator can repair.
            (status.backups, status.backup_interval_s, status.backup_error) = Default::default();
        }
        status
    }

    pub fn checks(&self, mut checks: Checks) -> Checks {
        let Some((projects, cluster)) = &self.0 else { return checks };
        checks.crash_loops.retain(|unit, _| shows_unit(cluster.catalog(), unit, projects));
        Checks { crash_loops: checks.crash_loops, ..Checks::default() }
    }

    pub fn routes(&self, mut all: Routes) -> Routes {
        if let Some((projects, cluster)) = &self.0 {
            let owners = Owners::of(cluster.catalog());
            all.retain(|url, _| owners.route(url).is_some_and(|it| projects.contains(it.project)));
        }
        all
    }

    pub fn view(&self, mut view: View) -> View {
        self.0.iter().for_each(|(projects, cluster)| limit_view(&mut view, cluster.catalog(), projects));
        view
    }

    pub fn audit(&self, user: &str, mut entries: VecDeque<AuditEntry>) -> VecDeque<AuditEntry> {
        entries.retain(|it| {
            self.0.as_ref().is_none_or(|(projects, cluster)| it.concerns(user, cluster.catalog(), projects))
        });
        entries
    }

    pub fn containers(&self, mut all: Vec<Usage>) -> Vec<Usage> {
        all.retain(|it| {
            self.0
                .as_ref()
                .is_none_or(|(projects, cluster)| shows_unit(cluster.catalog(), &it.unit, projects))
        });
        all
    }

    /// `None` if the caller may see all of it.
    pub fn observation(&self, all: &Observation) -> Option<Observation> {
        let (projects, cluster) = self.0.as_ref()?;
        let mut machines = all.machines.clone();
        machines.iter_mut().for_each(|it| it.status = it.status.take().map(|it| self.status(it)));
        Some(Observation {
            machines,
            view: all.view.clone().map(|it| self.view(it)),
            backups: all.backups.clone().map(|it| it.limited(Some(projects))),
            images: proa_image_model::tenancy::visible(all.images.clone(), cluster.catalog(), projects),
            now_unix_s: all.now_unix_s,
            ..Observation::default()
        })
    }
}
