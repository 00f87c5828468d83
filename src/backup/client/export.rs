//! Saves volumes on the operator's computer. Each group of services stops only while its own data is copied.

use std::path::Path;

use proa_backup_model::{manifest, routes};
use proa_base::percent::component;
use proa_fleet_model::service::volumes::request;
use proa_machine_api::inventory::{self, Machine};
use proa_machine_api::{Error, Result};
use proa_machine_client::{Cluster, Consent, say};
use proa_volume_model::inventory::{Volume, connected, take_connected};
use proa_volume_model::operation::{Kind, Message};
use proa_volume_model::source;
use proa_volume_operations_client::operation::Planned;

use crate::snapshots::Directory;

/// The state of services during an export.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// They are stopped, so the copy is consistent.
    Stopped,
    /// They keep writing.
    Live,
}

/// Volumes of one machine that are copied at the same moment.
struct Group {
    volumes: Vec<Volume>,
    /// The machine, and the operation unless the export is live.
    plan: Result<(Machine, Option<Planned>)>,
}

pub(crate) struct Export(Vec<Group>);

impl Export {
    /// Plans the export of some volumes.
    pub async fn plan(cluster: &Cluster, mut volumes: Vec<Volume>, consistency: Consistency) -> Result<Self> {
        let (machines, mut groups) = (cluster.machines().await?, Vec::new());
        volumes.retain(|it| it.is_current() && it.has_data());
        while let Some(first) = volumes.first().cloned() {
            let mut own = take_connected(&mut volumes, |it| *it == first);
            volumes.extend(own.extract_if(.., |it| it.machine != first.machine));
            let plan = async {
                let machine =
                    inventory::find(&machines, &first.machine.to_string()).ok().filter(|_| first.available);
                let machine = machine.ok_or_else(|| format!("machine {} is down", first.machine.short()))?;
                Ok((
                    machine.clone(),
                    match consistency {
                        Consistency::Live => None,
                        Consistency::Stopped => {
                            Some(Planned::check(cluster, Kind::Export, machine, request::items(&own)).await?)
                        }
                    },
                ))
            };
            groups.push(Group { plan: plan.await, volumes: own });
        }
        Ok(Self(groups))
    }

    /// Plans the export of all volumes that have a name.
    pub async fn plan_all(cluster: &Cluster, consistency: Consistency) -> Result<Self> {
        let (anonymous, named): (Vec<_>, _) = proa_volume_operations_client::list(cluster)
            .await?
            .into_iter()
            .partition(|it| source::is_generated(&it.source));
        match anonymous.iter().filter(|it| it.size_bytes != Some(0)).count() {
            0 => {}
            count => eprintln!(
                "warning: {count} anonymous volumes of containers are not saved; see fleetctl list-volumes"
            ),
        }
        Self::plan(cluster, named, consistency).await
    }

    pub fn is_approved(&self, cluster: &Cluster, consent: Consent) -> Result<bool> {
        let planned = self.0.iter().filter_map(|it| it.plan.as_ref().ok()?.1.as_ref());
        let plan = std::collections::BTreeSet::from_iter(
            planned.flat_map(|it| it.describe("while its data is copied")),
        );
        Ok(plan.is_empty() || consent.approves(&cluster.context, &Vec::from_iter(plan))?)
    }

    /// Saves what it can. Returns the other volumes with the reasons.
    pub async fn run(&self, cluster: &Cluster, directory: &mut Directory) -> Vec<(&Volume, Error)> {
        let mut omitted = Vec::new();
        for group in &self.0 {
            let saved = directory.manifest.volumes.len();
            match group.run(cluster, directory).await {
                Ok(()) => directory.manifest.volumes[saved..]
                    .iter()
                    .for_each(|it| say(format!("Exported {} from {}", it.volume.id, it.machine.name))),
                Err(error) => {
                    directory.discard_volumes_after(saved);
                    omitted.extend(group.volumes.iter().map(|it| (it, error.clone())));
                }
            }
        }
        omitted
    }
}

impl Group {
    async fn run(&self, cluster: &Cluster, directory: &mut Directory) -> Result {
        let (machine, planned) = self.plan.as_ref().map_err(Error::clone)?;
        let download = self.download(cluster, machine, directory);
        let Some(planned) = planned else { return download.await };
        planned
            .run(cluster, async |channel| {
                channel.transfer(download).await?;
                channel.send(Message::Downloaded).await.map(drop)
            })
            .await?;
        // The replicas of a global or stateful service stop one at a time.
        let is_replicated = self.volumes[0].per_machine || self.volumes[0].slot.is_some();
        if is_replicated { planned.wait_for_services(cluster).await } else { Ok(()) }
    }

    async fn download(&self, cluster: &Cluster, machine: &Machine, directory: &mut Directory) -> Result {
        for volume in &self.volumes {
            let name: String = volume
                .name
                .chars()
                .take(100)
                .map(|it| if it.is_ascii_alphanumeric() { it } else { '_' })
                .collect();
            let (peer, file) =
                (cluster.on(machine), format!("{}-{name}.tar", directory.manifest.volumes.len() + 1));
            let markers = peer.get(routes::READ_MARKERS, &component(&volume.source)).await?;
            let archive = match volume.is_nested(&self.volumes) {
                true => None,
                false => Some(directory.download(peer, routes::EXPORT_VOLUME, &volume.source, &file).await?),
            };
            directory.manifest.volumes.push(manifest::Export {
                volume: volume.into(),
                machine: machine.clone(),
                archive,
                markers,
                origin: None,
            });
        }
        Ok(())
    }
}

/// Saves a service's volumes in a new directory.
///
/// # Errors
/// It has none, or one cannot be saved.
pub async fn run(
    cluster: &Cluster,
    name: &str,
    path: &Path,
    consistency: Consistency,
    consent: Consent,
) -> Result {
    let export = Export::plan(
        cluster,
        connected(&proa_volume_operations_client::list(cluster).await?, name)?,
        consistency,
    )
    .await?;
    let failure = |volume: &Volume, error: &Error| {
        Err(Error::new(error.code, format!("cannot export {}: {error}", volume.name)))
    };
    export.0.iter().try_for_each(|it| {
        it.plan.as_ref().map_or_else(|error| failure(&it.volumes[0], error), |_| Ok(()))
    })?;
    let mut directory = Directory::create(path)?;
    if !export.is_approved(cluster, consent)? {
        return Ok(());
    }
    match export.run(cluster, &mut directory).await.first() {
        Some((volume, error)) => failure(volume, error),
        None => directory.finish(),
    }
}
