//! The volumes and the volume operations of some projects.

use std::collections::BTreeSet;

use proa_base::ids::MachineId;
use proa_base::projects::Projects;
use proa_volume_model::inventory::Volume;
use proa_volume_model::operation::Operation;
use proa_volume_model::source;

use super::names::{self, Claim, Kind, Owner};
use super::{check_project, denied, privileges, shows_service};
use crate::api::ApiError;
use crate::cluster::Cluster;
use crate::service::catalog::{Catalog, Stored};
use crate::service::name::Name;
use crate::service::volumes::{inventory, request::Request};
use crate::txn::Txn;

fn shows(catalog: &Catalog, source: &str, projects: &Projects) -> bool {
    matches!(names::of_volume(catalog, source), Owner::Project(it) if projects.contains(it))
}

/// The projects' part of [`inventory::list`].
pub fn visible_volumes(cluster: &Cluster, projects: &Projects) -> Vec<Volume> {
    let (catalog, mut all) = (cluster.catalog(), inventory::list(cluster));
    all.retain(|it| {
        it.stack.as_ref().map_or_else(|| shows(catalog, &it.source, projects), |it| projects.contains(it))
    });
    all.iter_mut().for_each(|it| it.users.retain(|it| shows_service(catalog, it, projects)));
    all
}

/// Whether all data of an operation belongs to the projects.
pub fn shows_operation(catalog: &Catalog, operation: &Operation, projects: &Projects) -> bool {
    operation.items.iter().all(|it| shows(catalog, &it.source, projects))
}

/// Checks that a deployer may read or replace the data of a volume or directory. Returns its project.
///
/// # Errors
/// 403 if it is another project's, or lies in a directory in which a container could replace it with a link.
pub fn check_source(catalog: &Catalog, name: &str, projects: &Projects) -> Result<Name, ApiError> {
    let project = names::project_of_volume(catalog, name, projects).and_then(|it| it.parse().ok());
    let project: Name =
        project.ok_or_else(|| denied(&format!("the volume {}", privileges::excerpt(name)), projects))?;
    check_project(catalog, &project, projects)?;
    let mounted = names::current(catalog, &project).flat_map(|it| it.1.all_sources());
    let known = catalog.volumes.values().map(|it| it.source.clone()).chain(mounted);
    let outer = { known }.find(|it| it != name && source::contains(it, name));
    match outer {
        Some(outer) => Err(ApiError::new(
            403,
            format!("permission denied: {name} is a part of {outer}; name that instead"),
        )),
        None => Ok(project),
    }
}

/// Replaces what a deployer has said about the data of an operation. Returns the claims on new names.
///
/// # Errors
/// Those of [`check_source`].
pub fn confine_operation(
    catalog: &Catalog,
    request: &mut Request,
    projects: &Projects,
) -> Result<Vec<Txn>, ApiError> {
    let mut txns = Vec::new();
    for item in &mut request.items {
        let stack = check_source(catalog, &item.source, projects)?;
        (item.identity.options, item.identity.stacks) = (None, [stack.to_string()].into());
        let name = item.source.parse().ok().filter(|_| !request.dry_run).map(|it| (Kind::Volume, it));
        txns.extend(names::record(catalog, &Claim { stack, is_confined: true }, BTreeSet::from_iter(name)));
    }
    Ok(txns)
}

/// The projects of an operation that a command writes.
pub(super) fn check_operation(
    cluster: &Cluster,
    operation: Option<&Stored<Operation>>,
    projects: &Projects,
) -> Result<Vec<Option<Name>>, ApiError> {
    let Some(operation) = operation.filter(|it| it.units.is_empty() && it.pins.is_empty()) else {
        return Ok(vec![None]);
    };
    let owner = |item: &proa_volume_model::operation::Item| {
        let is_local = privileges::check_driver(item.identity.options.as_deref().unwrap_or_default()).is_ok();
        check_source(cluster.catalog(), &item.source, projects).map(|it| is_local.then_some(it))
    };
    operation.items.iter().map(owner).collect()
}

/// The projects of the data about which a command gives a machine new verdicts.
pub(super) fn owners_of_verdicts(old: &Catalog, new: &Catalog, machine: MachineId) -> Vec<Option<Name>> {
    let known =
        |name: &String| old.disks.get(&machine).and_then(|it| it.verdicts.iter().find(|it| it.0 == *name));
    let changed =
        new.disks.get(&machine).into_iter().flat_map(|it| &it.verdicts).filter(|it| known(&it.0) != Some(it));
    let owner = |name| match names::of_volume(old, name) {
        Owner::Project(project) => project.parse().ok(),
        Owner::Machine | Owner::Nobody => None,
    };
    changed.map(|(name, _)| owner(name)).collect()
}
