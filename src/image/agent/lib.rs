//! The cluster's own images. Their records are at `/proa/images/ID`, after the registry's prefix.

pub mod access;
pub mod job;
pub mod registry;
pub mod transfer;
pub mod upkeep;

use std::time::Duration;

use futures_util::{StreamExt, stream::FuturesUnordered};
use proa_base::utc::now_unix_s;
use proa_fleet_model::cluster::Cluster;
use proa_fleet_model::images::{Chain, Digest, RECORDS_PARENT, canonical_name};
use proa_fleet_model::registry::{Entry, PREFIX, machines_prefix};
use proa_fleet_model::service::name::Name;
use proa_fleet_model::txn::{Guard, Op, Txn};
use proa_fleet_registry::store::{Place, Store};
use proa_image_model::{Images, Listed, Machines, builds::Note, routes};
use proa_machine_api::{Code, Error, Result};
use proa_machine_host::system::machine_id;
use proa_machine_host::{Host, peers};

const MAX_ATTEMPTS: usize = 20;
/// The limit for the transfer of one image: 4 GB at 10 Mbit/s.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3600);
fn store(host: &Host) -> Result<Store> {
    Ok(host.fleet()?.registry.under(RECORDS_PARENT))
}

fn parse(entries: &[Entry]) -> Result<Images> {
    // Skipping a record would delete its blobs.
    let parse = |it: &Entry| Ok((it.key[PREFIX.len()..].parse()?, serde_json::from_slice(&it.value)?));
    entries.iter().map(parse).collect()
}

async fn read(host: &Host) -> Result<Images> {
    parse(&store(host)?.read(PREFIX).await?.entries)
}

/// Changes records by compare-and-swap.
async fn update<T>(host: &Host, change: impl Fn(&mut Images) -> T) -> Result<T> {
    let store = store(host)?;
    for _ in 0..MAX_ATTEMPTS {
        let entries = store.read(PREFIX).await?.entries;
        let old = parse(&entries)?;
        let (mut new, mut txn) = (old.clone(), Txn::default());
        let result = change(&mut new);
        let ids = old.keys().chain(new.keys().filter(|it| !old.contains_key(it)));
        for id in ids.filter(|id| old.get(id) != new.get(id)) {
            let key = format!("{PREFIX}{id}");
            txn.guards.push(Guard::unchanged(&key, entries.iter().find(|it| it.key == key)));
            txn.ops.push(match new.get(id) {
                Some(image) => Op::Put { key, value: serde_json::to_vec(image)?, lease: None },
                None => Op::Delete { key },
            });
        }
        if txn.ops.is_empty() || store.commit(&txn).await?.is_some() {
            return Ok(result);
        }
    }
    Err("the records of images keep changing".into())
}

async fn read_registry(host: &Host, prefix: String) -> Result<Cluster> {
    Ok(Cluster::from_entries(host.fleet()?.registry.read_together(&[Place::Under(prefix)]).await?.entries))
}

async fn versions(host: &Host) -> Result<Cluster> {
    read_registry(host, format!("{PREFIX}versions/")).await
}

async fn machines(host: &Host) -> Result<Machines> {
    let registry = read_registry(host, machines_prefix()).await?;
    let known = Vec::from_iter(host.inventory().iter().filter(|it| it.has_api()).cloned());
    let is_alive = |id: &&String| id.parse().is_ok_and(|id| registry.machines().contains_key(&id));
    Ok(Machines { alive: known.iter().map(|it| &it.id).filter(is_alive).cloned().collect(), known })
}

/// All images, with their copies and their services.
pub async fn list(host: &Host) -> Result<Vec<Listed>> {
    let images = read(host).await?;
    if images.is_empty() {
        return Ok(Vec::new());
    }
    let (machines, mut users) =
        (machines(host).await?, proa_image_model::users(versions(host).await?.catalog()));
    let describe = |(id, image)| Listed {
        copies: machines.copies(&image),
        services: users.remove(&id).unwrap_or_default(),
        id,
        image,
    };
    Ok(images.into_iter().map(describe).collect())
}

/// The image that was built from this input, if a machine still has it.
pub async fn reuse(host: &Host, source: &Digest) -> Result<Option<Digest>> {
    let machines = machines(host).await?;
    update(host, |images| {
        let (id, image) =
            images.iter_mut().find(|(_, it)| it.sources.contains(source) && machines.copies(it) > 0)?;
        image.used_unix_s = now_unix_s();
        Some(id.clone())
    })
    .await
}

/// Records that an image is a service's last build.
pub async fn note_build(host: &Host, id: &Digest, (service, note): (Name, Note)) -> Result {
    let add =
        |images: &mut Images| images.get_mut(id).map(|it| it.builds.insert(service.clone(), note.clone()));
    update(host, add).await?.map(drop).ok_or_else(|| "the image was removed".into())
}

/// Whether this machine is the first keeper that is alive. Two may think so for a moment.
pub async fn is_first_keeper(host: &Host) -> Result<bool> {
    let Machines { known, alive } = machines(host).await?;
    let keepers = proa_machine_api::inventory::replicas(&known);
    Ok(keepers.iter().find(|it| alive.contains(&it.id)).is_some_and(|it| it.id == machine_id()))
}

/// Removes the name under which an image was loaded.
pub async fn remove_name(host: &Host, name: &str) -> Result {
    let name = canonical_name(name);
    let was_found =
        update(host, |images| images.values_mut().filter_map(|it| it.names.take(&name)).count() > 0).await?;
    was_found.then_some(()).ok_or_else(|| {
        Error::new(Code::NotFound, format!("no image was loaded as {name}; see fleetctl image list"))
    })
}

/// Fetches all blobs of an image, and makes this machine one of its holders.
pub async fn keep(host: &Host, id: &Digest) -> Result<Chain> {
    let (result, own) = (transfer::fetch_all(host, id).await, machine_id());
    let change = |images: &mut Images| {
        images
            .get_mut(id)
            .map(|it| if result.is_ok() { it.holders.insert(own.clone()) } else { it.holders.remove(&own) })
    };
    update(host, change).await?;
    result
}

/// Returns once enough machines that are alive hold an image. The other keepers continue by themselves.
async fn replicate(host: &Host, id: &Digest) -> Result {
    let (machines, image) =
        (machines(host).await?, read(host).await?.remove(id).ok_or("the image was removed")?);
    let (mut missing, groups) = machines.plan_copies(&image);
    let mut failure = Error::from("no other machine is available");
    for group in groups {
        let copy = |machine| {
            tokio::time::timeout(
                TRANSFER_TIMEOUT,
                peers::call(host, machine, routes::KEEP_IMAGE, id.as_str(), &()),
            )
        };
        let mut copies = FuturesUnordered::from_iter(group.into_iter().map(copy));
        while missing > 0
            && let Some(result) = copies.next().await
        {
            match result.map_err(Error::from).flatten() {
                Ok(_) => missing -= 1,
                Err(error) => failure = error,
            }
        }
    }
    if missing == 0 {
        Ok(())
    } else {
        Err(Error::new(failure.code, format!("cannot keep a second copy of the image: {failure}")))
    }
}
