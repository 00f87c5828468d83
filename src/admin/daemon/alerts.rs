//! The loop that sends alerts and heartbeats. [`proa_admin_model::alerts`] decides.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use proa_admin_model::alerts::{
    self, Backoff, Evaluator, Event, Ledger, Notice, Notification, Receiver, SECRET, State, Target,
};
use proa_admin_model::routes;
use proa_base::utc::now_unix_s;
use proa_machine_api::{Result, inventory::replicas};
use proa_machine_host::peers;
use proa_machine_host::system::{self, lock, machine_id, probe};
use serde_json::Value;
use tokio::time::sleep;

use crate::webhook::{Failure, request};
use crate::{alert_target::TargetFile, daemon::Daemon, observer};

type Sent = std::result::Result<(), Failure>;

const LEDGER_FILE: &str = "/var/lib/proa/alerts.json";
/// A copy that a restart of this daemon finds even if the disk is slow or full.
const VOLATILE_LEDGER_FILE: &str = "/run/proa/alerts.json";
/// The interval while a notification is pending or a request fails.
const INTERVAL: Duration = Duration::from_secs(5);
/// The interval at all other times. Each evaluation costs a request to every machine.
const IDLE_INTERVAL: Duration = Duration::from_secs(15);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);

static STATE: LazyLock<Mutex<State>> = LazyLock::new(|| {
    let mut ledger: Ledger = system::load(LEDGER_FILE).unwrap_or_default();
    ledger.merge(system::load(VOLATILE_LEDGER_FILE).unwrap_or_default(), now_unix_s());
    Mutex::new(State { ledger, ..State::default() })
});

