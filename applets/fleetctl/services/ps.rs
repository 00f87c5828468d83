//! `fleetctl ps`.

use std::collections::{BTreeMap, BTreeSet};

use super::history::soon;
use argh::{ArgsInfo, FromArgs};
use proa_base::known::{Gap, Partial};
use proa_fleet_model::service::{
    observation::Health, records::Phase, status::ReplicaStatus, status::VersionStatus,
};
use proa_fleet_model::{service::status::ServiceStatus, usage::Usage};
use proa_machine_client::observe::gather;
use serde::Serialize;

use super::lists::{self, Format};
use super::{Error, Remote, Selection, project};

/// List the replicas of the Compose project, or outside a project those of the cluster.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "ps")]
pub struct Ps {
    /// include completed replicas, services without any, and the containers of fleetctl run
    #[argh(switch, short = 'a')]
    all: bool,
    /// print only the units
    #[argh(switch, short = 'q')]
    quiet: bool,
    /// print only the services
    #[argh(switch)]
    services: bool,
    /// table or json (default table)
    #[argh(option, default = "false", from_str_fn(is_json))]
    format: bool,
    /// only replicas in this state, such as running, exited or healthy; can be repeated
    #[argh(option)]
    status: Vec<String>,
    /// the same as --status
    #[argh(option, arg_name = "status=state", from_str_fn(status_filter))]
    filter: Vec<String>,
    /// services or stacks
    #[argh(positional)]
    names: Vec<String>,
}

pub fn is_json(format: &str) -> Result<bool, String> {
    ["table", "json"]
        .iter()
        .position(|it| *it == format)
        .map(|it| it == 1)
        .ok_or_else(|| "expected table or json; in place of a template, pass json to jq".into())
}

fn status_filter(filter: &str) -> Result<String, String> {
    filter.strip_prefix("status=").map(str::to_owned).ok_or_else(|| "expected status=STATE".into())
}

/// Whether a replica is in a state that Docker or the column STATUS names.
fn has_status(replica: &ReplicaStatus, status: &str) -> bool {
    match status {
        "running" => matches!(replica.health, Health::Starting | Health::Healthy | Health::Unhealthy),
        "exited" => replica.phase == Phase::Completed,
        "created" => replica.phase == Phase::Preparing,
        "removing" => replica.phase == Phase::Stopping,
        _ => replica.summary() == status,
    }
}

#[derive(Clone, Default, Serialize)]
struct Row {
    name: String,
    service: String,
    image: String,
    machine: String,
    status: String,
    restarts: u32,
    ports: String,
}

/// The resolved image of a replica's `version`, if it differs from that of the `current` version.
fn other_image(history: &[VersionStatus], version: u32, current: u32) -> Option<String> {
    let image = |version| history.iter().find(|it| it.version == version).map(|it| &it.image);
    image(version).filter(|it| Some(*it) != image(current)).map(lists::image)
}

/// The units that run on each machine of the services that responds.
async fn running_units(
    remote: &Remote,
    services: &[ServiceStatus],
    gaps: &mut Vec<Gap>,
) -> BTreeMap<String, Vec<Usage>> {
    let machines = BTreeSet::from_iter(services.iter().flat_map(|it| &it.replicas).map(|it| &it.machine));
    let read = async |id: &String| {
        let units =
            soon(remote.json(http::Method::GET, &format!("/fleet/v1/machines/{id}/usage"), None)).await;
        (format!("the replicas of machine {id:.8}"), units.map(|it| [(id.clone(), it)]))
    };
    let mut all = Partial::<BTreeMap<_, _>>::default();
    gather(machines.into_iter().map(read).collect())
        .await
        .into_iter()
        .for_each(|(what, it)| all.add(what, it));
    gaps.extend(all.gaps);
    all.value
}

pub async fn run(remote: &Remote, selection: &Selection, args: &Ps) -> Result<u8, Error> {
    let (project, mut rows) = (project::name(selection)?, Vec::new());
    let wanted = [&args.status[..], &args.filter].concat();
    let is_listed = |it: &&ReplicaStatus| match wanted.is_empty() {
        true => args.all || it.phase != Phase::Completed,
        false => wanted.iter().any(|status| has_status(it, status)),
    };
    let Partial { value: services, mut gaps } =
        remote.or_stale(|| project::services(remote, project.as_ref(), &args.names)).await?;
    let running =
        if gaps.is_empty() { None } else { Some(running_units(remote, &services, &mut gaps).await) };
    gaps.iter().for_each(|it| eprintln!("WARNING: {it}"));
    let code = (!gaps.is_empty()).into();
    for service in services.iter().filter(|it| args.all || !it.one_off) {
        let short = project.as_ref().and_then(|it| {
            service.name.as_str().strip_prefix(&format!("{it}-")).filter(|_| *it == service.stack)
        });
        let (name, ports) = (short.unwrap_or(service.name.as_str()).to_owned(), lists::ports(service));
        let row = Row {
            service: name,
            image: lists::image(&service.image),
            status: if running.is_some() { "unknown".to_owned() } else { lists::state(service) },
            ports,
            ..Row::default()
        };
        // A service that cannot get a replica is what the reader is looking for.
        if service.replicas.is_empty() && wanted.is_empty() && (args.all || service.desired > 0) {
            let reason = service.waiting.as_ref().map(|it| format!(" ({it})")).unwrap_or_default();
            rows.push(Row { status: format!("{}{reason}", row.status), ..row.clone() });
        }
        for replica in service.replicas.iter().filter(is_listed) {
            let image = other_image(&service.history, replica.version, service.version);
            let image = image.unwrap_or(row.image.clone());
            // A job never becomes healthy.
            let is_working =
                service.job && replica.health == Health::Starting && replica.summary() == "starting";
            let summary = if is_working { "running" } else { replica.summary() };
            let status = running.as_ref().map_or(summary, |all| match all.get(&replica.machine) {
                Some(units) if units.iter().any(|it| it.unit == replica.unit.as_str()) => {
                    "running, health unknown"
                }
                Some(_) => "not running",
                None => "unknown",
            });
            let (name, machine, status) =
                (replica.unit.stem().to_owned(), replica.machine.clone(), status.to_owned());
            rows.push(Row { name, image, machine, status, restarts: replica.restarts, ..row.clone() });
        }
    }
    if args.quiet || args.services {
        let mut names =
            Vec::from_iter(rows.iter().map(|it| if args.services { &it.service } else { &it.name }));
        names.dedup();
        names.iter().filter(|it| !it.is_empty()).for_each(|it| println!("{it}"));
        return Ok(code);
    }
    let header = ["NAME", "SERVICE", "IMAGE", "MACHINE", "STATUS", "RESTARTS", "PORTS"];
    lists::print(Format { json: args.format, no_legend: false }, header, &rows, |it| {
        let Row { name, service, image, machine, status, restarts, ports } = it.clone();
        [
            name,
            service,
            image,
            if machine.is_empty() { machine } else { lists::machine(&machine) },
            status,
            restarts.to_string(),
            ports,
        ]
    });
    Ok(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_replica_shows_its_digest_only_if_the_image_has_changed() {
        let history =
            [(1, "web@sha256:a"), (2, "web@sha256:b"), (3, "web@sha256:b")].map(|(version, image)| {
                VersionStatus { version, cause: String::new(), image: Some(image.into()) }
            });
        let shown = [1, 2, 3].map(|version| other_image(&history, version, 3));
        assert_eq!(shown, [Some("web@sha256:a".into()), None, None]);
    }
}
