//! Export, import and relocation of volumes. A service is pinned to new data only once all of it is on disk.

use std::path::Path;

use proa_admin_model::inventory::{self, Machine};
use proa_admin_model::volumes::{Volume, connected};
use proa_admin_model::{backup, route::Route};
use proa_base::percent::component;
use proa_fleet_model::runtime::volume::Marker;

use crate::wire::{self, Body};
use crate::{Cluster, Consent, Result, backup::Directory, pause::Pause, say};

/// The state of services during an export.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// They are stopped, so the copy is consistent.
    Stopped,
    /// They keep writing.
    Live,
}

pub(crate) struct Export {
    volumes: Vec<Volume>,
    machines: Vec<Machine>,
    pause: Pause,
}

impl Export {
    /// Selects the volumes of one service, or all.
    pub async fn plan(cluster: &Cluster, name: Option<&str>, consistency: Consistency) -> Result<Self> {
        let (view, machines) = (cluster.view().await?, cluster.machines().await?);
        let all = || Ok(view.volumes.iter().filter(|it| it.has_data()).cloned().collect());
        let volumes = name.map_or_else(all, |name| connected(&view.volumes, name))?;
        if let Some(volume) =
            volumes.iter().find(|volume| view.machines.iter().all(|it| it.id != volume.machine))
        {
            return Err(format!(
                "the volume {} is on machine {:.8}, which is down",
                volume.id, volume.machine
            )
            .into());
        }
        let pause =
            Pause::plan(cluster, &view, if consistency == Consistency::Live { &[] } else { &volumes })
                .await?;
        // A snapshot must not record the replica counts of an interrupted export.
        if name.is_none() && pause.was_interrupted {
            pause.resume(cluster).await?;
        }
        Ok(Self { volumes, machines, pause })
    }

    pub fn is_approved(&self, cluster: &Cluster, consent: Consent) -> Result<bool> {
        let plan = self.pause.describe();
        Ok(plan.is_empty() || consent.approves(&cluster.context, &plan)?)
    }

    pub async fn run(&self, cluster: &Cluster, directory: &mut Directory) -> Result {
        let copy = async {
            for (number, volume) in (1..).zip(&self.volumes) {
                let machine = inventory::find(&self.machines, &volume.machine)?;
                let name: String = volume
                    .id
                    .chars()
                    .take(100)
                    .map(|it| if it.is_ascii_alphanumeric() { it } else { '_' })
                    .collect();
                let (peer, file) = (cluster.on(machine), format!("{number}-{name}.tar"));
                let archive = match volume.is_nested(&self.volumes) {
                    true => None,
                    false => {
                        Some(directory.download(peer, Route::ExportVolume, &volume.source, &file).await?)
                    }
                };
                let markers = peer.get(Route::ReadMarkers, &component(&volume.source)).await?;
                directory.manifest.volumes.push(backup::Export {
                    volume: volume.clone(),
                    machine: machine.clone(),
                    archive,
                    markers,
                });
                say(format!("Exported {} from {}", volume.id, machine.name));
            }
            Ok(())
        };
        self.pause.around(cluster, copy).await
    }
}

/// Saves a service's volumes in a new directory.
///
/// # Errors
/// It has none, or their machine is down.
pub async fn export(
    cluster: &Cluster,
    name: &str,
    path: &Path,
    consistency: Consistency,
    consent: Consent,
) -> Result {
    let export = Export::plan(cluster, Some(name), consistency).await?;
    let mut directory = Directory::create(path)?;
    if !export.is_approved(cluster, consent)? {
        return Ok(());
    }
    export.run(cluster, &mut directory).await?;
    directory.finish()
}

async fn write(
    cluster: &Cluster,
    volume: &Volume,
    machine: &Machine,
    archive: Body,
    markers: &[Marker],
) -> Result {
    let previous: Option<String> =
        cluster.on(machine).upload(Route::ImportVolume, &component(&volume.source), archive).await?;
    cluster.on(machine).call::<()>(Route::WriteMarkers, "", &markers).await?;
    let kept = previous.map(|path| format!("; the data that it replaced is in {path}")).unwrap_or_default();
    say(format!("Copied {} to {}{kept}", volume.id, machine.name));
    Ok(())
}

pub(crate) async fn upload(cluster: &Cluster, export: &backup::Export, machine: &Machine) -> Result {
    let Some(archive) = &export.archive else { return Ok(()) };
    write(cluster, &export.volume, machine, wire::open(archive.file.as_ref()).await?.0, &export.markers).await
}

pub(crate) async fn pin(cluster: &Cluster, volume: &Volume, machine: &Machine) -> Result {
    let path = format!("v1/volumes/{}/unpin?to={}", component(&volume.id), machine.id);
    cluster.delegate(Route::Fleet, "POST", &path, None).await.map(drop)
}

