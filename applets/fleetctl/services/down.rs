//! `fleetctl down`.

use std::io::{self, IsTerminal};
use std::time::Duration;

use http::Method;
use proa_base::text::printable;
use proa_fleet_model::{service::name::Name, service::status::State};
use proa_machine_client::Consent;
use proa_volume_model::inventory::{Volume, size};
use tokio::time::sleep;

use super::{
    Error, Remote, Selection, change, compose, is_not_found, is_unit_file, lists, message, origin, request,
    statuses, units,
};
use super::{args::Down, progress::poll_interval};

/// A bare word is a name even if a directory has it too, so that `down db` never removes another project.
/// The selection is that of a project which only its files have named.
fn name_to_remove(outer: &Selection, args: &Down) -> Result<(Name, Option<Selection>), Error> {
    let mut files = args.file.clone();
    match args.target.as_deref() {
        Some(file) if is_unit_file(file) && units::name(file)?.instance().is_none() => {
            return Ok((units::name(file)?.prefix().parse().map_err(message)?, None));
        }
        Some(word) => match word.parse::<Name>() {
            Ok(name) if !compose::is_compose(word) || std::path::Path::new(word).is_dir() => {
                let is_alone = files.is_empty() && args.project_name.is_none() && outer.is_default();
                return is_alone
                    .then_some((name, None))
                    .ok_or_else(|| message("specify either a name or a project, not both"));
            }
            Ok(_) | Err(_) => files.push(word.to_owned()),
        },
        None => {}
    }
    let selection = outer.with(files, &args.project_name, &[], &args.env_file);
    Ok((
        compose::project_name(&selection).map_err(message)?,
        Some(selection).filter(|it| it.project.is_none()),
    ))
}

/// Runs `fleetctl down`.
pub async fn down(remote: &Remote, outer: &Selection, args: &Down) -> Result<u8, Error> {
    /// Deleting a volume takes seconds, unless a container that is not a replica still uses it.
    const VOLUME_TIMEOUT: Duration = Duration::from_secs(300);
    let (name, selection) = name_to_remove(outer, args)?;
    let is_named = args.target.as_deref() == Some(name.as_str());
    if let Some(paths) = selection.as_ref().and_then(compose::project_paths) {
        origin::check(remote, &name, args.yes, |it| origin::of(&paths).concern_for_removal(&name, it))
            .await?;
    }
    // The API falls back to the service of that name, which a project must never select.
    if !is_named
        && let [service] = &statuses(remote, Some(name.as_str())).await?[..]
        && service.stack != name
    {
        return Err(message(format!(
            "the project {name} is not deployed; the service of that name belongs to the stack {}",
            service.stack
        )));
    }
    let has_deletions = args.volumes && confirm(remote, &name, args).await?;
    change(remote, Method::DELETE, &format!("stacks/{name}?volumes={}", args.volumes), None).await?;
    if args.no_block {
        return Ok(0);
    }
    let (mut stack, started) = (name.clone(), std::time::Instant::now());
    while let Some(service) =
        statuses(remote, Some(name.as_str())).await?.into_iter().find(|it| it.state == State::Removing)
    {
        stack = service.stack;
        sleep(poll_interval(started)).await;
    }
    let started = std::time::Instant::now();
    let kept = loop {
        let mut volumes: Vec<Volume> = request(remote, Method::GET, "volumes", None).await?;
        volumes.retain(|volume| volume.stack.as_deref() == Some(stack.as_str()) && volume.users.is_empty());
        if !volumes.iter().any(|it| it.deleting && it.available) || started.elapsed() > VOLUME_TIMEOUT {
            break volumes;
        }
        sleep(poll_interval(started)).await;
    };
    for volume in &kept {
        let (name, machine) = (printable(&volume.name), lists::machine(&volume.machine.to_string()));
        match volume.deleting {
            true => {
                eprintln!("Volume {name} is not deleted yet; machine {machine} deletes it as soon as it can")
            }
            false => println!("Kept volume {name} on machine {machine}"),
        }
    }
    if has_deletions {
        println!("To get the data back, run proactl trash restore {stack}");
    }
    println!("Removed {name}");
    Ok(kept.iter().any(|volume| volume.deleting).into())
}

/// Names the cluster and the volumes that will go, and asks on a terminal. Returns whether there are any.
async fn confirm(remote: &Remote, name: &Name, args: &Down) -> Result<bool, Error> {
    let doomed: Vec<String> =
        match remote.json(Method::GET, &format!("/fleet/v1/stacks/{name}/volumes"), None).await {
            // There is no such stack, which the removal reports.
            Err(error) if is_not_found(&error) => return Ok(false),
            result => result?,
        };
    let volumes: Vec<Volume> = request(remote, Method::GET, "volumes", None).await?;
    let plan = Vec::from_iter(volumes.iter().filter(|it| doomed.contains(&it.name)).map(|it| {
        let details = [
            it.size_bytes.filter(|it| *it > 0).map(|_| size(it.size_bytes)),
            it.users.is_empty().then(|| "unused".into()),
        ];
        let details: String = details.iter().flatten().map(|it| format!(", {it}")).collect();
        // Without a report, the machine has no data for the trash.
        let verb = if it.copy.is_some() { "Move to the trash" } else { "Delete" };
        format!("{verb}: {} (machine {}{details})", it.name, it.machine.short())
    }));
    let is_interactive = !args.yes && io::stdin().is_terminal() && io::stdout().is_terminal();
    let consent = if is_interactive { Consent::Ask } else { Consent::Given };
    match plan.is_empty() {
        true => Ok(false),
        false => super::confirm(remote, consent, &plan),
    }
}
