//! `fleetctl history`, `inspect` and `rollback`.

use std::collections::BTreeMap;

use argh::{ArgsInfo, FromArgs};
use http::Method;
use proa_base::{text::printable, utc::utc};
use proa_fleet_model::service::release::{self, Release};
use proa_fleet_model::service::{name::Name, status::ServiceStatus};
use serde::Serialize;

use super::lists::{self, Format};
use super::{Error, Remote, Selection, change, is_not_found, message, progress, project, statuses};

/// The changes that a line of the history names.
const MAX_CHANGES: usize = 4;

/// Return a project to its previous release, or a service to its previous version. Secrets and data stay as they are.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "rollback")]
pub struct Rollback {
    /// release or version to deploy, from fleetctl history
    #[argh(option, arg_name = "number")]
    to: Option<u32>,
    /// do not wait for the deployment
    #[argh(switch)]
    no_block: bool,
    /// project or service (default: the Compose project)
    #[argh(positional)]
    name: Option<String>,
}

/// List the releases of a project, or the versions of a service.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "history")]
pub struct History {
    /// print a JSON array
    #[argh(switch)]
    json: bool,
    /// project or service (default: the Compose project)
    #[argh(positional)]
    name: Option<String>,
}

/// Show one release of a project, with its origin, images and outcome.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "inspect")]
pub struct Inspect {
    /// number of the release, from fleetctl history (default: the latest)
    #[argh(option, arg_name = "number")]
    release: Option<u32>,
    /// print JSON
    #[argh(switch)]
    json: bool,
    /// project, or one of its services (default: the Compose project)
    #[argh(positional)]
    name: Option<String>,
}

/// What a command's argument names.
enum Subject {
    Project(Name),
    Service(Box<ServiceStatus>),
}

#[derive(Serialize)]
struct Numbered<'a> {
    release: u32,
    current: bool,
    #[serde(flatten)]
    record: &'a Release,
}

impl Numbered<'_> {
    fn all(history: &BTreeMap<u32, Release>) -> Vec<Numbered<'_>> {
        let current = release::current(history).map(|it| it.0);
        history
            .iter()
            .map(|(&release, record)| Numbered { release, current: Some(release) == current, record })
            .collect()
    }

    fn state(&self) -> String {
        if self.current { "current".to_owned() } else { self.record.state.to_string() }
    }

    fn created(&self) -> String {
        self.record.created_unix_s.map(utc).unwrap_or_default()
    }
}

async fn subject(remote: &Remote, selection: &Selection, word: Option<&str>) -> Result<Subject, Error> {
    let name = match word {
        Some(word) => project::expand(remote, selection, word).await?,
        None => {
            project::name(selection)?.ok_or_else(|| message("specify a project or a service"))?.to_string()
        }
    };
    let mut services = statuses(remote, Some(&name)).await?;
    match services.iter().position(|it| it.name.as_str() == name).filter(|_| word.is_some()) {
        Some(index) => Ok(Subject::Service(Box::new(services.swap_remove(index)))),
        None => services
            .into_iter()
            .find(|it| it.stack.as_str() == name)
            .map(|it| Subject::Project(it.stack))
            .ok_or_else(|| {
                message(format!("the project or service {name} does not exist; see fleetctl list-services"))
            }),
    }
}

/// A project's releases. A machine of Proa 0.2 knows none.
pub async fn read(remote: &Remote, stack: &Name) -> Result<BTreeMap<u32, Release>, Error> {
    match remote.json(Method::GET, &format!("/fleet/v1/stacks/{stack}/releases"), None).await {
        Err(error) if is_not_found(&error) => Ok(BTreeMap::new()),
        result => Ok(result?),
    }
}

fn short<'a>(stack: &Name, service: &'a Name) -> &'a str {
    service.as_str().strip_prefix(&format!("{stack}-")).unwrap_or(service.as_str())
}

/// The failure of a release, or else its changes.
fn summary(stack: &Name, release: &Release) -> String {
    if let Some((service, failure)) = &release.failure {
        return format!("{} failed: {}", short(stack, service), failure.reason);
    }
    let mut by_change = BTreeMap::<_, Vec<_>>::new();
    let changed = release.services.iter().filter_map(|(name, it)| Some((name, it.change.as_deref()?)));
    for (name, change) in changed.chain(release.removed.iter().map(|it| (it, "remove"))) {
        by_change.entry(change).or_default().push(short(stack, name));
    }
    let rest = (by_change.len() > MAX_CHANGES).then(|| "...".to_owned());
    let named =
        by_change.iter().take(MAX_CHANGES).map(|(change, names)| format!("{}: {change}", names.join(", ")));
    Vec::from_iter(named.chain(rest)).join("; ")
}

