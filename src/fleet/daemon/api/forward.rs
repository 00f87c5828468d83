//! Forwarding of requests to the machine that runs a unit.

use http::{Response, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use proa_base::ids::MachineId;
use proa_fleet_client::client::{self, Endpoint};
use proa_fleet_model::api::{ApiError, MACHINE_API_PORT};
use proa_fleet_model::{cluster::Cluster, lookup::failed_on, unit_name::UnitName};
use proa_transport::{http::Body, tls::TlsFiles};

use super::{Api, EXIT_STATUS, FORWARD_TIMEOUT, FORWARDED};
use crate::journal_slots;

impl Api {
    /// Forwards a GET request.
    pub(super) async fn forward(
        &self,
        name: &UnitName,
        path: &str,
        is_forwarded: bool,
        viewer: Option<String>,
    ) -> Result<Response<Body>, ApiError> {
        let (machine, endpoint) = self.locate(name, is_forwarded).await?;
        let viewer = viewer.as_deref().map(|viewer| (journal_slots::FOR_VIEWER, viewer));
        let headers: Vec<_> = [(FORWARDED, "1")].into_iter().chain(viewer).collect();
        let answer = client::send(&endpoint, http::Method::GET, path, None, &headers, FORWARD_TIMEOUT).await;
        relay(name, machine, answer)
    }

    /// The other machine that runs the unit, and its API. A request is forwarded only once.
    pub(super) async fn locate(
        &self,
        name: &UnitName,
        is_forwarded: bool,
    ) -> Result<(MachineId, Endpoint), ApiError> {
        let cluster = self.read_units(std::slice::from_ref(name)).await?;
        let failed_on = failed_on(&self.service_of(name).await?, name);
        if !cluster.units().contains_key(name) && failed_on.is_none() {
            return Err(ApiError::no_such_unit());
        }
        let here = self.config.machine_id;
        let machine =
            if is_forwarded { here } else { failed_on.map_or_else(|| holder(&cluster, name), Ok)? };
        if machine == here {
            let state = cluster.states().get(name).and_then(|on| on.get(&here));
            let problem = state.and_then(|state| state.problem.as_ref());
            let why = problem.map(|problem| format!(": {problem}")).unwrap_or_default();
            return Err(ApiError::new(404, format!("unit {name} is not on machine {here}{why}")));
        }
        Ok((machine, self.endpoint_of(&cluster, machine, &format!("unit {name} is on"))?))
    }

    /// The API of another machine. `subject` starts the error.
    pub(super) fn endpoint_of(
        &self,
        cluster: &Cluster,
        machine: MachineId,
        subject: &str,
    ) -> Result<Endpoint, ApiError> {
        let record = cluster.machines().get(&machine).cloned().flatten();
        let machine_api = cluster.machine_ip(machine).filter(|_| self.config.pass.is_some());
        let machine_api = machine_api.map(|ip| std::net::SocketAddr::new(ip, MACHINE_API_PORT).to_string());
        let address = record.and_then(|record| record.api).or(machine_api).ok_or_else(|| {
            let text = format!(
                "{subject} machine {machine}, whose API is not reachable over the \
                 network; set fleet.listen= on that machine"
            );
            ApiError::new(502, text)
        })?;
        let endpoint =
            Endpoint::of_machine(&address).map_err(|error| ApiError::new(502, error.to_string()))?;
        Ok(endpoint.opened_by(self.config.pass.clone().map(TlsFiles::from)))
    }
}

/// Turns the other machine's response into this one's.
pub(super) fn relay(
    name: &UnitName,
    machine: MachineId,
    answer: Result<Response<Incoming>, client::Error>,
) -> Result<Response<Body>, ApiError> {
    let answer = answer
        .map_err(|error| ApiError::new(502, format!("unit {name} is on machine {machine}: {error}")))?;
    Ok(pass_through(answer))
}

/// Another daemon's response as this one's.
pub(super) fn pass_through(answer: Response<Incoming>) -> Response<Body> {
    let (parts, body) = answer.into_parts();
    let body = body.map_err(std::io::Error::other).boxed_unsync();
    let mut response = Response::new(body);
    *response.status_mut() = parts.status;
    for name in [header::CONTENT_TYPE.as_str(), EXIT_STATUS] {
        if let Some(value) = parts.headers.get(name) {
            let name = http::HeaderName::from_bytes(name.as_bytes()).expect("a header name");
            response.headers_mut().insert(name, value.clone());
        }
    }
    response
}

/// The machine to ask about a unit: one that is alive.
fn holder(cluster: &Cluster, name: &UnitName) -> Result<MachineId, ApiError> {
    let mut machines = cluster.machines_of(name).filter(|machine| cluster.machines().contains_key(machine));
    machines.next().ok_or_else(|| match cluster.machines_of(name).next() {
        Some(machine) => {
            ApiError::new(404, format!("unit {name} is on machine {}, which is down", machine.short()))
        }
        None => ApiError::new(404, format!("unit {name} is not scheduled on any machine")),
    })
}
