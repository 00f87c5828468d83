//! The volumes of a lost machine, and the machines for restored data.

use std::collections::BTreeSet;

use proa_base::ids::MachineId;
use proa_fleet_model::{cluster::Cluster, service::backup::can_run_on};
use proa_machine_api::inventory::Machine;
use proa_volume_model::{backup::Method, disk::State, inventory::Volume};
use proa_volume_operations_model::destination::Destination;

use super::records::{Record, Records, Settings};
use crate::{manifest::Export, successors::successors};

fn is_named(id: &str, host: &str, name: &str) -> bool {
    let prefix = name.trim_end_matches('.');
    !prefix.is_empty() && (id.starts_with(prefix) || host == name)
}

/// The machine with this host name, address or start of an ID.
pub fn find<'a>(machines: &'a [Machine], name: &str) -> Option<&'a Machine> {
    machines.iter().find(|it| is_named(&it.id, &it.name, name) || it.address == name)
}

/// The repositories of the volumes that services await from a machine that is not `up`.
///
/// # Errors
/// The machine is up, or had no such volumes.
pub fn lost(
    records: &Records,
    volumes: &[Volume],
    up: &[Machine],
    name: &str,
) -> Result<Vec<(String, Record)>, String> {
    if let Some(machine) = find(up, name) {
        return Err(format!(
            "{} is running; to replace its data, restore its services by name",
            machine.name
        ));
    }
    let is_awaited = |record: &Record| {
        let same =
            |it: &&Volume| it.name == record.volume.id && it.machine.to_string() == record.volume.machine;
        volumes.iter().filter(same).any(|it| !it.users.is_empty() && !it.per_machine && it.is_current())
    };
    let own = records
        .iter()
        .filter(|(_, it)| is_named(&it.volume.machine, &it.machine_name, name) && is_awaited(it));
    let own: Vec<(String, Record)> = own.map(|(path, it)| (path.clone(), it.clone())).collect();
    match BTreeSet::from_iter(own.iter().map(|(_, it)| &it.volume.machine)).len() {
        0 => Err(format!("no service waits for a volume of a machine {name:?}; see proactl backup status")),
        1 => Ok(own),
        count => Err(format!("{name:?} matches {count} machines; specify a host name or a longer ID")),
    }
}

/// Chooses machines so that the volumes that shared a machine and a service stay together.
pub struct Placer<'a> {
    volumes: &'a [Volume],
    up: &'a [Machine],
    settings: Option<&'a Settings>,
    /// The previous machine, the users and the new machine of each volume so far.
    chosen: Vec<(String, Vec<String>, &'a Machine)>,
}

impl<'a> Placer<'a> {
    /// A placer for a cluster with these volumes, running machines and backup target.
    pub fn new(volumes: &'a [Volume], up: &'a [Machine], settings: Option<&'a Settings>) -> Self {
        Self { volumes, up, settings, chosen: Vec::new() }
    }

    /// Whether a running machine has the volume's current data.
    pub fn has_data(&self, destination: &Destination) -> bool {
        let mut same = self.volumes.iter().filter(|it| it.name == destination.name && it.available);
        same.any(|it| Some(it.machine) == destination.item.from && it.copy == Some(State::Present))
    }

    /// The volume's own machine. If it has none, or that is down and it `may_move`, the most similar other one.
    /// The machine that has the backups comes last.
    ///
    /// # Errors
    /// No machine is suitable.
    pub fn choose(
        &mut self,
        destination: &Destination,
        (export, record): (&Export, &Record),
        may_move: bool,
    ) -> Result<&'a Machine, String> {
        let (name, old, users) = (&destination.name, &export.machine, &export.volume.users);
        let find = |id: &str| self.up.iter().find(|it| it.id == id);
        let own = match destination.item.from {
            Some(from) => find(&from.to_string()),
            None => find(&old.id),
        };
        if own.is_none() && destination.item.from.is_some() && !may_move {
            return Err(format!("the machine for {name} is down; choose another with --to MACHINE"));
        }
        let shares = |others: &[String]| others.iter().any(|it| users.contains(it));
        let related = || self.chosen.iter().filter(|(_, others, _)| shares(others));
        let sibling = related().find(|(id, ..)| *id == old.id).map(|(.., machine)| *machine);
        // A service with data on another machine has stateful replicas, each of which needs its own.
        let is_taken = |machine: &Machine| {
            related().any(|(.., it)| it.id == machine.id)
                || (may_move
                    && self
                        .volumes
                        .iter()
                        .any(|it| it.machine.to_string() == machine.id && shares(&it.users)))
        };
        let free: Vec<Machine> = self
            .up
            .iter()
            .filter(|it| !is_taken(it) && !record.unsuitable.contains(&it.id))
            .cloned()
            .collect();
        let (exposed, safe): (Vec<Machine>, Vec<Machine>) =
            free.into_iter().partition(|it| self.settings.is_some_and(|target| target.is_on(&it.id)));
        let similar = |all: &[Machine]| find(&successors(std::slice::from_ref(old), all).get(&old.id)?.id);
        let machine = own.or(sibling).or_else(|| similar(&safe)).or_else(|| similar(&exposed));
        let machine = machine.ok_or_else(|| {
            format!("no machine can run {} with {name}: each has a replica already, or fails its constraints; add a suitable machine", users.join(", "))
        })?;
        self.chosen.push((old.id.clone(), users.clone(), machine));
        Ok(machine)
    }
}

