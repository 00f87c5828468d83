//! The data of stateful replicas: `fleetctl replace`, and the checks of deployments and moves.

use proa_base::ids::MachineId;
use proa_volume_model::disk::{Fate, State, Verdict};
use proa_volume_model::operation::Kind;

use super::{decisions, id, operations, reports, write};
use crate::api::ApiError;
use crate::cluster::Cluster;
use crate::service::catalog::Catalog;
use crate::service::commands::{Outcome, write_service};
use crate::service::name::Name;
use crate::service::observation::Health;
use crate::service::records::{ServiceRecord, VolumeRecord};
use crate::service::spec::{Spec, Volume};
use crate::service::stateful::{self, own_source, replica_name};
use crate::service::submit::{self, Change, Report, Submission};
use crate::txn::Txn;

/// Gives up the data of a stateful replica, so that it starts empty and copies that of its peers.
///
/// # Errors
/// 404 if there is no such replica. 409 if it is healthy, or no other one is.
pub fn replace(cluster: &Cluster, name: &str) -> Outcome {
    let catalog = cluster.catalog();
    let found = stateful::find(catalog, name)
        .map(|(service, slot)| (service, slot, stateful::members(cluster, service)));
    let Some((service, slot, members)) = found.filter(|(_, slot, all)| *slot as usize <= all.len()) else {
        let expected = "expected a name from fleetctl list-services --replicas, such as shop-db-2";
        return Err(ApiError::new(404, format!("no stateful replica is named {name}; {expected}")));
    };
    let refuse = |reason: String| Err(ApiError::new(409, format!("cannot replace {name}: {reason}")));
    if members[slot as usize - 1].health == Health::Healthy {
        return refuse(format!(
            "it is healthy; to change its machine, run proactl volume move {name} --to MACHINE"
        ));
    }
    if !members.iter().any(|it| it.is_available) {
        return refuse(format!(
            "no other replica is healthy, so it may have the only current data; restore a backup, or give its data up \
             with fleetctl unpin {name}"
        ));
    }
    let places = decisions::places(cluster, name, None);
    if places.is_empty() {
        return refuse("it has no data; fleetctl list-services shows why it does not run".to_owned());
    }
    operations::check_idle(catalog, places.values().map(|(it, _)| &it.source))?;
    let (mut txn, mut verdicts, generation) = (Txn::default(), Vec::new(), reports::next_generation(catalog));
    for (id, (pin, holders)) in &places {
        let copy = reports::copy(cluster, pin.machine, &pin.source);
        let may_be_in_use =
            cluster.machines().contains_key(&pin.machine) && copy.is_none_or(|it| it.state == State::Present);
        // A verdict takes effect at once, but only a deletion waits until the replica has stopped.
        if may_be_in_use && pin.owned && copy.is_none_or(|it| it.device().is_none()) {
            txn.append(write(catalog, id, Some(&VolumeRecord { deleting: true, ..pin.clone() })));
            continue;
        }
        txn.append(write(catalog, id, None));
        let verdict = Verdict { fate: if may_be_in_use { Fate::Old } else { Fate::Trash }, generation };
        verdicts.extend(holders.iter().map(|machine| (*machine, pin.source.as_str(), verdict)));
    }
    reports::queue(catalog, verdicts, &mut txn);
    let record = &catalog.services[service].record;
    let failure = record.failure.clone().filter(|_| record.is_deploying());
    txn.append(write_service(
        catalog,
        service,
        ServiceRecord { waiting: None, failure, ..record.clone() },
        None,
    ));
    let change = Change::new(service, format!("replace {name} with an empty replica"), &[record.target]);
    Ok((submit::merge(catalog, vec![txn]), Report { changes: vec![change], ..Report::default() }))
}

