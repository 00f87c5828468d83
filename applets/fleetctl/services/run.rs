//! `fleetctl run`. Standard output has only the command's own.

use std::time::{Duration, Instant};

use argh::{ArgsInfo, FromArgs};
use http::Method;
use proa_base::text::printable;
use proa_fleet_model::exec::{Frame, Session};
use proa_fleet_model::images;
use proa_fleet_model::service::records::{Phase, Waiting};
use proa_fleet_model::service::spec::{Definition, Workload};
use proa_fleet_model::service::submit::{Options, Report, Submission};
use proa_fleet_model::service::{container::PullPolicy, status::ServiceStatus};
use proa_fleet_model::service::{name::Name, observation::Health, one_off};
use tokio::signal::unix::{SignalKind, signal};

use super::{
    Error, Loaded, Remote, Selection, build, lists, load_project, message, progress, request, statuses,
    submit,
};
use crate::fleetctl::exec;

/// The time for which no machine may be able to run the container.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(60);
/// A start that takes longer than this reports its progress.
const QUIET_PERIOD: Duration = Duration::from_secs(10);

/// Run a command in a new container of a Compose service, and exit with its status.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "run")]
pub struct Run {
    /// remove the container afterwards (always on; accepted for compatibility with Docker Compose)
    #[argh(switch, long = "rm")]
    _rm: bool,
    /// forward standard input (always on; accepted for compatibility with Docker Compose)
    #[argh(switch, short = 'i', long = "interactive")]
    _interactive: bool,
    /// allocate a terminal (default: if standard input and output are terminals)
    #[argh(switch, short = 't')]
    tty: bool,
    /// do not allocate a terminal
    #[argh(switch, short = 'T')]
    no_tty: bool,
    /// run as USER or USER:GROUP, by name or ID
    #[argh(option, short = 'u')]
    user: Option<String>,
    /// set a variable, or pass on the one of that name; can be repeated
    #[argh(option, short = 'e', arg_name = "name[=value]")]
    env: Vec<String>,
    /// absolute path of the working directory
    #[argh(option, short = 'w', from_str_fn(exec::directory))]
    workdir: Option<String>,
    /// program to run in place of the entrypoint; empty for none
    #[argh(option)]
    entrypoint: Option<String>,
    /// do not start the service's dependencies, or wait for them
    #[argh(switch)]
    no_deps: bool,
    /// build the image from the current files, instead of using the deployed one
    #[argh(switch)]
    build: bool,
    /// pull the image that the file names, instead of using the deployed one
    #[argh(switch)]
    pull: bool,
    /// run in a project that came from another repository or environment, without asking
    #[argh(switch, short = 'y')]
    yes: bool,
    /// service of the project
    #[argh(positional)]
    service: String,
    /// command and its arguments (default: the service's)
    #[argh(positional)]
    command: Vec<String>,
}

impl Run {
    fn customize(&self, job: &mut Definition) -> Result<(), Error> {
        job.confidential.environment.extend(exec::variables(&self.env)?);
        if let Some(entrypoint) = &self.entrypoint {
            let words = proa_compose::split_words(entrypoint)
                .ok_or_else(|| message("--entrypoint has an unclosed quote"))?;
            (job.confidential.entrypoint, job.confidential.command) = (Some(words.words), None);
        }
        if !self.command.is_empty() {
            job.confidential.command = Some(self.command.clone());
        }
        if let Workload::Container(container) = &mut job.spec.workload {
            container.options.extend(self.user.iter().map(|it| format!("--user={it}")));
            container.options.extend(self.workdir.iter().map(|it| format!("--workdir={it}")));
        }
        job.spec.depends_on.retain(|_, _| !self.no_deps);
        Ok(())
    }
}

pub async fn run(remote: &Remote, selection: &Selection, args: &Run) -> Result<u8, Vec<Error>> {
    let loaded = load_project(selection, std::slice::from_ref(&args.service))?;
    execute(remote, loaded, args).await.map_err(|error| vec![error])
}

async fn execute(remote: &Remote, loaded: Loaded, args: &Run) -> Result<u8, Error> {
    let terminal = exec::terminal([args.tty, args.no_tty])?;
    let (stack, own) = (&loaded.stack, || loaded.paths.as_ref().map(super::origin::of));
    super::origin::check(remote, &stack.name, args.yes, |it| own()?.concern(stack, it)).await?;
    let (name, submission) = prepare(remote, loaded, args).await?;
    let [Ok(mut interrupted), Ok(mut terminated)] =
        [SignalKind::interrupt(), SignalKind::terminate()].map(signal)
    else {
        return Err(message("cannot handle signals"));
    };
    let mut warnings = submit(remote, &submission).await?.warnings;
    // Those about the job would repeat the service's own.
    warnings.retain(|it| !it.contains(name.as_str()));
    warnings.iter().for_each(|it| eprintln!("WARNING: {}", printable(it)));
    let is_attached = std::cell::Cell::new(false);
    let mut attach = std::pin::pin!(async {
        let unit = wait_for_replica(remote, &name).await?;
        let (sender, output) = exec::open(remote, &unit).await?;
        is_attached.set(true);
        let status =
            exec::interact(Frame::Open(Session::Attach(terminal)), terminal.is_some(), sender, output).await;
        status.map_err(|error| message(format!("{unit}: {error}")))
    });
    let (result, is_interrupted) = tokio::select! {
        result = &mut attach => (result, false),
        _ = interrupted.recv() => (Ok(128 + libc::SIGINT as u8), true),
        _ = terminated.recv() => (Ok(128 + libc::SIGTERM as u8), false),
    };
    // Otherwise the cluster removes it once it has ended.
    let is_removed = request::<Report>(remote, Method::DELETE, &format!("stacks/{name}"), None).await.is_ok();
    if !(is_interrupted && is_removed && is_attached.get()) {
        return result;
    }
    // The command gets its stop signal, and may have last words.
    tokio::select! {
        status = attach => status.or(result),
        _ = interrupted.recv() => result,
    }
}

