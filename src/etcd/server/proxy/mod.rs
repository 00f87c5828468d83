//! `etcd grpc-proxy start`: one address for a cluster, and few watches for many watchers.
//!
//! Calls go through as they come, with all that their sender says about itself, and answers come
//! back the same way: what a call means is decided by the members. What is different here has a file
//! of its own: watches and renewals of leases are gathered, keys may get a namespace, and the member
//! list is that of the proxies.

mod forward;
mod leader;
mod members;
mod messages;
mod namespace;
mod registry;
mod renewals;
mod serve;
mod settings;
mod watch;

use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::Duration;

use http::HeaderMap;
use proa_base::settings::Settings;
use proa_etcd_api::url;
use proa_etcd_client::{Client, Error, Timeouts};
use proa_transport::listener::Listen;
use proa_transport::tls::server::{ServerRules, ServerTls};
use proa_transport::tls::{ClientTls, TlsFiles, certificates, common_name};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tonic::{Code, Status};

use crate::relay::records::{self, Records};
use crate::{ending::Ending, listen::Http2, run::tell_systemd, self_signed::self_signed};
use forward::{Forwarder, Limits};
use leader::Leader;
use members::Members;
use namespace::Namespace;
use registry::Registry;
use renewals::Renewals;
use serve::{Front, Port};

pub use settings::PROXY;
use settings::listen_url;
use watch::{Flows, Watches};

/// How long requests under way delay the exit.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// `etcd grpc-proxy ...`: serves until it is told to stop.
pub fn main(args: &[String]) -> ExitCode {
    // Flags may stand before the word, as cobra takes them.
    let start = args.iter().position(|word| word == "start");
    let Some(place) = start else {
        eprintln!("etcd: usage: etcd grpc-proxy start [flags]");
        return ExitCode::FAILURE;
    };
    let settings = match PROXY.settle_here(&[&args[..place], &args[place + 1..]].concat(), &[]) {
        Ok(settings) => settings,
        Err(error) => return proa_base::cli::fail("etcd grpc-proxy", &error),
    };
    proa_base::log::start(if settings.is_on("debug") { "debug" } else { "info" });
    PROXY.without_effect(&settings).iter().for_each(|warning| tracing::warn!("{warning}"));
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(run(&settings))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => proa_base::cli::fail("etcd grpc-proxy", &error),
    }
}

async fn run(settings: &Settings) -> io::Result<()> {
    let files = settings::member_files(settings).map_err(io::Error::other)?;
    if let Some((certificate, _)) = files.as_ref().and_then(|files| files.identity.as_ref()) {
        refuse_named(certificate)?;
    }
    let endpoints = endpoints(settings).await.map_err(io::Error::other)?;
    let tls = server_tls(settings)?;
    let scheme = if tls.is_some() { "https" } else { "http" };
    let mut listeners = vec![(listen_url(settings.get("listen-addr"), scheme), Port::Clients)];
    listeners.extend(settings.given("metrics-addr").map(|url| (url.to_owned(), Port::Pages)));
    let listeners = listeners.into_iter().map(|(url, port)| {
        let listen: Listen = url.parse().map_err(io::Error::other)?;
        let named = |error: io::Error| io::Error::new(error.kind(), format!("listen {url}: {error}"));
        Ok((listen.bind().map_err(named)?, tls.clone().filter(|_| listen.encrypted), port))
    });
    let listeners = listeners.collect::<io::Result<Vec<_>>>()?;
    let front = Arc::new(front(settings, &endpoints, files)?);
    let registry = front.registry.clone();
    let staying = tokio::spawn(registry.clone().stay());
    let ((end, ending), mut served) = (Ending::new(), JoinSet::new());
    for (listener, tls, port) in listeners {
        served.spawn(serve::serve(listener, tls, Arc::clone(&front), port, ending.begun()));
    }
    // The words of etcd's proxy: there are programs that wait for them.
    tracing::info!("started gRPC proxy at {} for {}", settings.get("listen-addr"), endpoints.join(","));
    crate::watchdog::Watchdog::start();
    tell_systemd();
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = terminate.recv() => {}
        interrupted = tokio::signal::ctrl_c() => interrupted?,
    }
    staying.abort();
    end.begin();
    let _ = tokio::join!(registry.leave(), tokio::time::timeout(DRAIN_TIMEOUT, served.join_all()));
    Ok(())
}

