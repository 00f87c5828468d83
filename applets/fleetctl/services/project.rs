//! The services that a command's arguments name. In a project's directory, their short names work too.

use proa_fleet_model::exec::choose_unit;
use proa_fleet_model::service::{name::Name, observation::Health, records::Phase, status::ServiceStatus};

use super::{Error, Remote, Selection, compose, lists, message, replica_unit, statuses, units};

/// The project of the options or of the working directory. Without options, there need not be one.
pub fn name(selection: &Selection) -> Result<Option<Name>, Error> {
    match compose::project_name(selection) {
        Err(_) if selection.is_default() => Ok(None),
        result => result.map(Some).map_err(message),
    }
}

async fn of_project(remote: &Remote, project: &Name) -> Result<Vec<ServiceStatus>, Error> {
    let mut all = statuses(remote, Some(project.as_str())).await?;
    all.retain(|it| it.stack == *project);
    Ok(all)
}

/// The services of one word: the project's own, or else those of a cluster-wide name or a stack.
pub async fn find(remote: &Remote, project: Option<&Name>, word: &str) -> Result<Vec<ServiceStatus>, Error> {
    if word.parse::<Name>().is_err() {
        return Ok(Vec::new());
    }
    if let Some(project) = project {
        let mut own = of_project(remote, project).await?;
        own.retain(|it| it.name.as_str() == format!("{project}-{word}"));
        if !own.is_empty() {
            return Ok(own);
        }
    }
    statuses(remote, Some(word)).await
}

/// The services of all words; without any, those of the project, or else of the cluster.
pub async fn services(
    remote: &Remote,
    project: Option<&Name>,
    words: &[String],
) -> Result<Vec<ServiceStatus>, Error> {
    let mut all = match project {
        _ if !words.is_empty() => Vec::new(),
        Some(project) => of_project(remote, project).await?,
        None => statuses(remote, None).await?,
    };
    for word in words {
        let found = find(remote, project, word).await?;
        if found.is_empty() {
            return Err(message(format!(
                "no service or stack is named {word:?}; see fleetctl list-services"
            )));
        }
        all.extend(found);
    }
    all.sort_by(|a, b| a.name.cmp(&b.name));
    all.dedup_by(|a, b| a.name == b.name);
    Ok(all)
}

/// The cluster-wide name for a short one of a service or a stateful replica. A word that means something by itself
/// keeps that meaning, unless an option selects the project.
pub async fn expand(remote: &Remote, selection: &Selection, word: &str) -> Result<String, Error> {
    expand_unless(remote, selection, word, |_| true).await
}

/// [`expand`] for a command that cannot act on a stack, so that a service may have its project's name.
pub async fn expand_service(remote: &Remote, selection: &Selection, word: &str) -> Result<String, Error> {
    expand_unless(remote, selection, word, |it| it.name.as_str() == word).await
}

async fn expand_unless(
    remote: &Remote,
    selection: &Selection,
    word: &str,
    counts: impl Fn(&ServiceStatus) -> bool,
) -> Result<String, Error> {
    let is_bare = word.parse::<Name>().is_ok() && !super::is_unit_file(word);
    let Some(project) = name(selection)?.filter(|_| is_bare) else { return Ok(word.to_owned()) };
    // The command reports an unavailable cluster in its own words.
    let (own, full) = (of_project(remote, &project).await.unwrap_or_default(), format!("{project}-{word}"));
    let is_own = own
        .iter()
        .any(|it| it.name.as_str() == full || it.replicas.iter().any(|it| it.name.as_ref() == Some(&full)));
    let is_taken = async || {
        Ok::<_, Error>(
            statuses(remote, Some(word)).await?.iter().any(&counts)
                || remote.unit(units::name(word)?.as_str()).await?.is_some(),
        )
    };
    Ok(if is_own && (!selection.is_default() || !is_taken().await?) { full } else { word.to_owned() })
}

/// The replicas of a service that have a container, in the order of `fleetctl ps`.
pub async fn running_units(remote: &Remote, service: &str) -> Result<Vec<String>, Error> {
    let all = statuses(remote, Some(service))
        .await?
        .into_iter()
        .filter(|it| it.name.as_str() == service)
        .flat_map(|it| it.replicas);
    let running = all.filter(|it| {
        it.phase != Phase::Stopping
            && matches!(it.health, Health::Starting | Health::Healthy | Health::Unhealthy)
    });
    Ok(running.map(|it| it.unit.to_string()).collect())
}

/// The unit, the stateful replica, or one replica of the service of that name.
pub async fn running_unit(
    remote: &Remote,
    selection: &Selection,
    word: &str,
    index: Option<usize>,
) -> Result<String, Error> {
    let word = &expand_service(remote, selection, word).await?;
    if let Some(index) = index {
        let all = running_units(remote, word).await?;
        let missing =
            || message(format!("--index {index}: {word} has {} running replicas, counted from 1", all.len()));
        return all.get(index.wrapping_sub(1)).cloned().ok_or_else(missing);
    }
    let states = remote.states().await?;
    let replica = match choose_unit(word, &states) {
        Some(_) => None,
        None => replica_unit(remote, word).await,
    };
    let unit = choose_unit(replica.as_ref().unwrap_or(word), &states).map(str::to_owned);
    if let Some(unit) = unit {
        return Ok(unit);
    }
    let services = statuses(remote, Some(word)).await.unwrap_or_default();
    Err(message(match services.iter().find(|it| it.name.as_str() == word) {
        Some(service) => format!("{word} has no running replica; it is {}", lists::explained_state(service)),
        None => format!("no running service or unit is named {word}; run fleetctl list-units"),
    }))
}
