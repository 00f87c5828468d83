//! The commands for backups at the cluster's target. The machines run restic; no data passes through this computer,
//! except the store's snapshot in a restore of the whole cluster.

pub mod restore;

use std::collections::BTreeMap;

use proa_admin_model::inventory::{self, Machine};
use proa_admin_model::restic::api::{Origin, Request, Response, Setup};
use proa_admin_model::restic::records::{self, Overview, Record};
use proa_admin_model::restic::target::{Location, Target};
use proa_admin_model::restic::{CLUSTER, NO_TARGET, time};
use proa_admin_model::route::Route;
use proa_volume_model::{backup::Method, inventory::size};
use serde::de::DeserializeOwned;

use crate::{About, Cluster, Consent, Error, Peer, Result, now_unix_ms, observe, say, wire};

fn explain_old_release(error: Error) -> Error {
    if error.status == 404 {
        error.hint("scheduled backups need a newer release on that machine")
    } else {
        error
    }
}

pub(crate) async fn open(peer: Peer<'_>, request: &Request) -> Result<hyper::body::Incoming> {
    let response = peer.send(peer.request(Route::BackupTarget, ""), wire::full(serde_json::to_vec(request)?));
    Ok(response.await.map_err(explain_old_release)?.into_body())
}

/// Sends a request, and waits for as long as the machine works on it.
pub(crate) async fn call<T: DeserializeOwned>(peer: Peer<'_>, request: &Request) -> Result<T> {
    let (mut body, mut text) = (open(peer, request).await?, Vec::new());
    while let Some(bytes) = wire::chunk(&mut body).await? {
        text.extend_from_slice(&bytes);
    }
    let response: Response<T> = serde_json::from_slice(&text).about("invalid response")?;
    response.map_err(|(status, message)| Error::new(status, message))
}

/// The sentence of a plan that says how old the data is.
pub(crate) fn describe(origin: &Origin) -> String {
    let time = time::describe(origin.snapshot.time_unix_s, now_unix_ms() / 1000);
    match origin.method {
        Method::Frozen | Method::Live => format!(" The backup is from {time}."),
        Method::Dumped => {
            format!(
                " The backup is from {time}, and has none of this volume's files: a dump stands for them."
            )
        }
        Method::Excluded => " It will be empty, because it is excluded from backups.".into(),
    }
}

/// The state of all backups.
///
/// # Errors
/// The store is unavailable.
pub async fn overview(cluster: &Cluster) -> Result<Overview> {
    cluster.any().get(Route::BackupStatus, "").await.map_err(explain_old_release)
}

/// Replaces the name of a target's machine with its ID.
///
/// # Errors
/// There is no such machine.
pub async fn resolve(cluster: &Cluster, mut target: Target) -> Result<Target> {
    if let Location::Machine { machine, .. } = &mut target.location {
        *machine = inventory::find(&cluster.machines().await?, machine)?.id.clone();
    }
    Ok(target)
}

/// Sets the target or the schedule, and backs up the store.
///
/// # Errors
/// The target does not work. The previous one then stays.
pub async fn set(cluster: &Cluster, setup: Setup) -> Result {
    let is_machine = matches!(setup.target, Some(Target { location: Location::Machine { .. }, .. }));
    eprintln!("Checking the target and preparing its repository.");
    call::<Vec<String>>(cluster.any(), &Request::Set(setup)).await?.iter().for_each(say);
    eprintln!("Backing up the store.");
    back_up_cluster(cluster).await.about("the target is set, but the first backup has failed")?;
    let settings = overview(cluster).await?.settings.ok_or(NO_TARGET)?;
    say(format!(
        "Saved the store and the machines' settings to {}. All volumes follow, every {}; see proactl backup status.",
        settings.location,
        proa_admin_model::age(settings.every_s)
    ));
    say("Keep the cluster key and the target's credentials outside the cluster: a restore needs both.");
    if is_machine {
        say("A machine's directory does not protect that machine's own volumes against its loss.");
    }
    Ok(())
}

/// Ends the scheduled backups.
///
/// # Errors
/// There is no target.
pub async fn remove(cluster: &Cluster, consent: Consent) -> Result {
    let location = overview(cluster).await?.settings.ok_or(NO_TARGET)?.location;
    let plan = format!("Stop all backups to {location}, and forget its credentials. The backups stay there.");
    if consent.approves(&cluster.context, &[plan])? {
        call::<()>(cluster.any(), &Request::Remove).await?;
        say("The cluster has no backup target any more.");
    }
    Ok(())
}

async fn back_up_cluster(cluster: &Cluster) -> Result {
    let failures: Vec<(String, String)> = call(cluster.any(), &Request::Run(vec![CLUSTER.into()])).await?;
    failures.into_iter().next().map_or(Ok(()), |(_, message)| Err(message.into()))
}

