//! The transactions of `scale`, `down`, `unpin` and `secret`.

use super::catalog::Catalog;
use super::name::Name;
use super::records::{CatalogKey, Phase, SecretRecord, ServiceRecord, Version, VolumeRecord};
use super::submit::{Change, Report, check_count, merge};
use super::volumes::{self, operations};
pub use super::volumes::{decisions::unpin, replicas::replace};
use super::{release, sidecars, status};
use crate::api::ApiError;
use crate::cluster::Cluster;
use crate::registry::Key;
use crate::txn::{Op, Txn, delete, json, put, unchanged};
use crate::unit_name::UnitName;

/// The transactions of a command, in order, and its response.
pub type Outcome = Result<(Vec<Txn>, Report), ApiError>;

/// Writes a service's record, and deploys `version` if there is one.
pub(super) fn write_service(
    catalog: &Catalog,
    name: &Name,
    mut record: ServiceRecord,
    version: Option<&Version>,
) -> Txn {
    let key = Key::from(CatalogKey::Service(name.clone()));
    let guards = vec![unchanged(&key, catalog.services.get(name).map(|old| old.revision))];
    let mut ops = Vec::new();
    if let Some(version) = version {
        let number = record.deploy(version);
        ops.push(put(&CatalogKey::Version(name.clone(), number).into(), json(version), None));
    }
    ops.push(put(&key, json(&record), None));
    Txn { guards, ops }
}

pub(super) fn existing<'a>(
    catalog: &'a Catalog,
    name: &Name,
) -> Result<(ServiceRecord, &'a Version), ApiError> {
    let record = catalog.services.get(name).filter(|it| !it.removing).map(|it| it.record.clone());
    let unknown = || ApiError::new(404, format!("service {name} does not exist; see fleetctl list-services"));
    record.zip(catalog.target(name)).ok_or_else(unknown)
}

/// Refuses to change the unit of a replica, unless it is in an `allowed` phase, or one whose data is being copied.
///
/// # Errors
/// 409 with the commands to use instead.
pub fn check_unmanaged(catalog: &Catalog, unit: &UnitName, allowed: &[Phase]) -> Result<(), ApiError> {
    let pin = volumes::pin_id(unit);
    let mut active = catalog.operations.values().filter(|it| it.is_active());
    if let Some(operation) = active.find(|it| it.units.contains(unit.as_str()) || it.pins.contains(&pin)) {
        return Err(ApiError::new(409, operations::in_progress(operation)));
    }
    let Some((service, _)) = catalog.replica(unit).filter(|(_, it)| !allowed.contains(&it.phase)) else {
        return Ok(());
    };
    Err(ApiError::new(
        409,
        format!(
            "it is a replica of the service {service}; use fleetctl up, scale or down, or destroy the unit to have it replaced"
        ),
    ))
}

/// Sets the replica count of a service and of its sidecars.
///
/// # Errors
/// 404 for an unknown service, 400 for a count that it cannot have.
pub fn scale(catalog: &Catalog, name: &Name, replicas: u32) -> Outcome {
    let (_, target) = existing(catalog, name)?;
    if target.spec.global {
        return Err(ApiError::new(
            400,
            format!("service {name} is global: it has one replica on every machine"),
        ));
    }
    let (mut txn, mut report) = (Txn::default(), Report::default());
    for (name, spec) in
        [(name, &target.spec)].into_iter().chain(sidecars::followers(catalog, name, replicas)?)
    {
        check_count(name, spec, replicas)?;
        let mut record = catalog.services[name].record.clone();
        report.changes.push(Change::new(
            name,
            format!("scale from {} to {replicas}", record.replicas),
            &[record.target],
        ));
        if !record.is_deploying() {
            record.failure = None;
        }
        txn.append(write_service(
            catalog,
            name,
            ServiceRecord { replicas, waiting: None, stopped: None, ..record },
            None,
        ));
    }
    Ok((vec![txn], report))
}

/// The fate of a stack's volumes in [`down`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Volumes {
    /// The data and its location are kept for the next `up`.
    Keep,
    /// The data of the stack's own volumes is deleted.
    Delete,
}

/// Removes the stack of this name, or else the service.
///
/// # Errors
/// 404 if there is neither.
pub fn down(catalog: &Catalog, name: &Name, fate: Volumes) -> Outcome {
    plan_down(catalog, name, fate).map(|(txns, report, _)| (merge(catalog, txns), report))
}

/// The IDs of the volumes that [`down`] would delete.
///
/// # Errors
/// Those of [`down`].
pub fn deletable(catalog: &Catalog, name: &Name) -> Result<Vec<String>, ApiError> {
    plan_down(catalog, name, Volumes::Delete).map(|(.., deleted)| deleted)
}

