//! The checks and filters for callers that are limited to some projects.

use proa_base::projects::Projects;
use proa_fleet_model::cluster::Cluster;
use proa_fleet_model::images::Digest;
use proa_fleet_model::service::name::Name;
use proa_fleet_model::service::tenancy::{self, names};
use proa_fleet_registry::store::Place;
use proa_image_model::Listed;
use proa_image_model::tenancy::{Confinement, own_source, visible};
use proa_machine_api::{Code, Error, Result};
use proa_machine_host::Host;
use proa_transport::delegation::Principal;

async fn owners(host: &Host) -> Result<Cluster> {
    let places = ["services", "names/service", "grants"].map(Place::all);
    Ok(Cluster::from_entries(host.fleet()?.registry.read_together(&places).await?.entries))
}

fn require(is_own: bool, what: &str, projects: &Projects) -> Result {
    is_own.then_some(()).ok_or_else(|| Error::new(Code::Denied, tenancy::denied(what, projects).message))
}

/// Checks that a project is one of the caller's.
pub fn check_project(user: &Principal, project: &Name) -> Result {
    user.projects
        .as_ref()
        .map_or(Ok(()), |it| require(it.contains(project.as_str()), &format!("the project {project}"), it))
}

/// Checks that a service is one of the caller's.
pub async fn check_service(host: &Host, user: &Principal, service: &Name) -> Result {
    let Some(projects) = &user.projects else { return Ok(()) };
    require(
        tenancy::shows_service(owners(host).await?.catalog(), service.as_str(), projects),
        service.as_str(),
        projects,
    )
}

/// The project in a deployer's query `project=NAME`; `None` for an operator.
pub(crate) fn project_of(user: &Principal, query: Option<&str>) -> Result<Option<Name>> {
    if user.projects.is_none() {
        return Ok(None);
    }
    let named = query.and_then(|it| it.strip_prefix("project=")?.parse().ok());
    let project = named.ok_or_else(|| {
        Error::new(Code::Denied, "permission denied: a deployer's build names its project; update fleetctl")
    })?;
    check_project(user, &project).map(|()| Some(project))
}

/// The digest under which the caller's build input is remembered.
pub fn source_of(user: &Principal, query: Option<&str>, source: Digest) -> Result<Digest> {
    Ok(project_of(user, query)?.map_or(source.clone(), |project| own_source(&project, &source)))
}

/// The images that the caller may see.
pub async fn list(host: &Host, projects: Option<&Projects>) -> Result<Vec<Listed>> {
    let all = crate::list(host).await?;
    let Some(projects) = projects else { return Ok(all) };
    Ok(visible(all, owners(host).await?.catalog(), projects))
}

pub(crate) async fn confine(host: &Host, project: Name) -> Result<Confinement> {
    proa_fleet_registry::features::require(&host.fleet()?.registry, tenancy::FEATURE).await??;
    let images = list(host, Some(&project.as_str().parse()?)).await?.into_iter().map(|it| it.id).collect();
    Ok(Confinement { project, images })
}

/// Checks that the caller may record an image as a service's last build.
pub async fn check_note(host: &Host, user: &Principal, id: &Digest, service: &Name) -> Result {
    let Some(projects) = &user.projects else { return Ok(()) };
    let (cluster, image) = (owners(host).await?, crate::read(host).await?.remove(id).unwrap_or_default());
    let owner = names::of_service(cluster.catalog(), service.as_str());
    let is_own = |project: &Name| {
        projects.contains(project.as_str())
            && service.as_str().starts_with(&format!("{project}-"))
            && owner.is_none_or(|it| it == project)
    };
    require(image.projects.iter().any(is_own), &format!("the image {id:.12} of {service}"), projects)
}
