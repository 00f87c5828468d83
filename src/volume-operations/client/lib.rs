//! The commands for volumes. The cluster runs each operation; this side starts it, supplies its data and follows it.

pub mod operation;
pub mod trash;

use proa_base::percent::component;
use proa_fleet_model::service::volumes::request;
use proa_machine_api::{Result, inventory::Machine};
use proa_machine_client::{Cluster, Consent, say};
use proa_volume_model::inventory::{Volume, connected, size};
use proa_volume_model::{operation::Kind, source};
use proa_volume_operations_model::routes;

use operation::Planned;

/// All data in the cluster.
///
/// # Errors
/// The store is unavailable.
pub async fn list(cluster: &Cluster) -> Result<Vec<Volume>> {
    cluster.any().get_from_fleet("v1/volumes").await
}

/// A name with its size, such as `shop_data (4KiB)`.
pub fn label(name: &str, size_bytes: Option<u64>) -> String {
    size_bytes.filter(|it| *it > 0).map_or(name.to_owned(), |_| format!("{name} ({})", size(size_bytes)))
}

/// Moves a service with its volumes to another machine.
///
/// # Errors
/// The move is refused or undone. The service then runs where it was.
pub async fn relocate(cluster: &Cluster, name: &str, target: &Machine, consent: Consent) -> Result {
    let mut volumes = connected(&list(cluster).await?, name)?;
    if volumes.iter().any(|it| it.per_machine && !it.users.is_empty()) {
        return Err(format!("{name} has separate data on each machine, which cannot move").into());
    }
    volumes.retain(|it| it.machine.to_string() != target.id && it.has_data());
    if volumes.is_empty() {
        say(format!("{name} is already on {}.", target.name));
        return Ok(());
    }
    let planned = Planned::check(cluster, Kind::Move, target, request::items(&volumes)).await?;
    let copies = volumes.iter().map(|it| {
        format!(
            "Copy {} from machine {} to {}.",
            label(&it.name, it.size_bytes),
            it.machine.short(),
            target.name
        )
    });
    if consent.approves(
        &cluster.context,
        &copies.chain(planned.describe("for the final pass")).collect::<Vec<_>>(),
    )? {
        planned.run(cluster, async |_| Ok(())).await?;
        say(format!(
            "Moved {name} to {}. The original is in proactl trash list, or an old copy in fleetctl list-volumes.",
            target.name
        ));
        planned.wait_for_services(cluster).await?;
    }
    Ok(())
}

/// Moves an unused volume or an old copy to the trash of its machine, which is one of `machines`.
///
/// # Errors
/// It is in use, or the name is ambiguous.
pub async fn remove(cluster: &Cluster, name: &str, machines: Option<&[Machine]>, consent: Consent) -> Result {
    let mut all = list(cluster).await?;
    let is_selected =
        |volume: &Volume| machines.is_none_or(|all| all.iter().any(|it| it.id == volume.machine.to_string()));
    all.retain(|it| it.name == source::expand(name) && is_selected(it));
    let volume = match &all[..] {
        [] => return Err(format!("no volume is named {name:?}; see fleetctl list-volumes").into()),
        [Volume { users, .. }] if !users.is_empty() => {
            return Err(format!("{} uses {name}; remove that first", users[0]).into());
        }
        [volume] => volume,
        _ => return Err(format!("several machines have {name}; select one with -m MACHINE").into()),
    };
    let copy = format!("{} on machine {}", label(&volume.name, volume.size_bytes), volume.machine.short());
    let plan = match &volume.device {
        Some(device) => format!("Remove {copy}. Its files stay in {device}."),
        None => format!("Move {copy} to the trash."),
    };
    if !consent.approves(&cluster.context, &[plan])? {
        return Ok(());
    }
    forget(cluster, volume).await?;
    let machines = cluster.machines().await?;
    let Some(machine) = machines.iter().find(|it| volume.available && it.id == volume.machine.to_string())
    else {
        say("The machine is down, and does so when it is back.");
        return Ok(());
    };
    proa_machine_client::retry(operation::RESPONSE_TIMEOUT, || async {
        let disk: proa_volume_model::disk::Disk = cluster.on(machine).get(routes::DISK, "").await?;
        match disk.copies.get(&volume.source).is_none_or(|it| it.empty && it.is_superseded()) {
            true => Ok(()),
            false => {
                Err(format!("{name} is still in place; see proactl logs -m {} -u proad-worker", machine.name)
                    .into())
            }
        }
    })
    .await?;
    say(format!("Removed {name}. To undo that, see proactl trash list."));
    Ok(())
}

/// Removes a volume's record. Its machine then moves the data to the trash.
pub async fn forget(cluster: &Cluster, volume: &Volume) -> Result {
    let path = format!("v1/volumes/{}?machine={}", component(&volume.name), volume.machine);
    cluster.delegate(routes::FLEET, "DELETE", &path, None).await.map(drop)
}
