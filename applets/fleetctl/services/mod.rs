//! The commands that deploy and change services.

pub mod args;
pub mod build;
pub mod copy;
mod down;
mod history;
pub mod image;
pub mod journal;
pub mod lifecycle;
pub mod lists;
pub mod login;
pub mod logs;
mod origin;
pub mod outdated;
pub mod port_forward;
mod progress;
pub mod project;
pub mod ps;
pub mod releases;
mod reuse;
pub mod run;
pub mod secrets;
pub mod stats;
pub mod up;

use http::{Method, StatusCode};
use proa_admin_client::contexts;
use proa_base::{percent::component as encode, text::printable, text::printable_lines};
use proa_fleet_model::service::{
    records::Phase,
    status::ServiceStatus,
    submit::{self, MAX_SUBMISSION_BYTES, Report, Submission},
};
use proa_machine_client::Consent;
use serde::de::DeserializeOwned;

use super::{
    Error,
    args::Command,
    compose::{self, Loaded, Selection},
    machines,
    remote::{self, Remote},
    units,
};
use args::{Replace, RetryCertificate, Scale, Unpin};
pub use down::down;

fn message(text: impl ToString) -> Error {
    Error::Service(text.to_string())
}

/// The context that the endpoint belongs to, or else the endpoint.
fn cluster_name(remote: &Remote) -> String {
    let endpoint = remote.endpoint().to_string();
    let is_connected = |it: &proa_machine_api::context::Context| {
        endpoint.split(['/', ':']).any(|part| it.hosts().any(|host| host == part))
    };
    let context = contexts::select(None).ok().flatten().map(|(_, it)| it).filter(is_connected);
    context.map_or(endpoint, |it| it.describe())
}

/// Prints the cluster's name and a plan, and returns whether to carry it out.
fn confirm(remote: &Remote, consent: Consent, plan: &[String]) -> Result<bool, Error> {
    consent.approves_on(&cluster_name(remote), plan).map_err(message)
}

/// Sends a request below `/fleet/v1/`.
async fn request<T: DeserializeOwned>(
    remote: &Remote,
    method: Method,
    path: &str,
    body: Option<Vec<u8>>,
) -> Result<T, Error> {
    Ok(remote.json(method, &format!("/fleet/v1/{path}"), body).await?)
}

fn is_not_found(error: &remote::Error) -> bool {
    matches!(error, remote::Error::Refused { status: StatusCode::NOT_FOUND, .. })
}

/// Sends a request that changes services, and prints its report.
async fn change(remote: &Remote, method: Method, path: &str, body: Option<Vec<u8>>) -> Result<Report, Error> {
    request(remote, method, path, body).await.inspect(print_report)
}

fn print_report(report: &Report) {
    for change in report.changes.iter().filter(|change| !change.unit.is_empty()) {
        println!("# {}@.service\n{}", change.service, printable_lines(&change.unit));
    }
    report.warnings.iter().for_each(|warning| eprintln!("WARNING: {}", printable(warning)));
    report.changes.iter().for_each(|change| println!("{}: {}", change.service, printable(&change.summary)));
}

/// The services of a stack, the service of that name, or all.
async fn statuses(remote: &Remote, name: Option<&str>) -> Result<Vec<ServiceStatus>, Error> {
    let query = name.map(|name| format!("?name={}", encode(name))).unwrap_or_default();
    request(remote, Method::GET, &format!("services{query}"), None).await
}

fn is_unit_file(argument: &str) -> bool {
    let suffix = argument.rsplit_once('.').map_or("", |(_, suffix)| suffix);
    suffix == "container" || proa_fleet_model::unit_name::UnitType::from_suffix(suffix).is_some()
}

fn load_project(selection: &Selection, named: &[String]) -> Result<Loaded, Vec<Error>> {
    compose::stack(selection, named).map_err(|text| text.lines().map(message).collect())
}

async fn submit(remote: &Remote, submission: &Submission) -> Result<Report, Error> {
    let name = &submission.stack.name;
    submit::validate(&submission.stack).map_err(|error| message(error.message))?;
    let body = serde_json::to_vec(submission).expect("a submission has only string keys");
    if body.len() > MAX_SUBMISSION_BYTES {
        return Err(message(format!(
            "the stack {name} is larger than {} MiB with its encoded files; put large files into an image",
            MAX_SUBMISSION_BYTES >> 20
        )));
    }
    request(remote, Method::PUT, &format!("stacks/{name}"), Some(body)).await.map_err(|error| {
        let features = [("stateful", "stateful services"), ("triggered", "scheduled jobs and fleetctl run")];
        match features
            .iter()
            .find(|(variant, _)| error.to_string().contains(&format!("unknown variant `{variant}`")))
        {
            Some((_, feature)) => message(format!(
                "this fleetd does not support {feature}; update its machine, or use another endpoint"
            )),
            None => error,
        }
    })
}

