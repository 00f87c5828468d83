//! FleetLock over HTTP: machines of Fedora CoreOS use our lock.

use std::{io, sync::Arc, time::Duration};

use http::{Request, Response, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Bytes, Incoming};
use proa_transport::listener::{Limits, Server, Ticket};
use proa_transport::reject::{Reason, reject};
use proa_transport::{Socket, host, listener::http::serve_http1, tls::Door, tls::server::ServerTls};
use proa_update_model::reboot::fleetlock::{
    MAX_BODY_BYTES, Refusal, Verdict, apply, client, judge, operation,
};
use tokio::net::TcpListener;

use super::{Error, Store, round::now_unix_s, store::forget};

/// Open connections: a machine asks once in five minutes and closes.
const LIMITS: Limits = Limits::of(256);
/// A client that has not sent its whole request by then is let go of.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Between two tries to open the port: the address may be one that the machine gets later.
const BIND_PAUSE: Duration = Duration::from_secs(5);

/// Opens the port as soon as that can be done: this machine's own lock does not wait for it.
async fn listen(address: &str) -> TcpListener {
    let mut told = false;
    loop {
        match host::listen(address).await {
            Ok(listener) => {
                tracing::info!("locksmithd serves FleetLock on {address}");
                return listener;
            }
            Err(error) if !told => {
                tracing::warn!("cannot serve FleetLock on {address} yet: {error}");
                told = true;
            }
            Err(_) => {}
        }
        tokio::time::sleep(BIND_PAUSE).await;
    }
}

/// Answers requests at `address` until `stop`, and then those under way: to everybody, unless the
/// cluster's key has made a `door`.
pub async fn serve(address: String, door: Option<Door>, store: Arc<Store>, stop: impl Future<Output = ()>) {
    if let Err(error) =
        proa_base::exposure::check_listener("update.fleetlock-listen", &address, door.is_some())
    {
        return tracing::error!("not listening: {error}");
    }
    let mut stop = std::pin::pin!(stop);
    let listener = tokio::select! {
        listener = listen(&address) => listener,
        () = &mut stop => return,
    };
    let tls = door.map(ServerTls::from);
    let handler = |socket, ticket| serve_connection(socket, ticket, tls.clone(), Arc::clone(&store));
    Server::new("FleetLock", LIMITS).serve(listener.into(), stop, handler).await;
}

async fn serve_connection(
    socket: Socket,
    ticket: Ticket,
    tls: Option<ServerTls>,
    store: Arc<Store>,
) -> io::Result<()> {
    let mut caller = ticket.authenticate(socket, tls.as_ref()).await?;
    // The holder of the lock keeps every machine from its updates.
    if !caller.role.is_root() {
        let text = format!("role {} may not hold the reboot lock; use an operator's identity", caller.role);
        reject(&mut caller.stream, Reason::Forbidden, &text).await;
        return Err(io::Error::other(text));
    }
    serve_http1(caller, &ticket, None, |request| answer(request, &store)).await
}

async fn answer(request: Request<Incoming>, store: &Store) -> Response<Full<Bytes>> {
    let done = serve_one(request, store).await;
    let (status, body) = match done {
        Ok(()) => (200, String::new()),
        Err(refusal) => (refusal.status, refusal.json()),
    };
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() =
        http::StatusCode::from_u16(status).unwrap_or(http::StatusCode::INTERNAL_SERVER_ERROR);
    response.headers_mut().insert(header::CONTENT_TYPE, http::HeaderValue::from_static("application/json"));
    response
}

async fn serve_one(request: Request<Incoming>, store: &Store) -> Result<(), Refusal> {
    let protocol = request.headers().get("fleet-lock-protocol").and_then(|value| value.to_str().ok());
    let operation = operation(request.method().as_str(), request.uri().path(), protocol)?;
    let (user, role) = caller(&request);
    let reading = Limited::new(request.into_body(), MAX_BODY_BYTES).collect();
    let body = match tokio::time::timeout(REQUEST_TIMEOUT, reading).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(error)) => {
            return Err(Refusal::new(400, "bad_request", format!("cannot read the request body: {error}")));
        }
        Err(_) => return Err(Refusal::new(408, "bad_request", "the request body was not received")),
    };
    let client = client(&body)?;
    let failed = |error: Error| Refusal::new(503, operation.failure(), proa_base::cli::chain(&error));
    let lock = store.lock(&client.group).await.map_err(failed)?.semaphore;
    let records = store.records().await.map_err(failed)?;
    let verdict = judge(operation, &client, &lock, records.machines.get(&client.id), now_unix_s())?;
    let takes = match &verdict {
        Verdict::Take(intent) => {
            if !store.claim_for_good(&client.id, intent, &records).await.map_err(failed)? {
                return Err(failed(Error::Contended));
            }
            true
        }
        Verdict::GiveBack => false,
    };
    let changed =
        store.change(&client.group, |lock| apply(operation, lock, &client.id)).await.map_err(failed)?;
    if !takes || changed.is_err() {
        store.commit(Vec::new(), forget(&client.id)).await.map_err(failed)?;
    }
    let (before, after) = changed?;
    if before != after {
        let verb = if takes { "acquired" } else { "released" };
        tracing::info!("FleetLock: {} {verb} the reboot lock", client.id);
        let operation = if takes { "take reboot lock" } else { "release reboot lock" };
        let object = format!("{}/{}", client.group, client.id);
        let object = object.trim_start_matches('/').as_bytes();
        proa_base::audit::Entry { user: &user, role, operation, object }.changed();
    }
    Ok(())
}

/// The caller's name and role for the audit log; its address if it has no identity.
fn caller(request: &Request<Incoming>) -> (String, &'static str) {
    let guest = request.extensions().get::<proa_transport::tls::Guest>();
    let address = request.extensions().get::<std::net::SocketAddr>().map(|peer| peer.ip().to_string());
    let name = guest.and_then(|guest| guest.name.clone()).or(address).unwrap_or_default();
    (name, guest.map_or("anonymous", |guest| guest.role.as_str()))
}
