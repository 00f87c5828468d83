//! The cluster's own update server.
//!
//! Each machine serves its own updater on loopback, so no address can fail. Rollout state is in the store.
//! A few machines keep the packages, and the others relay downloads from them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, Method, Request, Response, header};
use hyper::body::Incoming;
use proa_machine_api::{About, Code, Error, Result};
use proa_machine_client::wire::{self, Body};
use proa_machine_host::system::{machine_id, probe};
use proa_transport::delegation::Principal;
use proa_update_model::metadata::{self, Envelope, KeySet, Machine, Release};
use proa_update_server::{Embedded, config::Config};
use tokio::sync::{Mutex, OnceCell};

use crate::{daemon::Daemon, feed, inventory};

const DIRECTORY: &str = "/var/lib/proa/packages";
const SYNC_INTERVAL: Duration = Duration::from_secs(60);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// A package without a release is kept this long, because its upload precedes the release.
const ORPHAN_AGE: Duration = Duration::from_secs(86_400);

pub async fn server(daemon: &Daemon) -> Result<&'static Embedded> {
    static SERVER: OnceCell<Embedded> = OnceCell::const_new();
    let open = || async {
        let fleet = &daemon.fleet()?.config;
        let (endpoints, tls) = (fleet.etcd_servers.clone(), fleet.etcd_tls.clone());
        let config = Config { packages: DIRECTORY.into(), endpoints, tls, ..Config::load(&[])? };
        proa_machine_host::system::blocking(|| Ok(Embedded::new(config)?)).await
    };
    SERVER.get_or_try_init(open).await
}

/// The files in the package directory.
pub fn stored() -> Vec<std::fs::DirEntry> {
    std::fs::read_dir(DIRECTORY).into_iter().flatten().flatten().collect()
}

/// Checks a release's signature and expiry before it is published. Each updater checks them again.
pub async fn verify(daemon: &Daemon, envelope: &str) -> Result {
    let trusted = feed::trusted_keys(daemon).await?;
    verify_with(daemon, envelope, &trusted).about("the machines would refuse this release")
}

fn verify_with(daemon: &Daemon, envelope: &str, trusted: &KeySet) -> Result {
    let Release { version, unlocks_luks2, .. } =
        Release::parse(&Envelope::parse(envelope.as_bytes())?.signed)?;
    if !unlocks_luks2 && proa_boot::encryption::is_encrypted() {
        return Err("it cannot unlock their encrypted disks".into());
    }
    let (app, now_unix_s) = (daemon.update_setting("app-id"), proa_machine_client::now_unix_ms() / 1000);
    // The machines may run any version, so their own rules about versions do not apply here.
    let machine = Machine { app, running: &"999999999".parse()?, now_unix_s, wanted: Some(&version) };
    Ok(metadata::verify(envelope.as_bytes(), trusted, &machine).map(drop)?)
}

fn peer<B>(request: &Request<B>) -> Result<SocketAddr> {
    Ok(*request.extensions().get().ok_or("the client has no address")?)
}

pub async fn serve_user(
    daemon: &Daemon,
    user: &Principal,
    request: Request<Incoming>,
) -> Result<Response<Body>> {
    let peer = peer(&request)?;
    Ok(server(daemon).await?.serve_user(request, peer, user.name.clone(), user.role).await)
}

pub async fn serve_local(daemon: &Daemon, request: Request<Incoming>) -> Result<Response<Body>> {
    let peer = peer(&request)?;
    Ok(server(daemon).await?.serve_machine(request, peer).await)
}

