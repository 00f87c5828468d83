//! One fleetd: opens what can fail, starts the tasks, and ends on a signal.

use std::{io, sync::Arc, time::Duration};

use proa_base::exposure;
use proa_fleet_model::registry::LeaseId;
use proa_fleet_registry::secrets::{Vault, rotation};
use proa_fleet_registry::{config::Config, store::Store};
use proa_transport::http::{self, CannotListen};
use proa_transport::tls::{Door, TlsError};
use proa_transport::{listener::Listener, tls::server::ServerTls};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::watch,
    task::JoinSet,
};

use crate::agent::{Agent, Support};
use crate::api::Api;
use crate::health::Monitor;
use crate::quadlet::Generator;
use crate::systemd::{Bus, Systemd};
use crate::units_dir::{self, UnitsDir};
use crate::watchdog::Watchdog;
use crate::{engine, locks, membership, network_starter, offline, people, reporter, schedule, suspicion};

/// What may be spent on handing the engine's office over, and on requests under way, when the
/// process ends.
const FAREWELL: Duration = Duration::from_secs(1);

/// Why fleetd cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Failed {
    /// The API has no place to listen at.
    #[error(transparent)]
    Listen(#[from] CannotListen),
    /// The units directory is not usable.
    #[error(transparent)]
    Units(#[from] units_dir::Error),
    /// The cluster's key cannot be used.
    #[error(transparent)]
    Key(#[from] TlsError),
    /// The store's address is none.
    #[error(transparent)]
    Store(#[from] proa_etcd_client::Error),
    /// No signals, no runtime.
    #[error("cannot start: {0}")]
    System(#[from] io::Error),
    /// A task ended, which none does: a mistake of ours. Starting anew is safe, going on with a
    /// part missing is not.
    #[error("a fleetd task exited unexpectedly: {0}")]
    Part(String),
}

/// Runs fleetd until SIGTERM or SIGINT. Units run on after it.
///
/// # Errors
/// [`Failed`], before anything was changed.
pub async fn run(config: Config) -> Result<(), Failed> {
    let config = Arc::new(config);
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let store = Store::of(&config)?;
    let dir = UnitsDir::open(&config.units_directory)?;
    let listeners = listen(&config).await?;

    let mut tasks = JoinSet::new();
    // Without a quorum, the failures of other requests would turn a shared client to members that are down.
    let api = Arc::new(Api::new(store.clone(), Store::of(&config)?.stale(), Arc::clone(&config)));
    let tls = config.pass.as_ref().map(Door::of).transpose()?.map(Door::with_projects).map(ServerTls::from);
    let stop = watch::Sender::new(());
    for listener in listeners {
        let api = Arc::clone(&api);
        let (tls, mut stopped) = (tls.clone(), stop.subscribe());
        tasks.spawn(async move {
            let stop = async { stopped.changed().await.unwrap_or(()) };
            http::serve(listener, tls, stop, move |request| Arc::clone(&api).answer(request)).await;
        });
    }
    let vault = Vault::new(store.clone(), Arc::clone(&config));
    if !config.systemd_user {
        tasks.spawn(network_starter::run(store.clone()));
    }
    if let Some(pass) = config.pass.clone() {
        tasks.spawn(rotation::run(vault.clone(), pass.file().with_file_name(rotation::KEYRING_FILE)));
        tasks.spawn(people::run(store.client(), pass, Arc::clone(&config)));
    }
    let (lease, lease_seen) = watch::channel(None);
    let (wanted, wanted_seen) = watch::channel(None);
    let (states, states_seen) = watch::channel(None);
    let (term, mut term_seen) = watch::channel(None);
    let (degradation, degradation_seen) = watch::channel(None);
    let watchdog = Watchdog::new(config.request_timeout);
    let monitor = Monitor::start(config.units_directory.clone())?;
    tasks.spawn(watchdog.supervise("health", monitor.clone().run(wanted_seen.clone(), degradation)));
    let (boot, (effective, effective_seen)) = (dir.boot()?, watch::channel(None));
    tasks.spawn(offline::run(Arc::clone(&config), boot.is_new, wanted_seen.clone(), effective));
    let votes = watch::Sender::default();
    let observations = membership::Observations { degradation: degradation_seen, votes: votes.subscribe() };
    if !config.systemd_user {
        tasks.spawn(suspicion::run(votes));
    }
    let member = membership::run(store.clone(), Arc::clone(&config), boot, lease, observations);
    tasks.spawn(watchdog.supervise("membership", member));
    let mut admitted = lease_seen.clone();
    let follow = schedule::run(store.clone(), vault, config.machine_id, config.watches, wanted);
    let follow = watchdog.supervise("schedule", follow);
    tasks.spawn(async move {
        // Before that it may be the copy of another machine, and the schedule that one's.
        if admitted.wait_for(Option::is_some).await.is_ok() {
            follow.await;
        }
    });
    tasks.spawn(locks::run(store.clone(), Arc::clone(&config), lease_seen.clone(), wanted_seen.clone()));
    tasks.spawn(reporter::run(store.clone(), config.machine_id, lease_seen, states_seen));
    let systemd = Systemd::new(if config.systemd_user { Bus::of_user } else { Bus::of_system });
    let generator = Generator::of(&config);
    let agent = Agent::new(systemd, dir, generator, effective_seen, states, monitor, Support::new(&config));
    tasks.spawn(watchdog.supervise("agent", agent.run()));
    if config.engine {
        tasks.spawn(watchdog.supervise("engine", engine::run(store.clone(), Arc::clone(&config), term)));
    }
    tasks.spawn(watchdog.run());
    // Whoever started this may not listen; that changes nothing.
    let _ = proa_base::notify::notify("READY=1");
    tracing::info!("started fleetd on machine {} at {}", config.machine_id, config.public_ip);

    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        Some(ended) = tasks.join_next() => {
            return Err(Failed::Part(ended.err().map_or_else(|| "it returned without an error".to_owned(), |error| error.to_string())));
        }
    }
    tracing::info!("shutting down; units keep running");
    let term = *term_seen.borrow_and_update();
    stop.send_replace(());
    // Each listener holds its receiver until its last connection is closed.
    let _ = tokio::join!(hand_over(&store, term), tokio::time::timeout(FAREWELL, stop.closed()));
    Ok(())
}

/// Lets another machine decide at once, rather than when the term runs out.
async fn hand_over(store: &Store, term: Option<LeaseId>) {
    if let Some(lease) = term {
        let _ = tokio::time::timeout(FAREWELL, store.revoke(lease)).await;
    }
}

/// All listeners. A socket file that this process creates is removed with its listener.
async fn listen(config: &Config) -> Result<Vec<Listener>, Failed> {
    let mut listeners = http::inherited()?;
    if let Some(path) = config.socket.as_ref().filter(|_| listeners.is_empty()) {
        listeners.push(http::listen_unix(path)?);
    }
    if let Some(address) = &config.listen {
        match exposure::check_listener("fleet.listen", address, config.pass.is_some()) {
            Ok(()) => listeners.push(http::listen_tcp(address).await?),
            // The units do not depend on this listener.
            Err(error) => tracing::error!("not listening: {error}"),
        }
    }
    Ok(listeners)
}
