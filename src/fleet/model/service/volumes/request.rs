//! The start of a volume operation: everything that can be refused before a service stops.

use std::collections::BTreeSet;

use proa_base::ids::MachineId;
use proa_volume_model::disk::State;
use proa_volume_model::inventory::{Volume, take_connected};
use proa_volume_model::operation::{Item, Kind, Operation, Phase};
use proa_volume_model::source::{self, Backing};
use serde::{Deserialize, Serialize};

use super::{input_paths, inventory, operations, replicas, reports};
use crate::api::ApiError;
use crate::cluster::Cluster;
use crate::registry::DesiredState;
use crate::service::container::PullPolicy;
use crate::service::records::{CatalogKey, Version};
use crate::service::{placement, submit, template};
use crate::txn::{Txn, json, put};
use crate::unit_name::UnitName;

/// The limit for the volumes and plain units of one operation, which ends in one transaction.
const MAX_RECORDS: usize = 100;

/// The body of `POST /volume-operations`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Request {
    /// The purpose.
    pub kind: Kind,
    /// The machine that receives or exports the data.
    pub target: MachineId,
    /// The data, as the client has seen it. The identities fill in what the machines do not report.
    pub items: Vec<Item>,
    /// Only checks the request.
    pub dry_run: bool,
}

/// The response to a [`Request`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Started {
    /// The operation's ID.
    pub id: u64,
    /// The services and units that it stops.
    pub users: BTreeSet<String>,
    /// The same, with the slot of each stateful replica: the other replicas keep running.
    #[serde(default)]
    pub replicas: BTreeSet<String>,
}

/// The items for some volumes, without those that are part of another.
pub fn items(volumes: &[Volume]) -> Vec<Item> {
    let outer = volumes.iter().filter(|it| it.has_data() && !it.is_nested(volumes));
    outer.map(|it| Item { source: it.source.clone(), from: Some(it.machine), ..Item::default() }).collect()
}

/// Starts an operation. A repeated request for a move returns the one that is in progress.
///
/// # Errors
/// 409 if it could lose data or leave a service unable to start.
pub fn start(cluster: &Cluster, request: &Request) -> Result<(Vec<Txn>, Started), ApiError> {
    let (catalog, Request { kind, target, items, dry_run }) = (cluster.catalog(), request.clone());
    let lost =
        items.iter().filter_map(|it| it.from).filter(|it| !cluster.machines().contains_key(it)).collect();
    let (units, pins, images) = Default::default();
    let mut operation =
        Operation { kind, target, items, units, pins, images, lost, phase: Phase::Copying, error: None };
    let is_same = |it: &Operation| it.target == target && it.describe() == operation.describe();
    if let Some((&id, _)) =
        catalog.operations.iter().find(|(_, it)| kind == Kind::Move && it.is_active() && is_same(it))
    {
        return Ok((Vec::new(), Started { id, ..Started::default() }));
    }
    operations::check_idle(catalog, operation.sources_on(target))?;
    let started = complete(cluster, &mut operation).map_err(|reason| ApiError::new(409, reason))?;
    let id = reports::next_generation(catalog);
    let txn =
        Txn { guards: Vec::new(), ops: vec![put(&CatalogKey::Operation(id).into(), json(&operation), None)] };
    Ok((submit::merge(catalog, Vec::from_iter((!dry_run).then_some(txn))), Started { id, ..started }))
}

