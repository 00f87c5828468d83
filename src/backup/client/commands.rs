//! The commands for backups at the cluster's target. The machines run restic; no data passes through this computer,
//! except the store's snapshot in a restore of the whole cluster.

use std::collections::BTreeMap;

use proa_backup_model::api::{Foreign, Origin, Request, Response, Setup};
use proa_backup_model::records::{self, Overview, Record};
use proa_backup_model::target::{Location, Target};
use proa_backup_model::{CLUSTER, GENERATIONS, NO_TARGET, SINCE, routes, time};
use proa_base::cluster_version::{ClusterVersion, Feature};
use proa_machine_api::inventory::{self, Machine};
use proa_machine_api::{About, Code, Error, Result, status::reachable};
use proa_machine_client::{Cluster, Consent, Peer, now_unix_ms, observe, say, wire};
use proa_volume_model::{backup::Method, inventory::size};
use serde::de::DeserializeOwned;

const INTERRUPTED: &str = "the machine's worker may have exited, see proactl logs -u proad-worker";

pub(crate) async fn open(peer: Peer<'_>, request: &Request) -> Result<hyper::body::Incoming> {
    let response =
        peer.send(peer.request(routes::BACKUP_TARGET, ""), wire::full(serde_json::to_vec(request)?));
    Ok(response.await?.into_body())
}

/// Sends a request, and waits for as long as the machine works on it.
pub async fn call<T: DeserializeOwned>(peer: Peer<'_>, request: &Request) -> Result<T> {
    let (mut body, mut text) = (open(peer, request).await?, Vec::new());
    while let Some(bytes) = wire::chunk(&mut body).await.map_err(|error| error.hint(INTERRUPTED))? {
        text.extend_from_slice(&bytes);
    }
    let response: Response<T> = serde_json::from_slice(&text).about("invalid response")?;
    response.map_err(|(status, message)| Error::new(Code::of_status(status), message))
}