/// Checks that one slot's data can move to `target`. The error is for users.
pub(super) fn check_move(
    cluster: &Cluster,
    service: &Name,
    slot: u32,
    target: MachineId,
) -> Result<(), String> {
    let (catalog, members) = (cluster.catalog(), stateful::members(cluster, service));
    let is_working = members.iter().any(|it| it.slot == slot && it.health == Health::Healthy);
    let Some(ServiceRecord { stack, .. }) = catalog.services.get(service).map(|it| &it.record) else {
        return Ok(());
    };
    let name = replica_name(service, slot);
    for peer in members.iter().filter(|it| it.slot != slot) {
        let other = replica_name(service, peer.slot);
        let volumes = catalog.target(service).into_iter().flat_map(|it| it.spec.volumes_of(peer.slot));
        let volumes: Vec<Volume> = volumes.collect();
        let is_there =
            |it: &Volume| catalog.volumes.get(&id(stack, it)).is_some_and(|it| it.machine == target);
        if peer.machine == Some(target) || volumes.iter().any(is_there) {
            return Err(format!(
                "machine {} already has {other}; choose another one for {name}",
                target.short()
            ));
        }
        let mut busy = volumes.iter().filter_map(|it| catalog.operation_on(None, &it.source));
        if let Some((_, operation)) = busy.find(|(_, it)| it.kind == Kind::Move) {
            return Err(operations::in_progress(operation));
        }
        if is_working && !peer.is_available {
            return Err(format!(
                "{name} cannot stop while {other} is not healthy; see fleetctl list-services"
            ));
        }
    }
    Ok(())
}

/// Checks a definition that makes a service stateful, or ends that. Returns the warnings.
pub(super) fn check_conversion(
    catalog: &Catalog,
    submission: &Submission,
    service: &Name,
    new: &Spec,
) -> Result<Vec<String>, String> {
    let (stack, old) = (&submission.stack.name, catalog.target(service).map(|it| &it.spec));
    if !new.stateful && !new.global && old.is_none_or(|it| it.stateful) {
        check_single(catalog, submission, service, new)?;
    }
    let Some(old) = old.filter(|it| it.stateful != new.stateful && super::writes(it)) else {
        return Ok(Vec::new());
    };
    let only_in = |one: &Spec, other: &Spec| {
        one.volumes_of(1).find(|it| !it.read_only && !super::uses(stack, other, &id(stack, it)))
    };
    if let Some((before, after)) = only_in(old, new).zip(only_in(new, old)).filter(|(_, after)| {
        !submission.options.new_volumes && !catalog.volumes.contains_key(&id(stack, after))
    }) {
        return Err(format!(
            "it would start on the empty volume {}, but its data is in {}; keep that name, copy the data with proactl \
             volume export and import, or pass --new-volumes",
            after.source, before.source
        ));
    }
    let effect = match new.stateful {
        true => "becomes stateful: replica 1 keeps the data, and any others start empty",
        false => "is no longer stateful, and keeps the data of replica 1",
    };
    Ok(vec![format!(
        "{service} {effect}. Its default host name changes; set hostname if the program keeps data under that name"
    )])
}

/// Replica 1 has the current data for certain only if it has been running alone.
fn check_single(
    catalog: &Catalog,
    submission: &Submission,
    service: &Name,
    new: &Spec,
) -> Result<(), String> {
    let (stack, record) = (&submission.stack, catalog.services.get(service));
    let old = catalog.target(service).map(|it| &it.spec);
    let second = |it: &Volume| id(&stack.name, &Volume { source: own_source(&it.source, 2), ..*it });
    let is_left = |id: &String| {
        catalog.volumes.get(id).is_some_and(|it| !it.deleting)
            && !stack.services.values().any(|it| super::uses(&stack.name, &it.spec, id))
    };
    let left = old.unwrap_or(new).volumes.iter().map(second).find(is_left);
    let is_alone =
        record.is_some_and(|it| it.replicas == 1) && catalog.replicas_of(service).all(|(_, it)| it.slot == 1);
    match left.filter(|_| !is_alone) {
        Some(id) => Err(format!(
            "it would keep only the data of replica 1, but {id} may be newer; run fleetctl scale {service}=1 while it \
             is stateful, or delete that volume with proactl volume remove"
        )),
        None => Ok(()),
    }
}
