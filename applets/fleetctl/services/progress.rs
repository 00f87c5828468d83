//! Waits for a deployment and prints its progress. The deployment does not depend on this.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use http_body_util::BodyExt;
use proa_base::text::{printable, printable_lines};
use proa_fleet_model::service::{
    lifecycle::RUN_NOW,
    records::{Failure, Phase, Waiting},
    release::{self, Summary},
    status::{ServiceStatus, State, data_warning},
    submit::{Change, Report},
};
use tokio::time::{sleep, timeout};

use super::{Error, Remote, lists, message, statuses};

/// Polls back off, because they compete with the deployment for the CPU of small machines. They delay the result by at
/// most a twentieth of the time that it has taken.
const POLL_BACKOFF_DIVISOR: u32 = 20;
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The time for which the API may fail, or every remaining service may be stuck. It covers a failover.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Each poll reads all replicas, so a stack with thousands is polled less often.
const PAUSE_PER_REPLICA: Duration = Duration::from_micros(500);
const LOG_LINES: u32 = 20;

/// The pause before the next poll of a wait.
pub fn poll_interval(started: Instant) -> Duration {
    (started.elapsed() / POLL_BACKOFF_DIVISOR).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)
}
const LOG_TIMEOUT: Duration = Duration::from_secs(20);

/// Waits for the services in `report`, which are all in `scope`. Returns the exit status.
pub async fn wait(
    remote: &Remote,
    scope: Option<&str>,
    report: &Report,
    limit: Option<Duration>,
) -> Result<u8, Error> {
    let (started, mut last_progress) = (Instant::now(), Instant::now());
    let mut printed = BTreeMap::new();
    let mut release;
    let services = loop {
        let is_late =
            last_progress.elapsed() > STALL_TIMEOUT || limit.is_some_and(|it| started.elapsed() > it);
        match statuses(remote, scope).await {
            Ok(mut services) => {
                release = services
                    .iter()
                    .flat_map(|it| &it.release)
                    .find(|it| Some(it.number) == report.release)
                    .cloned();
                let is_open = release.as_ref().is_some_and(|it| it.state.is_open());
                services.retain(|service| report.changes.iter().any(|change| change.service == service.name));
                services.iter().for_each(|service| print_changes(service, &mut printed));
                let is_moving = |it: &ServiceStatus| {
                    let is_awaited = |change: &Change| change.service == it.name && change.summary == RUN_NOW;
                    let is_running =
                        it.state == State::Running && it.runs.as_ref().is_some_and(|it| it.is_active);
                    matches!(it.state, State::Updating | State::RollingBack | State::Removing)
                        || (is_running && report.changes.iter().any(is_awaited))
                };
                let is_stuck = |it: &ServiceStatus| matches!(it.state, State::Waiting | State::Degraded);
                if services.iter().any(is_moving) {
                    last_progress = Instant::now();
                }
                if is_late || !(is_open || services.iter().any(|it| is_moving(it) || is_stuck(it))) {
                    break services;
                }
            }
            Err(error) if is_late => {
                return Err(message(format!("{error}; the deployment continues in the cluster")));
            }
            Err(_) => {}
        }
        sleep(poll_interval(started).max(PAUSE_PER_REPLICA * printed.len() as u32)).await;
    };
    let (mut has_failed, culprit) = (false, release.as_ref().and_then(|it| it.failure.as_ref()));
    for change in &report.changes {
        let service = services.iter().find(|service| service.name == change.service);
        let own = culprit.filter(|it| it.0 == change.service).map(|it| &it.1);
        if let Some(failure) = service.and_then(|it| it.failure.as_ref().or(failed_run(change, it))).or(own) {
            print_log(remote, failure).await;
        }
        service
            .iter()
            .flat_map(|it| &it.notes)
            .for_each(|note| eprintln!("NOTE: {}: {}", change.service, printable(note)));
        match returned(change, service, release.as_ref()).map_or_else(|| verdict(change, service), Err) {
            Ok(text) => println!("{}: {}", change.service, printable(&text)),
            Err(text) => {
                eprintln!("{}: {}", change.service, printable(&text));
                has_failed = true;
            }
        }
    }
    let stack = services.first().map(|it| it.stack.as_str()).or(scope).unwrap_or_default();
    let latest = services.iter().find_map(|it| it.release.as_ref()).map(|it| it.number);
    match (&release, report.release.zip(latest)) {
        (Some(release), _) => print_outcome(stack, release),
        (None, Some((own, latest))) if latest > own => {
            eprintln!(
                "Release {own} of {stack} was followed by release {latest}; see fleetctl history {stack}"
            );
        }
        (None, _) => {}
    }
    Ok((has_failed || release.is_some_and(|it| it.state != release::State::Deployed)).into())
}

/// The verdict for a service that has gone back because another one has failed, or that has gone with its failure.
fn returned(change: &Change, service: Option<&ServiceStatus>, release: Option<&Summary>) -> Option<String> {
    let (name, failure) = release?.failure.as_ref()?;
    let outcome = match service {
        Some(it) if it.failure.is_some() && *name == it.name => return None,
        Some(it) if it.state == State::Failed => return None,
        Some(it) if change.versions.contains(&it.version) && it.failure.is_none() && *name != it.name => {
            return None;
        }
        Some(it) if it.state != State::Removing => format!("rolled back to version {}", it.version),
        Some(_) | None if change.versions.is_empty() => return None,
        Some(_) | None => "removed again".to_owned(),
    };
    let own = (*name == change.service)
        .then(|| format!("version {} failed: {}; ", failure.version, failure.reason));
    Some(format!("{}{outcome}", own.unwrap_or_default()))
}