pub fn state() -> State {
    let state = lock(&STATE).clone();
    State { webhook_error: state.receivers.first().and_then(|it| it.error.clone()), ..state }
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

/// Sends a test notification to each webhook, and a heartbeat, from this machine.
pub async fn test(daemon: &Daemon) -> Result {
    let target = read_target(daemon)
        .await?
        .ok_or("the cluster has no receiver for alerts; run proactl alert set URL")?;
    let [kind, severity, cause, remedy] = ["test", "test", "this is a test", "do nothing"].map(str::to_owned);
    let (time_unix_s, undelivered) = (now_unix_s(), Default::default());
    let notice =
        Notice { sequence: 0, event: Event::Firing, time_unix_s, kind, severity, cause, remedy, undelivered };
    let test = Notification { key: String::new(), firing: true, subject: String::new(), notice };
    let body = alerts::payload(&target.name, &[test], time_unix_s);
    let results = join_all(target.webhooks().map(|(id, url)| post(id, url, &body))).await;
    let mut errors = Vec::from_iter(
        results.into_iter().filter_map(|it| Some(format!("the webhook: {}", it.err()?.message))),
    );
    if let Some(url) = &target.heartbeat {
        errors.extend(request(url, None).await.err().map(|it| format!("the heartbeat: {}", it.message)));
    }
    if errors.is_empty() { Ok(()) } else { Err(errors.join("; ").into()) }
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
fn record(result: &Sent, field: impl FnOnce(&mut State) -> Option<&mut Option<String>>) {
    let error = result.as_ref().err().map(|it| it.message.clone());
    let previous = field(&mut lock(&STATE)).and_then(|it| std::mem::replace(it, error.clone()));
    proa_metrics::add(
        "proad_alert_errors_total",
        "Failed requests to a webhook or the heartbeat URL.",
        error.is_some().into(),
    );
    if let Some(error) = error.filter(|it| previous.as_ref() != Some(it)) {
        tracing::warn!("cannot deliver an alert or a heartbeat, retrying: {error}");
    }
}

async fn post(id: u32, url: &str, body: &Value) -> Sent {
    let result = request(url, Some(body)).await;
    record(&result, |state| state.receivers.iter_mut().find(|it| it.id == id).map(|it| &mut it.error));
    result
}

/// Records a change here and at the other senders. They must not wait for this machine's disk.
async fn publish(daemon: &Daemon, change: Ledger) {
    tokio::join!(biased; share(change), exchange(daemon));
}

/// The timers of the machine that evaluates.
struct Sender {
    evaluator: Evaluator,
    backoffs: BTreeMap<u32, Backoff>,
    started: Instant,
}

impl Sender {
    fn new() -> Self {
        Self { evaluator: Evaluator::default(), backoffs: BTreeMap::new(), started: Instant::now() }
    }

    fn now_s(&self) -> u64 {
        self.started.elapsed().as_secs()
    }

    async fn evaluate(&mut self, daemon: &Daemon, target: &Target) -> Result {
        let (observation, now_s) = (observer::recent(daemon).await?, self.now_s());
        let mut due = || self.evaluator.evaluate(&state().ledger, target, &observation, now_s);
        // Another machine may have taken over during the observation.
        if !due().0.is_empty() && exchange(daemon).await {
            let change = due();
            self.evaluator.recorded(&change);
            publish(daemon, change).await;
        }
        Ok(())
    }

    /// Sends each webhook what it lacks. Returns the number of those that still lack something.
    async fn deliver(&mut self, daemon: &Daemon, target: &Target) -> usize {
        let (ledger, now_s) = (state().ledger, self.now_s());
        let owed = target
            .webhooks()
            .map(|(id, url)| (id, url, ledger.undelivered(id)))
            .filter(|it| !it.2.is_empty());
        let (due, waiting): (Vec<_>, Vec<_>) =
            owed.partition(|it| self.backoffs.get(&it.0).is_none_or(|it| it.is_due(now_s)));
        let send = async |(id, url, all): &(u32, &str, Vec<Notification>)| {
            post(*id, url, &alerts::payload(&target.name, all, now_unix_s())).await?;
            publish(daemon, ledger.delivered(*id, all)).await;
            Sent::Ok(())
        };
        let mut failing = waiting.len();
        for ((id, ..), result) in due.iter().zip(join_all(due.iter().map(send)).await) {
            let (now_s, backoff) = (self.now_s(), self.backoffs.entry(*id).or_default());
            failing += usize::from(result.is_err());
            match result {
                Ok(()) => *backoff = Backoff::default(),
                Err(failure) => backoff.fail(failure.retry_after_s, now_s),
            }
        }
        failing
    }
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

/// Shows new receivers in this machine's state, without the errors of earlier ones.
fn describe(target: &Target) {
    let state = &mut *lock(&STATE);
    let receiver = |(index, (id, url))| {
        // Two webhooks may have the same host.
        let number =
            if target.more_webhooks.is_empty() { String::new() } else { format!(" (#{})", index + 1) };
        Receiver { id, origin: alerts::origin(url).unwrap_or_default() + &number, error: None }
    };
    (state.receivers, state.heartbeat_error) = (target.webhooks().enumerate().map(receiver).collect(), None);
    [state.webhook, state.heartbeat] = target.origins();
}

pub async fn run(daemon: Arc<Daemon>) {
    let (mut file, mut sender, mut known) = (TargetFile::default(), Sender::new(), None);
    let mut next_heartbeat = Instant::now();
    loop {
        let before = known.clone();
        known = refresh(&daemon, &mut file, known).await;
        let target = known.clone().unwrap_or_default();
        if known != before {
            describe(&target);
        }
        let is_evaluating = known.is_some() && exchange(&daemon).await;
        lock(&STATE).is_evaluating = is_evaluating;
        let (mut is_working, mut failing) = (is_evaluating, 0);
        if is_evaluating && target.webhook.is_some() {
            let result = Box::pin(sender.evaluate(&daemon, &target)).await;
            failing = Box::pin(sender.deliver(&daemon, &target)).await;
            // Otherwise the missing heartbeat is the only way to tell anyone.
            is_working = result.inspect_err(|it| tracing::debug!("cannot evaluate the alerts: {it}")).is_ok()
                && failing < target.webhooks().count();
        } else {
            sender = Sender::new();
        }
        if let Some(url) = target.heartbeat.filter(|_| is_working && Instant::now() >= next_heartbeat) {
            let result = request(&url, None).await;
            record(&result, |it| Some(&mut it.heartbeat_error));
            next_heartbeat = Instant::now() + if result.is_ok() { HEARTBEAT_INTERVAL } else { INTERVAL };
        }
        let has_failed =
            is_evaluating && (!is_working || failing > 0 || lock(&STATE).heartbeat_error.is_some());
        let is_idle = known.is_some() && !has_failed && sender.evaluator.is_idle();
        sleep(if is_idle { IDLE_INTERVAL } else { INTERVAL }).await;
    }
}
