//! One omahad: opens what can fail, serves, and ends on a signal.

use std::{
    io,
    net::SocketAddr,
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use proa_transport::tls::server::{ServerRules, ServerTls};
use proa_transport::tls::{Door, Pass, TlsError};
use proa_transport::{host, http::Body};
use proa_update_model::omaha::DOCUMENT_BYTES_MAX;
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    sync::watch,
    task::JoinSet,
};

use crate::api::Api;
use crate::callers::Callers;
use crate::config::Config;
use crate::error::Refused;
use crate::http::{self as wire, answer, text_refusal};
use crate::omaha::Omaha;
use crate::packages::Packages;
use crate::store::Store;

/// How long requests under way delay the exit. A download that is cut off is resumed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Why omahad cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Failed {
    /// There is no place to listen at.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// Where it was tried.
        address: String,
        /// What the system said.
        #[source]
        source: io::Error,
    },
    /// The API would accept anybody.
    #[error("{0}")]
    Unauthenticated(String),
    /// The folder of the payloads is not usable.
    #[error("cannot use {}: {source}", path.display())]
    Packages {
        /// The folder.
        path: PathBuf,
        /// What the system said.
        #[source]
        source: io::Error,
    },
    /// The store's address is none.
    #[error(transparent)]
    Store(#[from] proa_etcd_client::Error),
    /// The certificate cannot be used.
    #[error("cannot set up TLS: {0}")]
    Tls(#[from] TlsError),
    /// No signals.
    #[error("cannot start: {0}")]
    System(#[from] io::Error),
    /// A task ended, which none does: a mistake of ours.
    #[error("an omahad task exited unexpectedly: {0}")]
    Part(String),
}

/// Runs omahad until SIGTERM or SIGINT.
///
/// # Errors
/// [`Failed`].
pub async fn run(config: Config) -> Result<(), Failed> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let store = Store::new(&config)?;
    let folder = config.packages.clone();
    let packages = Packages::open(&folder).map_err(|source| Failed::Packages { path: folder, source })?;
    let tls = match config.identity.clone() {
        Some((certificate, key)) => {
            Some(ServerTls::new(ServerRules { certificate, key, ..ServerRules::default() })?)
        }
        None => None,
    };
    if let Some(pass) = Pass::of_machine()? {
        tokio::spawn(proa_etcd_client::identities::run(store.client.clone(), pass.file().to_owned()));
    }
    let closed = Pass::of_machine()?.as_ref().map(Door::of).transpose()?;
    proa_base::exposure::check_listener("omaha.api-listen", &config.api_listen, closed.is_some())
        .map_err(Failed::Unauthenticated)?;
    let api_tls = closed.map(ServerTls::from).or_else(|| tls.clone());
    let public = listen(&config.listen).await?;
    let private = listen(&config.api_listen).await?;
    let how = |tls: &Option<ServerTls>| if tls.is_some() { "https" } else { "http" };
    tracing::info!(
        "serving machines on {}://{} and omahactl on {}://{}",
        how(&tls),
        config.listen,
        how(&api_tls),
        config.api_listen
    );
    let callers = Callers::new(&config, private.local_addr()?, now_unix_s())?;
    let omaha = Omaha::new(store.clone(), packages.clone(), Arc::new(config))?;
    let api = Api { store, packages, callers };

    let (mut tasks, stop) = (JoinSet::new(), watch::Sender::new(()));
    let stopped = || {
        let mut stopped = stop.subscribe();
        async move { stopped.changed().await.unwrap_or(()) }
    };
    tasks.spawn(wire::serve(public, tls, stopped(), move |request, peer| {
        machine(omaha.clone(), request, peer)
    }));
    tasks.spawn(wire::serve(private, api_tls, stopped(), move |request, peer| {
        api.clone().answer(request, peer, now_unix_s())
    }));
    // Whoever started this may not listen; that changes nothing.
    let _ = proa_base::notify::notify("READY=1");
    crate::watchdog::start();
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        Some(ended) = tasks.join_next() => {
            return Err(Failed::Part(ended.err().map_or_else(|| "it returned without an error".to_owned(), |error| error.to_string())));
        }
    }
    stop.send_replace(());
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, tasks.join_all()).await;
    Ok(())
}

async fn listen(address: &str) -> Result<TcpListener, Failed> {
    let failed = |source| Failed::Listen { address: address.to_owned(), source };
    host::listen(address).await.map_err(failed)
}

pub(crate) fn now_unix_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Answers what machines ask.
pub(crate) async fn machine(omaha: Omaha, request: Request<Incoming>, peer: SocketAddr) -> Response<Body> {
    let path = request.uri().path().to_owned();
    match (request.method(), path.as_str()) {
        (&Method::POST, "/v1/update" | "/v1/update/") => {
            proa_metrics::add("omaha_requests_total", "Update checks and reports from machines.", 1);
            let headers = request.headers().clone();
            let document = match wire::read_body(request.into_body(), DOCUMENT_BYTES_MAX).await {
                Ok(document) => document,
                Err(refused) => return text_refusal(&refused),
            };
            match omaha.answer(&document, &headers, peer, now_unix_s()).await {
                Ok(document) => answer(StatusCode::OK, "text/xml; charset=utf-8", document),
                Err(refused) => {
                    tracing::debug!("rejected a request from {peer}: {refused}");
                    text_refusal(&refused)
                }
            }
        }
        (&Method::GET | &Method::HEAD, path) if path.starts_with("/packages/") => {
            let name = &path["/packages/".len()..];
            omaha.packages.serve(request.method(), name, request.headers()).await
        }
        (&Method::GET, "/metrics") if !omaha.config.is_replicated => {
            answer(StatusCode::OK, proa_metrics::CONTENT_TYPE, proa_metrics::render())
        }
        (&Method::GET, "/health") => answer(StatusCode::OK, "text/plain", "ok\n"),
        (_, "/v1/update" | "/v1/update/") => {
            let text = "update requests must use POST";
            text_refusal(&Refused::new(StatusCode::METHOD_NOT_ALLOWED, text))
        }
        _ => text_refusal(&Refused::absent("no such path; the update endpoint is /v1/update")),
    }
}
