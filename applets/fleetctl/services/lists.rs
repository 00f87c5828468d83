//! The tables of services, replicas, versions, routes and volumes.

use std::net::SocketAddr;

use http::Method;
use proa_base::{text::printable, utc};
use proa_fleet_model::{
    images::abbreviate,
    service::{
        network::{Protocol, PublishedPort},
        schedule,
        status::{ServiceStatus, State},
    },
    view::{Style, align, machine_legend},
};
use proa_volume_model::inventory::{Volume, size};
use serde::Serialize;

use super::{
    Error, Remote,
    args::{ListRoutes, ListServices, ListVolumes},
    message, request, statuses,
};

/// Ports that are listed before the rest is counted.
const MAX_PORTS: usize = 6;

/// The output flags of a list.
#[derive(Clone, Copy)]
pub struct Format {
    pub json: bool,
    pub no_legend: bool,
}

pub fn print<T: Serialize, const N: usize>(
    format: Format,
    header: [&str; N],
    rows: &[T],
    cells: impl Fn(&T) -> [String; N],
) {
    if format.json {
        return println!("{}", printable(&serde_json::to_string(rows).expect("rows have only string keys")));
    }
    let header = (!format.no_legend).then(|| header.map(str::to_owned));
    let filled =
        |line: [String; N]| line.map(|cell| if cell.is_empty() { "-".to_owned() } else { cell }).to_vec();
    print!("{}", align(&header.into_iter().chain(rows.iter().map(cells)).map(filled).collect::<Vec<_>>()));
}

pub fn machine(id: &str) -> String {
    printable(&machine_legend(id, &[], Style::default())).into_owned()
}

pub fn ports(service: &ServiceStatus) -> String {
    let text = |port: &PublishedPort| {
        let from = port
            .address
            .map_or(port.published.to_string(), |it| SocketAddr::new(it, port.published).to_string());
        format!("{from}->{}{}", port.target, if port.protocol == Protocol::Udp { "/udp" } else { "" })
    };
    let rest = (service.ports.len() > MAX_PORTS).then(|| format!("+{}", service.ports.len() - MAX_PORTS));
    service.ports.iter().take(MAX_PORTS).map(text).chain(rest).collect::<Vec<_>>().join(",")
}

pub fn image(reference: &Option<String>) -> String {
    abbreviate(reference.as_deref().unwrap_or_default()).to_owned()
}

/// A service's state, which for a scheduled job has its last and its next run.
pub fn state(service: &ServiceStatus) -> String {
    match &service.runs {
        Some(runs) if service.state == State::Stopped && !service.stopped => {
            let next = schedule::next(&runs.schedule, utc::now_unix_s(), schedule::zones());
            // This computer may lack the time zone.
            let next = utc::utc(next.unwrap_or(runs.next_unix_s));
            let result = if runs.failure.is_some() { "failed" } else { "succeeded" };
            let last = runs
                .started_unix_s
                .map(|it| format!(", {result} at {:.16}", utc::utc(it)))
                .unwrap_or_default();
            format!("scheduled for {next:.16} UTC{last}")
        }
        Some(_) | None => service.state.to_string(),
    }
}

/// A service's state with its cause, if there is one.
pub fn explained_state(service: &ServiceStatus) -> String {
    let down = Vec::from_iter(service.down_machines().into_iter().map(|id| format!("{id:.8}")));
    let cause = match (&service.waiting, &down[..], &service.failure) {
        (Some(reason), ..) => reason.to_string(),
        (None, [machine], _) => format!("machine {machine} is down"),
        (None, [_, _, ..], _) => format!("{} machines are down", down.len()),
        (None, [], Some(failure)) => format!("version {} failed: {}", failure.version, failure.reason),
        (None, [], None) => return state(service),
    };
    let delay = service.awaited_s().map(|it| format!("; failover_delay is {}", proa_machine_api::age(it)));
    format!("{} ({cause}{})", state(service), delay.unwrap_or_default())
}

/// Runs `fleetctl list-services`.
pub async fn services(
    remote: &Remote,
    selection: &super::Selection,
    args: &ListServices,
) -> Result<u8, Error> {
    let name = match &args.name {
        _ if selection.is_default() => args.name.clone(),
        Some(name) => Some(super::project::expand(remote, selection, name).await?),
        None => super::project::name(selection)?.map(String::from),
    };
    let format = Format { json: args.json, no_legend: args.no_legend };
    let services = statuses(remote, name.as_deref()).await?;
    if let Some(name) = name.filter(|_| services.is_empty()) {
        return Err(message(format!("no stack or service is named {name}")));
    }
    if args.replicas {
        let replicas: Vec<_> = services.iter().flat_map(|service| &service.replicas).collect();
        print(format, ["UNIT", "MACHINE", "VERSION", "STATE", "RESTARTS", "NAME"], &replicas, |it| {
            [
                it.unit.to_string(),
                machine(&it.machine),
                it.version.to_string(),
                it.summary().into(),
                it.restarts.to_string(),
                it.name.clone().unwrap_or_default(),
            ]
        });
        return Ok(0);
    }
    print(format, ["SERVICE", "READY", "VERSION", "RESTARTS", "IMAGE", "PORTS", "STATE"], &services, |it| {
        [
            it.name.to_string(),
            format!("{}/{}", it.ready, it.desired),
            it.version.to_string(),
            it.replicas.iter().map(|replica| u64::from(replica.restarts)).sum::<u64>().to_string(),
            image(&it.image),
            ports(it),
            explained_state(it),
        ]
    });
    Ok(0)
}

/// Prints the versions of a service.
pub fn versions(service: &ServiceStatus, json: bool) {
    print(
        Format { json, no_legend: false },
        ["VERSION", "STATE", "CAUSE", "IMAGE"],
        &service.history,
        |it| {
            let state = match &service.failure {
                Some(failure) if failure.version == it.version => "failed",
                _ if service.version == it.version => "current",
                _ => "",
            };
            [it.version.to_string(), state.to_owned(), it.cause.clone(), image(&it.image)]
        },
    );
}

/// Runs `fleetctl list-routes`.
pub async fn routes(remote: &Remote, args: &ListRoutes) -> Result<u8, Error> {
    let routes: Vec<_> =
        statuses(remote, None).await?.into_iter().flat_map(|service| service.routes).collect();
    let format = Format { json: args.json, no_legend: args.no_legend };
    print(format, ["URL", "SERVICE", "PORT", "CERTIFICATE"], &routes, |it| {
        let port = it.port.map(|port| port.to_string()).unwrap_or_default();
        [it.url.clone(), it.service.to_string(), port, it.certificate.clone().unwrap_or_default()]
    });
    Ok(0)
}

/// Runs `fleetctl list-volumes`.
pub async fn volumes(remote: &Remote, args: &ListVolumes) -> Result<u8, Error> {
    let volumes: Vec<Volume> = request(remote, Method::GET, "volumes", None).await?;
    print(
        Format { json: args.json, no_legend: args.no_legend },
        ["VOLUME", "MACHINE", "STATE", "SERVICES", "SIZE"],
        &volumes,
        |it| {
            [
                it.name.clone(),
                machine(&it.machine.to_string()),
                it.summary().to_owned(),
                it.replicas().join(","),
                size(it.size_bytes),
            ]
        },
    );
    Ok(0)
}