fn print_outcome(stack: &str, Summary { number, state, base, notes, failure, .. }: &Summary) {
    let culprit = failure.as_ref().map(|it| format!(" in {}", it.0)).unwrap_or_default();
    let outcome = match (state, base) {
        (release::State::Deployed, _) => "is deployed".to_owned(),
        (release::State::RolledBack, Some(base)) => {
            format!("has failed{culprit}, and all services are back at release {base}")
        }
        (release::State::Failed, Some(_)) => {
            format!("has failed{culprit}, and parts of it still run; see fleetctl inspect {stack}")
        }
        (release::State::Failed, None) => format!("has failed{culprit}; there is none to return to"),
        _ => format!("is still {state}"),
    };
    notes.iter().for_each(|it| eprintln!("WARNING: {}", printable(it)));
    eprintln!("Release {number} of {stack} {outcome}");
}

/// `printed` holds the last line about each replica and service.
fn print_changes(service: &ServiceStatus, printed: &mut BTreeMap<String, String>) {
    for replica in &service.replicas {
        let line = format!(
            "{} on {} (version {})",
            replica.summary(),
            lists::machine(&replica.machine),
            replica.version
        );
        let is_untouched = matches!(replica.phase, Phase::Running | Phase::Completed) && replica.is_ready();
        if printed.insert(replica.unit.to_string(), line.clone()).map_or(!is_untouched, |last| last != line) {
            let name = replica.name.as_ref().map(|it| format!(" ({})", printable(it))).unwrap_or_default();
            println!("  {}{name}: {line}", replica.unit.stem());
        }
    }
    let line = match (&service.waiting, service.state) {
        (_, State::RollingBack) => format!("rolling back to version {}", service.version),
        (Some(Waiting::Dependency(name)), _) => format!("waiting for {name}"),
        (None, State::Updating) if service.runs.as_ref().is_some_and(|it| it.is_active) => {
            "waiting for its current run to end; fleetctl stop ends it".to_owned()
        }
        (Some(reason), State::Waiting) => format!("waiting: {reason}"),
        _ => return,
    };
    if printed.insert(service.name.to_string(), line.clone()).as_ref() != Some(&line) {
        println!("  {}: {}", service.name, printable(&line));
    }
}

/// The failure of the run that `change` has started.
fn failed_run<'a>(change: &Change, service: &'a ServiceStatus) -> Option<&'a Failure> {
    service.runs.as_ref().filter(|it| change.summary == RUN_NOW && !it.is_active)?.failure.as_ref()
}

fn verdict(change: &Change, service: Option<&ServiceStatus>) -> Result<String, String> {
    let Some(service) = service else {
        return if change.versions.is_empty() {
            Ok("removed".into())
        } else {
            Err("removed by another command".into())
        };
    };
    let ServiceStatus { name, state, version, ready, desired, .. } = service;
    if let Some(failure) = &service.failure {
        let outcome = match state {
            State::Failed => format!("fix it and deploy again, or see fleetctl history {name}"),
            State::Running | State::Completed | State::Stopped => format!("rolled back to version {version}"),
            _ => format!("the rollback to version {version} is not complete"),
        };
        let data =
            (failure.wrote_data && *state != State::Failed).then(|| format!("; {}", data_warning(name)));
        return Err(format!(
            "version {} failed: {}; {outcome}{}",
            failure.version,
            failure.reason,
            data.unwrap_or_default()
        ));
    }
    if let Some(failure) = failed_run(change, service) {
        return Err(format!("the run has failed: {}", failure.reason));
    }
    match state {
        State::Running | State::Completed | State::Stopped if !change.versions.contains(version) => {
            Err(format!("another command has changed it to version {version}"))
        }
        State::Running | State::Stopped if service.runs.is_some() => {
            Ok(format!("{}, version {version}", lists::state(service)))
        }
        State::Running | State::Completed | State::Stopped => {
            let ports =
                Some(lists::ports(service)).filter(|it| !it.is_empty()).map(|it| format!(", ports {it}"));
            let urls: String = service.routes.iter().map(|route| format!(", {}", route.url)).collect();
            Ok(format!(
                "{state}, version {version}, {ready}/{desired} replicas{}{urls}",
                ports.unwrap_or_default()
            ))
        }
        _ => {
            let reason = service.waiting.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
            Err(format!("still {state} with {ready}/{desired} replicas{reason}; the cluster keeps trying"))
        }
    }
}

pub async fn print_log(remote: &Remote, failure: &Failure) {
    let Some((unit, _)) = &failure.replica else { return };
    let read = async {
        let response = remote.text(unit.as_str(), &format!("journal?lines={LOG_LINES}&output=cat")).await?;
        response.into_body().collect().await.map(|body| body.to_bytes()).map_err(message)
    };
    match timeout(LOG_TIMEOUT, read).await.map_err(message).flatten() {
        Ok(bytes) => {
            eprintln!("Last log lines of {unit}:");
            printable_lines(&String::from_utf8_lossy(&bytes))
                .lines()
                .for_each(|line| eprintln!("  | {line}"));
        }
        Err(error) => eprintln!("Cannot read the log of {unit}: {}", printable(&error.to_string())),
    }
}
