//! The loop that sends alerts and heartbeats. [`proa_admin_model::alerts`] decides.

use std::process::Stdio;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use proa_admin_model::alerts::{self, Alert, Evaluator, Ledger, SECRET, State, Target};
use proa_admin_model::routes;
use proa_base::utc::now_unix_s;
use proa_machine_api::{About, Error, Result, inventory::replicas};
use proa_machine_host::peers;
use proa_machine_host::system::{self, lock, machine_id, probe};
use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tokio::time::sleep;

use crate::{alert_target::TargetFile, daemon::Daemon, observer};

const LEDGER_FILE: &str = "/var/lib/proa/alerts.json";
/// A copy that a restart of this daemon finds even if the disk is slow or full.
const VOLATILE_LEDGER_FILE: &str = "/run/proa/alerts.json";
/// The interval while a notification is pending or a request fails.
const INTERVAL: Duration = Duration::from_secs(5);
/// The interval at all other times. Each evaluation costs a request to every machine.
const IDLE_INTERVAL: Duration = Duration::from_secs(15);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);
/// ntfy fills these templates from the JSON body. Other receivers ignore them.
const HEADERS: [&str; 4] =
    ["Content-Type: application/json", "X-Template: yes", "X-Title: {{.title}}", "X-Message: {{.message}}"];

static STATE: LazyLock<Mutex<State>> = LazyLock::new(|| {
    let mut ledger: Ledger = system::load(LEDGER_FILE).unwrap_or_default();
    ledger.merge(system::load(VOLATILE_LEDGER_FILE).unwrap_or_default(), now_unix_s());
    Mutex::new(State { ledger, ..State::default() })
});

pub fn state() -> State {
    lock(&STATE).clone()
}

/// Merges notifications into this machine's ledger, and returns its state.
pub async fn share(other: Ledger) -> State {
    let before = state().ledger;
    lock(&STATE).ledger.merge(other, now_unix_s());
    let state = state();
    // A full or hung disk is among the things to report.
    for file in [VOLATILE_LEDGER_FILE, LEDGER_FILE].into_iter().filter(|_| state.ledger != before) {
        if let Err(error) = probe(system::save(file, &state.ledger)).await {
            tracing::warn!("cannot save the alerts: {error}");
        }
    }
    state
}

async fn read_target(daemon: &Daemon) -> Result<Option<Target>> {
    let Some(value) = daemon.secret(SECRET).await? else { return Ok(None) };
    // serde's message could quote a URL.
    serde_json::from_slice(&value)
        .map_err(|_| format!("the secret {SECRET} is invalid; run proactl alert set").into())
}

/// Sends a test notification and a heartbeat from this machine.
pub async fn test(daemon: &Daemon) -> Result {
    let target = read_target(daemon)
        .await?
        .ok_or("the cluster has no receiver for alerts; run proactl alert set URL")?;
    let (kind, cause, remedy) = ("test".into(), "this is a test".into(), "do nothing".into());
    let alert = Alert {
        firing: true,
        kind,
        severity: "test".into(),
        cause,
        remedy,
        time_unix_s: now_unix_s(),
        ..Alert::default()
    };
    if let Some(url) = &target.webhook {
        let result =
            request(url, Some(&alerts::payload(&target.name, &Ledger([(String::new(), alert)].into()))))
                .await;
        record(&result, |it| &mut it.webhook_error);
        result.about("the webhook")?;
    }
    match &target.heartbeat {
        Some(url) => request(url, None).await.about("the heartbeat"),
        None => Ok(()),
    }
}

/// Posts JSON, or else sends a GET request. curl gets the URL on standard input, because it is a credential.
async fn request(url: &str, body: Option<&Value>) -> Result {
    let origin = alerts::origin(url)?;
    let mut config = format!("url = \"{url}\"\n");
    if let Some(body) = body {
        config.extend(HEADERS.map(|it| format!("header = \"{it}\"\n")));
        config +=
            &format!("data-raw = \"{}\"\n", body.to_string().replace('\\', "\\\\").replace('"', "\\\""));
    }
    let flags = "curl -q --silent --show-error --globoff --max-time 15 --output /dev/null --write-out %{http_code} --config -";
    let mut command = system::command(&Vec::from_iter(flags.split(' ')));
    command.envs(std::env::vars().filter(|(name, _)| name.to_lowercase().ends_with("_proxy")));
    let mut curl = command.stdin(Stdio::piped()).spawn().about("curl")?;
    curl.stdin.take().expect("it is piped").write_all(config.as_bytes()).await?;
    let output = curl.wait_with_output().await?;
    match String::from_utf8_lossy(&output.stdout).as_ref() {
        status if status.starts_with('2') => Ok(()),
        "000" | "" => {
            Err(format!("{origin}: {}", String::from_utf8_lossy(&output.stderr).trim().replace(url, &origin))
                .into())
        }
        status => Err(format!("{origin} responded with status {status}").into()),
    }
}