fn front(settings: &Settings, endpoints: &[String], files: Option<TlsFiles>) -> io::Result<Front> {
    let pages_tls = files.clone().unwrap_or_default();
    let pages_tls = TlsFiles { protocols: vec![b"http/1.1".to_vec()], ..pages_tls };
    let is_encrypted = endpoints.iter().any(|text| url::parse(text).is_ok_and(|url| url.encrypted));
    let pages_tls = is_encrypted.then(|| ClientTls::new(pages_tls)).transpose().map_err(io::Error::other)?;
    let client = match files {
        Some(files) => Client::with_tls(endpoints, Timeouts::default(), files),
        None => Client::connect(endpoints),
    };
    let mut client = client.map_err(io::Error::other)?;
    if settings::interval(settings, "endpoints-auto-sync-interval").is_some() {
        client = client.falling_back();
    }
    let namespace = Namespace::new(settings.get("namespace"));
    let members = Members::new(endpoints.to_vec(), pages_tls);
    let leader = Leader::follow(members.clone());
    let limits = Limits {
        request_bytes: settings.parsed("max-send-bytes"),
        answer_bytes: settings.parsed("max-recv-bytes"),
    };
    let host_name = std::fs::read_to_string("/proc/sys/kernel/hostname")?;
    let registry = Registry {
        client: client.clone(),
        namespace: namespace.clone(),
        place: settings::place(settings).map_err(io::Error::other)?,
        host_name: host_name.trim().to_owned(),
    };
    let watches = Watches {
        flows: Flows::new(client.clone(), namespace.clone()),
        client: client.clone(),
        namespace: namespace.clone(),
        leader: Arc::clone(&leader),
        last: AtomicU64::new(0),
    };
    let http2 = Http2 {
        streams: settings.parsed::<u64>("max-concurrent-streams").try_into().unwrap_or(u32::MAX),
        ping_every: settings::interval(settings, "grpc-keepalive-interval"),
        ping_timeout: settings.duration("grpc-keepalive-timeout"),
        ..Http2::default()
    };
    let verifies_clients = settings.given("trusted-ca-file").is_some()
        && (settings.given("cert-file").is_some() || settings.is_on("auto-tls"));
    let is_plain = |text: &&String| !url::parse(text).is_ok_and(|url| url.encrypted);
    let unauthenticated = endpoints.iter().filter(is_plain).filter(|_| !verifies_clients).cloned().collect();
    Ok(Front {
        watches: Arc::new(watches),
        renewals: Renewals::new(client.clone(), leader),
        forwarder: Forwarder { client, namespace, limits, seen: Arc::new(AtomicI64::new(0)) },
        registry,
        members,
        http2,
        unauthenticated,
    })
}

/// The members as URLs. Source: etcd's `discoverEndpoints`.
async fn endpoints(settings: &Settings) -> Result<Vec<String>, String> {
    if let Some(domain) = settings.given("discovery-srv") {
        let records = Records {
            domain: domain.to_owned(),
            suffix: settings.get("discovery-srv-name").to_owned(),
            trusted_ca: settings.given("cacert").map(Into::into),
            takes_all: settings.is_on("insecure-discovery"),
        };
        let (found, rejected) = records::find(&records).await?;
        rejected.iter().for_each(|why| tracing::warn!("ignoring a discovered member: {why}"));
        if !found.is_empty() {
            return Ok(found.into_iter().map(|endpoint| endpoint.url).collect());
        }
    }
    // Without a scheme TLS is spoken when there are settings for it.
    let scheme = if settings::member_files(settings)?.is_some() { "https" } else { "http" };
    let whole = |text: String| {
        let url = if text.contains("://") { text } else { format!("{scheme}://{text}") };
        let url = url.replacen("://:", "://127.0.0.1:", 1);
        url::parse(&url).map(|_| url.clone()).map_err(|right| format!("--endpoints: {url:?}: {right}"))
    };
    let endpoints = settings.list("endpoints").into_iter().filter(|text| !text.is_empty()).map(whole);
    let endpoints = endpoints.collect::<Result<Vec<_>, _>>()?;
    if endpoints.is_empty() {
        Err("--endpoints: expected HOST:PORT,HOST:PORT".to_owned())
    } else {
        Ok(endpoints)
    }
}

/// What clients are shown; `None` without TLS.
fn server_tls(settings: &Settings) -> io::Result<Option<Arc<ServerTls>>> {
    let shown = settings::pair(settings, "cert-file", "key-file").map_err(io::Error::other)?;
    let shown = match shown {
        None if settings.is_on("auto-tls") => {
            let folder = Path::new(settings.get("data-dir")).join("fixtures/proxy");
            let address =
                url::parse(&listen_url(settings.get("listen-addr"), "https")).map_err(io::Error::other)?;
            let years = settings.parsed("self-signed-cert-validity");
            let files = self_signed(&folder, &[address.address.host().to_owned()], years);
            let files = files.map_err(io::Error::other)?;
            Some((files.certificate, files.key))
        }
        shown => shown,
    };
    let Some((certificate, key)) = shown else { return Ok(None) };
    let rules = ServerRules {
        certificate,
        key,
        trusted_ca: settings.given("trusted-ca-file").map(Into::into),
        revoked: settings.given("client-crl-file").map(Into::into),
        cipher_suites: settings.list("listen-cipher-suites"),
        protocols: vec![b"h2".to_vec(), b"http/1.1".to_vec()],
        ..ServerRules::default()
    };
    ServerTls::new(rules).map(|tls| Some(Arc::new(tls))).map_err(io::Error::other)
}

/// Members take the name in a certificate for that of a user: every client of the proxy would be it.
fn refuse_named(certificate: &Path) -> io::Result<()> {
    let shown = certificates(certificate).map_err(io::Error::other)?;
    match shown.first().and_then(common_name) {
        None => Ok(()),
        Some(name) => Err(io::Error::other(format!(
            "--cert: {} has the common name {name:?}, so all clients would act as that user; use \
             a certificate without a common name",
            certificate.display()
        ))),
    }
}

/// Who a client says it is.
fn token(headers: &HeaderMap) -> Option<String> {
    let token = ["token", "authorization"].iter().find_map(|name| headers.get(*name)?.to_str().ok());
    token.map(str::to_owned)
}

/// An outcome without an answer, as a client of a member would see it.
fn status_of(error: &Error) -> Status {
    match error {
        Error::Refused { code, text } => Status::new(*code, text.clone()),
        Error::Unavailable { text, .. } => Status::unavailable(text.clone()),
        Error::BadEndpoint { .. } | Error::Tls(_) | Error::Protocol(_) => {
            Status::new(Code::Internal, error.to_string())
        }
    }
}
