//! The daemon: round after round, until it is told to end.

use std::{sync::Arc, time::Duration};

use proa_base::notify::notify;
use proa_transport::tls::{Door, Pass};
use proa_update_model::{reboot::gate::Why, reboot::pacing};
use tokio::signal::unix::{SignalKind, signal};

use super::config::{Config, Strategy};
use super::round::{Asked, Outcome, Rounds};
use super::{Error, Store, fleetlock};
use crate::watchdog;

/// After the lock was given back without a reboot: others have a turn.
const TURN_PAUSE: Duration = Duration::from_secs(60);
/// After an error; the original's first back-off.
const ERROR_PAUSE: Duration = Duration::from_secs(5);
/// For the machine to go down once systemd has taken the order; then it is asked again.
const DOWN_PAUSE: Duration = Duration::from_secs(60);
/// How long FleetLock requests under way delay the exit.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs until SIGTERM or SIGINT. A lock that is held stays held: the next
/// process goes on with it.
///
/// # Errors
/// What is wrong before anything was done.
pub async fn run(config: Config) -> Result<(), Error> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let stop = tokio::sync::watch::Sender::new(());
    if let Some(address) = config.fleetlock.clone() {
        let store = Arc::new(Store::new(&config.endpoints)?);
        let pass = Pass::of_machine().map_err(proa_etcd_client::Error::from)?;
        if let Some(pass) = &pass {
            tokio::spawn(proa_etcd_client::identities::run(store.client.clone(), pass.file().to_owned()));
        }
        let door = pass.as_ref().map(Door::of).transpose();
        let (door, mut stopped) = (door.map_err(proa_etcd_client::Error::from)?, stop.subscribe());
        tokio::spawn(async move {
            fleetlock::serve(address, door, store, async { stopped.changed().await.unwrap_or(()) }).await;
        });
    }
    // Whoever started this may not listen; that changes nothing.
    let _ = notify("READY=1");
    watchdog::start();
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        result = watch(&config) => return result,
    }
    stop.send_replace(());
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, stop.closed()).await;
    Ok(())
}

async fn watch(config: &Config) -> Result<(), Error> {
    let for_people = format!("automatic reboots are disabled: {}", config.permit.why_off);
    if config.endpoints.urls.is_empty() && config.permit.strategy == Strategy::Off {
        tracing::info!("{for_people}");
        let _ = notify(&format!("STATUS={for_people}"));
        loop {
            watchdog::sleep(config.interval).await;
        }
    }
    let mut endpoints = config.endpoints.clone();
    if endpoints.urls.is_empty() {
        // Never asked for more than verdicts, and none is as good.
        endpoints.urls.push("http://127.0.0.1:2379".to_owned());
    }
    let store = Store::new(&endpoints)?;
    let mut rounds = Rounds::new(config.clone(), store, Asked::ByUpdate);
    let ready = rounds.ready();
    let mut told = String::new();
    loop {
        watchdog::progress();
        let done = match config.permit.strategy {
            Strategy::Reboot => {
                // What a reboot by hand has left is given back, where there is a store for it.
                if !config.endpoints.urls.is_empty()
                    && let Err(error) = rounds.once().await
                {
                    tracing::debug!("cannot read the reboot lock: {}", proa_base::cli::chain(&error));
                }
                rounds.without_lock().await
            }
            Strategy::EtcdLock | Strategy::Off => rounds.once().await,
        };
        proa_metrics::add("locksmith_checks_total", "Checks of the reboot lock.", 1);
        proa_metrics::add(
            "locksmith_errors_total",
            "Failed checks of the reboot lock.",
            done.is_err().into(),
        );
        let (pause, line) = match &done {
            Ok(Outcome::Rested(Why::NothingPending)) if config.permit.strategy == Strategy::Off => {
                (config.interval, for_people.clone())
            }
            Ok(outcome) => (pause(config, &mut rounds, outcome), outcome_line(outcome)),
            Err(error) => (ERROR_PAUSE, format!("cannot continue: {}", proa_base::cli::chain(error))),
        };
        if !line.is_empty() {
            // What `systemctl status` shows, and `locksmithctl status`.
            let _ = notify(&format!("STATUS={line}"));
            let line = without_numbers(&line);
            if line != told {
                tracing::info!("{line}");
                told = line;
            }
        }
        tokio::select! {
            () = watchdog::sleep(pause) => {}
            () = ready.notified() => {}
        }
    }
}

fn pause(config: &Config, rounds: &mut Rounds, outcome: &Outcome) -> Duration {
    match outcome {
        Outcome::Acted => pacing::STEP,
        Outcome::GoesDown => DOWN_PAUSE,
        Outcome::LetGo(_) => TURN_PAUSE.min(config.interval),
        Outcome::Rested(why) => rounds.pause(why),
    }
}

fn outcome_line(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Rested(Why::NothingPending) => Why::NothingPending.to_string(),
        Outcome::Rested(why) => format!("waiting: {why}"),
        Outcome::LetGo(why) => format!("released the reboot lock: {why}"),
        Outcome::Acted | Outcome::GoesDown => String::new(),
    }
}

/// A line that differs only in a count of seconds is told once.
fn without_numbers(line: &str) -> String {
    match line.strip_suffix(" s").and_then(|rest| rest.rsplit_once(" in ")) {
        Some((rest, _)) => format!("{rest} later"),
        None => line.to_owned(),
    }
}