/// The one-off job with the dependencies that are not deployed. Those that are keep their versions.
async fn prepare(remote: &Remote, mut loaded: Loaded, args: &Run) -> Result<(Name, Submission), Error> {
    let service = loaded.service(&args.service).map_err(message)?;
    let mut job = one_off::derive(&loaded.stack.services[&service])
        .map_err(|it| message(format!("cannot run {service}: {it}")))?;
    args.customize(&mut job)?;
    let deployed = statuses(remote, Some(loaded.stack.name.as_str())).await?;
    let mut names = loaded.with_dependencies(job.spec.depends_on.keys().cloned().collect());
    let stopped = Vec::from_iter(deployed.iter().filter(|it| it.stopped && names.contains(&it.name)));
    names.retain(|name| deployed.iter().all(|it| it.name != *name));
    let own = deployed.iter().find(|it| it.name == service).filter(|_| !args.build && !args.pull);
    let is_pinned = own.is_some_and(|it| use_deployed_image(&mut job, it));
    names.extend((!is_pinned).then(|| service.clone()));
    loaded.stack.services.insert(service.clone(), job.clone());
    loaded.retain(&names);
    let mode = if args.build { build::Mode::Always } else { build::Mode::IfNeeded };
    build::resolve(remote, &mut loaded, &build::Wishes { mode, pull: args.pull, ..Default::default() })
        .await?;
    for dependency in stopped {
        eprintln!("{}: start", dependency.name);
        request::<Report>(remote, Method::POST, &format!("services/{}/start", dependency.name), None).await?;
    }
    let suffix = proa_base::random::random().map(u32::from_ne_bytes).map_err(message)?;
    let (name, mut stack) =
        (format!("{service}-run-{suffix:08x}").parse::<Name>().map_err(message)?, loaded.stack);
    let job = stack.services.remove(&service).unwrap_or(job);
    stack.services.keys().for_each(|it| eprintln!("{it}: create"));
    stack.services.insert(name.clone(), job);
    Ok((
        name,
        Submission {
            stack,
            options: Options {
                pull: args.pull,
                inactive: deployed.into_iter().map(|it| it.name).collect(),
                ..Options::default()
            },
        },
    ))
}

/// Gives the job the image that its service runs. Returns whether that has one.
fn use_deployed_image(job: &mut Definition, service: &ServiceStatus) -> bool {
    let running =
        service.history.iter().find(|it| it.version == service.version).and_then(|it| it.image.clone());
    let (Workload::Container(container), Some(image)) = (&mut job.spec.workload, running) else {
        return false;
    };
    let is_built = container.image.starts_with(images::PREFIX) || images::id_of(&image).is_some();
    if !is_built && service.image.as_ref() != Some(&container.image) {
        let (deployed, named) = (lists::image(&service.image), &container.image);
        eprintln!(
            "NOTE: using the deployed image {}; for {}, add --pull",
            printable(&deployed),
            printable(named)
        );
    }
    let is_local =
        images::id_of(&image).is_some() || (container.pull == PullPolicy::Never && container.image == image);
    container.pull = if is_local { PullPolicy::Never } else { PullPolicy::default() };
    container.image = image;
    true
}

/// The unit of the job, once it waits for its client.
async fn wait_for_replica(remote: &Remote, name: &Name) -> Result<String, Error> {
    let (mut printed, started) = (None, Instant::now());
    let mut placeable = started;
    loop {
        let job = statuses(remote, Some(name.as_str()))
            .await?
            .pop()
            .ok_or_else(|| message(format!("{name} was removed")))?;
        if let Some(failure) = &job.failure {
            progress::print_log(remote, failure).await;
            return Err(message(&failure.reason));
        }
        if let Some(replica) =
            job.replicas.iter().find(|it| it.phase == Phase::Starting && it.health == Health::Starting)
        {
            return Ok(replica.unit.to_string());
        }
        match &job.waiting {
            Some(Waiting::Placement(reason)) if placeable.elapsed() > PLACEMENT_TIMEOUT => {
                return Err(message(format!("cannot run {name}: {reason}")));
            }
            Some(Waiting::Placement(_)) => {}
            Some(Waiting::Dependency(_)) | None => placeable = Instant::now(),
        }
        let progress = job.replicas.last().filter(|_| started.elapsed() > QUIET_PERIOD).map(|replica| {
            format!("{} on {}: {}", replica.unit.stem(), lists::machine(&replica.machine), replica.summary())
        });
        let reason = job.waiting.map(|it| it.to_string()).or(progress);
        if let Some(reason) = reason.filter(|it| printed.as_ref() != Some(it)) {
            eprintln!("waiting: {}", printable(&reason));
            printed = Some(reason);
        }
        tokio::time::sleep(progress::poll_interval(started)).await;
    }
}
