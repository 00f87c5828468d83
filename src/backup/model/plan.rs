//! The backups that a cluster needs: its volumes in groups that are frozen together, with their services' settings.

use std::collections::{BTreeMap, BTreeSet};

use proa_base::ids::MachineId;
use proa_fleet_model::cluster::Cluster;
use proa_fleet_model::service::backup::Policy;
use proa_fleet_model::service::container::{Mount, MountSource};
use proa_fleet_model::service::container_unit;
use proa_fleet_model::service::records::unit_name;
use proa_fleet_model::service::volumes::inventory;
use proa_volume_model::backup::{Method, Selection};
use proa_volume_model::inventory::{Volume, take_connected};
use proa_volume_model::{disk::State, source};

use super::CLUSTER;
use super::records::{Record, Records, Settings};

const DEFAULT_MAX_PAUSE_S: u64 = 10;

/// Volumes of one machine that share a service.
#[derive(Clone, Debug)]
pub struct Group {
    /// The machine.
    pub machine: MachineId,
    /// The volumes. None contains another.
    pub items: Vec<Item>,
    /// The shortest interval that one of the services has set.
    pub every_s: Option<u64>,
    /// The longest freeze that all of them allow.
    pub max_pause_s: u64,
}

/// One volume of a [`Group`].
#[derive(Clone, Debug)]
pub struct Item {
    /// The path of its repository at the target.
    pub repository: String,
    /// The volume, with the users of the volumes in it.
    pub volume: Volume,
    /// The part to save.
    pub selection: Selection,
    /// The units whose dump commands run first, with the relative paths for their output.
    pub dumps: Vec<(String, String)>,
    /// The relative paths that its users exclude, without those that a dump replaces.
    pub excluded: BTreeSet<String>,
}

/// A service or plain unit on one machine.
#[derive(Clone, Debug, Default)]
pub struct User {
    /// Its settings.
    pub policy: Policy,
    /// The mounts of its replica; empty for a plain unit.
    pub mounts: Vec<Mount>,
    /// The unit of that replica, unless the service is scaled to 0.
    pub unit: Option<String>,
}

/// The volume or path of a mount, without its subpath.
pub(crate) fn mounted(mount: &Mount) -> Option<&String> {
    match &mount.source {
        MountSource::Volume { name: source, .. } | MountSource::Host { path: source, .. } => Some(source),
        MountSource::Shipped(_) | MountSource::Secret(..) => None,
    }
}

impl User {
    fn of(cluster: &Cluster, name: &str, machine: MachineId) -> Self {
        let catalog = cluster.catalog();
        let Some((name, record)) = name.parse().ok().and_then(|it| catalog.services.get_key_value(&it))
        else {
            return Self::default();
        };
        let replica = catalog.replicas_of(name).find(|(_, it)| it.machine == machine);
        let unit = replica.map(|(number, _)| unit_name(name, number));
        let instance = unit.as_ref().and_then(|it| container_unit::instance(cluster.unit_file(it)?).ok());
        let declared = || Some(catalog.target(name)?.spec.mounts().to_vec());
        let mounts = instance.map(|it| it.container.mounts).or_else(declared).unwrap_or_default();
        Self { policy: record.backup.clone(), mounts, unit: unit.map(|it| it.to_string()) }
    }

    /// The source for a path in the container, followed by the path in it.
    fn resolve(&self, path: &str) -> Option<String> {
        let containing = self.mounts.iter().filter(|it| source::contains(&it.target, path));
        let mount = containing.max_by_key(|it| it.target.len())?;
        let subpath = mount.options.iter().find_map(|it| it.strip_prefix("subpath="));
        let subpath = subpath.map(|it| format!("/{}", it.trim_matches('/'))).unwrap_or_default();
        Some(format!("{}{subpath}{}", mounted(mount)?, &path[mount.target.len()..]))
    }

    fn writes(&self, source: &str) -> bool {
        let mut writable = self.mounts.iter().filter(|it| !it.options.iter().any(|it| it == "ro"));
        self.mounts.is_empty() || writable.any(|it| mounted(it).is_some_and(|it| source::overlap(it, source)))
    }
}

/// A name that is safe in any file system and bucket. Data without a project is specific to its machine.
fn repository(volume: &Volume) -> String {
    let key = match volume.stack.is_some() && !volume.per_machine {
        true => volume.name.clone(),
        false => format!("{}@{}", volume.source, volume.machine),
    };
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "._-".contains(it);
    if key.len() <= 100 && key.chars().all(is_plain) {
        return format!("volumes/{key}");
    }
    let readable = volume.source.trim_start_matches(source::STACKS_DIRECTORY).trim_start_matches('/');
    format!(
        "volumes/{:.80}-{:.12}",
        readable.replace(|it| !is_plain(it), "-"),
        source::fingerprint(key.as_bytes())
    )
}