/// Sets the originals of moved volumes aside. The move is complete even if that fails.
async fn archive(cluster: &Cluster, machines: &[Machine], moved: &[Volume]) {
    for volume in moved.iter().filter(|it| !it.is_nested(moved)) {
        let Ok(machine) = inventory::find(machines, &volume.machine) else { continue };
        match cluster.on(machine).call::<String>(Route::ArchiveVolume, &component(&volume.source), &()).await
        {
            Ok(path) => say(format!("The original of {} remains on {} in {path}", volume.id, machine.name)),
            Err(error) => eprintln!("warning: a stale copy of {} remains: {error}", volume.id),
        }
    }
}

/// Replaces the data of volumes with an export, on their current machine or on `target`.
///
/// # Errors
/// The export is damaged, or the cluster does not have its volumes.
pub async fn import(
    cluster: &Cluster,
    path: &Path,
    only: Option<&str>,
    target: Option<&Machine>,
    consent: Consent,
) -> Result {
    let (mut exports, view, machines) =
        (Directory::read(path)?.volumes, cluster.view().await?, cluster.machines().await?);
    if let Some(wanted) = only.map(|name| connected(&view.volumes, name)).transpose()? {
        exports.retain(|export| wanted.iter().any(|it| it.id == export.volume.id));
    }
    let (mut volumes, mut targets, mut plan) = (Vec::new(), Vec::new(), Vec::new());
    for backup::Export { volume: Volume { id, source, .. }, .. } in &exports {
        let volume = view.volumes.iter().find(|it| it.id == *id && it.source == *source);
        let volume =
            volume.ok_or_else(|| format!("the cluster has no volume {id}; deploy its service first"))?;
        let machine = target.or(machines.iter().find(|it| it.id == volume.machine));
        let machine = machine.filter(|machine| view.machines.iter().any(|it| it.id == machine.id));
        let machine = machine
            .ok_or_else(|| format!("the machine for {id} is down; choose another with --to MACHINE"))?;
        plan.push(format!(
            "Replace the data of {id} on {}, and keep the current data next to it.",
            machine.name
        ));
        volumes.push(volume.clone());
        targets.push(machine);
    }
    if exports.is_empty() {
        return Err(format!("{} contains no such volumes", path.display()).into());
    }
    let pause = Pause::plan(cluster, &view, &volumes).await?;
    if !consent.approves(&cluster.context, &[pause.describe(), plan].concat())? {
        return Ok(());
    }
    // After a failure, services stay stopped: only some of their volumes may have been replaced.
    let replace = async {
        pause.stop(cluster).await?;
        for (export, machine) in exports.iter().zip(&targets) {
            upload(cluster, export, machine).await?;
        }
        for (volume, machine) in volumes.iter().zip(&targets) {
            pin(cluster, volume, machine).await?;
        }
        volumes.retain(|volume| target.is_some_and(|it| it.id != volume.machine));
        archive(cluster, &machines, &volumes).await;
        pause.resume(cluster).await
    };
    replace
        .await
        .map_err(|error| error.hint("the services stay stopped until you run the same command again"))
}

/// Copies a service's volumes to another machine, and starts it there.
///
/// # Errors
/// The copy fails. The service then restarts where it was.
pub async fn relocate(cluster: &Cluster, name: &str, target: &Machine, consent: Consent) -> Result {
    let Export { mut volumes, machines, pause } =
        Export::plan(cluster, Some(name), Consistency::Stopped).await?;
    volumes.retain(|volume| volume.machine != target.id);
    if volumes.is_empty() && !pause.was_interrupted {
        say(format!("{name} is already on {}.", target.name));
        return Ok(());
    }
    if volumes.iter().any(|volume| volume.per_machine) {
        return Err(format!("{name} has separate data on each machine, which cannot move").into());
    }
    cluster.on(target).status().await?;
    let mut plan = pause.describe();
    plan.extend(volumes.iter().map(|it| {
        format!("Copy {} to {}. The original stays on machine {:.8}.", it.id, target.name, it.machine)
    }));
    let copy = async {
        for volume in volumes.iter().filter(|it| !it.is_nested(&volumes)) {
            let (peer, source) =
                (cluster.on(inventory::find(&machines, &volume.machine)?), component(&volume.source));
            let markers: Vec<Marker> = peer.get(Route::ReadMarkers, &source).await?;
            write(
                cluster,
                volume,
                target,
                wire::relay(peer.open(Route::ExportVolume, &source).await?.into_body()),
                &markers,
            )
            .await?;
        }
        for volume in &volumes {
            pin(cluster, volume, target).await?;
        }
        archive(cluster, &machines, &volumes).await;
        Ok(())
    };
    if consent.approves(&cluster.context, &plan)? { pause.around(cluster, copy).await } else { Ok(()) }
}
