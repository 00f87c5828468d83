//! The forwarding of requests to `proad worker`.

use std::time::Duration;

use http::{Request, Response};
use proa_admin_model::routes;
use proa_machine_api::route::{Definition, TARGET_HEADER};
use proa_machine_api::{Code, Error, Result};
use proa_machine_client::{retry, wire::Body};
use proa_machine_host::system::{machine_id, probe, read};
use proa_machine_host::{WORKER_SOCKET, peers};
use proa_transport::delegation::{self, Principal};
use tokio::net::UnixStream;

use crate::daemon::Daemon;

/// The wait for a worker that is starting. It is shorter than a client's timeout for a read.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The wait before another machine is tried. It covers a restart, and is well within fleetctl's timeout.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_CANDIDATES: usize = 3;
/// The routes that any machine can serve, unless the client has named one.
const CLUSTER_WIDE: [Definition; 9] = [
    routes::NOTE_BUILD.0,
    routes::CHECK_LOGIN.0,
    routes::RESOLVE_TAG.0,
    routes::COMPARE_TAG.0,
    routes::REUSE_BUILD.0,
    routes::BUILD.0,
    routes::LOAD_IMAGE.0,
    routes::REMOVE_IMAGE.0,
    routes::BACKUP_TARGET.0,
];

/// The machines that may serve a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    Machine,
    Cluster,
}

impl Scope {
    /// A request that a machine has forwarded is never passed on.
    pub fn of<B>(route: Definition, request: &Request<B>) -> Self {
        let is_addressed =
            [TARGET_HEADER, delegation::HEADER].iter().any(|name| request.headers().contains_key(*name));
        if CLUSTER_WIDE.contains(&route) && !is_addressed { Self::Cluster } else { Self::Machine }
    }
}

/// A body can be sent only once, so this comes first.
async fn listens(timeout: Duration) -> bool {
    retry(timeout, || async { Ok(UnixStream::connect(WORKER_SOCKET).await?) }).await.is_ok()
}

/// The endpoint of another machine whose worker responds.
async fn find_other(daemon: &Daemon) -> Option<String> {
    for machine in daemon.inventory().iter().filter(|machine| machine.id != machine_id()).take(MAX_CANDIDATES)
    {
        if probe(peers::call(daemon, machine, routes::TRASH, "", &())).await.is_ok() {
            return Some(machine.endpoint());
        }
    }
    None
}

fn failure(code: Code, what: &str) -> Error {
    let name = read("/proc/sys/kernel/hostname");
    Error::new(code, format!("proad-worker.service {what}"))
        .hint(&format!("see proactl logs -m {} -u proad-worker", name.trim()))
}

pub async fn forward(
    daemon: &Daemon,
    user: &Principal,
    scope: Scope,
    request: Request<Body>,
) -> Result<Response<Body>> {
    if scope == Scope::Cluster
        && !listens(FAILOVER_TIMEOUT).await
        && let Some(endpoint) = find_other(daemon).await
    {
        return peers::forward(daemon, &endpoint, user, request).await;
    }
    if !listens(TIMEOUT).await {
        return Err(failure(Code::Unavailable, "is not running"));
    }
    let response = peers::forward(daemon, WORKER_SOCKET, user, request).await;
    response.map_err(|error| failure(error.code, "has exited during the request"))
}
