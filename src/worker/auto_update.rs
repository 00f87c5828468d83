//! The loop that deploys the new images of services with `x-proa.auto_update`. [`auto_update`] decides.
//!
//! One keeper runs it. Every write is guarded, so a second one can only repeat a backup.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proa_base::{audit::Entry, utc::now_unix_s};
use proa_fleet_model::service::auto_update::{self, Update};
use proa_fleet_model::service::{features, name::Name, release::Request, schedule::zones, tags};
use proa_fleet_model::{cluster::Cluster, registry::Revision, txn::Txn};
use proa_fleet_registry::store::Place;
use proa_image_model::registry::Tag;
use proa_machine_api::{About, Result};
use proa_machine_host::{Host, peers};

const INTERVAL: Duration = Duration::from_secs(15);
const MAX_ATTEMPTS: usize = 8;

pub async fn run(host: Arc<Host>) {
    loop {
        tokio::time::sleep(proa_base::tick::until_next(INTERVAL)).await;
        if host.is_replica()
            && proa_machine_host::recovery_progress().is_none()
            && let Err(error) = Box::pin(pass(&host)).await
        {
            tracing::debug!("cannot check for new images, retrying: {error}");
        }
    }
}

async fn read(host: &Host) -> Result<(Cluster, Revision)> {
    Ok(host.fleet()?.registry.read_cluster().await?)
}

/// Returns whether all were committed.
async fn commit(host: &Host, txns: impl IntoIterator<Item = Txn>) -> Result<bool> {
    for txn in txns {
        if host.fleet()?.registry.commit(&txn).await?.is_none() {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn pass(host: &Host) -> Result {
    let services =
        Cluster::from_entries(host.fleet()?.registry.read_together(&[Place::all("services")]).await?.entries);
    let (now, catalog) = (now_unix_s(), services.catalog());
    let (first, due) = (auto_update::first_checks(catalog, now, zones()), auto_update::due(catalog, now));
    if (first.is_empty() && due.is_empty()) || !proa_image_agent::is_first_keeper(host).await? {
        return Ok(());
    }
    commit(host, first).await?;
    for (stack, names) in due {
        let (latest, mut errors) = resolve(host, stack, &names).await?;
        if let Err(error) = deploy(host, stack, &latest).await {
            errors = names.iter().map(|it| (*it, error.message.clone())).chain(errors).collect();
        }
        errors
            .iter()
            .for_each(|(name, error)| tracing::warn!("service {name}: no automatic update: {error}"));
        for _ in 0..MAX_ATTEMPTS {
            let cluster = read(host).await?.0;
            let error = |name| errors.get(name).map(String::as_str);
            let checked =
                |name| auto_update::checked(cluster.catalog(), name, error(name), now_unix_s(), zones());
            if commit(host, Vec::from_iter(names.iter().copied().filter_map(checked))).await? {
                break;
            }
        }
    }
    Ok(())
}

/// The reference by digest of the services' tags, and the error of each service that has none.
async fn resolve<'a>(
    host: &Host,
    stack: &Name,
    services: &[&'a Name],
) -> Result<(BTreeMap<String, String>, BTreeMap<&'a Name, String>)> {
    let (cluster, mut latest, mut errors) = (read(host).await?.0, BTreeMap::new(), BTreeMap::new());
    for name in services {
        let image = cluster.catalog().target(name).and_then(|it| tags::movable(&it.spec));
        let Some(image) = image.filter(|it| !latest.contains_key(it)) else { continue };
        match proa_image_agent::registry::resolve(Tag { project: stack.clone(), image: image.clone() }).await
        {
            Ok(digest) => drop(latest.insert(image, digest)),
            Err(error) => drop(errors.insert(*name, error.message)),
        }
    }
    Ok((latest, errors))
}

async fn deploy(host: &Host, stack: &Name, latest: &BTreeMap<String, String>) -> Result {
    let before = read(host).await?.0;
    let update = Update::plan(before.catalog(), stack, latest)?;
    if update.is_empty() {
        return Ok(());
    }
    if !features::has_releases(&before) {
        return Err(format!("it needs Proa {} on all machines", features::SINCE).into());
    }
    let affected = Vec::from_iter(update.affected().into_iter().map(Name::to_string));
    let backup =
        async { proa_backup_client::commands::run_if_set(&peers::connect_locally().await?, &affected).await };
    Box::pin(backup).await.about("the backup before the update has failed")?;
    for _ in 0..MAX_ATTEMPTS {
        let (cluster, read_at) = read(host).await?;
        let request = Request { read_at, now_unix_s: now_unix_s(), user: String::new(), is_recorded: true };
        let (txns, number) = Update::plan(cluster.catalog(), stack, latest)?.release(&request);
        if commit(host, txns).await? {
            for object in number.iter().map(|it| format!("{stack} {it}")) {
                Entry {
                    user: "auto_update",
                    role: "machine",
                    operation: "begin release",
                    object: object.as_bytes(),
                }
                .changed();
            }
            return Ok(());
        }
    }
    Err("the project keeps changing".into())
}