/// Checks an operation and adds what the cluster knows. Returns its users.
fn complete(cluster: &Cluster, operation: &mut Operation) -> Result<Started, String> {
    let (kind, target, mut all) = (operation.kind, operation.target, inventory::list(cluster));
    check_machines(cluster, operation)?;
    for (index, item) in operation.items.iter().enumerate() {
        if operation.items[..index].iter().any(|it| source::overlap(&it.source, &item.source)) {
            return Err(format!("there are several copies of {}; see fleetctl list-volumes", item.source));
        }
    }
    operation.items.iter_mut().try_for_each(|item| complete_item(cluster, &all, (kind, target), item))?;
    all.retain(Volume::is_current);
    let is_affected = |it: &Volume| operation.covers(Some(it.machine), &it.source);
    let group = take_connected(&mut all, is_affected);
    let is_leaving = operation.machines().len() > 1;
    let stopped = group.iter().filter(|it| is_affected(it));
    let replicas = stopped.clone().flat_map(Volume::replicas).collect();
    let users: BTreeSet<String> = stopped.flat_map(|it| it.users.iter().cloned()).collect();
    for volume in &group {
        operations::check_idle(cluster.catalog(), [&volume.source]).map_err(|it| it.message)?;
        let is_included = operation.sources_on(volume.machine).any(|it| source::contains(it, &volume.source));
        match volume {
            _ if !is_leaving || volume.machine == target => {}
            Volume { per_machine: true, users, name, .. } if !users.is_empty() => {
                return Err(format!("{name} is one machine's copy for {}, and cannot move", users[0]));
            }
            _ if !volume.has_data() => drop(operation.pins.insert(volume.name.clone())),
            Volume { available: true, name, machine, .. } if !is_included => {
                return Err(format!(
                    "{name} would stay behind on machine {}; use proactl volume move first",
                    machine.short()
                ));
            }
            _ => {}
        }
    }
    for volume in group.iter().filter(|it| it.machine != target) {
        let Some(slot) = volume.slot else { continue };
        for service in volume.users.iter().flat_map(|it| it.parse()) {
            if group.iter().any(|it| it.slot.is_some_and(|it| it != slot)) {
                return Err(format!(
                    "each replica of {service} has its own machine; move one, such as {service}-{slot}"
                ));
            }
            replicas::check_move(cluster, &service, slot, target)?;
        }
    }
    for user in &users {
        match user.parse().ok().filter(|it| cluster.catalog().services.contains_key(it)) {
            // If the old machine is down, the service is too, and its data matters more than its placement.
            Some(name) if is_leaving && operation.lost.is_empty() => {
                let version = cluster.catalog().target(&name).ok_or("a service's record cannot be parsed")?;
                add_service(cluster, operation, version)
                    .map_err(|it| format!("{user} cannot run on machine {}: {it}", target.short()))?;
            }
            Some(_) => {}
            None => user.parse().map_or(Ok(()), |unit| add_unit(cluster, operation, &unit))?,
        }
    }
    match group.len().max(operation.items.len()) + operation.units.len() {
        1..=MAX_RECORDS => Ok(Started { id: 0, users, replicas }),
        count => Err(format!("it concerns {count} volumes and units; expected 1 to {MAX_RECORDS}")),
    }
}

fn check_machines(cluster: &Cluster, operation: &Operation) -> Result<(), String> {
    for id in operation.machines() {
        let is_up = cluster.machines().contains_key(&id);
        if !is_up && (id == operation.target || operation.kind == Kind::Move) {
            return Err(format!("machine {} is down", id.short()));
        }
        if is_up && reports::disk(cluster, id).is_none() {
            return Err(format!(
                "machine {0} has not reported its volumes; see proactl logs -m {0} -u proad",
                id.short()
            ));
        }
    }
    Ok(())
}