/// Any local program can reach this, so only the package's name and the range are relayed with the machine's identity.
pub async fn serve_updater(daemon: &Daemon, request: Request<Incoming>) -> Result<Response<Body>> {
    let server = server(daemon).await?;
    // Before an offer, so that the updater checks it with the right keys.
    if request.method() == Method::POST
        && let Err(error) = probe(feed::share_keys(daemon)).await
    {
        return Err(Error::new(Code::Unavailable, format!("cannot update the trusted keys: {error}")));
    }
    let name = request.uri().path().strip_prefix("/packages/").map(str::to_owned);
    let Some(name) = name.filter(|name| {
        request.method() == Method::GET && !name.contains('/') && server.digest(name).is_none()
    }) else {
        return serve_local(daemon, request).await;
    };
    let headers = [header::RANGE, header::IF_RANGE]
        .map(|name| Some((name.clone(), request.headers().get(name)?.clone())));
    let headers = headers.into_iter().flatten().collect();
    Ok(fetch(daemon, &name, headers).await?.map(wire::relay))
}

/// The other machines with packages, in an order that differs between machines.
fn sources(daemon: &Daemon) -> Vec<String> {
    let (id, inventory) = (machine_id(), daemon.inventory());
    let mut sources: Vec<String> =
        inventory.iter().filter(|it| it.has_packages && it.id != id).map(|it| it.endpoint()).collect();
    let first = inventory.iter().position(|it| it.id == id).unwrap_or(0) % sources.len().max(1);
    sources.rotate_left(first);
    sources
}

/// Requests a package from the other machines.
pub async fn fetch(daemon: &Daemon, name: &str, headers: HeaderMap) -> Result<Response<Incoming>> {
    for source in sources(daemon) {
        let mut request = Request::get(format!("/packages/{name}")).body(wire::full(""))?;
        *request.headers_mut() = headers.clone();
        if let Ok(Ok(response)) =
            tokio::time::timeout(RESPONSE_TIMEOUT, wire::send(&source, daemon.tls.as_ref(), request)).await
            && (response.status().is_success()
                || response.status() == http::StatusCode::RANGE_NOT_SATISFIABLE)
        {
            return Ok(response);
        }
    }
    Err(Error::new(
        Code::Unavailable,
        format!("no reachable machine has the package {name}; publish its release again"),
    ))
}

pub async fn replicate(daemon: Arc<Daemon>) {
    loop {
        tokio::time::sleep(SYNC_INTERVAL).await;
        let is_needed = !stored().is_empty() || (daemon.is_replica() && !sources(&daemon).is_empty());
        if is_needed && let Err(error) = sync(&daemon).await {
            tracing::warn!("cannot replicate update packages: {error}");
        }
    }
}

pub async fn sync_now(daemon: &Daemon) -> Result {
    inventory::list(daemon).await;
    sync(daemon).await
}

async fn sync(daemon: &Daemon) -> Result {
    static RUNNING: Mutex<()> = Mutex::const_new(());
    let (_running, server) = (RUNNING.lock().await, server(daemon).await?);
    let packages = server.packages().await?;
    for file in stored() {
        let age = file.metadata().and_then(|it| it.modified()).ok().and_then(|time| time.elapsed().ok());
        let name = file.file_name().to_string_lossy().into_owned();
        if age > Some(ORPHAN_AGE) && packages.iter().all(|package| package.name != name) {
            server.remove(&name);
        }
    }
    if !daemon.is_replica() {
        return Ok(());
    }
    for package in packages {
        // No machine has the packages of a separate omahad.
        if server.digest(&package.name).as_ref() != Some(&package.sha256)
            && let Ok(response) = fetch(daemon, &package.name, HeaderMap::new()).await
        {
            check_space(&package.name, package.size_bytes)?;
            let (name, body) = (&package.name, response.into_body());
            server.receive(name, &package.sha256, package.size_bytes, body).await.about(name)?;
        }
    }
    Ok(())
}

pub fn check_space(name: &str, size_bytes: u64) -> Result {
    match proa_base::disk::usage(DIRECTORY.as_ref())?.available_bytes < 2 * size_bytes {
        true => Err(format!("not enough free space for {name}; remove old releases with omahactl").into()),
        false => Ok(()),
    }
}
