//! FleetLock over HTTP: machines of Fedora CoreOS use our lock.

use std::{convert::Infallible, io, sync::Arc, time::Duration};

use http::{Request, Response, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{
    body::{Bytes, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use proa_net::{
    Socket, host,
    tls::{Door, Stream},
};
use proa_update_model::reboot::fleetlock::{
    MAX_BODY_BYTES, Refusal, Verdict, apply, client, judge, operation,
};
use tokio::{net::TcpListener, sync::Semaphore};

use super::{Error, Store, round::now_unix_s, store::forget};

/// Open connections: a machine asks once in five minutes and closes.
const MAX_CONNECTIONS: usize = 64;
/// A client that has not sent its whole request by then is let go of.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Between two tries to open the port: the address may be one that the machine gets later.
const BIND_PAUSE: Duration = Duration::from_secs(5);
/// After a failed accept (no file descriptors left), so that the loop does not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Opens the port as soon as that can be done: this machine's own lock does not wait for it.
async fn listen(address: &str) -> TcpListener {
    let mut told = false;
    loop {
        match host::listen(address).await {
            Ok(listener) => {
                tracing::info!("serves FleetLock on {address}");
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

/// Answers requests at `address` until the task is dropped: to everybody, unless the cluster's
/// key has made a `door`.
pub async fn serve(address: String, door: Option<Door>, store: Arc<Store>) {
    let listener = listen(&address).await;
    let places = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let place = Arc::clone(&places).acquire_owned().await.expect("the semaphore is never closed");
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let (store, door) = (Arc::clone(&store), door.clone());
        tokio::spawn(async move {
            let let_in = let_in(stream.into(), door.as_ref());
            let stream = match tokio::time::timeout(REQUEST_TIMEOUT, let_in).await {
                Ok(Ok(stream)) => stream,
                Ok(Err(error)) => return tracing::debug!("FleetLock refused a connection: {error}"),
                Err(_) => return tracing::debug!("a client of FleetLock has not shaken hands in time"),
            };
            let service = service_fn(|request| answer(request, &store));
            let served = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(REQUEST_TIMEOUT)
                .serve_connection(TokioIo::new(stream), service);
            if let Err(error) = served.await {
                tracing::debug!("FleetLock connection ended: {error}");
            }
            drop(place);
        });
    }
}

/// Who holds the lock keeps every machine from its updates.
async fn let_in(stream: Socket, door: Option<&Door>) -> io::Result<Stream<Socket>> {
    let Some(door) = door else { return Ok(Stream::Plain(stream)) };
    let (stream, guest) = door.accept(stream).await?;
    match guest.role.is_root() {
        true => Ok(stream),
        false => Err(io::Error::other(format!("role {} may not hold the lock", guest.role))),
    }
}

async fn answer(request: Request<Incoming>, store: &Store) -> Result<Response<Full<Bytes>>, Infallible> {
    let done = serve_one(request, store).await;
    let (status, body) = match done {
        Ok(()) => (200, String::new()),
        Err(refusal) => (refusal.status, refusal.json()),
    };
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() =
        http::StatusCode::from_u16(status).unwrap_or(http::StatusCode::INTERNAL_SERVER_ERROR);
    response.headers_mut().insert(header::CONTENT_TYPE, http::HeaderValue::from_static("application/json"));
    Ok(response)
}

async fn serve_one(request: Request<Incoming>, store: &Store) -> Result<(), Refusal> {
    let protocol = request.headers().get("fleet-lock-protocol").and_then(|value| value.to_str().ok());
    let operation = operation(request.method().as_str(), request.uri().path(), protocol)?;
    let reading = Limited::new(request.into_body(), MAX_BODY_BYTES).collect();
    let body = match tokio::time::timeout(REQUEST_TIMEOUT, reading).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(error)) => {
            return Err(Refusal::new(400, "bad_request", format!("the body cannot be read: {error}")));
        }
        Err(_) => return Err(Refusal::new(408, "bad_request", "the body did not arrive")),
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
        let verb = if takes { "took" } else { "gave back" };
        tracing::info!("FleetLock: {} {verb} the reboot lock", client.id);
    }
    Ok(())
}
