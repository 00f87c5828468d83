//! The images that some projects may see, and the builds that a deployer may start.

use std::collections::BTreeSet;

use proa_base::projects::Projects;
use proa_fleet_model::images::{Digest, id_of};
use proa_fleet_model::service::tenancy::{grants::Resource, shows_service};
use proa_fleet_model::service::{catalog::Catalog, name::Name};

use crate::{Listed, job::Build};

/// The options of `podman build` that a deployer may pass, or their starts.
const OPTIONS: [&str; 5] = ["--add-host=", "--build-arg=", "--label=", "--shm-size=", "--target="];
const SWITCHES: [&str; 3] = ["--network=none", "--no-cache", "--pull=newer"];

/// The limits of a deployer's build.
#[derive(Clone, Debug)]
pub struct Confinement {
    /// The project, whose logins and layer cache it uses.
    pub project: Name,
    /// The cluster's images that it may be based on.
    pub images: BTreeSet<Digest>,
}

/// The images that were built for the projects, that they run, or that are granted to them, without the other users.
pub fn visible(mut all: Vec<Listed>, catalog: &Catalog, projects: &Projects) -> Vec<Listed> {
    let grants = catalog
        .grants
        .iter()
        .filter(|(pattern, _)| projects.patterns().iter().any(|it| it.overlaps(pattern)));
    let granted = BTreeSet::from_iter(grants.flat_map(|(_, it)| &it.resources));
    all.retain_mut(|Listed { image, services, .. }| {
        services.retain(|it| shows_service(catalog, it.as_str(), projects));
        image.projects.retain(|it| projects.contains(it.as_str()));
        image.names.retain(|it| !services.is_empty() || granted.contains(&Resource::Image(it.clone())));
        let is_built =
            |name: &Name| image.projects.iter().any(|it| name.as_str().starts_with(&format!("{it}-")));
        image.builds.retain(|name, _| shows_service(catalog, name.as_str(), projects) || is_built(name));
        image.sources.clear();
        !(services.is_empty() && image.projects.is_empty() && image.names.is_empty())
    });
    all
}

/// The digest under which a deployer's input is remembered. The client has only claimed it, so it must not stand for
/// anybody else's build.
pub fn own_source(project: &Name, source: &Digest) -> Digest {
    Digest::of(format!("{project} {source}").as_bytes())
}

impl Confinement {
    /// Checks a build.
    ///
    /// # Errors
    /// The Compose key that a deployer cannot use, and why.
    pub fn check(
        &self,
        Build { options, contexts, images, secrets, dockerfile: _, project: _ }: &Build,
    ) -> Result<(), String> {
        let is_allowed = |it: &&String| {
            SWITCHES.contains(&it.as_str()) || OPTIONS.iter().any(|start| it.starts_with(start))
        };
        let refuse = |key: &str, text: &str, reason: &str| {
            Err(format!("permission denied: {key}: {:?} {reason}", format!("{text:.100}")))
        };
        if let Some(option) = options.iter().find(|it| !is_allowed(it)) {
            let key = if option.starts_with("--network") { "build.network" } else { "build" };
            return refuse(key, option, "is not for deployers, and no grant allows it");
        }
        // podman splits its arguments at these.
        if let Some(name) = contexts.iter().chain(images.keys()).find(|it| it.contains('=')) {
            return refuse("build.additional_contexts", name, "has an equals sign");
        }
        if let Some(id) = secrets.keys().find(|it| it.contains(['=', ','])) {
            return refuse("build.secrets", id, "has a comma or an equals sign");
        }
        match images.values().find(|it| id_of(it).is_some_and(|id| !self.images.contains(&id))) {
            Some(image) => refuse("FROM", image, "is not an image of this project"),
            None => Ok(()),
        }
    }
}