fn complete_item(
    cluster: &Cluster,
    all: &[Volume],
    (kind, target): (Kind, MachineId),
    item: &mut Item,
) -> Result<(), String> {
    let Item { source, from, identity, .. } = item;
    source::check(source)?;
    let same = || all.iter().filter(|it| it.source == *source);
    let current = same().find(|it| Some(it.machine) == *from && it.is_current());
    let is_own = |stack: &String| !source::is_host_path(source) || identity.stacks.contains(stack);
    let is_pinned = same().any(|it| !it.per_machine && it.stack.as_ref().is_some_and(is_own));
    let is_consistent = match kind {
        Kind::Move => current.is_some_and(|it| it.machine != target),
        Kind::Export => current.is_some_and(|it| it.machine == target),
        Kind::Import | Kind::Restore => current.is_some() || (from.is_none() && !is_pinned),
    };
    if !is_consistent || same().any(|it| it.deleting) {
        return Err(format!("{source} has moved or is being deleted; see fleetctl list-volumes"));
    }
    let (copy, options) = (from.and_then(|it| reports::copy(cluster, it, source)), identity.options.take());
    if matches!(kind, Kind::Move | Kind::Export) && copy.is_some_and(|it| it.state != State::Present) {
        return Err(format!("the current data of {source} is missing; see fleetctl list-volumes"));
    }
    *identity = copy.map_or(&*identity, |it| &it.identity).clone();
    identity.stacks.extend(same().filter(|it| Some(it.machine) == *from).filter_map(|it| it.stack.clone()));
    let declared = || {
        cluster.catalog().versions.iter().rev().find_map(|((service, _), it)| {
            let slot = super::slot_of(service, &it.spec, source).unwrap_or(1);
            super::create_options(&it.spec.for_slot(slot), source).cloned()
        })
    };
    identity.options = identity.options.take().or_else(declared).or(options);
    let path = match Backing::of(identity.options.as_deref()) {
        Backing::Device(device) => {
            return Err(format!("{source} is a mount of {device}; copy that device directly"));
        }
        Backing::Directory(path) => path,
        Backing::Local | Backing::None => source,
    };
    let mut there = all.iter().filter(|it| it.machine == target && it.is_current() && *from != Some(target));
    match there.find(|it| source::overlap(&it.source, path) && (it.stack.is_some() || !it.users.is_empty())) {
        Some(other) => Err(format!(
            "machine {} already uses {path} for {}; choose another machine",
            target.short(),
            other.name
        )),
        None => Ok(()),
    }
}

fn add_service(cluster: &Cluster, operation: &mut Operation, version: &Version) -> Result<(), String> {
    placement::check_target(cluster, &version.spec.placement, operation.target)?;
    let has = |machine, path| reports::disk(cluster, machine).is_some_and(|it| it.found.contains(path));
    let is_lacking =
        |path| !has(operation.target, path) && operation.machines().iter().any(|it| has(*it, path));
    if let Some(path) = input_paths(&version.spec).find(|it| is_lacking(*it) && !operation.covers(None, it)) {
        return Err(format!("it reads {path}, which that machine lacks"));
    }
    let image = template::image(&version.spec);
    operation
        .images
        .extend(image.map(|(tag, pull)| (version.image.clone().unwrap_or(tag), pull != PullPolicy::Never)));
    Ok(())
}

/// Adds a plain unit and those that follow it, such as the timer that would start it again.
fn add_unit(cluster: &Cluster, operation: &mut Operation, unit: &UnitName) -> Result<(), String> {
    let (Some(asks), target) = (cluster.requirements(unit), operation.target) else { return Ok(()) };
    if asks.global {
        return Err(format!(
            "the global unit {unit} cannot be stopped on one machine; unload it first, or use --live"
        ));
    }
    let metadata = cluster.machine_metadata(target).unwrap_or_default();
    let can_follow = asks.pin
        && asks.machine_id.is_none()
        && asks.machine_of.is_empty()
        && asks.metadata.iter().all(|(key, values)| metadata.get(key).is_some_and(|it| values.contains(it)));
    if operation.machines().len() > 1 && !can_follow {
        return Err(format!(
            "{unit} would not follow its data; expected Pin=true, and no other option that ties it to its machine"
        ));
    }
    if let Some((follower, _)) = cluster.pinned_follower(unit).filter(|_| operation.machines().len() > 1) {
        return Err(format!(
            "{follower} is pinned to its own data, and could not follow {unit}; if that data is disposable, give it Pin=false"
        ));
    }
    for name in cluster.units().keys() {
        let is_user =
            name == unit || cluster.requirements(name).is_some_and(|it| it.machine_of.contains(unit));
        // A unit that has finished must not run again.
        let has_ended = cluster
            .states()
            .get(name)
            .is_some_and(|on| on.values().all(|it| it.detail.idle == Some(it.launch)));
        if is_user
            && !has_ended
            && cluster.known_unit(name).is_some_and(|it| it.record.desired == DesiredState::Launched)
        {
            operation.units.insert(name.to_string());
        }
    }
    Ok(())
}
