//! Requests about one machine's replicas, and those that the machine API serves.

use http::{Method, Request, Response};
use hyper::body::Incoming;
use proa_base::ids::MachineId;
use proa_fleet_client::client::{self, Endpoint};
use proa_fleet_model::api::{ApiError, MACHINE_API_SOCKET};
use proa_fleet_model::registry::{Key, PREFIX};
use proa_fleet_model::service::name::Name;
use proa_fleet_registry::store::Place;
use proa_transport::delegation::{self, Principal};
use proa_transport::http::Body;

use super::{Api, FORWARD_TIMEOUT, FORWARDED, broken, forward::pass_through, no_store, text};
use crate::journal;
use crate::journal_slots::{self, Pool};

impl Api {
    pub(super) async fn forward_to_machine(
        &self,
        machine: MachineId,
        request: Request<()>,
    ) -> Result<Response<Body>, ApiError> {
        let cluster = self.read(&[Place::Key(Key::Machine(machine))]).await?.cluster;
        if request.headers().contains_key(FORWARDED) || !cluster.machines().contains_key(&machine) {
            return Err(ApiError::new(404, format!("machine {machine} is down")));
        }
        let (endpoint, viewer) =
            (self.endpoint_of(&cluster, machine, "cannot query")?, journal_slots::viewer(&request));
        let viewer = viewer.as_deref().map(|viewer| (journal_slots::FOR_VIEWER, viewer));
        // That machine filters its response for the user's projects.
        let user = Principal::of(&request).filter(|it| it.projects.is_some()).map(|it| it.header());
        let user = user.as_ref().map(|it| (delegation::HEADER, it.to_str().expect("it is printable ASCII")));
        let headers: Vec<_> = [(FORWARDED, "1")].into_iter().chain(viewer).chain(user).collect();
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
        let response = client::send(&endpoint, Method::GET, path, None, &headers, FORWARD_TIMEOUT).await;
        response.map(pass_through).map_err(|error| ApiError::new(502, error.to_string()))
    }

    pub(super) async fn journal_of(
        &self,
        services: &[Name],
        wanted: journal::Request,
        request: &Request<Incoming>,
    ) -> Result<Response<Body>, ApiError> {
        let slot = self.child(request, if wanted.follow { Pool::Follow } else { Pool::Once })?;
        // Any other name would let a viewer read the instances of a system unit, such as sshd.
        let known = self.store.keys(&format!("{PREFIX}services/")).await.map_err(no_store)?;
        let mut services = services.to_vec();
        // A one-off job may have been removed since the client listed it.
        services.retain(|name| known.contains(&format!("{PREFIX}services/{name}")));
        if services.is_empty() {
            return Err(ApiError::new(410, "none of these services exists"));
        }
        let wanted = journal::Request { is_for_viewer: journal_slots::viewer(request).is_some(), ..wanted };
        Ok(text(journal::of_services(&services, self.scope(), wanted, slot).map_err(broken)?))
    }
}

/// Sends a request to this machine's proad, which authorizes it for the same user.
pub(super) async fn relay_to_proad(request: Request<Incoming>) -> Result<Response<Body>, ApiError> {
    let user = Principal::of(&request).ok_or_else(|| ApiError::new(403, "permission denied"))?.header();
    let headers = [(delegation::HEADER, user.to_str().expect("it is printable ASCII"))];
    let ((parts, body), proad) = (request.into_parts(), Endpoint::socket(MACHINE_API_SOCKET));
    let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
    let response = client::stream(&proad, parts.method, path, body, &headers, FORWARD_TIMEOUT).await;
    let unavailable =
        |_| ApiError::new(502, "images need the machine API, and proad does not respond on this machine");
    response.map(pass_through).map_err(unavailable)
}
