//! The listeners and background tasks.

use std::sync::Arc;
use std::time::Duration;

use proa_admin_model::UPDATE_ADDRESS;
use proa_base::notify;
use proa_base::settings::{Program, Settings};
use proa_machine_api::{Result, SOCKET};
use proa_machine_client::wire;
use proa_machine_host::{SETTINGS_FILE, system};
use proa_transport::http::{listen_tcp, listen_unix, serve};
use proa_transport::listener::{Limits, Listener, Server, Ticket};
use proa_transport::tls::{Door, Stream, require_tls};
use proa_transport::{listener::http::serve_http1, tls::server::ServerTls};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use crate::{api, audit, config, daemon::Daemon, inventory, journal, status, updates, usage};

const LIMITS: Limits = Limits::of(512);
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The time for the responses to requests that restart this daemon or the machine.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(300);

/// Serves until SIGTERM, or until a cluster key is added or removed: systemd then restarts it.
///
/// # Errors
/// The local socket cannot be created.
pub async fn run(settings: Settings, programs: &'static [&'static Program]) -> Result {
    let (mut terminate, _ignored) = (signal(SignalKind::terminate())?, signal(SignalKind::hangup())?);
    let (socket, daemon) = (listen_unix(SOCKET.as_ref())?, Arc::new(Daemon::new(settings, programs)));
    status::name_boot()?;
    if let Err(error) = system::save(SETTINGS_FILE, &daemon.work).await {
        tracing::error!("cannot pass the settings to the worker: {error}");
    }
    tokio::spawn(serve_api(Arc::clone(&daemon), socket, None));
    if daemon.tls.is_some() {
        let door = Door::new(daemon.key_file.clone(), Vec::new())?.with_projects();
        tokio::spawn(serve_network(Arc::clone(&daemon), door));
        if let Ok(client) = daemon.client() {
            tokio::spawn(proa_etcd_client::identities::run(client, daemon.key_file.clone()));
        }
    }
    if daemon.update_setting("server").contains(UPDATE_ADDRESS) {
        tokio::spawn(serve_updater(Arc::clone(&daemon)));
    }
    tokio::spawn(config::supervise(Arc::clone(&daemon)));
    tokio::spawn(inventory::follow(Arc::clone(&daemon)));
    tokio::spawn(usage::sample(Arc::clone(&daemon)));
    tokio::spawn(updates::replicate(Arc::clone(&daemon)));
    tokio::spawn(crate::feed::run(Arc::clone(&daemon)));
    tokio::spawn(journal::run(Arc::clone(&daemon)));
    tokio::spawn(audit::preserve());
    tokio::spawn(crate::alerts::run(Arc::clone(&daemon)));
    tokio::spawn(crate::encryption::run(Arc::clone(&daemon)));
    let _ = notify::notify("READY=1");
    tokio::select! {
        _ = terminate.recv() => {}
        () = daemon.watch_key() => {}
    }
    let _changing = daemon.changing.lock().await;
    sleep(SHUTDOWN_GRACE).await;
    Ok(())
}

async fn bind(address: &str) -> Listener {
    loop {
        match listen_tcp(address).await {
            Ok(listener) => return listener,
            Err(error) => tracing::error!("{error}"),
        }
        sleep(BIND_RETRY_INTERVAL).await;
    }
}

async fn serve_network(daemon: Arc<Daemon>, door: Door) {
    if let Some(address) = daemon.settings.given("listen") {
        let listener = bind(address).await;
        serve_api(daemon, listener, Some(door.into())).await;
    }
}

async fn serve_api(daemon: Arc<Daemon>, listener: Listener, tls: Option<ServerTls>) {
    let handler = |socket, ticket: Ticket| {
        let (daemon, tls) = (Arc::clone(&daemon), tls.clone());
        async move {
            let mut caller = ticket.authenticate(socket, tls.as_ref()).await?;
            // Other ports accept plaintext while authentication is being enabled. This one has the key file.
            if tls.is_some() && matches!(caller.stream, Stream::Plain(_)) {
                return Err(require_tls(&mut caller.stream).await);
            }
            serve_http1(caller, &ticket, None, |request| api::respond(Arc::clone(&daemon), request)).await
        }
    };
    Server::new("machine API", LIMITS).serve(listener, std::future::pending(), handler).await;
}

async fn serve_updater(daemon: Arc<Daemon>) {
    let respond = move |request| {
        let daemon = Arc::clone(&daemon);
        async move { updates::serve_updater(&daemon, request).await.unwrap_or_else(wire::refusal) }
    };
    serve(bind(UPDATE_ADDRESS).await, None, std::future::pending(), respond).await;
}
