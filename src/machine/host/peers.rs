//! Requests that this machine sends straight to a machine's API, without the store.

use http::{Request, Response};
use hyper::body::Incoming;
use proa_machine_api::route::{Json, Payload, Route};
use proa_machine_api::{About, Result, SOCKET, context::Context, inventory::Machine, routes};
use proa_machine_client::Cluster;
use proa_machine_client::wire::{self, Body};
use proa_transport::delegation::{self, Principal};
use serde::de::DeserializeOwned;

use crate::{Host, system::machine_id};

/// Sends a request, and returns a successful response as soon as its head arrives.
pub async fn send<I: Payload, O>(
    host: &Host,
    machine: &Machine,
    Route(route, _): Route<I, O>,
    rest: &str,
    body: &I::Value,
) -> Result<Response<Incoming>> {
    let body = if route.method == "GET" { Vec::new() } else { serde_json::to_vec(body)? };
    let request = Request::builder()
        .method(route.method)
        .uri(format!("{}{rest}", route.path))
        .body(wire::full(body))?;
    let address = if machine.id == machine_id() { SOCKET.to_owned() } else { machine.endpoint() };
    let response = wire::send(&address, host.tls.as_ref(), request).await.about(&machine.name)?;
    wire::accept(response).await.about(&machine.name)
}

/// Like [`send`], for a JSON response.
pub async fn call<I: Payload, T: DeserializeOwned>(
    host: &Host,
    machine: &Machine,
    route: Route<I, Json<T>>,
    rest: &str,
    body: &I::Value,
) -> Result<T> {
    let response = send(host, machine, route, rest, body).await?;
    serde_json::from_slice(&wire::read(response.into_body()).await?).about(&machine.name)
}

/// The list of machines, which proad reads from the store again. It always includes this machine.
pub async fn machines(host: &Host) -> Result<Vec<Machine>> {
    let own = Machine { id: machine_id(), name: "proad".into(), ..Machine::default() };
    call(host, &own, routes::MACHINES, "", &()).await
}

/// Forwards a user's request to an address or a socket, with that user's name and role.
pub async fn forward(
    host: &Host,
    address: &str,
    user: &Principal,
    mut request: Request<Body>,
) -> Result<Response<Body>> {
    request.headers_mut().insert(delegation::HEADER, user.header());
    Ok(wire::send(address, host.tls.as_ref(), request).await?.map(wire::relay))
}

/// A client of the whole cluster, through proad.
pub async fn connect_locally() -> Result<Cluster> {
    Cluster::connect(Context { endpoints: vec![SOCKET.into()], ..Context::default() }).await
}