/// Runs a command that is meant for units, if its arguments are services. Returns its status then.
pub async fn intercept(
    remote: &Remote,
    selection: &Selection,
    command: &Command,
) -> Result<Option<u8>, Error> {
    let (verb, words, no_block) = match command {
        Command::Start(args) => ("start", &args.units, args.no_block),
        Command::Stop(args) => ("stop", &args.units, args.no_block),
        Command::Restart(args) => ("restart", &args.units, args.no_block),
        Command::Status(args) if !args.units.is_empty() => ("status", &args.units, false),
        _ => return Ok(None),
    };
    // A local unit file takes precedence too.
    if verb == "start" && words.iter().any(|it| std::path::Path::new(&format!("{it}.service")).is_file()) {
        return Ok(None);
    }
    let Some(services) = lifecycle::targets(remote, selection, words).await? else { return Ok(None) };
    if verb != "status" {
        return lifecycle::run(remote, verb, services, no_block).await.map(Some);
    }
    let units = Vec::from_iter(services.iter().flat_map(|it| &it.replicas).map(|it| it.unit.to_string()));
    services
        .iter()
        .filter(|it| it.replicas.is_empty())
        .for_each(|it| println!("{}: {}", it.name, lists::state(it)));
    // systemctl's status for a unit that is not active.
    if units.is_empty() {
        Ok(Some(3))
    } else {
        super::show::status(remote, &super::args::Status { units }).await.map(Some)
    }
}

/// Runs `fleetctl scale`.
pub async fn scale(remote: &Remote, selection: &Selection, args: &Scale) -> Result<u8, Error> {
    let parse = |word: &String| {
        args::count(word).map_err(|usage| message(format!("invalid argument {word:?}: {usage}")))
    };
    let mut counts = Vec::new();
    for (name, count) in args.counts.iter().map(parse).collect::<Result<Vec<_>, _>>()? {
        counts.push((project::expand_service(remote, selection, name.as_str()).await?, count));
    }
    let mut report = Report::default();
    for (name, count) in &counts {
        let path = format!("services/{name}/scale?replicas={count}");
        report.changes.extend(change(remote, Method::POST, &path, None).await?.changes);
    }
    match counts.as_slice() {
        [] => Err(message(format!("no service specified: {}", args::COUNT_USAGE))),
        _ if args.no_block => Ok(0),
        [(name, _)] if report.changes.len() == 1 => {
            progress::wait(remote, Some(name.as_str()), &report, None).await
        }
        _ => progress::wait(remote, None, &report, None).await,
    }
}

/// Runs `fleetctl replace`.
pub async fn replace(remote: &Remote, selection: &Selection, args: &Replace) -> Result<u8, Error> {
    let replica = project::expand_service(remote, selection, &args.replica).await?;
    let report =
        change(remote, Method::POST, &format!("services/{}/replace", encode(&replica)), None).await?;
    match report.changes.first().filter(|_| !args.no_block) {
        Some(change) => progress::wait(remote, Some(change.service.as_str()), &report, None).await,
        None => Ok(0),
    }
}

/// Runs `fleetctl retry-certificate`.
pub async fn retry_certificate(remote: &Remote, args: &RetryCertificate) -> Result<u8, Error> {
    change(remote, Method::POST, &format!("certificates/{}/retry", encode(&args.host)), None).await?;
    println!("Ordering a certificate for {}; fleetctl list-routes shows the result", printable(&args.host));
    Ok(0)
}

/// The unit of a stateful replica such as `shop-db-2`, if that is what `name` refers to.
pub async fn replica_unit(remote: &Remote, name: &str) -> Option<String> {
    let (service, _) = name.rsplit_once('-').filter(|(_, slot)| slot.parse::<u32>().is_ok())?;
    let replicas = statuses(remote, Some(service)).await.ok()?.into_iter().flat_map(|it| it.replicas);
    let own = replicas.filter(|it| it.name.as_deref() == Some(name));
    Some(own.max_by_key(|it| !matches!(it.phase, Phase::Preparing | Phase::Stopping))?.unit.to_string())
}

/// Runs `fleetctl unpin`.
pub async fn unpin(remote: &Remote, args: &Unpin) -> Result<u8, Vec<Error>> {
    let query = match &args.to {
        Some(_) => format!("?to={}", encode(&machines::named(remote, args.to.as_slice()).await?[0].id)),
        None => String::new(),
    };
    let name = printable(&args.name);
    let plan = match &args.to {
        Some(to) => {
            format!("Continue {name} with the data on {}, or WITHOUT DATA if that has none.", printable(to))
        }
        None => format!("Let {name} start on any machine, WITH EMPTY VOLUMES."),
    };
    let consent = if args.yes { Consent::Given } else { Consent::Ask };
    confirm(remote, consent, &[plan]).map_err(|error| vec![error])?;
    let path = format!("volumes/{}/unpin{query}", encode(&args.name));
    change(remote, Method::POST, &path, None).await.map_err(|error| vec![error])?;
    println!("Unpinned {name}");
    Ok(0)
}