/// Exchanges ledgers with the other candidates. Returns whether this machine is the first of those that take part.
async fn exchange(daemon: &Daemon) -> bool {
    let (own, inventory, ledger) = (machine_id(), daemon.inventory().to_vec(), state().ledger);
    let others = Vec::from_iter(replicas(&inventory).into_iter().filter(|it| it.id != own));
    let requests = others.iter().map(|it| probe(peers::call(daemon, it, routes::SHARE_ALERTS, "", &ledger)));
    let mut is_first = true;
    for (machine, state) in others.iter().zip(join_all(requests).await) {
        let Ok(state) = state else { continue };
        is_first &= machine.id > own || (state.webhook.is_none() && state.heartbeat.is_none());
        share(state.ledger).await;
    }
    is_first
}

/// Logs a failure once, and keeps it for `proactl alert status`.
fn record(result: &Result, field: fn(&mut State) -> &mut Option<String>) {
    let error = result.as_ref().err().map(Error::to_string);
    let previous = std::mem::replace(field(&mut lock(&STATE)), error.clone());
    proa_metrics::add(
        "proad_alert_errors_total",
        "Failed requests to the webhook or the heartbeat URL.",
        error.is_some().into(),
    );
    if let Some(error) = error.filter(|it| previous.as_ref() != Some(it)) {
        tracing::warn!("cannot deliver an alert or a heartbeat, retrying: {error}");
    }
}

async fn notify(
    daemon: &Daemon,
    (name, url): (&str, &str),
    evaluator: &mut Evaluator,
    started: Instant,
) -> Result {
    let observation = observer::recent(daemon).await?;
    let due = evaluator.evaluate(&state().ledger, &observation, started.elapsed().as_secs());
    // Another machine may have taken over during the observation.
    if due.0.is_empty() || !exchange(daemon).await {
        return Ok(());
    }
    let due = evaluator.evaluate(&state().ledger, &observation, started.elapsed().as_secs());
    if !due.0.is_empty() {
        let result = request(url, Some(&alerts::payload(name, &due))).await;
        record(&result, |it| &mut it.webhook_error);
        result?;
        evaluator.delivered(&due);
        // The others must not wait for this machine's disk: if it dies first, the next sender repeats the message.
        tokio::join!(biased; share(due), exchange(daemon));
    }
    Ok(())
}

/// The target from the store, or else the last known one. Machines that are not candidates have none.
async fn refresh(daemon: &Daemon, file: &mut TargetFile, known: Option<Target>) -> Option<Target> {
    let current = if daemon.is_replica() { probe(read_target(daemon)).await } else { Ok(None) };
    let target = match current {
        Ok(current) => current,
        Err(_) => Some(known.or_else(|| TargetFile::load(daemon))?),
    };
    if let Err(error) = probe(file.save(daemon, target.as_ref())).await {
        tracing::warn!("cannot save the receiver of alerts: {error}");
    }
    target
}

pub async fn run(daemon: Arc<Daemon>) {
    let (mut file, mut evaluator) = (TargetFile::default(), Evaluator::default());
    let mut target = None;
    let (started, mut next_heartbeat, mut known_id) = (Instant::now(), Instant::now(), 0);
    loop {
        target = refresh(&daemon, &mut file, target).await;
        let current = target.clone().unwrap_or_default();
        let (origins, Target { id, name, webhook, heartbeat }) = (current.origins(), current);
        {
            let state = &mut *lock(&STATE);
            [state.webhook, state.heartbeat] = origins;
            if std::mem::replace(&mut known_id, id) != id {
                (state.webhook_error, state.heartbeat_error) = (None, None);
            }
        }
        let is_evaluating = target.is_some() && exchange(&daemon).await;
        lock(&STATE).is_evaluating = is_evaluating;
        evaluator.target_id = id;
        let mut is_working = is_evaluating;
        match webhook.filter(|_| is_evaluating) {
            Some(url) => {
                if let Err(error) = Box::pin(notify(&daemon, (&name, &url), &mut evaluator, started)).await {
                    tracing::debug!("cannot evaluate the alerts: {error}");
                    // The missing heartbeat is then the only way to tell anyone.
                    is_working = false;
                }
            }
            None => evaluator = Evaluator::default(),
        }
        if let Some(url) = heartbeat.filter(|_| is_working && Instant::now() >= next_heartbeat) {
            let result = request(&url, None).await;
            record(&result, |it| &mut it.heartbeat_error);
            next_heartbeat = Instant::now() + if result.is_ok() { HEARTBEAT_INTERVAL } else { INTERVAL };
        }
        let has_failed = is_evaluating && (!is_working || lock(&STATE).heartbeat_error.is_some());
        let is_idle = target.is_some() && !has_failed && evaluator.is_idle();
        sleep(if is_idle { IDLE_INTERVAL } else { INTERVAL }).await;
    }
}