fn plan_down(
    catalog: &Catalog,
    name: &Name,
    fate: Volumes,
) -> Result<(Vec<Txn>, Report, Vec<String>), ApiError> {
    let is_stack =
        catalog.services.values().any(|it| it.stack == *name) || !catalog.services.contains_key(name);
    let is_removed =
        |service: &Name| *name == *if is_stack { &catalog.services[service].stack } else { service };
    let stack = if is_stack { name } else { &catalog.services[name].stack };
    let services = catalog.services.iter().filter(|(_, it)| it.stack == *stack);
    let specs: Vec<_> = services.filter_map(|(service, _)| Some(&catalog.target(service)?.spec)).collect();
    // A rollback to a version from before `external: true` does not take a volume back.
    let is_owned = |it: &VolumeRecord| it.owned && volumes::is_owned(it, &specs);
    // Its files would stay, and without its pin the service would start away from them.
    let has_device = |it: &VolumeRecord| {
        let copy = catalog.disks.get(&it.machine).and_then(|disk| disk.copies.get(&it.source));
        copy.is_some_and(|it| it.device().is_some() && it.is_candidate())
    };
    let (mut txns, mut report) = (volumes::update_ownership(catalog, stack, is_owned), Report::default());
    for (service, record) in catalog.services.iter().filter(|(service, _)| is_removed(service)) {
        let removing = ServiceRecord { removing: true, keeps_versions: false, ..record.record.clone() };
        txns.extend((removing != record.record).then(|| write_service(catalog, service, removing, None)));
        report.changes.push(Change::new(service, "remove", &[]));
    }
    if is_stack {
        txns.extend(Some(release::remove_all(catalog, stack)).filter(|it| !it.ops.is_empty()));
    } else {
        report.warnings.extend(sidecars::removal_warnings(catalog, name));
    }
    // A stateful service that was scaled down is no user of the other slots' data.
    let is_kept = |id: &str| catalog.target(name).is_some_and(|it| volumes::uses(stack, &it.spec, id));
    let own = catalog.volumes.iter().filter(|(id, volume)| {
        volume.stack.as_ref() == Some(stack)
            && (is_stack || is_kept(id) || volumes::users(catalog, id).any(is_removed))
    });
    let own: Vec<_> = own.collect();
    if report.changes.is_empty() && own.is_empty() {
        return Err(ApiError::new(
            404,
            format!("no stack or service is named {name}; see fleetctl list-services"),
        ));
    }
    // The location of a host directory or an external volume is kept with its data.
    let mut deleted = Vec::new();
    for (id, volume) in own
        .into_iter()
        .filter(|(_, it)| fate == Volumes::Delete && is_owned(it) && !it.deleting && !has_device(it))
    {
        operations::check_idle(catalog, [&volume.source])?;
        match volumes::users(catalog, id).find(|user| !is_removed(user)) {
            Some(user) => report.warnings.push(format!("the volume {id} is kept, because {user} uses it")),
            None => {
                txns.push(volumes::write(
                    catalog,
                    id,
                    Some(&VolumeRecord { deleting: true, ..volume.record.clone() }),
                ));
                deleted.push(id.clone());
            }
        }
    }
    Ok((txns, report, deleted))
}

/// Gives a secret a new value. The planner then rolls its users.
pub fn set_secret(cluster: &Cluster, name: &Name, record: &SecretRecord, envelope: Op) -> (Vec<Txn>, Report) {
    let catalog = cluster.catalog();
    let ops = vec![envelope, put(&CatalogKey::Secret(name.clone()).into(), json(record), None)];
    let users = catalog
        .services
        .keys()
        .filter(|it| catalog.target(it).is_some_and(|it| it.secrets.contains_key(name)));
    let changes = users
        .map(|user| {
            Change::new(user, format!("update (secrets: {name})"), &[catalog.services[user].last_version + 1])
        })
        .collect();
    (vec![Txn { guards: Vec::new(), ops }], Report { changes, ..Report::default() })
}

/// Removes a secret.
///
/// # Errors
/// 404 if it does not exist, 409 if it is in use.
pub fn remove_secret(cluster: &Cluster, name: &Name) -> Outcome {
    let secret = status::secrets(cluster).into_iter().find(|secret| secret.name == *name);
    let secret = secret.ok_or_else(|| ApiError::new(404, format!("the secret {name} does not exist")))?;
    if !secret.users.is_empty() {
        return Err(ApiError::new(409, format!("the secret {name} is used by {}", secret.users.join(", "))));
    }
    let guards = vec![unchanged(&CatalogKey::Submissions.into(), cluster.catalog().submissions)];
    Ok((vec![Txn { guards, ops: vec![delete(&CatalogKey::Secret(name.clone()).into())] }], Report::default()))
}