/// The rest of a resolved path, if it is in a volume.
fn relative(volume: &Volume, path: &str) -> Option<String> {
    source::contains(&volume.source, path)
        .then(|| path[volume.source.len()..].trim_start_matches('/').to_owned())
}

fn item(volume: Volume, inner: &[Volume], users: &[User]) -> Item {
    let resolve = |user: &User, path: &String| relative(&volume, &user.resolve(path)?);
    // Without a replica there is no dump, and the files are saved instead.
    let dumping = || users.iter().filter(|it| it.policy.dump_file.is_some() && it.unit.is_some());
    let dumps: Vec<(String, String)> =
        dumping().filter_map(|it| it.unit.clone().zip(resolve(it, it.policy.dump_file.as_ref()?))).collect();
    let replaced: Vec<String> = dumping()
        .flat_map(|user| user.policy.dump_replaces.iter().filter_map(|it| resolve(user, it)))
        .collect();
    let excluded =
        users.iter().flat_map(|user| user.policy.exclude.iter().filter_map(|it| resolve(user, it)));
    let declared: BTreeSet<String> = excluded.filter(|it| !it.is_empty()).collect();
    let is_excluded =
        |user: &User| user.policy.exclude.iter().any(|it| resolve(user, it).is_some_and(|it| it.is_empty()));
    let whole = users.iter().any(is_excluded).then(String::new);
    let mut excluded: BTreeSet<String> =
        declared.iter().cloned().chain(whole).chain(replaced.clone()).collect();
    let writers: Vec<&Policy> =
        users.iter().filter(|it| it.writes(&volume.source)).map(|it| &it.policy).collect();
    let all_writers = |has: fn(&Policy) -> bool| !writers.is_empty() && writers.iter().all(|it| has(it));
    // The exclusion of a directory does not extend to other services' volumes in it.
    let is_left_out = excluded.remove("") && inner.iter().all(|it| it.source == volume.source);
    let method = if is_left_out && (replaced.contains(&String::new()) || !dumps.is_empty()) {
        Method::Dumped
    } else if is_left_out || (all_writers(|it| it.disabled) && dumps.is_empty()) {
        Method::Excluded
    } else if all_writers(|it| it.live || it.disabled) && dumps.is_empty() {
        Method::Live
    } else {
        Method::Frozen
    };
    let (selection, mut volume) =
        (Selection { source: volume.source.clone(), method, excluded }, volume.clone());
    volume.users.extend(inner.iter().flat_map(|it| it.users.clone()));
    volume.users.sort();
    volume.users.dedup();
    Item { repository: repository(&volume), volume, selection, dumps, excluded: declared }
}

/// The group for some connected volumes and all of their users.
pub fn group(volumes: &[Volume], users: &[User]) -> Option<Group> {
    let outer = volumes.iter().filter(|it| !it.is_nested(volumes));
    let with_inner = |outer: &Volume| {
        let inner = volumes.iter().filter(|it| source::contains(&outer.source, &it.source));
        item(outer.clone(), &inner.cloned().collect::<Vec<_>>(), users)
    };
    Some(Group {
        machine: volumes.first()?.machine,
        items: outer.map(with_inner).collect(),
        every_s: users.iter().filter_map(|it| it.policy.every_s).min(),
        max_pause_s: users.iter().filter_map(|it| it.policy.max_pause_s).min().unwrap_or(DEFAULT_MAX_PAUSE_S),
    })
}

/// The groups of all machines. Old copies, and the anonymous volumes of single containers, are left out.
pub fn groups(cluster: &Cluster, records: &Records) -> Vec<Group> {
    let mut by_machine: BTreeMap<MachineId, Vec<Volume>> = BTreeMap::new();
    let all = inventory::list(cluster);
    for (index, mut volume) in all.iter().cloned().enumerate() {
        // A project's volume that was restored has no pin until its next deployment, and continues its backups.
        // The list is sorted by name.
        let mut neighbours = [index.wrapping_sub(1), index + 1].into_iter().filter_map(|it| all.get(it));
        if volume.stack.is_none() && !volume.name.contains('@') && neighbours.all(|it| it.name != volume.name)
        {
            let copy =
                cluster.catalog().disks.get(&volume.machine).and_then(|it| it.copies.get(&volume.source));
            volume.stack = copy.and_then(|it| it.identity.stacks.first().cloned());
        }
        let exists = matches!(volume.copy, Some(State::Present | State::Missing)) && volume.is_current();
        let is_abandoned = volume.copy == Some(State::Missing) && volume.users.is_empty();
        if exists && !is_abandoned && !source::is_generated(&volume.source) {
            by_machine.entry(volume.machine).or_default().push(volume);
        }
    }
    let mut groups = Vec::new();
    for (machine, mut volumes) in by_machine {
        while let Some(first) = volumes.first().cloned() {
            let own = take_connected(&mut volumes, |it| *it == first);
            let names = BTreeSet::from_iter(own.iter().flat_map(|it| &it.users));
            groups.extend(group(
                &own,
                &Vec::from_iter(names.into_iter().map(|it| User::of(cluster, it, machine))),
            ));
        }
    }
    continue_records(&mut groups, records);
    groups
}