pub async fn history(remote: &Remote, selection: &Selection, args: &History) -> Result<u8, Error> {
    let stack = match subject(remote, selection, args.name.as_deref()).await? {
        Subject::Project(stack) => stack,
        Subject::Service(service) => {
            lists::versions(&service, args.json);
            return Ok(0);
        }
    };
    let history = read(remote, &stack).await?;
    let header = ["RELEASE", "STATE", "CREATED", "USER", "CAUSE", "REVISION", "CHANGES"];
    lists::print(Format { json: args.json, no_legend: false }, header, &Numbered::all(&history), |it| {
        let Release { user, cause, origin, .. } = it.record;
        let revision = origin.as_ref().and_then(|it| it.revision.as_deref()).unwrap_or_default();
        let revision = format!("{revision:.8}{}", if revision.ends_with("-dirty") { "-dirty" } else { "" });
        let cells = [
            it.release.to_string(),
            it.state(),
            it.created(),
            user.clone(),
            cause.to_string(),
            revision,
            summary(&stack, it.record),
        ];
        cells.map(|it| printable(&it).into_owned())
    });
    Ok(0)
}

pub async fn inspect(remote: &Remote, selection: &Selection, args: &Inspect) -> Result<u8, Error> {
    let stack = match subject(remote, selection, args.name.as_deref()).await? {
        Subject::Project(stack) => stack,
        Subject::Service(service) => service.stack,
    };
    let history = read(remote, &stack).await?;
    let found = Numbered::all(&history)
        .into_iter()
        .rfind(|it| args.release.is_none_or(|number| number == it.release));
    let found =
        found.ok_or_else(|| message(format!("{stack} has no such release; see fleetctl history {stack}")))?;
    if args.json {
        println!("{}", printable(&serde_json::to_string(&found).expect("it has only string keys")));
        return Ok(0);
    }
    let (release, origin) = (found.record, found.record.origin.clone().unwrap_or_default());
    let list = |words: Vec<&str>| words.join(", ");
    let fields = [
        ("Release", format!("{stack} {}", found.release)),
        ("State", found.state()),
        ("Cause", release.cause.to_string()),
        ("Created", release.created_unix_s.map(|it| format!("{} UTC", utc(it))).unwrap_or_default()),
        ("User", release.user.clone()),
        ("Repository", origin.repository.unwrap_or_default()),
        ("Directory", origin.directory),
        ("Revision", origin.revision.unwrap_or_default()),
        ("Environment", list(origin.environment.iter().map(String::as_str).collect())),
        ("Removed", list(release.removed.iter().map(Name::as_str).collect())),
        ("Failure", release.failure.as_ref().map(|_| summary(&stack, release)).unwrap_or_default()),
    ];
    let notes = release.notes.iter().map(|it| ("Note", it.clone()));
    for (name, value) in fields.into_iter().chain(notes).filter(|it| !it.1.is_empty()) {
        println!("{:13}{}", format!("{name}:"), printable(&value));
    }
    println!();
    let (header, rows) =
        (["SERVICE", "VERSION", "IMAGE", "DIGEST", "CHANGE"], Vec::from_iter(&release.services));
    lists::print(Format { json: false, no_legend: false }, header, &rows, |(name, it)| {
        let digest = it.digest.as_ref().or_else(|| release.digests.get(it.image.as_ref()?));
        let digest = digest.and_then(|it| it.split_once('@')).unwrap_or_default().1.to_owned();
        [
            name.to_string(),
            it.version.to_string(),
            lists::image(&it.image),
            digest,
            it.change.clone().unwrap_or_default(),
        ]
    });
    Ok(0)
}

pub async fn rollback(remote: &Remote, selection: &Selection, args: &Rollback) -> Result<u8, Error> {
    let (kind, name) = match subject(remote, selection, args.name.as_deref()).await? {
        Subject::Project(stack) => ("stacks", stack),
        Subject::Service(service) => ("services", service.name),
    };
    let query = args.to.map(|number| format!("?to={number}")).unwrap_or_default();
    let report = change(remote, Method::POST, &format!("{kind}/{name}/rollback{query}"), None).await?;
    if report.changes.is_empty() && report.warnings.is_empty() {
        println!("{name} runs that release already");
    }
    if args.no_block { Ok(0) } else { progress::wait(remote, Some(name.as_str()), &report, None).await }
}
