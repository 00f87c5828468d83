//! The checks and filters of the routes for volumes, for callers that are limited to some projects.

use proa_base::projects::Projects;
use proa_fleet_model::cluster::Cluster;
use proa_fleet_model::service::tenancy::{self, denied, names};
use proa_machine_api::route::Definition;
use proa_machine_api::{Code, Error, Result};
use proa_machine_host::Host;
use proa_transport::delegation::Principal;
use proa_volume_model::{disk::Disk, operation::Message, trash::Entry};
use proa_volume_operations_model::routes;

/// The caller's projects with the registry. `None` allows everything.
pub struct Limit(Option<(Projects, Cluster)>);

fn refuse(what: &str, projects: &Projects) -> Error {
    Error::new(Code::Denied, denied(what, projects).message)
}

impl Limit {
    pub async fn of(host: &Host, user: &Principal, route: Definition) -> Result<Self> {
        let Some(projects) = user.projects.clone().filter(|_| routes::TABLE.contains(&route)) else {
            return Ok(Self(None));
        };
        Ok(Self(Some((projects, host.fleet()?.registry.read_cluster().await?.0))))
    }

    /// A source whose data the caller may read.
    pub fn volume(&self, source: String) -> Result<String> {
        let Some((projects, cluster)) = &self.0 else { return Ok(source) };
        let checked = tenancy::check_source(cluster.catalog(), &source, projects);
        checked.map_err(|it| Error::new(Code::Denied, it.message)).and_then(|_| self.shown_volume(source))
    }

    /// A source that belongs to the caller.
    pub fn shown_volume(&self, source: String) -> Result<String> {
        match &self.0 {
            Some((projects, _)) if !self.shows(&source) => {
                Err(refuse(&format!("the volume {source:.100}"), projects))
            }
            Some(_) | None => Ok(source),
        }
    }

    fn shows(&self, source: &str) -> bool {
        self.0.as_ref().is_none_or(|(projects, cluster)| {
            matches!(names::of_volume(cluster.catalog(), source), names::Owner::Project(it) if projects.contains(it))
        })
    }

    /// The ID at the start of `ID[/INDEX]`, if that is one of the caller's operations.
    pub fn operation(&self, object: &str) -> Result<u64> {
        let id: u64 = object.split('/').next().unwrap_or_default().parse()?;
        let Some((projects, cluster)) = &self.0 else { return Ok(id) };
        let operation = cluster.catalog().operations.get(&id);
        let is_own = operation.is_some_and(|it| tenancy::shows_operation(cluster.catalog(), it, projects));
        is_own.then_some(id).ok_or_else(|| refuse(&format!("the operation {id}"), projects))
    }

    /// Keeps a deployer from giving uploaded data to other projects.
    pub fn message(&self, mut message: Message) -> Message {
        if let (Some(_), Message::Uploaded(upload)) = (&self.0, &mut message) {
            upload.markers.iter_mut().for_each(|it| it.identity.stacks.clear());
        }
        message
    }

    pub fn disk(&self, mut disk: Disk) -> Disk {
        disk.copies.retain(|source, _| self.shows(source));
        if self.0.is_some() { Disk { copies: disk.copies, ..Disk::default() } } else { disk }
    }

    pub fn trash(&self, mut entries: Vec<Entry>) -> Vec<Entry> {
        if let Some((projects, _)) = &self.0 {
            entries.retain(|entry| {
                let mut stacks = entry.markers.iter().flat_map(|it| &it.identity.stacks).peekable();
                stacks.peek().is_some() && stacks.all(|it| projects.contains(it))
            });
        }
        entries
    }

    pub fn trash_entry(&self, id: &str, entries: Vec<Entry>) -> Result {
        match &self.0 {
            Some((projects, _)) if self.trash(entries).iter().all(|it| it.id != id) => {
                Err(refuse(&format!("the trash entry {id:.100}"), projects))
            }
            Some(_) | None => Ok(()),
        }
    }
}
