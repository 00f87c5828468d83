//! The routes of services, volumes and secrets.

use std::{fmt::Display, str::FromStr};

use http::Method;
use proa_base::{ids::MachineId, projects::Pattern};
use proa_fleet_model::{
    api::ApiError,
    service::{commands::Volumes, name::Name, route::Location},
};

use super::{Query, bad, get};

/// The first path segments of these routes.
pub const COLLECTIONS: [&str; 7] =
    ["services", "stacks", "volumes", "volume-operations", "secrets", "certificates", "grants"];

/// A request about services, volumes or secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceRoute {
    /// `GET /services[?name=STACK-OR-SERVICE]`.
    List(Option<Name>),
    /// `PUT /stacks/NAME`.
    Up(Name),
    /// `DELETE /stacks/NAME[?volumes=true]`.
    Down(Name, Volumes),
    /// `POST /services/NAME/scale?replicas=N`.
    Scale(Name, u32),
    /// `POST /services/NAME/rollback[?to=VERSION]`.
    Rollback(Name, Option<u32>),
    /// `GET /stacks/NAME/releases`.
    Releases(Name),
    /// `POST /stacks/NAME/rollback[?to=RELEASE]`.
    RollbackStack(Name, Option<u32>),
    /// `POST /services/NAME/stop`.
    Stop(Name),
    /// `POST /services/NAME/start`.
    Start(Name),
    /// `POST /services/NAME/restart`.
    Restart(Name),
    /// `POST /services/REPLICA/replace`.
    Replace(Name),
    /// `GET /volumes`.
    Volumes,
    /// `POST /volumes/NAME/unpin[?to=MACHINE]`.
    Unpin(String, Option<MachineId>),
    /// `GET /stacks/NAME/volumes`: those that a removal would delete.
    Deletable(Name),
    /// `DELETE /volumes/NAME?machine=MACHINE`.
    RemoveVolume(String, MachineId),
    /// `GET /volume-operations`.
    Operations,
    /// `POST /volume-operations`.
    StartOperation,
    /// `DELETE /volume-operations/ID`.
    CancelOperation(u64),
    /// `GET /secrets`. No route returns a value.
    Secrets,
    /// `PUT /secrets/NAME`, with the value as a JSON string in base64.
    SetSecret(Name),
    /// `DELETE /secrets/NAME`.
    RemoveSecret(Name),
    /// `POST /certificates/HOST/retry`.
    RetryCertificate(String),
    /// `GET /grants`.
    Grants,
    /// `PATCH /grants/PATTERN`.
    ChangeGrant(Pattern),
}

pub(super) fn route(method: &Method, parts: &[&str], query: &Query) -> Result<ServiceRoute, ApiError> {
    let named = |name: &str| name.parse::<Name>().map_err(|error| bad(error.to_string()));
    Ok(match (method.as_str(), parts) {
        ("GET", ["services"]) => ServiceRoute::List(parameter(query, "name")?),
        ("PUT", ["stacks", name]) => ServiceRoute::Up(named(name)?),
        ("DELETE", ["stacks", name]) => {
            let deletes = parameter(query, "volumes")?.unwrap_or(false);
            ServiceRoute::Down(named(name)?, if deletes { Volumes::Delete } else { Volumes::Keep })
        }
        ("POST", ["services", name, "scale"]) => {
            let replicas =
                parameter(query, "replicas")?.ok_or_else(|| bad("the parameter replicas is required"))?;
            ServiceRoute::Scale(named(name)?, replicas)
        }
        ("POST", ["services", name, "rollback"]) => {
            ServiceRoute::Rollback(named(name)?, parameter(query, "to")?)
        }
        ("GET", ["stacks", name, "releases"]) => ServiceRoute::Releases(named(name)?),
        ("POST", ["stacks", name, "rollback"]) => {
            ServiceRoute::RollbackStack(named(name)?, parameter(query, "to")?)
        }
        ("POST", ["services", name, "stop"]) => ServiceRoute::Stop(named(name)?),
        ("POST", ["services", name, "start"]) => ServiceRoute::Start(named(name)?),
        ("POST", ["services", name, "restart"]) => ServiceRoute::Restart(named(name)?),
        ("POST", ["services", name, "replace"]) => ServiceRoute::Replace(named(name)?),
        ("GET", ["grants"]) => ServiceRoute::Grants,
        ("PATCH", ["grants", pattern]) => ServiceRoute::ChangeGrant(pattern.parse().map_err(bad)?),
        ("GET", ["volumes"]) => ServiceRoute::Volumes,
        ("POST", ["volumes", name, "unpin"]) => {
            ServiceRoute::Unpin((*name).to_owned(), parameter(query, "to")?)
        }
        ("GET", ["stacks", name, "volumes"]) => ServiceRoute::Deletable(named(name)?),
        ("DELETE", ["volumes", name]) => {
            let machine =
                parameter(query, "machine")?.ok_or_else(|| bad("the parameter machine is required"))?;
            ServiceRoute::RemoveVolume((*name).to_owned(), machine)
        }
        ("GET", ["volume-operations"]) => ServiceRoute::Operations,
        ("POST", ["volume-operations"]) => ServiceRoute::StartOperation,
        ("DELETE", ["volume-operations", id]) => {
            ServiceRoute::CancelOperation(id.parse().map_err(|_| bad("expected the number of an operation"))?)
        }
        ("GET", ["secrets"]) => ServiceRoute::Secrets,
        ("PUT", ["secrets", name]) => ServiceRoute::SetSecret(named(name)?),
        ("DELETE", ["secrets", name]) => ServiceRoute::RemoveSecret(named(name)?),
        ("POST", ["certificates", host, "retry"]) => {
            let location = Location::new(host, "/").map_err(bad)?;
            ServiceRoute::RetryCertificate(location.host().unwrap_or(host).to_owned())
        }
        _ => return Err(ApiError::new(404, format!("no such route: {method} /{}", parts.join("/")))),
    })
}

/// The only parameter of a route.
fn parameter<T: FromStr<Err: Display>>(query: &Query, name: &str) -> Result<Option<T>, ApiError> {
    if let Some((other, _)) = query.iter().find(|(key, _)| key != name) {
        return Err(bad(format!("unknown parameter {other:?}; expected {name}")));
    }
    get(query, name)
        .map(|text| text.parse().map_err(|error| bad(format!("{name} {text:?}: {error}"))))
        .transpose()
}
