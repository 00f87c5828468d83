//! The machines' disk reports in the registry, and the verdicts that are queued in them.

use std::collections::{BTreeMap, BTreeSet};

use proa_base::ids::MachineId;
use proa_volume_model::disk::{DataCopy, Disk, Fate, State, Verdict};
use proa_volume_model::source;

use super::{id, input_paths, new_devices};
use crate::cluster::Cluster;
use crate::service::catalog::Catalog;
use crate::service::records::CatalogKey;
use crate::service::{name::Name, plan::Step};
use crate::txn::{Txn, json, put, unchanged};

/// Whether a machine is up and reports its disks.
pub fn is_reporting(cluster: &Cluster, machine: MachineId) -> bool {
    cluster
        .machines()
        .get(&machine)
        .and_then(Option::as_ref)
        .is_some_and(|it| it.host.is_some() && it.is_supported())
}

/// A machine's report, unless it is up and no longer keeps it current.
pub fn disk(cluster: &Cluster, machine: MachineId) -> Option<&Disk> {
    let is_current = is_reporting(cluster, machine) || !cluster.machines().contains_key(&machine);
    cluster.catalog().disks.get(&machine).filter(|_| is_current).map(|it| &it.record)
}

/// All reports.
pub fn disks(cluster: &Cluster) -> Vec<(MachineId, &Disk)> {
    cluster.catalog().disks.keys().filter_map(|id| Some((*id, disk(cluster, *id)?))).collect()
}

/// One machine's copy of a source.
pub fn copy<'a>(cluster: &'a Cluster, machine: MachineId, source: &str) -> Option<&'a DataCopy> {
    disk(cluster, machine)?.copies.get(source)
}

/// The transaction with which a machine replaces the report that is in `catalog`.
pub fn publish(catalog: &Catalog, machine: MachineId, disk: &Disk) -> Txn {
    let key = CatalogKey::Disk(machine).into();
    let guard = unchanged(&key, catalog.disks.get(&machine).map(|it| it.revision));
    // A record that cannot be parsed has no known revision.
    let is_corrupt = catalog.unreadable.contains(&CatalogKey::Disk(machine));
    Txn { guards: Vec::from_iter((!is_corrupt).then_some(guard)), ops: vec![put(&key, json(disk), None)] }
}

/// A number above that of every earlier decision. Revisions keep it growing when a restore forgets some.
pub fn next_generation(catalog: &Catalog) -> u64 {
    let disks = catalog.disks.values().map(|it| it.generation().max(it.revision.0.unsigned_abs()));
    disks.chain(catalog.operations.keys().map(|id| id + 1)).max().unwrap_or(0) + 1
}

/// Whether a record other than `except` refers to a source on a machine.
pub(super) fn is_claimed(catalog: &Catalog, machine: MachineId, source: &str, except: &[&String]) -> bool {
    let mut others = catalog.volumes.iter().filter(|(id, it)| it.machine == machine && !except.contains(id));
    others.any(|(_, it)| source::overlap(&it.source, source))
}

/// Adds verdicts to a transaction. Machines without a report get none.
pub(crate) fn queue<'s>(
    catalog: &Catalog,
    verdicts: impl IntoIterator<Item = (MachineId, &'s str, Verdict)>,
    txn: &mut Txn,
) {
    let mut edited: BTreeMap<MachineId, Disk> = BTreeMap::new();
    for (machine, source, verdict) in verdicts {
        if let Some(disk) = catalog.disks.get(&machine).filter(|_| source::check(source).is_ok()) {
            edited.entry(machine).or_insert_with(|| disk.record.clone()).decide(source, verdict);
        }
    }
    edited.iter().for_each(|(machine, disk)| txn.append(publish(catalog, *machine, disk)));
}

