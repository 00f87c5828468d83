//! The volumes of a restore: those whose data no machine has any more come from their exports.

use proa_backup_model::successors::{Successors, restore_target};
use proa_backup_model::{manifest::Export, routes};
use proa_base::percent::component;
use proa_machine_api::{Result, inventory::Machine};
use proa_machine_client::{Cluster, SETTLE_TIMEOUT, retry, say};
use proa_volume_model::{disk::State, inventory::Volume};

use crate::import::{self, Import, Part};

/// The exported volumes of a restore, and the machines that may get them.
pub struct Volumes<'a> {
    /// The cluster.
    pub cluster: &'a Cluster,
    /// The volumes.
    pub exports: &'a [Export],
    /// The machines that take part.
    pub machines: &'a [Machine],
    /// The machine that stands in for each lost one.
    pub successors: Successors,
}

impl Volumes<'_> {
    /// The lines of the plan. `current` is unknown if the store is unavailable.
    pub fn describe(&self, current: Option<&[Volume]>) -> Vec<String> {
        let line = |export: &Export| {
            let (id, target) = (
                &export.volume.id,
                restore_target(export, current.unwrap_or_default(), self.machines, &self.successors),
            );
            let command = if export.origin.is_some() { "backup restore" } else { "volume import" };
            let line = match (target, current) {
                (None, _) => return format!("Keep the current data of {id}; proactl {command} replaces it."),
                (Some(machine), Some(_)) => format!("Import the volume {id} on {}.", machine.name),
                (Some(machine), None) => {
                    format!("Import the volume {id} on {}, unless a machine still has it.", machine.name)
                }
            };
            line + &export.origin.as_ref().map(crate::commands::describe).unwrap_or_default()
        };
        self.exports.iter().map(line).collect()
    }

    /// A global service starts as soon as the store does, so its data must be there before.
    pub async fn import_global(&self) -> Result {
        for export in self.exports.iter().filter(|it| it.volume.per_machine) {
            let (Some(machine), source) = (self.successors.get(&export.machine.id), &export.volume.source)
            else {
                continue;
            };
            let markers = self.cluster.on(machine).get(routes::READ_MARKERS, &component(source)).await?;
            match markers.is_empty() {
                true => import::write_directly(self.cluster, export, machine).await?,
                false => say(format!("{} already has a copy of {source}, which is kept", machine.name)),
            }
        }
        Ok(())
    }

    /// Imports each group of services on its own, and returns the number of volumes that failed.
    pub async fn import(&self) -> Result<usize> {
        // The leases of lost machines expire, and the import of an interrupted run is undone.
        let volumes = retry(SETTLE_TIMEOUT, || async {
            let all = proa_volume_operations_client::list(self.cluster).await?;
            let is_lost =
                |volume: &Volume| self.machines.iter().all(|it| it.id != volume.machine.to_string());
            match all.iter().find(|it| it.operation.is_some() || (it.available && is_lost(it))) {
                Some(busy) => {
                    Err(format!("{} is still in use on machine {}", busy.name, busy.machine.short()).into())
                }
                None => Ok(all),
            }
        });
        let (volumes, mut failures) = (volumes.await?, 0);
        let parts = self
            .exports
            .iter()
            .filter(|it| !it.volume.per_machine || !self.successors.contains_key(&it.machine.id))
            .filter_map(|export| {
                let target = restore_target(export, &volumes, self.machines, &self.successors);
                if target.is_none() {
                    say(format!("Kept the current data of {}", export.volume.id));
                }
                Part::of(export, &volumes).zip(target)
            });
        for (parts, machine) in import::group(parts.collect(), &volumes) {
            let names = Vec::from_iter(parts.iter().map(|it| it.destination.name.clone()));
            if let Err(error) =
                async { Import::check(self.cluster, parts, machine).await?.run(self.cluster).await }.await
            {
                eprintln!("warning: cannot import {}: {error}", names.join(", "));
                failures += names.len();
            }
        }
        let is_awaited = |it: &Volume| {
            !it.per_machine && !it.users.is_empty() && (!it.available || it.copy == Some(State::Gone))
        };
        for Volume { name, .. } in
            proa_volume_operations_client::list(self.cluster).await?.into_iter().filter(is_awaited)
        {
            eprintln!(
                "warning: {name} has no data, so its users wait; to start without it, run fleetctl unpin {name}"
            );
        }
        Ok(failures)
    }
}
