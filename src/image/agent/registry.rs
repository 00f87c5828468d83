//! The requests that make this machine ask a registry.

use proa_fleet_model::cluster::Cluster;
use proa_fleet_model::registry::PREFIX;
use proa_fleet_model::service::{name::Name, release, tags};
use proa_fleet_registry::store::Place;
use proa_image_model::registry::{Comparison, Login, Tag};
use proa_image_store::registry;
use proa_machine_api::{Code, Error, Result};
use proa_machine_host::Host;
use tokio::sync::Semaphore;

use crate::transfer::execute;

/// Each question is a podman process, and viewers may ask.
static QUESTIONS: Semaphore = Semaphore::const_new(4);

/// Whether a registry accepts a login.
pub async fn accepts(login: Login) -> Result<bool> {
    let _permit = QUESTIONS.acquire().await?;
    execute(move || registry::accepts(&login)).await
}

/// The reference by digest of a tag.
pub async fn resolve(tag: Tag) -> Result<String> {
    let _permit = QUESTIONS.acquire().await?;
    execute(move || registry::resolve(&tag)).await
}

/// The state of a service's tag, if a registry decides what its image is.
pub async fn compare(host: &Host, service: &Name) -> Result<Option<Comparison>> {
    let [record, versions] = ["services", "versions"].map(|kind| format!("{PREFIX}{kind}/{service}"));
    let places = [record, versions, release::prefix_of(service.as_str())].map(Place::Under);
    let cluster = Cluster::from_entries(host.fleet()?.registry.read_together(&places).await?.entries);
    let unknown = || Error::new(Code::NotFound, format!("service {service} does not exist"));
    let catalog = cluster.catalog();
    let (record, target) = catalog.services.get(service).zip(catalog.target(service)).ok_or_else(unknown)?;
    let Some(image) = tags::movable(&target.spec) else { return Ok(None) };
    let latest = resolve(Tag { project: record.stack.clone(), image: image.clone() }).await?;
    let rejected = catalog.latest_release(&record.stack).is_some_and(|it| it.1.rejected.contains(&latest));
    Ok(Some(Comparison { image, deployed: tags::pinned(target).map(|it| it.1.clone()), latest, rejected }))
}