/// Asks the machines for the sources that services need and that have no pin.
pub(crate) fn survey(catalog: &Catalog) -> Option<Step> {
    let mut sources = BTreeSet::new();
    for (name, service) in catalog.services.iter().filter(|_| !catalog.disks.is_empty()) {
        let versions =
            service.stable.into_iter().chain([service.target]).filter_map(|it| catalog.version(name, it));
        let specs = versions.map(|it| &it.spec).filter(|it| !it.global);
        for spec in specs.flat_map(|it| it.slots(service.replicas).map(|slot| it.for_slot(slot))) {
            let unpinned =
                spec.volumes.iter().filter(|it| !catalog.volumes.contains_key(&id(&service.stack, it)));
            sources.extend(
                unpinned
                    .map(|it| it.source.as_str())
                    .chain(input_paths(&spec))
                    .chain(new_devices(catalog, &spec))
                    .map(str::to_owned),
            );
        }
    }
    let old = catalog.survey.as_ref().map(|it| it.record.clone()).unwrap_or_default();
    let new = Some(old.of(&sources.iter().map(String::as_str).collect())).filter(|new| *new != old)?;
    let ops = vec![put(&CatalogKey::Survey.into(), json(&new), None)];
    Some(Step { txn: Txn { guards: Vec::new(), ops }, events: Vec::new() })
}

/// Tells machines that their copy is old if a service has been using another one, so that a restore cannot revive it.
pub(crate) fn supersede(cluster: &Cluster) -> Vec<Step> {
    let catalog = cluster.catalog();
    let pins = catalog.volumes.iter().filter(|(_, it)| !it.per_machine && !source::is_host_path(&it.source));
    let pins: BTreeMap<&str, _> = pins.map(|(id, it)| (it.source.as_str(), (id, it))).collect();
    let step = |machine: MachineId, source: &str, stale: &DataCopy| {
        let (id, pin) = pins.get(source).filter(|(_, it)| it.machine != machine)?;
        let current = copy(cluster, pin.machine, source)
            .filter(|it| it.state == State::Present && it.is_identified())?;
        let is_newer = stale.identity.id == current.identity.id
            && stale.identity.generation > current.identity.generation;
        if is_newer
            || catalog.operation_on(None, source).is_some()
            || is_claimed(catalog, machine, source, &[])
        {
            return None;
        }
        let guards = vec![unchanged(&CatalogKey::Volume((*id).clone()).into(), Some(pin.revision))];
        let mut txn = Txn { guards, ops: Vec::new() };
        queue(
            catalog,
            [(machine, source, Verdict { fate: Fate::Old, generation: stale.identity.generation })],
            &mut txn,
        );
        Some(Step {
            txn,
            events: vec![format!("machine {} has an old copy of volume {id}", machine.short())],
        })
    };
    let is_suspect =
        |it: &DataCopy| it.state == State::Missing || (it.state == State::Present && it.is_identified());
    let first = |(machine, disk): (MachineId, &Disk)| {
        disk.copies.iter().filter(|(_, it)| is_suspect(it)).find_map(|(source, it)| step(machine, source, it))
    };
    disks(cluster).into_iter().filter_map(first).chain(release_global_copies(catalog)).collect()
}

/// Removes the records of a service that is no longer global, once one of its copies has been chosen.
fn release_global_copies(catalog: &Catalog) -> impl Iterator<Item = Step> {
    let is_global = |name: &Name| {
        let versions =
            catalog.replicas_of(name).map(|(_, it)| it.version).chain([catalog.services[name].target]);
        versions.map(|it| catalog.version(name, it)).any(|it| it.is_none_or(|it| it.spec.global))
    };
    catalog.volumes.iter().filter(|(_, it)| it.per_machine && !it.deleting).filter_map(move |(id, _)| {
        let is_chosen = catalog.volumes.contains_key(id.rsplit_once('@')?.0);
        (is_chosen && !super::users(catalog, id).any(is_global))
            .then(|| Step { txn: super::write(catalog, id, None), events: Vec::new() })
    })
}
