//! Requests about one machine's replicas, and those that the machine API serves.

use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use proa_base::ids::MachineId;
use proa_etcd_client::txn;
use proa_fleet_client::client::{self, Endpoint};
use proa_fleet_model::api::{ApiError, INVENTORY_PREFIX, MACHINE_API_SOCKET};
use proa_fleet_model::journal::{ALLOW_STALE, Absent, Query};
use proa_fleet_model::registry::{Key, PREFIX};
use proa_fleet_model::service::name::Name;
use proa_fleet_registry::store::Place;
use proa_transport::delegation::{self, Principal};
use proa_transport::http::{Body, json};

use super::access::Filter;
use super::{Api, FORWARD_TIMEOUT, FORWARDED, broken, forward::pass_through, no_store, text};
use crate::journal_slots::{self, Pool};
use crate::{journal, service_log};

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
        let stale = request.headers().contains_key(ALLOW_STALE.0).then_some(ALLOW_STALE);
        let headers: Vec<_> = [(FORWARDED, "1")].into_iter().chain(viewer).chain(user).chain(stale).collect();
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
        let response = client::send(&endpoint, Method::GET, path, None, &headers, FORWARD_TIMEOUT).await;
        response.map(pass_through).map_err(|error| ApiError::new(502, error.to_string()))
    }

    pub(super) async fn log_of(
        &self,
        mut query: Query,
        request: &Request<Incoming>,
    ) -> Result<Response<Body>, ApiError> {
        let slot = self.child(request, Pool::Once)?;
        let (current, claimed) = (format!("{PREFIX}services/"), format!("{PREFIX}names/service/"));
        let known =
            tokio::try_join!(self.store.keys(&current), self.store.keys(&claimed)).map_err(no_store)?;
        // Any other name would let a viewer read the instances of a system unit, such as sshd.
        query.services.retain(|name| {
            known.0.contains(&format!("{current}{name}")) || known.1.contains(&format!("{claimed}{name}"))
        });
        Ok(text(service_log::read(query, self.config.units_directory.clone(), slot)))
    }

    pub(super) async fn absent(&self, filter: &Filter) -> Result<Response<Body>, ApiError> {
        let cluster = self.read(&["services", "names/service", "machines"].map(Place::all)).await?.cluster;
        let claims = cluster.catalog().names.iter().map(|((_, name), it)| (name.clone(), it.stack.clone()));
        let services = claims.filter(|(name, stack)| {
            !cluster.catalog().services.contains_key(name) && filter.shows_project(stack)
        });
        let mut request = txn::under(INVENTORY_PREFIX);
        (request.keys_only, request.serializable) = (true, true);
        let keys = self.store.client().range(request).await.map_err(no_store)?.kvs;
        let all = keys
            .iter()
            .filter_map(|it| std::str::from_utf8(&it.key).ok()?.strip_prefix(INVENTORY_PREFIX)?.parse().ok());
        let machines = all.filter(|it: &MachineId| cluster.is_down(*it)).map(|it| it.to_string());
        Ok(json(StatusCode::OK, &Absent { services: services.collect(), machines: machines.collect() }))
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
