//! `fleetctl stop`, `start` and `restart` for services.

use http::Method;
use proa_fleet_model::service::{name::Name, status::ServiceStatus, submit::Report};

use super::{Error, Remote, Selection, change, is_unit_file, message, progress, project, units};

/// The services of a command's arguments; `None` if those are units, which take precedence.
pub async fn targets(
    remote: &Remote,
    selection: &Selection,
    words: &[String],
) -> Result<Option<Vec<ServiceStatus>>, Error> {
    let project = project::name(selection)?;
    if words.is_empty() {
        let Some(name) = &project else { return Ok(None) };
        let all = project::services(remote, Some(name), &[]).await?;
        return if all.is_empty() {
            Err(message(format!("the project {name} is not deployed; run fleetctl up")))
        } else {
            Ok(Some(all))
        };
    }
    let mut services = Vec::new();
    for word in words.iter().filter(|it| it.parse::<Name>().is_ok() && !is_unit_file(it)) {
        let unit = units::name(word)?;
        // The command for units reports any failure.
        let is_service = project::find(remote, project.as_ref(), word).await.is_ok_and(|it| !it.is_empty());
        if is_service && remote.unit(unit.as_str()).await?.is_none() {
            services.push(word.clone());
        }
    }
    match words.iter().find(|it| !services.contains(it)) {
        _ if services.is_empty() => Ok(None),
        Some(other) => Err(message(format!("{other} is not a service; specify either services or units"))),
        None => project::services(remote, project.as_ref(), words).await.map(Some),
    }
}

/// Sends `verb` to services. Dependents stop before their dependencies, and start after them.
pub async fn run(
    remote: &Remote,
    verb: &str,
    mut services: Vec<ServiceStatus>,
    no_block: bool,
) -> Result<u8, Error> {
    // A whole project's restart must not run its migrations and scheduled jobs.
    let is_alone = services.len() == 1;
    services.retain(|it| {
        is_alone || (!it.one_off && (verb == "stop" || it.stopped || (it.desired > 0 && !it.job)))
    });
    services.retain(|it| is_alone || verb != "stop" || !it.job || it.runs.is_some());
    while !services.is_empty() {
        let waits_for = |a: &ServiceStatus, b: &ServiceStatus| {
            if verb == "stop" { b.dependencies.contains(&a.name) } else { a.dependencies.contains(&b.name) }
        };
        let (mut next, later): (Vec<_>, Vec<_>) =
            services.iter().cloned().partition(|a| !services.iter().any(|b| waits_for(a, b)));
        services = later;
        // Rollbacks of single services can create a cycle.
        if next.is_empty() {
            next = std::mem::take(&mut services);
        }
        let mut report = Report::default();
        for service in &next {
            report.changes.extend(
                change(remote, Method::POST, &format!("services/{}/{verb}", service.name), None)
                    .await?
                    .changes,
            );
        }
        let stack =
            Some(next[0].stack.as_str()).filter(|stack| next.iter().all(|it| it.stack.as_str() == *stack));
        if !no_block && progress::wait(remote, stack, &report, None).await? != 0 {
            return Ok(1);
        }
    }
    Ok(0)
}
