//! The leader's work besides rollouts: releases, reserved prefixes, volume operations and deletion, unused secrets, restarts
//! for changed secrets, and the last runs of timers.

use std::collections::{BTreeMap, BTreeSet};

use sha1::{Digest, Sha1};

use super::catalog::Stored;
use super::container_unit::{self, option};
use super::observation::{Health, Observation};
use super::plan::Step;
use super::records::{CatalogKey, VolumeRecord};
use super::{release, store_prefixes, volumes};
use crate::cluster::Cluster;
use crate::registry::{DesiredState, Key};
use crate::requirements::SECTION;
use crate::txn::{self, KnownUnit, MAX_TXN_OPS, Op, Txn, delete, json, put, unchanged};
use crate::unit_file::{UnitFile, UnitHash};
use crate::unit_name::UnitName;

const REMOVAL_PREFIX: &str = "fleet-remove-volume-";

pub(super) fn steps(cluster: &Cluster) -> Vec<Step> {
    let deleting = cluster.catalog().volumes.iter().filter(|(_, volume)| volume.deleting);
    // First, so that a prefix is reserved before a replica can use it.
    let mut steps = vec![Step { txn: store_prefixes::publish(cluster.catalog()), events: Vec::new() }];
    steps.extend(release::steps(cluster));
    steps.extend(deleting.filter_map(|(id, volume)| delete_volume(cluster, id, volume)));
    steps.extend(volumes::operations::steps(cluster));
    steps.extend(volumes::reports::survey(cluster.catalog()));
    steps.extend(volumes::reports::supersede(cluster));
    steps.extend(restarts(cluster));
    let ops = timers(cluster).into_iter().chain(unused_envelopes(cluster)).take(MAX_TXN_OPS).collect();
    steps.push(Step { txn: Txn { guards: Vec::new(), ops }, events: Vec::new() });
    steps.retain(|step| !step.txn.ops.is_empty());
    steps
}

/// Whether [`steps`] depends on a unit's record, placement or state.
pub(super) fn concerns(cluster: &Cluster, unit: &UnitName) -> bool {
    unit.as_str().ends_with(".timer")
        || unit.as_str().starts_with(REMOVAL_PREFIX)
        || cluster.requirements(unit).is_some_and(|asks| asks.secrets.values().any(Option::is_none))
}

/// The unit that deletes a volume's data.
pub(super) fn removal_unit(id: &str) -> UnitName {
    let hash = UnitHash::from_bytes(Sha1::digest(id).into()).to_string();
    format!("{REMOVAL_PREFIX}{}.service", &hash[..16]).parse().expect("the name has only valid characters")
}

fn delete_volume(cluster: &Cluster, id: &str, volume: &Stored<VolumeRecord>) -> Option<Step> {
    let catalog = cluster.catalog();
    // `fleetctl replace` deletes the data of one slot while the others run.
    let is_running = |user| match catalog.is_stateful(user) {
        true => volumes::has_replica_on(catalog, user, id),
        false => catalog.replicas_of(user).next().is_some(),
    };
    if volumes::users(catalog, id).any(is_running) {
        return None;
    }
    let (unit, key) = (removal_unit(id), Key::from(CatalogKey::Volume(id.to_owned())));
    let (mut txn, verb) = match cluster.known_unit(&unit) {
        None => {
            let mut options = container_unit::remove_volume(&volume.source);
            options.push(option(SECTION, "MachineID", volume.machine));
            let file = UnitFile::of_checked(options);
            (txn::create_unit(&unit, volume.revision, &file, DesiredState::Launched), "deleting")
        }
        Some(_) if Observation::of(cluster, &unit, volume.machine).health != Health::Exited => return None,
        Some(_) => {
            let mut txn = Txn { guards: Vec::new(), ops: vec![delete(&key), delete(&Key::Unit(unit))] };
            // The machine's next report would say the same, unless it fails first.
            if let Some(mut disk) = catalog.disks.get(&volume.machine).map(|it| it.record.clone()) {
                disk.copies.retain(|path, _| !proa_volume_model::source::contains(&volume.source, path));
                txn.append(volumes::reports::publish(catalog, volume.machine, &disk));
            }
            (txn, "deleted")
        }
    };
    txn.guards.push(unchanged(&key, Some(volume.revision)));
    Some(Step { txn, events: vec![format!("{verb} volume {id} on machine {}", volume.machine.short())] })
}