/// Sets [`Record::is_machine_down`] and [`Record::unsuitable`].
pub fn add_outages(records: &mut Records, cluster: &Cluster) {
    for record in records.values_mut() {
        let is_lost = record.volume.machine.parse().is_ok_and(|it| !cluster.machines().contains_key(&it));
        let is_unsuitable =
            |id: &&MachineId| record.volume.users.iter().any(|it| !can_run_on(cluster, it, **id));
        let all = cluster.machines().keys().filter(|_| is_lost && record.is_current).filter(is_unsuitable);
        record.unsuitable = all.map(ToString::to_string).collect();
        record.is_machine_down =
            record.is_current && record.volume.machine.parse().is_ok_and(|it| cluster.is_down(it));
    }
}

/// Checks that a restore of the `selected` repositories does not empty a volume without bringing back its dump.
///
/// # Errors
/// The dump may be in a volume that is not selected.
pub fn check_dump(export: &Export, selected: &[(String, Record)]) -> Result<(), String> {
    let origin = export.origin.as_ref().filter(|it| it.method == Method::Dumped);
    match (origin.is_some_and(|it| !it.snapshot.with.is_empty()), selected) {
        (true, [_]) => Err(format!(
            "the backup has a dump in place of the files of {}, which may be in another volume; restore its service {}",
            export.volume.id,
            export.volume.users.join(" or ")
        )),
        _ => Ok(()),
    }
}

/// Checks that a service does not use a new volume in place of a `selected` one, whose restore it would never see.
///
/// # Errors
/// It does.
pub fn check_mounts(service: &str, selected: &[(String, Record)], volumes: &[Volume]) -> Result<(), String> {
    let used = Vec::from_iter(
        volumes.iter().filter(|it| it.has_data() && it.users.iter().any(|user| user == service)),
    );
    let saved = || selected.iter().map(|(_, record)| record).filter(|record| record.saved_unix_s.is_some());
    let unused = saved().find(|record| used.iter().all(|volume| volume.name != record.volume.id));
    let unsaved = used.iter().find(|volume| {
        saved().all(|it| !proa_volume_model::source::contains(&it.volume.source, &volume.source))
    });
    match unused.zip(unsaved) {
        Some((old, new)) => Err(format!(
            "{service} no longer uses {0}, and {1} has no backup; to copy the data, run proactl backup restore {0} \
             --volume {1}",
            old.name(),
            new.name
        )),
        None => Ok(()),
    }
}

/// Checks that one machine may have all `selected` volumes.
///
/// # Errors
/// They belong to several replicas of one stateful service.
pub fn check_one_machine(selected: &[(String, Record)]) -> Result<(), String> {
    let replicas = Vec::from_iter(BTreeSet::from_iter(selected.iter().flat_map(|(_, it)| &it.replicas)));
    let service = |replica: &str| replica.rsplit_once('-').map(|(service, _)| service.to_owned());
    match replicas.windows(2).find(|pair| service(pair[0]) == service(pair[1])) {
        Some(pair) => {
            Err(format!("{} and {} need different machines; restore each by that name", pair[0], pair[1]))
        }
        None => Ok(()),
    }
}

/// Checks the replacement of some volumes' data while services run with these replica counts. Returns the warnings.
///
/// # Errors
/// Several replicas of a running service get data. That happens in turn, so each would copy the present data back from
/// a peer, or pass the old data to it.
pub fn check_replicas(
    names: &[&str],
    volumes: &[Volume],
    counts: &[(&str, u32)],
) -> Result<Vec<String>, String> {
    let mut warnings = Vec::new();
    for (service, _) in counts.iter().filter(|(_, count)| *count > 1) {
        let is_replaced =
            |it: &&Volume| names.contains(&it.name.as_str()) && it.users.iter().any(|user| user == service);
        let slots = BTreeSet::from_iter(volumes.iter().filter(is_replaced).filter_map(|it| it.slot));
        let text = format!(
            "{service} is running, and its other replicas may overwrite the restored data; to take it back in time, \
             first run fleetctl scale {service}=0"
        );
        match slots.len() {
            0 => {}
            1 => warnings.push(text),
            _ => return Err(text),
        }
    }
    Ok(warnings)
}
