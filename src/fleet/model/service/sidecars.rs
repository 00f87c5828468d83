//! The rules for a sidecar: a service that runs in the network namespace of another one, its owner.

use proa_base::ids::MachineId;

use super::catalog::Catalog;
use super::name::Name;
use super::spec::{Spec, Workload};
use crate::api::ApiError;
use crate::cluster::Cluster;

/// The start of the container option that names the owner.
pub const OPTION: &str = "--network=service:";

/// The owner, if this is a sidecar.
fn owner(spec: &Spec) -> Option<Name> {
    let Workload::Container(container) = &spec.workload else { return None };
    container.options.iter().find_map(|option| option.strip_prefix(OPTION)?.parse().ok())
}

/// The sidecars of a service, except jobs and those that are being removed.
pub(super) fn of<'a>(catalog: &'a Catalog, name: &'a Name) -> impl Iterator<Item = (&'a Name, &'a Spec)> {
    let kept = catalog.services.iter().filter(|(_, it)| !it.removing);
    let specs = kept.filter_map(|(other, _)| Some((other, &catalog.target(other)?.spec)));
    specs.filter(move |(_, spec)| !spec.job && owner(spec).as_ref() == Some(name))
}

/// Whether this is a sidecar whose owner on `machine` stays there during a drain.
pub(super) fn is_held(cluster: &Cluster, spec: &Spec, machine: MachineId) -> bool {
    let catalog = cluster.catalog();
    owner(spec).is_some_and(|owner| {
        let here = catalog.replicas_of(&owner).filter(|(_, it)| it.machine == machine);
        here.filter_map(|(_, it)| catalog.version(&owner, it.version)).any(|it| it.spec.is_bound())
    })
}

/// The sidecars that get the same `count` when a service is scaled: those that have one replica for each of its own,
/// or would have more.
///
/// # Errors
/// 400 if the service is a sidecar itself, and would have more replicas than its owner.
pub(super) fn followers<'a>(
    catalog: &'a Catalog,
    name: &'a Name,
    count: u32,
) -> Result<Vec<(&'a Name, &'a Spec)>, ApiError> {
    let count_of = |name: &Name| catalog.services.get(name).map_or(0, |it| it.replicas);
    if let Some(owner) = catalog.target(name).and_then(|it| owner(&it.spec))
        && catalog.target(&owner).is_none_or(|it| !it.spec.global)
        && count > count_of(&owner)
    {
        let reason = format!(
            "service {name} cannot have more replicas than {owner}, whose network it shares; scale that instead"
        );
        return Err(ApiError::new(400, reason));
    }
    let follows = |other: &Name| count_of(other) == count_of(name) || count_of(other) > count;
    Ok(of(catalog, name).filter(|(other, spec)| !spec.global && follows(other)).collect())
}

/// The effects on other services if only this one is removed.
pub(super) fn removal_warnings(catalog: &Catalog, name: &Name) -> Vec<String> {
    let waiting = of(catalog, name)
        .map(|(other, _)| format!("{other} shares the network of {name}, and cannot run without it"));
    let owner = catalog.target(name).and_then(|it| owner(&it.spec));
    let routed = owner.filter(|it| catalog.services.get(it).is_some_and(|it| !it.network.routes.is_empty()));
    let routes = routed
        .map(|owner| format!("any routes of {name} stay with {owner} until you deploy a file without them"));
    waiting.chain(routes).collect()
}