/// Applies what only the records know: the repository of data that has moved, and the settings of removed services.
pub fn continue_records(groups: &mut [Group], records: &Records) {
    let mut taken =
        BTreeSet::from_iter(groups.iter().flat_map(|it| &it.items).map(|it| it.repository.clone()));
    for item in groups.iter_mut().flat_map(|it| &mut it.items) {
        let Item { repository, volume, selection, excluded, .. } = item;
        // The volume of a plain unit has no identity before its first move.
        let is_same = |record: &Record| match &record.data_id {
            None => !volume.users.is_empty() && record.volume.users == volume.users,
            id => *id == volume.data_id,
        };
        let has_its_backups = |record: &Record| {
            record.saved_unix_s.is_some() && record.volume.source == volume.source && is_same(record)
        };
        if volume.data_id.is_some()
            && !volume.per_machine
            && !records.get(repository).is_some_and(has_its_backups)
            && let Some((path, _)) =
                records.iter().find(|(path, it)| has_its_backups(it) && !taken.contains(*path))
        {
            taken.insert(path.clone());
            repository.clone_from(path);
        }
        // Without a replica there is no dump, so a dumped volume's files are saved.
        if let Some(record) =
            records.get(repository).filter(|it| volume.users.is_empty() && it.method != Method::Dumped)
        {
            (selection.method, selection.excluded) = (record.method, record.excluded.clone());
            excluded.clone_from(&record.excluded);
        }
    }
}

/// The IDs of the running machines that have not reported a volume which is in use there. A report follows the
/// creation of a volume by a few seconds, and [`groups`] lacks the volume until then.
pub fn unreported(volumes: &[Volume]) -> BTreeSet<String> {
    let expected = volumes.iter().filter(|it| it.available && it.has_data() && !it.users.is_empty());
    expected.filter(|it| it.copy != Some(State::Present)).map(|it| it.machine.to_string()).collect()
}

impl Group {
    /// Updates a record with what the cluster says about one of the volumes now.
    pub fn describe(&self, item: &Item, settings: &Settings, now_unix_s: u64, record: &mut Record) {
        let users = std::mem::replace(&mut record.volume, (&item.volume).into()).users;
        // A service that was removed can still be restored by its name.
        if record.volume.users.is_empty() {
            record.volume.users = users;
        }
        if item.volume.slot.is_some() {
            record.replicas = item.volume.replicas();
        }
        record.stack = item.volume.stack.clone().or(record.stack.take());
        (record.method, record.every_s) = (item.selection.method, self.every_s.unwrap_or(settings.every_s));
        record.excluded.clone_from(&item.excluded);
        let old = record.data_id.take();
        record.data_id = item.volume.data_id.clone().filter(|id| !id.is_empty()).or(old.clone());
        if record.since_unix_s == 0 || (old.is_some() && old != record.data_id) {
            (record.since_unix_s, record.proven_unix_s, record.drilled_unix_s) = (now_unix_s, None, None);
        }
    }
}

/// Adds the volumes that have no record yet, and marks the current ones.
pub fn complete(mut records: Records, groups: &[Group], settings: &Settings, now_unix_s: u64) -> Records {
    records.values_mut().for_each(|it| it.is_current = false);
    for (group, item) in groups.iter().flat_map(|group| group.items.iter().map(move |it| (group, it))) {
        let record = records.entry(item.repository.clone()).or_default();
        group.describe(item, settings, now_unix_s, record);
        record.is_current = true;
    }
    let store =
        records.entry(CLUSTER.into()).or_insert(Record { since_unix_s: now_unix_s, ..Record::default() });
    (store.is_current, store.every_s) = (true, settings.every_s);
    records.retain(|_, it| it.is_current || it.saved_unix_s.is_some());
    records
}

/// A hash of what a restore of the cluster needs beside the data, so that the store is saved soon after a change.
pub fn fingerprint(cluster: &Cluster, groups: &[Group]) -> String {
    let catalog = cluster.catalog();
    let services = catalog.services.iter().map(|(name, it)| format!("{name} {} {}", it.target, it.replicas));
    let secrets = catalog.secrets.values().map(|it| it.id.to_string());
    let units = cluster.units().keys().filter(|it| catalog.replica(it).is_none()).map(ToString::to_string);
    let volumes = groups.iter().flat_map(|it| &it.items).map(|it| it.repository.clone());
    let lines: Vec<String> = services.chain(secrets).chain(units).chain(volumes).collect();
    source::fingerprint(lines.join("\n").as_bytes())
}
