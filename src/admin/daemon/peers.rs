//! Requests that this machine sends straight to another one, without the store.

use http::{Request, Response};
use hyper::body::Incoming;
use proa_admin_client::{About, Result, wire};
use proa_admin_model::{SOCKET, inventory::Machine, route::Route};
use serde::{Serialize, de::DeserializeOwned};

use crate::{daemon::Daemon, system::machine_id};

/// Sends a request with a JSON body, and returns a successful response as soon as its head arrives.
pub async fn send(
    daemon: &Daemon,
    machine: &Machine,
    route: Route,
    rest: &str,
    body: &impl Serialize,
) -> Result<Response<Incoming>> {
    let route = route.definition();
    let body = if route.method == "GET" { Vec::new() } else { serde_json::to_vec(body)? };
    let request = Request::builder()
        .method(route.method)
        .uri(format!("{}{rest}", route.path))
        .body(wire::full(body))?;
    let address = if machine.id == machine_id() { SOCKET.to_owned() } else { machine.endpoint() };
    let response = wire::send(&address, daemon.tls.as_ref(), request).await.about(&machine.name)?;
    wire::accept(response).await.about(&machine.name)
}

/// Like [`send`], for a JSON response.
pub async fn call<T: DeserializeOwned>(
    daemon: &Daemon,
    machine: &Machine,
    route: Route,
    rest: &str,
    body: &impl Serialize,
) -> Result<T> {
    let response = send(daemon, machine, route, rest, body).await?;
    serde_json::from_slice(&wire::read(response.into_body()).await?).about(&machine.name)
}