/// Restarts the running plain units that were started before their secret changed, one at a time. A unit that
/// does not come back halts this.
fn restarts(cluster: &Cluster) -> Vec<Step> {
    let mut users: BTreeMap<&str, Vec<(&UnitName, KnownUnit)>> = BTreeMap::new();
    for (name, unit) in cluster.units() {
        let launched = unit.known.filter(|known| known.record.desired == DesiredState::Launched);
        let (Some(known), Ok(asks)) = (launched, &unit.requirements) else { continue };
        for (secret, _) in asks.secrets.iter().filter(|(_, id)| id.is_none()) {
            users.entry(secret).or_default().push((name, known));
        }
    }
    let is = |unit: &UnitName, wanted: &[Health]| {
        cluster
            .machines_of(unit)
            .any(|machine| wanted.contains(&Observation::of(cluster, unit, machine).health))
    };
    let next = |(secret, users): (&str, Vec<(&UnitName, KnownUnit)>)| {
        let changed_at = cluster.catalog().secrets.get(&secret.parse().ok()?)?.revision;
        let (stale, fresh): (Vec<_>, Vec<_>) =
            users.into_iter().partition(|(_, it)| it.mod_revision < changed_at);
        let first = |wanted: &[Health]| stale.iter().find(|(unit, _)| is(unit, wanted));
        let (unit, known) =
            first(&[Health::Failed, Health::Restarting]).or_else(|| first(&[Health::Healthy]))?;
        let is_busy =
            fresh.iter().any(|(unit, _)| is(unit, &[Health::Pending, Health::Restarting, Health::Failed]));
        let events = vec![format!("restarting {unit}: the secret {secret} has changed")];
        (!is_busy).then(|| Step { txn: txn::restart_unit(unit, *known), events })
    };
    users.into_iter().filter_map(next).collect()
}

/// Copies each timer's last run out of its state, which expires with the machine's lease.
fn timers(cluster: &Cluster) -> Vec<Op> {
    let known = &cluster.catalog().timers;
    let key = |unit: &UnitName| Key::from(CatalogKey::Timer(unit.clone()));
    let newer = cluster.states().iter().filter_map(|(unit, on)| {
        let last_run = on.values().filter_map(|state| state.detail.last_run).max()?;
        let is_global = cluster.units().get(unit)?.requirements.as_ref().ok()?.global;
        let is_newer = known.get(unit).is_none_or(|stored| stored.record < last_run);
        (is_newer && !is_global).then(|| put(&key(unit), json(&last_run), None))
    });
    let destroyed = known.keys().filter(|unit| !cluster.units().contains_key(unit));
    newer.chain(destroyed.map(|unit| delete(&key(unit)))).collect()
}

/// An envelope is written together with its first reference, and gains others only while it has one.
fn unused_envelopes(cluster: &Cluster) -> Vec<Op> {
    let catalog = cluster.catalog();
    if !cluster.garbage().is_empty() {
        return Vec::new();
    }
    let of_versions = catalog.versions.values().flat_map(|it| it.secrets.values().chain(&it.confidential));
    let used: BTreeSet<_> = of_versions.chain(catalog.secrets.values().map(|secret| &secret.id)).collect();
    let unused = catalog.envelopes.iter().filter(|id| !used.contains(id));
    unused.map(|id| delete(&CatalogKey::Envelope(id.clone()).into())).collect()
}
