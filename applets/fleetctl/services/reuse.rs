//! The choice between a service's last build, a registry's image and a new build, as Docker Compose makes it.

use std::collections::BTreeMap;

use http::Method;
use proa_base::text::printable;
use proa_fleet_model::images::{self, Digest, canonical_name};
use proa_fleet_model::service::container::PullPolicy;
use proa_fleet_model::service::{login, name::Name, status::SecretStatus, template};
use proa_image_model::builds::{self, Note};
use proa_image_model::{Listed, registry::Tag};

use super::build::{Mode, Wishes, list_images};
use super::{Error, Loaded, Remote, is_not_found, message, remote, request, statuses};

/// Decides for each build of a service that also has an `image`. Those that must run are no longer optional. Returns
/// the references of the earlier builds to use, by name.
pub async fn decide_optional(
    remote: &Remote,
    loaded: &mut Loaded,
    wishes: &Wishes,
) -> Result<BTreeMap<String, String>, Error> {
    let mut reused = BTreeMap::new();
    if wishes.mode == Mode::Always || !wishes.arguments.is_empty() {
        loaded.builds.values_mut().for_each(|it| it.is_optional = false);
    }
    if !loaded.builds.values().any(|it| it.is_optional) {
        return Ok(reused);
    }
    let (listed, project) = (list_images(remote, loaded, true).await?, &loaded.stack.name);
    let deployed = statuses(remote, Some(project.as_str())).await?;
    for (service, build) in loaded.builds.iter_mut().filter(|it| it.1.is_optional) {
        let name = canonical_name(&build.name);
        let mut users = loaded.stack.services.values().filter_map(|it| template::image(&it.spec));
        let Some((_, policy)) = users.find(|it| canonical_name(&it.0) == name) else { continue };
        let current = deployed.iter().find(|it| it.name == *service).and_then(|it| it.image.as_deref());
        let is_pulled = current.is_some_and(|it| canonical_name(it) == name);
        // A build that was deployed, and then replaced by the registry's image, does not come back.
        let last = builds::last(&listed, (project, service)).filter(|(image, note)| {
            note.name == build.name && !(is_pulled && image.services.contains(service))
        });
        let prefers_registry = (wishes.pull && policy != PullPolicy::Never) || policy == PullPolicy::Always;
        if let Some((image, _)) = last.filter(|_| !prefers_registry) {
            eprintln!(
                "{service}: using its last build, because it has an image name; --build builds the current files"
            );
            reused.insert(name, images::reference(&build.repository, &image.id));
        } else if !is_pulled
            && wishes.mode != Mode::Never
            && !listed.iter().any(|it| it.image.names.contains(&name))
        {
            let tag = Tag { project: project.clone(), image: build.name.clone() };
            build.is_optional = policy != PullPolicy::Never && is_in_registry(remote, service, &tag).await;
        }
    }
    Ok(reused)
}

/// Without the machine API, the deployment's own pull finds that out.
async fn is_in_registry(remote: &Remote, service: &Name, tag: &Tag) -> bool {
    match remote.json::<String>(Method::POST, "/v1/images/lookups", serde_json::to_vec(tag).ok()).await {
        Err(error @ remote::Error::Refused { status: http::StatusCode::INTERNAL_SERVER_ERROR, .. }) => {
            eprintln!(
                "{service}: building {}, which cannot be pulled: {}",
                printable(&tag.image),
                printable(&error.to_string())
            );
            false
        }
        Ok(_) | Err(_) => true,
    }
}

/// The image of a service's last build, if this command is to use it. `input` is without the command line's arguments.
pub fn last_build(
    service: &Name,
    last: Option<(&Listed, &Note)>,
    input: &Digest,
    wishes: &Wishes,
) -> Result<Option<Digest>, Error> {
    let Some((image, note)) = last.filter(|it| it.0.copies > 0) else {
        let refusal = || message("--no-build: the cluster has no earlier build of it");
        return if wishes.mode == Mode::Never { Err(refusal()) } else { Ok(None) };
    };
    let dropped =
        Vec::from_iter(note.arguments.iter().filter(|it| !wishes.arguments.contains_key(*it)).cloned());
    let is_plain = wishes.mode == Mode::IfNeeded && wishes.arguments.is_empty() && !wishes.pull;
    let names = printable(&dropped.join(", ")).into_owned();
    if wishes.mode == Mode::Never {
        return Ok(Some(image.id.clone()));
    } else if dropped.is_empty() {
        return Ok(None);
    } else if is_plain && note.input == *input {
        eprintln!("{service}: using the last build, which had --build-arg {names}");
        return Ok(Some(image.id.clone()));
    } else if wishes.mode == Mode::IfNeeded {
        return Err(message(format!(
            "its last build had --build-arg {names}; pass that again, or add --build to build without it"
        )));
    }
    eprintln!("WARNING: {service}: building without the --build-arg {names} of its last build");
    Ok(None)
}

/// Records a service's last build. Machines of Proa 0.2 cannot.
pub async fn record(remote: &Remote, service: &Name, id: &Digest, note: Note) -> Result<(), Error> {
    let is_needed = !note.arguments.is_empty() || !note.cache_epoch.is_empty();
    match remote
        .json(Method::PUT, &format!("/v1/images/notes/{id}"), serde_json::to_vec(&(service, note)).ok())
        .await
    {
        Err(error) if is_not_found(&error) && is_needed => {
            eprintln!(
                "WARNING: {service}: until its machines are updated, the cluster forgets --build-arg and --no-cache"
            );
            Ok(())
        }
        Err(error) if is_not_found(&error) => Ok(()),
        result => Ok(result?),
    }
}

/// The project, if it has registry logins of its own. A builder of Proa 0.2 refuses a job that names one.
pub async fn project_with_logins(
    remote: &Remote,
    project: &Name,
    builds: bool,
) -> Result<Option<Name>, Error> {
    let secrets: Vec<SecretStatus> =
        if builds { request(remote, Method::GET, "secrets", None).await? } else { Vec::new() };
    Ok(secrets.iter().any(|it| login::is_of(&it.name, project)).then(|| project.clone()))
}
