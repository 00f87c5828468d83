//! The loop that keeps enough copies of each image and deletes the rest, and the images' part in backups.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use proa_base::utc::now_unix_s;
use proa_fleet_model::images::Digest;
use proa_image_model::{GRACE_S, Image, Images, Local};
use proa_image_store::Error;
use proa_image_store::{blobs, job};
use proa_machine_api::Result;
use proa_machine_host::Host;
use proa_machine_host::system::machine_id;
use tokio::time::sleep;

use super::transfer::execute;

const INTERVAL: Duration = Duration::from_secs(15);
/// Each pass of a keeper reads all versions, so it is rarer in a large cluster.
const INTERVAL_PER_MACHINE: Duration = Duration::from_millis(200);
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);
/// The interval between verifications of all blobs.
const SCRUB_INTERVAL: Duration = Duration::from_secs(86_400);
/// The age at which an unused layer leaves the build cache.
const CACHE_S: u64 = 7 * 86_400;

/// Runs the loop.
pub async fn run(host: Arc<Host>) {
    let (mut next_sweep, mut next_scrub) = (Instant::now(), Instant::now() + SCRUB_INTERVAL);
    loop {
        let machines = host.inventory().len() as u32;
        sleep(INTERVAL.max(INTERVAL_PER_MACHINE * machines)).await;
        // During a restore, the records may belong to either store.
        if proa_machine_host::recovery_progress().is_some() {
            continue;
        }
        let pass = async {
            if host.is_replica() {
                reconcile(&host).await?;
            }
            if Instant::now() >= next_sweep
                && Path::new(blobs::DIRECTORY).exists()
                && let Ok(_idle) = super::job::RUNNING.try_lock()
            {
                let images = super::read(&host).await?;
                next_sweep = Instant::now() + SWEEP_INTERVAL;
                execute(move || sweep(&images)).await?;
            }
            if Instant::now() >= next_scrub {
                next_scrub = Instant::now() + SCRUB_INTERVAL;
                execute(|| blobs::all().keys().try_for_each(blobs::remove_if_damaged)).await?;
            }
            Result::Ok(())
        };
        if let Err(error) = Box::pin(pass).await {
            tracing::debug!("cannot maintain the images, retrying: {error}");
        }
    }
}

/// A keeper's pass over the records.
async fn reconcile(host: &Host) -> Result {
    let (mut images, marks) = (super::read(host).await?, execute(|| Ok(blobs::marks())).await?);
    if images.is_empty() && marks.is_empty() {
        return Ok(());
    }
    let (versions, machines) = (super::versions(host).await?, super::machines(host).await?);
    let users = proa_image_model::users(versions.catalog());
    // A version can be submitted just as its image's record expires.
    for id in users.keys().filter(|id| marks.contains_key(id)) {
        if !images.contains_key(id) {
            let image = Image { used_unix_s: now_unix_s(), ..Image::default() };
            images = super::update(host, |images| {
                images.entry(id.clone()).or_insert_with(|| image.clone());
                images.clone()
            })
            .await?;
        }
    }
    for (id, image) in &images {
        // An unreadable version may refer to any image.
        let is_garbage = |it: &Image| {
            !users.contains_key(id) && versions.garbage().is_empty() && it.has_expired(now_unix_s())
        };
        let tidy = |images: &mut Images| {
            images.entry(id.clone()).and_modify(|it| machines.release(it));
            images.retain(|other, it| other != id || !is_garbage(it));
        };
        let mut tidied = Images::from([(id.clone(), image.clone())]);
        tidy(&mut tidied);
        if tidied.get(id) != Some(image) {
            super::update(host, tidy).await?;
        }
        if !is_garbage(image)
            && let Err(error) = maintain(host, id, image, machines.lacks_copies(image)).await
        {
            tracing::debug!("cannot keep image {id:.12}, retrying: {error}");
        }
    }
    Ok(())
}

async fn maintain(host: &Host, id: &Digest, image: &Image, lacks_copies: bool) -> Result {
    let root = id.clone();
    let is_complete = execute(move || {
        Ok(blobs::chain(&root).is_some_and(|it| it.blobs().all(|it| blobs::path(it).exists())))
    })
    .await?;
    if !is_complete || !image.holders.contains(&machine_id()) {
        super::keep(host, id).await?;
    }
    if lacks_copies { super::replicate(host, id).await } else { Ok(()) }
}

/// Deletes the blobs and podman's images that this machine no longer needs.
fn sweep(records: &Images) -> std::result::Result<(), Error> {
    let (own, is_short) = (machine_id(), job::disk_budget()? == 0);
    job::clean_up()?;
    // The day for which an image outlives its record counts from here.
    records.iter().filter(|(_, it)| it.holders.contains(&own)).try_for_each(|(id, _)| blobs::mark(id))?;
    let local = BTreeMap::from_iter(
        blobs::marks()
            .into_iter()
            .map(|(root, age_s)| (root.clone(), Local { age_s, chain: blobs::chain(&root) })),
    );
    let unused = proa_image_model::unused(&local, records, &own, is_short);
    unused.iter().try_for_each(|root| blobs::unmark(root))?;
    let kept = local.iter().filter(|(root, _)| !unused.contains(root));
    let mut needed =
        BTreeSet::from_iter(kept.filter_map(|(_, it)| it.chain.as_ref()).flat_map(|it| it.blobs()).cloned());
    for image in proa_image_store::imported() {
        let is_wanted = image.is_in_use
            || (records.contains_key(&image.root) && !is_short)
            || blobs::marks().contains_key(&image.root);
        // Its documents let this machine serve it to others.
        if is_wanted || proa_image_store::remove_name(&image.name).is_err() {
            needed.extend(blobs::chain(&image.root).into_iter().flat_map(|it| it.documents));
        }
    }
    let garbage =
        blobs::all().into_iter().filter(|(digest, age_s)| *age_s > GRACE_S && !needed.contains(digest));
    garbage.into_iter().try_for_each(|(digest, _)| blobs::remove(&digest))?;
    proa_image_store::prune_cache(if is_short { 0 } else { CACHE_S })
}

/// Links the blobs of the images in use into a directory. Returns whether there are any.
pub async fn link_all(host: &Host, directory: PathBuf) -> Result<bool> {
    let mut digests = BTreeSet::new();
    for image in super::list(host).await?.iter().filter(|it| it.is_needed()) {
        // A lost image must not prevent the backup of the store. Doctor reports it.
        match super::transfer::fetch_all(host, &image.id).await {
            Ok(chain) => digests.extend(chain.blobs().cloned()),
            Err(error) => tracing::warn!("the backup lacks image {:.12}: {error}", image.id),
        }
    }
    for digest in &digests {
        tokio::fs::create_dir_all(&directory).await?;
        tokio::fs::hard_link(blobs::path(digest), directory.join(digest.as_str())).await?;
    }
    Ok(!digests.is_empty())
}

/// Moves the files that a restore has written to the blobs.
pub async fn adopt_all(directory: PathBuf) -> Result {
    let mut entries = tokio::fs::read_dir(directory).await?;
    while let Some(entry) = entries.next_entry().await? {
        let (file, digest) = (entry.path(), entry.file_name().to_string_lossy().parse::<Digest>()?);
        tokio::fs::File::open(&file).await?.sync_all().await?;
        execute(move || blobs::adopt(&file, &digest)).await?;
    }
    Ok(())
}
