//! `fleetctl stats`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal, stdout};
use std::time::Duration;

use argh::{ArgsInfo, FromArgs};
use http::Method;
use proa_fleet_model::usage::Usage;
use proa_machine_client::observe::gather;
use proa_volume_model::inventory::size;
use serde::Serialize;

use super::lists::{self, Format};
use super::{Error, Remote, Selection, project, request};

const INTERVAL: Duration = Duration::from_secs(2);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

/// Show the CPU, memory and network usage of replicas.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "stats")]
pub struct Stats {
    /// print one sample and exit
    #[argh(switch)]
    no_stream: bool,
    /// table or json (default table)
    #[argh(option, default = "false", from_str_fn(super::ps::is_json))]
    format: bool,
    /// services or stacks (default: the Compose project, or all)
    #[argh(positional)]
    names: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    #[serde(flatten)]
    usage: Usage,
    machine: String,
    /// Of one CPU.
    cpu_percent: f64,
}

pub async fn run(remote: &Remote, selection: &Selection, args: &Stats) -> Result<u8, Error> {
    let (project, mut previous) = (project::name(selection)?, None::<BTreeMap<String, Row>>);
    loop {
        let services = project::services(remote, project.as_ref(), &args.names).await?;
        let replicas = BTreeMap::from_iter(
            services.iter().flat_map(|it| &it.replicas).map(|it| (it.unit.as_str(), &it.machine)),
        );
        let machines = BTreeSet::from_iter(replicas.values().copied());
        let query = async |id: &String| {
            request::<Vec<Usage>>(remote, Method::GET, &format!("machines/{id}/usage"), None).await
        };
        let (mut rows, mut errors) = (BTreeMap::new(), Vec::new());
        for (machine, result) in
            machines.iter().zip(gather(machines.iter().map(|it| query(it)).collect()).await)
        {
            let samples = result
                .map_err(|error| errors.push(format!("WARNING: machine {machine:.8}: {error}")))
                .unwrap_or_default();
            for usage in samples.into_iter().filter(|it| replicas.get(it.unit.as_str()) == Some(machine)) {
                let cpu_millis = previous
                    .as_ref()
                    .and_then(|it| usage.cpu_millis_since(&it.get(&usage.unit)?.usage))
                    .unwrap_or(0);
                rows.insert(
                    usage.unit.clone(),
                    Row { usage, machine: (*machine).clone(), cpu_percent: cpu_millis as f64 / 10.0 },
                );
            }
        }
        if previous.is_some() {
            if !args.no_stream && !args.format && stdout().is_terminal() {
                print!("{CLEAR_SCREEN}");
            }
            print(&Vec::from_iter(rows.values()), args.format);
            errors.iter().for_each(|it| eprintln!("{}", proa_base::text::printable(it)));
            if args.no_stream {
                return Ok((!errors.is_empty()).into());
            }
        }
        previous = Some(rows);
        tokio::time::sleep(INTERVAL).await;
    }
}

fn print(rows: &[&Row], json: bool) {
    let header = ["NAME", "MACHINE", "CPU", "MEMORY", "LIMIT", "RECEIVED", "SENT", "PROCESSES"];
    lists::print(Format { json, no_legend: false }, header, rows, |Row { usage, machine, cpu_percent }| {
        let [memory, received, sent] =
            [usage.memory_bytes, usage.received_bytes, usage.sent_bytes].map(Some).map(size);
        let (name, limit) = (
            usage.unit.trim_end_matches(".service").to_owned(),
            usage.memory_limit_bytes.map(|it| size(Some(it))),
        );
        [
            name,
            lists::machine(machine),
            format!("{cpu_percent:.1}%"),
            memory,
            limit.unwrap_or_default(),
            received,
            sent,
            usage.processes.to_string(),
        ]
    });
}
