//! The machines on which a service finds its data.

use std::collections::BTreeSet;

use proa_base::ids::MachineId;
use proa_volume_model::disk::State;
use proa_volume_model::location::{Location, Use, locate};
use proa_volume_model::source;

use super::{Group, Subject, input_paths, new_devices, reports};
use crate::cluster::Cluster;
use crate::service::container::MountSource;
use crate::service::spec::Spec;

/// The restriction that a service's data puts on its placement.
#[derive(Clone, Debug, Default)]
pub(crate) struct Site {
    /// The machines that have all of it, and a source that restricts it to them. `None` if there is no data yet.
    pub holders: Option<(BTreeSet<MachineId>, String)>,
    /// The machines on which an old copy is in the way.
    pub occupied: BTreeSet<MachineId>,
    /// For a stateful replica, the machines of the other slots.
    pub peers: Option<BTreeSet<MachineId>>,
}

pub(crate) fn list(machines: &BTreeSet<MachineId>) -> String {
    const MAX_NAMED: usize = 5;
    let names: Vec<String> = machines.iter().take(MAX_NAMED).map(|it| it.short().to_string()).collect();
    let more = if machines.len() > MAX_NAMED { " and others" } else { "" };
    format!("machine{} {}{more}", if names.len() > 1 { "s" } else { "" }, names.join(", "))
}

impl Site {
    /// Combines the group's pins with the reports of everything that has none. The error is for users.
    pub fn of(
        cluster: &Cluster,
        group: &Group,
        (service, spec): (Subject, &Spec),
        is_eligible: impl Fn(MachineId) -> bool,
    ) -> Result<Self, String> {
        let (catalog, is_up) = (cluster.catalog(), |id: &MachineId| cluster.machines().contains_key(id));
        let pin = group.machine(cluster, service)?;
        let holders = pin.map(|it| ([it].into(), group.pins(catalog)[0].1.source.clone()));
        let mut site = Self { holders, ..Self::default() };
        let unpinned = group.volumes.iter().filter(|(id, _)| !catalog.volumes.contains_key(*id));
        let unpinned = unpinned.map(|(_, (stack, it))| Use {
            stack: stack.as_str(),
            source: &it.source,
            read_only: it.read_only,
        });
        let inputs = input_paths(spec).chain(new_devices(catalog, spec)).map(|source| Use {
            stack: "",
            source,
            read_only: true,
        });
        for usage @ Use { source, .. } in unpinned.chain(inputs).filter(|_| !catalog.disks.is_empty()) {
            let disks = reports::disks(cluster);
            let is_old =
                |id: &MachineId| reports::copy(cluster, *id, source).is_some_and(|it| it.state == State::Old);
            site.occupied.extend(disks.iter().map(|(id, _)| *id).filter(is_old));
            let is_eligible = |id| !is_up(&id) || is_eligible(id);
            let mut location = locate(&disks, usage, is_eligible);
            // A failover must not wait for the survey.
            if !usage.stack.is_empty() || location == Location::Nowhere {
                check_settled(cluster, source)?;
            }
            // Another stack may be about to create it.
            let mut pins =
                catalog.volumes.values().filter(|it| it.source == source && is_eligible(it.machine));
            if let Some(pin) = pins.next().filter(|_| location == Location::Nowhere) {
                location = Location::On([pin.machine].into());
            }
            match location {
                Location::On(machines) if !machines.iter().any(is_up) => {
                    return Err(format!(
                        "its volume {source} is on {}, which is down; start that machine, or start without the data \
                         with {}",
                        list(&machines),
                        service.abandon_command()
                    ));
                }
                Location::On(machines) => site.restrict(machines, source)?,
                Location::Unclear(machines) => {
                    return Err(format!(
                        "{} have different data in {source}; compare them with fleetctl list-volumes, and choose one \
                         with fleetctl unpin --to MACHINE {service}",
                        list(&machines)
                    ));
                }
                Location::Nowhere => check_creatable(cluster, spec, source)?,
            }
        }
        Ok(site)
    }

    fn restrict(&mut self, machines: BTreeSet<MachineId>, source: &str) -> Result<(), String> {
        let (known, other) = self.holders.get_or_insert_with(|| (machines.clone(), source.to_owned()));
        if known.is_disjoint(&machines) {
            let alternative =
                if source::is_host_path(source) { ", or choose with a placement constraint" } else { "" };
            return Err(format!(
                "{other} is on {}, but {source} is on {}; bring them together with proactl volume move{alternative}",
                list(known),
                list(&machines)
            ));
        }
        known.retain(|it| machines.contains(it));
        Ok(())
    }

    /// Whether a replica may run on a machine.
    pub fn allows(&self, machine: MachineId) -> bool {
        !self.occupied.contains(&machine)
            && self.holders.as_ref().is_none_or(|(all, _)| all.contains(&machine))
    }

    /// The machine with the data, if there is only one.
    pub fn only(&self) -> Option<MachineId> {
        self.holders.as_ref().filter(|(all, _)| all.len() == 1)?.0.first().copied()
    }
}

/// Whether the reports of a source are recent, and no operation is about to change them.
fn check_settled(cluster: &Cluster, source: &str) -> Result<(), String> {
    let catalog = cluster.catalog();
    if let Some((_, operation)) = catalog.operation_on(None, source) {
        return Err(super::operations::in_progress(operation));
    }
    let is_awaited = |id: MachineId| reports::is_reporting(cluster, id) && cluster.degradation(id).is_none();
    let has_answered = |disk| catalog.survey.as_ref().is_some_and(|it| it.is_answered(source, disk));
    match catalog.disks.iter().find(|(id, disk)| is_awaited(**id) && !has_answered(disk)) {
        Some((id, _)) => {
            Err(format!("proad on machine {} has yet to report whether it has {source}", id.short()))
        }
        None => Ok(()),
    }
}

/// An external volume is never created. A machine without a report may have it.
fn check_creatable(cluster: &Cluster, spec: &Spec, source: &str) -> Result<(), String> {
    let external = MountSource::Volume { name: source.to_owned(), create: None };
    if spec.mounts().iter().any(|it| it.source == external)
        && cluster.machines().keys().all(|id| reports::disk(cluster, *id).is_some())
    {
        return Err(format!(
            "no machine has the external volume {source}; create it with docker volume create or proactl volume import"
        ));
    }
    Ok(())
}
