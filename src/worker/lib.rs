//! `proad worker`: the loops and routes of volumes, images and backups.
//!
//! It is a process of its own, so that a crash here leaves the machine API running. Each loop derives its state
//! from the disk and the store, and cleans up after an interrupted run when it starts. Only proad connects to its
//! socket, and authorizes and audits every request first.

// The futures of the routes nest those of the gRPC client.
#![recursion_limit = "256"]

mod api;
mod auto_update;
mod limit;

use std::sync::Arc;

use proa_machine_api::Result;
use proa_machine_host::{Host, SETTINGS_FILE, WORKER_SOCKET, system};
use proa_transport::http::{listen_unix, serve};
use tokio::signal::unix::{SignalKind, signal};

/// Serves until SIGTERM, or until a cluster key is added or removed: systemd then restarts it.
///
/// # Errors
/// proad has not started, or the socket cannot be created.
pub async fn run() -> Result {
    let mut terminate = signal(SignalKind::terminate())?;
    let settings = system::load(SETTINGS_FILE).ok_or("proad has not started; see journalctl -u proad")?;
    let (socket, host) = (listen_unix(WORKER_SOCKET.as_ref())?, Arc::new(Host::new(settings)));
    tokio::spawn(proa_volume_operations_agent::agent::run(Arc::clone(&host)));
    tokio::spawn(proa_volume_operations_agent::upkeep::run(Arc::clone(&host)));
    tokio::spawn(proa_image_agent::upkeep::run(Arc::clone(&host)));
    tokio::spawn(proa_backup_agent::snapshots::schedule(Arc::clone(&host)));
    tokio::spawn(proa_backup_agent::scheduler::run(Arc::clone(&host)));
    tokio::spawn(auto_update::run(Arc::clone(&host)));
    let shared = Arc::clone(&host);
    tokio::spawn(serve(socket, None, std::future::pending(), move |request| {
        api::respond(Arc::clone(&shared), request)
    }));
    proa_metrics::serve("proad-worker")?;
    let _ = proa_base::notify::notify("READY=1");
    tokio::select! {
        _ = terminate.recv() => {}
        () = host.watch_key() => {}
    }
    proa_backup_agent::wait_for_job().await;
    Ok(())
}