/// The sentence of a plan that says how old the data is.
pub(crate) fn describe(origin: &Origin) -> String {
    let time = time::describe(origin.snapshot.time_unix_s, now_unix_ms() / 1000);
    let bytes =
        origin.snapshot.size_bytes.map(|it| format!(", and has {}", size(Some(it)))).unwrap_or_default();
    match origin.method {
        Method::Frozen | Method::Live => format!(" The backup is from {time}{bytes}."),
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
    cluster.any().get(routes::BACKUP_STATUS, "").await
}

/// Checks that no machine is too old for a request, which `name` describes.
///
/// # Errors
/// One is.
pub async fn require(cluster: &Cluster, name: &str) -> Result {
    let (mut machines, reports) = (cluster.machines().await?, observe::all(cluster).await?);
    // A machine of 0.2 leaves the versions out of its list, and keeps its own record after a rollback. So this asks one
    // machine of each OS version.
    let samples =
        BTreeMap::from_iter(reachable(&reports).map(|(machine, status)| (&status.version, machine)));
    let mut old_ids = Vec::new();
    for (version, machine) in samples {
        let listed: Vec<Machine> = cluster.on(machine).get(proa_machine_api::routes::MACHINES, "").await?;
        if listed.iter().any(|it| it.proven_version >= SINCE) {
            machines = listed;
        } else {
            let same = reachable(&reports).filter(|(_, status)| status.version == *version);
            old_ids.extend(same.map(|(machine, _)| &machine.id));
        }
    }
    let version =
        |it: &Machine| if old_ids.contains(&&it.id) { ClusterVersion::OLDEST } else { it.proven_version };
    let versions = machines.iter().filter(|it| it.has_api()).map(|it| (it.name.clone(), version(it)));
    Ok(Feature { name, needs: SINCE }.check(versions)?)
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
    if setup.foreign == Foreign::TakeOver {
        require(cluster, "a takeover").await?;
    }
    eprintln!("Checking the target and preparing its repository.");
    call::<Vec<String>>(cluster.any(), &Request::Set(setup)).await?.iter().for_each(say);
    eprintln!("Backing up the store.");
    back_up_cluster(cluster).await.about("the target is set, but the first backup has failed")?;
    let settings = overview(cluster).await?.settings.ok_or(NO_TARGET)?;
    say(format!(
        "Saved the store and the machines' settings to {}. All volumes follow, every {}; see proactl backup status.",
        settings.location,
        proa_machine_api::age(settings.every_s)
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

/// Backs up the store now.
///
/// # Errors
/// That fails.
pub async fn back_up_cluster(cluster: &Cluster) -> Result {
    let failures: Vec<(String, String)> = call(cluster.any(), &Request::Run(vec![CLUSTER.into()])).await?;
    failures.into_iter().next().map_or(Ok(()), |(_, message)| Err(message.into()))
}

/// The line of a key rotation's plan about the backups, if there are any.
///
/// # Errors
/// A machine is too old to continue them under a new key.
pub async fn plan_new_key(cluster: &Cluster) -> Result<Option<String>> {
    // A leaked key must be replaceable without the worker. [`follow_key`] then reports its failure.
    let Ok(Overview { settings: Some(settings), .. }) = overview(cluster).await else { return Ok(None) };
    require(cluster, GENERATIONS.name).await?;
    Ok(Some(format!(
        "Start new repositories at {}, and upload all data once more. The target's credentials stay; if the old key \
         has leaked, replace them too.",
        settings.location
    )))
}

/// Makes a new cluster key open the backups, if there are any.
pub async fn follow_key(cluster: &Cluster) -> Result {
    if overview(cluster).await?.settings.is_some() { back_up_cluster(cluster).await } else { Ok(()) }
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
    let selected = select_current(cluster, names).await?;
    let is_involved = |it: &Record| selected.values().any(|own| own.volume.machine == it.volume.machine);
    for record in overview(cluster).await?.records.values().filter(|it| it.is_drilling() && is_involved(it)) {
        eprintln!(
            "If the restore drill of {} is still running, the backups on its machine wait for it.",
            record.name()
        );
    }
    let failures = on_their_machines(cluster, &selected, Request::Run, describe_run).await?;
    count_failures(failures, selected.len(), "backups")
}

/// Makes backups of the volumes of some services, if the cluster has a target.
///
/// # Errors
/// One of them has failed.
pub async fn run_if_set(cluster: &Cluster, services: &[String]) -> Result {
    if overview(cluster).await?.settings.is_none() {
        return Ok(());
    }
    let mut selected = current_records(cluster).await?;
    selected.retain(|_, record| record.is_current && services.iter().any(|it| record.is_named(it)));
    let failures = on_their_machines(cluster, &selected, Request::Run, describe_run).await?;
    count_failures(failures, selected.len(), "backups").map_err(|it| it.hint("see proactl backup status"))
}

/// Runs restore drills now, on all machines at once.
///
/// # Errors
/// One of them has failed.
pub async fn verify(cluster: &Cluster, names: &[String]) -> Result {
    require(cluster, "a restore drill").await?;
    let mut selected = select_current(cluster, names).await?;
    selected.retain(|path, it| path != CLUSTER && it.has_content());
    if let Some(record) = selected.values().find(|it| it.protected_unix_s().is_none()) {
        return Err(format!("{} has no backup yet; make one with proactl backup run", record.name()).into());
    }
    if selected.is_empty() {
        return Err("there is no volume with a backup to verify; see proactl backup status".into());
    }
    eprintln!("Restoring the newest backups into temporary copies.");
    let describe = |record: &Record| match record.was_started {
        true => format!("Restored a copy of {}, and its service works with it", record.name()),
        false => format!("Restored a copy of {}, without starting a service on it", record.name()),
    };
    count_failures(
        on_their_machines(cluster, &selected, Request::Verify, describe).await?,
        selected.len(),
        "drills",
    )
}

/// Ends the suspicion about some backups, so that their predecessors expire.
///
/// # Errors
/// None is suspicious.
pub async fn accept(cluster: &Cluster, name: &str) -> Result {
    require(cluster, "accepting a backup").await?;
    let mut selected = select(cluster, &[name.to_owned()]).await?;
    selected.retain(|_, it| it.suspicion.is_some());
    if selected.is_empty() {
        return Err(format!("{name} has no suspicious backup; see proactl backup status").into());
    }
    for (path, record) in selected {
        call::<()>(cluster.any(), &Request::Accept(path)).await?;
        say(format!("Accepted the backups of {}; the earlier ones expire as usual", record.name()));
    }
    Ok(())
}

async fn select_current(cluster: &Cluster, names: &[String]) -> Result<records::Records> {
    let mut selected = select(cluster, names).await?;
    selected.retain(|_, it| it.is_current);
    match selected.is_empty() {
        true => Err(format!("{} has no volume any more; see fleetctl list-volumes", names.join(", ")).into()),
        false => Ok(selected),
    }
}

/// Sends each machine a request for its repositories, and prints their results. Returns the number of failures.
async fn on_their_machines(
    cluster: &Cluster,
    selected: &records::Records,
    request: fn(Vec<String>) -> Request,
    describe: fn(&Record) -> String,
) -> Result<usize> {
    let machines = cluster.machines().await?;
    let mut by_machine: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    selected
        .iter()
        .for_each(|(path, it)| by_machine.entry(&it.volume.machine).or_default().push(path.clone()));
    let runs = by_machine.into_iter().map(async |(id, paths)| {
        let machine: Option<&Machine> = machines.iter().find(|it| it.id == id);
        let result = match machine {
            None if !id.is_empty() => Err(format!("machine {id:.8} is not in the cluster").into()),
            _ => call(machine.map_or(cluster.any(), |it| cluster.on(it)), &request(paths.clone())).await,
        };
        result.or_else(|error| match error.code {
            Code::Denied => Err(error),
            _ => Ok(Vec::from_iter(paths.into_iter().map(|it| (it, error.message.clone())))),
        })
    });
    let failures = observe::gather(runs.collect()).await.into_iter().collect::<Result<Vec<_>>>()?;
    let (failures, records) = (BTreeMap::from_iter(failures.concat()), overview(cluster).await?.records);
    for (path, record) in selected {
        match (failures.get(path), records.get(path).unwrap_or(record)) {
            (Some(error), _) => eprintln!("{}: {}", record.name(), proa_base::text::printable(error)),
            (None, record) => say(describe(record)),
        }
    }
    Ok(failures.len())
}

fn describe_run(record: &Record) -> String {
    let (name, total, added) = (record.name(), size(record.size_bytes), size(record.added_bytes));
    let warning =
        record.suspicion.as_ref().map(|it| format!("\nSuspicious: {name} {it}")).unwrap_or_default();
    match record.pause_ms {
        _ if !record.has_content() => format!("Skipped the files of {name}, which is excluded"),
        0 => format!("Saved {name}: {total}, uploaded {added}{warning}"),
        pause_ms => format!("Saved {name}: {total}, uploaded {added}, paused for {pause_ms} ms{warning}"),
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
            Err(error) if error.code == Code::Denied => return Err(error),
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