/// Makes a new cluster key open the backups, if there are any.
pub(crate) async fn follow_key(cluster: &Cluster) -> Result {
    match overview(cluster).await {
        Ok(Overview { settings: Some(_), .. }) => back_up_cluster(cluster).await,
        Err(error) if error.status != 404 => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// The records, including those of volumes that were created a moment ago.
async fn current_records(cluster: &Cluster) -> Result<records::Records> {
    let Overview { settings, records, unreported, .. } = overview(cluster).await?;
    settings.ok_or(NO_TARGET)?;
    if unreported.is_empty() {
        return Ok(records);
    }
    let machines = cluster.machines().await?;
    let reports = machines.iter().filter(|it| unreported.contains(&it.id)).map(async |machine| {
        if let Err(error) = call::<()>(cluster.on(machine), &Request::Report).await {
            eprintln!("warning: volumes of machine {:.8} may be left out: {error}", machine.id);
        }
    });
    observe::gather(reports.collect()).await;
    Ok(overview(cluster).await?.records)
}

/// The repositories of some volumes, services or projects; without names, all.
async fn select(cluster: &Cluster, names: &[String]) -> Result<records::Records> {
    let all = current_records(cluster).await?;
    let mut selected = if names.is_empty() { all.clone() } else { records::Records::new() };
    for name in names {
        selected
            .extend(records::select(&all, name)?.into_iter().map(|(path, it)| (path.clone(), it.clone())));
    }
    Ok(selected)
}

fn count_failures(failures: usize, total: usize, noun: &str) -> Result {
    if failures == 0 { Ok(()) } else { Err(format!("{failures} of {total} {noun} have failed").into()) }
}

/// Makes backups now, on all machines at once.
///
/// # Errors
/// One of them has failed. The others are complete.
pub async fn run(cluster: &Cluster, names: &[String]) -> Result {
    let (mut selected, machines) = (select(cluster, names).await?, cluster.machines().await?);
    selected.retain(|_, it| it.is_current);
    if selected.is_empty() {
        return Err(format!("{} has no volume any more; see fleetctl list-volumes", names.join(", ")).into());
    }
    let mut by_machine: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    selected
        .iter()
        .for_each(|(path, it)| by_machine.entry(&it.volume.machine).or_default().push(path.clone()));
    let runs = by_machine.into_iter().map(async |(id, paths)| {
        let machine: Option<&Machine> = machines.iter().find(|it| it.id == id);
        let result = match machine {
            None if !id.is_empty() => Err(format!("machine {id:.8} is not in the cluster").into()),
            _ => call(machine.map_or(cluster.any(), |it| cluster.on(it)), &Request::Run(paths.clone())).await,
        };
        result.or_else(|error| match error.status {
            403 => Err(error),
            _ => Ok(Vec::from_iter(paths.into_iter().map(|it| (it, error.message.clone())))),
        })
    });
    let failures = observe::gather(runs.collect()).await.into_iter().collect::<Result<Vec<_>>>()?;
    let (failures, records) = (BTreeMap::from_iter(failures.concat()), overview(cluster).await?.records);
    for (path, record) in &selected {
        match (failures.get(path), records.get(path).unwrap_or(record)) {
            (Some(error), _) => eprintln!("{}: {}", record.name(), proa_base::text::printable(error)),
            (None, record) => say(describe_run(record)),
        }
    }
    count_failures(failures.len(), selected.len(), "backups")
}

fn describe_run(record: &Record) -> String {
    let (name, total, added) = (record.name(), size(record.size_bytes), size(record.added_bytes));
    match record.pause_ms {
        _ if !record.has_content() => format!("Skipped the files of {name}, which is excluded"),
        0 => format!("Saved {name}: {total}, uploaded {added}"),
        pause_ms => format!("Saved {name}: {total}, uploaded {added}, paused for {pause_ms} ms"),
    }
}

/// The work that [`maintain`] does for each repository.
#[derive(Clone, Copy)]
pub enum Maintenance {
    /// Reads all data.
    Check,
    /// Deletes the expired backups.
    Prune,
}

/// Checks or prunes repositories now.
///
/// # Errors
/// That has failed for one of them.
pub async fn maintain(cluster: &Cluster, names: &[String], work: Maintenance) -> Result {
    let (mut selected, mut failures) = (select(cluster, names).await?, 0);
    selected.retain(|_, it| it.saved_unix_s.is_some());
    if selected.is_empty() {
        return Err("there is no backup yet; make one with proactl backup run".into());
    }
    for (path, record) in &selected {
        let (request, outcome) = match work {
            Maintenance::Check => (Request::Check(path.clone()), "are readable"),
            Maintenance::Prune => (Request::Prune(path.clone()), "are pruned"),
        };
        match call(cluster.any(), &request).await {
            Ok(()) => say(format!("The backups of {} {outcome}", record.name())),
            Err(error) if error.status == 403 => return Err(error),
            Err(error) => {
                eprintln!("{}: {}", record.name(), proa_base::text::printable(&error.message));
                failures += 1;
            }
        }
    }
    count_failures(failures, selected.len(), "repositories")
}

/// Deletes all backups of volumes that no longer exist.
///
/// # Errors
/// There are none.
pub async fn delete(cluster: &Cluster, name: &str, consent: Consent) -> Result {
    let mut selected = select(cluster, &[name.to_owned()]).await?;
    selected.retain(|_, it| !it.is_current);
    if selected.is_empty() {
        return Err(format!("{name} still exists; only the backups of removed volumes can be deleted").into());
    }
    let plan =
        selected.values().map(|it| format!("Delete all backups of {}. This cannot be undone.", it.name()));
    if consent.approves(&cluster.context, &plan.collect::<Vec<_>>())? {
        for (path, record) in selected {
            call::<()>(cluster.any(), &Request::Delete(path)).await?;
            say(format!("Deleted the backups of {}", record.name()));
        }
    }
    Ok(())
}
