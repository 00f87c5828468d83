//! `fleetctl ps`.

use argh::{ArgsInfo, FromArgs};
use proa_fleet_model::service::records::Phase;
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
    /// services or stacks
    #[argh(positional)]
    names: Vec<String>,
}

pub fn is_json(format: &str) -> Result<bool, String> {
    ["table", "json"]
        .iter()
        .position(|it| *it == format)
        .map(|it| it == 1)
        .ok_or_else(|| "expected table or json".into())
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

pub async fn run(remote: &Remote, selection: &Selection, args: &Ps) -> Result<u8, Error> {
    let (project, mut rows) = (project::name(selection)?, Vec::new());
    for service in project::services(remote, project.as_ref(), &args.names)
        .await?
        .iter()
        .filter(|it| args.all || !it.one_off)
    {
        let short = project.as_ref().and_then(|it| {
            service.name.as_str().strip_prefix(&format!("{it}-")).filter(|_| *it == service.stack)
        });
        let (name, ports) = (short.unwrap_or(service.name.as_str()).to_owned(), lists::ports(service));
        let row = Row {
            service: name,
            image: lists::image(&service.image),
            status: lists::state(service),
            ports,
            ..Row::default()
        };
        // A service that cannot get a replica is what the reader is looking for.
        if service.replicas.is_empty() && (args.all || service.desired > 0) {
            let reason = service.waiting.as_ref().map(|it| format!(" ({it})")).unwrap_or_default();
            rows.push(Row { status: format!("{}{reason}", row.status), ..row.clone() });
        }
        for replica in service.replicas.iter().filter(|it| args.all || it.phase != Phase::Completed) {
            let image = service
                .history
                .iter()
                .find(|it| it.version == replica.version)
                .map(|it| lists::image(&it.image));
            let image = image.filter(|_| replica.version != service.version).unwrap_or(row.image.clone());
            let (name, machine, status) =
                (replica.unit.stem().to_owned(), replica.machine.clone(), replica.summary().to_owned());
            rows.push(Row { name, image, machine, status, restarts: replica.restarts, ..row.clone() });
        }
    }
    if args.quiet || args.services {
        let mut names =
            Vec::from_iter(rows.iter().map(|it| if args.services { &it.service } else { &it.name }));
        names.dedup();
        names.iter().filter(|it| !it.is_empty()).for_each(|it| println!("{it}"));
        return Ok(0);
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
    Ok(0)
}
