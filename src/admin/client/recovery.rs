//! Restoring a backup, recovering from quorum loss, and rejoining a stale member.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use proa_admin_model::recovery::{self, Request, Step};
use proa_admin_model::routes;
use proa_backup_client::commands::back_up_cluster;
use proa_backup_client::restore::{Backups, LEASE_TIMEOUT};
use proa_backup_client::restore_cluster::{Afterwards, Prepared, Restore};
use proa_backup_client::snapshots::{self, Directory};
use proa_backup_client::{commands::call, restore_volumes::Volumes};
use proa_backup_model::manifest::{Archive, Manifest};
use proa_backup_model::{api, successors::successors};
use proa_base::percent::component;
use proa_fleet_model::service::volumes::restore::Reports;
use proa_machine_api::inventory::{self, Machine};
use proa_machine_api::recovery::{Operation, Progress, Source, Stage};
use proa_machine_api::status::{Report, reachable, unreachable};
use proa_machine_api::{About, Code, Result, WrappingKeys, view::View};
use proa_machine_client::wire::{self, Temporary};
use proa_machine_client::{Cluster, Consent, SETTLE_TIMEOUT, now_unix_ms, observe, random_id, retry, say};

use crate::rotation::RESUME;

struct Recovery<'a> {
    cluster: &'a Cluster,
    reports: Vec<Report>,
    operation: Operation,
    seed: Machine,
    /// The machines that take part, the seed first.
    machines: Vec<Machine>,
    key: Option<String>,
    wrapping_keys: WrappingKeys,
}

impl<'a> Recovery<'a> {
    fn plan(cluster: &'a Cluster, reports: Vec<Report>, source: Source) -> Result<Self> {
        let operation = recovery::plan(&reports, source, now_unix_ms() / 1000)?;
        let mut machines = observe::alive(&reports);
        machines.sort_by_key(|machine| (machine.id != operation.seed, machine.member.is_none()));
        Ok(Self {
            cluster,
            reports,
            operation,
            seed: machines[0].clone(),
            machines,
            key: None,
            wrapping_keys: WrappingKeys::new(),
        })
    }

    fn describe(&self, action: String) -> Vec<String> {
        let resumed = recovery::unfinished(&self.reports, &self.operation.source)
            .map(|_| "Resume the interrupted run.".into());
        let kept =
            format!("Keep each member's current data in {} in its data directory.", self.operation.archive());
        let lost = unreachable(&self.reports).filter(|_| self.operation.source != Source::Running).map(|it| {
            format!("Continue without {} ({}), which is unreachable. It must not be running: it would keep the old store.", it.name, it.address)
        });
        resumed.into_iter().chain([action, kept]).chain(lost).collect()
    }

    /// Refuses to overrule members that only the endpoints cannot reach. They may be a working majority.
    async fn check_lost(&self) -> Result {
        let lost: Vec<&Machine> = unreachable(&self.reports).collect();
        let responses =
            observe::gather(lost.iter().map(|it| self.cluster.responds_directly(it)).collect()).await;
        match lost.iter().zip(responses).find(|(_, responds)| *responds) {
            None => Ok(()),
            Some((machine, _)) => Err(format!(
                "{} is running and may have newer data, but the endpoints cannot reach it; repair the network, \
                 or see proactl doctor --endpoints {}", machine.name, machine.endpoint()).into()),
        }
    }

    async fn stage(&self, machine: &Machine, stage: Stage) -> Result {
        let revisions =
            reachable(&self.reports).filter_map(|(_, status)| Some(status.store.member.as_ref()?.revision));
        let request = Request {
            goal: Progress { operation: self.operation.clone(), stage },
            seed_address: self.seed.address.clone(),
            revision: revisions.max().unwrap_or(0),
            key: self.key.clone(),
            wrapping_keys: self.wrapping_keys.clone(),
            disks: if stage == Stage::Start && machine.id == self.seed.id {
                Some(self.disks().await?)
            } else {
                None
            },
        };
        self.cluster.on(machine).call(routes::RECOVER, "", &request).await
    }

    async fn disks(&self) -> Result<Reports> {
        let results = observe::gather(
            self.machines.iter().map(|it| self.cluster.on(it).get(routes::DISK, "")).collect(),
        );
        let mut disks = Reports::new();
        for (machine, result) in self.machines.iter().zip(results.await) {
            match result {
                Ok(disk) => drop(disks.insert(machine.id.parse()?, disk)),
                Err(error) if matches!(error.code, Code::Unreachable | Code::Unavailable) => {
                    return Err(error);
                }
                // Broken container storage.
                Err(error) => eprintln!("warning: cannot check the volumes of {error}"),
            }
        }
        Ok(disks)
    }

    async fn stage_all(&self, machines: &[Machine], stage: Stage) -> Result {
        observe::gather(machines.iter().map(|machine| self.stage(machine, stage)).collect())
            .await
            .into_iter()
            .collect::<Result>()?;
        let stopped = if self.operation.source == Source::Running { "member" } else { "old store" };
        match stage {
            Stage::Stop => say(format!("The {stopped} is stopped, and its data is kept")),
            Stage::Start => {
                machines.iter().for_each(|it| say(format!("{}: connected to the new store", it.name)))
            }
            Stage::Prepare | Stage::Finish => {}
        }
        Ok(())
    }

    /// Replaces the store, runs `then`, and only then deletes the records of progress.
    async fn run(&self, mut then: impl AsyncFnMut() -> Result) -> Result {
        // Members join one at a time.
        let is_static = reachable(&self.reports).any(|(_, it)| it.store.bootstrap != Default::default());
        let batch = if is_static { 1 } else { observe::CONCURRENCY };
        for step in std::iter::successors(Some(Step::FIRST), |it| it.next(self.machines.len(), batch)) {
            let result = match step.clone() {
                Step::Stage(stage, machines) => self.stage_all(&self.machines[machines], stage).await,
                Step::Settle => {
                    async {
                        retry(SETTLE_TIMEOUT, || self.all_registered()).await?;
                        then().await
                    }
                    .await
                }
            };
            result.map_err(|error| if step == Step::FIRST { error } else { error.hint(RESUME) })?;
        }
        Ok(())
    }

    async fn all_registered(&self) -> Result {
        let view = self.cluster.view().await?;
        let missing = self.machines.iter().find(|machine| view.machines.iter().all(|it| it.id != machine.id));
        missing
            .map_or(Ok(()), |machine| Err(format!("{} has not registered with fleet", machine.name).into()))
    }

    /// Removes the machines that did not take part. One that returns registers again.
    async fn forget_lost(&self) -> Result {
        for lost in self
            .cluster
            .machines()
            .await?
            .iter()
            .filter(|lost| self.machines.iter().all(|it| it.id != lost.id))
        {
            say(format!("{}: removing it once its lease has expired", lost.name));
            let forget = || self.cluster.on(&self.seed).call(routes::FORGET, &lost.id, &());
            if let Err(error) = retry(SETTLE_TIMEOUT, forget).await {
                eprintln!("warning: {} was not removed: {error}", lost.name);
            }
        }
        Ok(())
    }

    /// The state of the store that is about to be replaced, if it still works.
    async fn current_view(&self) -> Result<View> {
        let is_intact = reachable(&self.reports).all(|(_, it)| it.store.has_quorum && it.recovery.is_none());
        let view = if is_intact { self.cluster.view().await? } else { View::default() };
        match unreachable(&self.reports).find(|machine| view.machines.iter().any(|it| it.id == machine.id)) {
            Some(it) => {
                Err(format!("{} is running but its API is unreachable; repair it or power it off", it.name)
                    .into())
            }
            None => Ok(view),
        }
    }
}

/// Combines backup directories, snapshot files and names of backups on the machines.
async fn collect(
    cluster: &Cluster,
    reports: &[Report],
    sources: &[String],
    download: &Path,
) -> Result<Manifest> {
    let mut all = Manifest::default();
    for source in sources {
        let snapshot = |file: &Path, sha256, key| Manifest {
            store: Some(Archive { file: file.display().to_string(), sha256 }),
            key,
            ..Manifest::default()
        };
        let manifest = match Path::new(source) {
            path if path.is_dir() => Directory::read(path)?,
            path if path.is_file() => snapshot(path, wire::digest(path)?, None),
            _ => {
                let (machine, backup) = snapshots::find(reports, source)?;
                let body =
                    cluster.on(&machine).open(routes::READ_BACKUP, &component(source)).await?.into_body();
                let sha256 = wire::save(body, download, 0o600).await?;
                Manifest {
                    created_unix_s: Some(backup.created_unix_s),
                    ..snapshot(download, sha256, backup.key)
                }
            }
        };
        if all.store.is_some() && manifest.store.is_some() {
            return Err(format!(
                "{source} is a second snapshot; specify one, and any number of volume exports"
            )
            .into());
        }
        all.created_unix_s = all.created_unix_s.or(manifest.created_unix_s);
        all.volumes.retain(|old| manifest.volumes.iter().all(|new| new.volume.id != old.volume.id));
        all.volumes.extend(manifest.volumes);
        all.images.extend(manifest.images);
        (all.store, all.key) = (all.store.or(manifest.store), all.key.or(manifest.key));
    }
    Ok(all)
}

/// Replaces the store with a snapshot, and imports the exported volumes of machines that no longer exist.
///
/// # Errors
/// A file is damaged, or the key of the snapshot's secrets is unknown.
pub async fn restore(
    cluster: &Cluster,
    sources: &[String],
    key_file: Option<&Path>,
    consent: Consent,
) -> Result {
    let key = key_file.map(proa_transport::tls::read_keys).transpose()?.map(|keys| keys.own);
    let (reports, download) = (
        observe::all(cluster).await?,
        Temporary(std::env::temp_dir().join(format!("proa-{}.db", random_id()?))),
    );
    let manifest = collect(cluster, &reports, sources, &download.0).await?;
    let restore =
        Restore { manifest, key, wrapping_keys: WrappingKeys::new(), notes: Vec::new(), images: None };
    replace_store(cluster, reports, restore, consent, async || Ok(())).await
}

/// Replaces the store with a backup at a target, and imports the volumes that no machine has.
///
/// # Errors
/// See [`restore`].
pub async fn restore_from_target(
    cluster: &Cluster,
    backups: Backups<'_>,
    afterwards: Afterwards,
    consent: Consent,
) -> Result {
    let Prepared { restore, setup, file: _file } = backups.prepare_cluster(afterwards).await?;
    let adopt_target = async || match afterwards {
        Afterwards::Undecided | Afterwards::TakeOver => {
            call::<Vec<String>>(cluster.any(), &api::Request::Set(setup.clone())).await.map(drop)
        }
        Afterwards::Stop => {
            // A copy's heartbeats would hide an outage of the original.
            crate::alerts::remove(cluster).await?;
            call(cluster.any(), &api::Request::Remove).await
        }
    };
    replace_store(cluster, observe::all(cluster).await?, restore, consent, adopt_target).await?;
    if afterwards == Afterwards::Stop || consent == Consent::DryRun {
        return Ok(());
    }
    // The restored store has the original's records of these machines, with their versions, until their leases expire.
    let timeout = if afterwards == Afterwards::TakeOver { LEASE_TIMEOUT } else { Duration::ZERO };
    match retry(timeout, || back_up_cluster(cluster)).await {
        Ok(()) => say("The backups continue, and this cluster's key opens them."),
        Err(error) if afterwards == Afterwards::Undecided => {
            eprintln!("warning: the cluster makes no backups: {error}")
        }
        Err(error) => {
            return Err(format!("the cluster is restored, but its first backup has failed: {error}").into());
        }
    }
    Ok(())
}

/// Restores a snapshot and its volumes. `then` runs on the new store, while scheduled backups still pause.
async fn replace_store(
    cluster: &Cluster,
    reports: Vec<Report>,
    Restore { manifest, key, wrapping_keys, notes, images }: Restore,
    consent: Consent,
    then: impl AsyncFn() -> Result,
) -> Result {
    let Manifest { store, key: needed, volumes: exports, created_unix_s, images: blobs, .. } = manifest;
    let snapshot =
        store.ok_or("no snapshot was specified; to restore only volumes, use proactl volume import")?;
    let contents = proa_backup_client::inspect::inspect(&snapshot.file).about(&snapshot.file)?;
    let is_known = |name: &String| {
        key.as_ref().is_some_and(|key| key.cluster() == *name)
            || wrapping_keys.contains_key(name)
            || reachable(&reports).any(|(_, it)| it.keys.contains(name) || it.retired_keys.contains(name))
    };
    if let Some(name) = needed.as_ref().filter(|name| !is_known(name)).or(contents.missing_key(is_known)) {
        return Err(format!(
            "the backup's secrets are encrypted with the cluster key {name}; pass it with --key-file FILE"
        )
        .into());
    }
    let recovery = Recovery {
        key: key.map(|key| key.reveal()),
        wrapping_keys,
        ..Recovery::plan(cluster, reports, Source::Snapshot(snapshot.sha256))?
    };
    recovery.check_lost().await?;
    let current = recovery.current_view().await?;
    let available = observe::alive(&recovery.reports);
    let lost: Vec<Machine> = exports
        .iter()
        .map(|it| it.machine.clone())
        .filter(|it| inventory::find(&available, &it.id).is_err())
        .collect();
    let data = Volumes {
        cluster,
        exports: &exports,
        machines: &available,
        successors: successors(&lost, &available),
    };
    let listed = if current.machines.is_empty() {
        None
    } else {
        proa_volume_operations_client::list(cluster).await.ok()
    };
    let mut plan = recovery.describe(format!(
        "Replace the store of {} machines with the snapshot from {}. All later changes are undone.",
        available.len(),
        proa_base::utc::utc(
            created_unix_s.unwrap_or(std::fs::metadata(&snapshot.file)?.mtime().unsigned_abs())
        ),
    ));
    plan.extend(contents.describe(&available, current.services.iter().map(|it| it.name.as_str())));
    plan.extend(data.describe(listed.as_deref()).into_iter().chain(notes));
    if !consent.approves(&cluster.context, &plan)? {
        return Ok(());
    }
    if cluster.on(&recovery.seed).status().await?.recovery.is_none_or(|it| it.operation != recovery.operation)
    {
        cluster
            .on(&recovery.seed)
            .upload(routes::STAGE_SNAPSHOT, "", wire::open(snapshot.file.as_ref()).await?.0)
            .await?;
    }
    proa_backup_client::restore_images::run(cluster.on(&recovery.seed), &blobs, images).await?;
    data.import_global().await?;
    let mut failures = 0;
    let settle = async || {
        recovery.forget_lost().await?;
        failures = data.import().await?;
        then().await
    };
    recovery.run(settle).await?;
    if failures > 0 {
        return Err(format!(
            "the store is restored, but {failures} of its volumes are not; use proactl {}",
            if exports.iter().any(|it| it.origin.is_some()) { "backup restore" } else { "volume import" }
        )
        .into());
    }
    say("The backup is restored. Follow the services with fleetctl list-services.");
    Ok(())
}

/// Rebuilds the store from the surviving member with the newest data.
///
/// # Errors
/// The store has a quorum, or no member survives.
pub async fn recover(cluster: &Cluster, consent: Consent) -> Result {
    let recovery = Recovery::plan(cluster, observe::all(cluster).await?, Source::Survivor)?;
    recovery.check_lost().await?;
    let action = format!(
        "Rebuild the store from {}. Writes that only the lost members had received are lost.",
        recovery.seed.name
    );
    if consent.approves(&cluster.context, &recovery.describe(action))? {
        recovery.run(async || recovery.forget_lost().await).await?;
        say("The store has a quorum again. Add machines to restore its redundancy.");
    }
    Ok(())
}

/// Makes a machine set its member's data aside and join the store of the other machines.
///
/// # Errors
/// Those have no quorum without it.
pub async fn rejoin(cluster: &Cluster, machine: &Machine, consent: Consent) -> Result {
    let (own, others): (Vec<_>, Vec<_>) =
        observe::all(cluster).await?.into_iter().partition(|it| it.machine.id == machine.id);
    let mut recovery = Recovery::plan(cluster, others, Source::Running)?;
    let members = cluster.on(&recovery.seed).status().await?.store.members;
    let remaining = reachable(&recovery.reports)
        .filter_map(|(_, it)| it.store.member.as_ref())
        .filter(|it| members.contains_key(&it.id));
    if remaining.count() <= members.len() / 2 {
        return Err(format!("the store would lose its quorum without {}", machine.name).into());
    }
    recovery.operation = recovery::unfinished(&own, &Source::Running).unwrap_or(recovery.operation);
    recovery.machines = vec![machine.clone()];
    let plan = recovery.describe(format!(
        "Make {} join the store of {} without its own data.",
        machine.name, recovery.seed.name
    ));
    if consent.approves(&cluster.context, &plan)? { recovery.run(async || Ok(())).await } else { Ok(()) }
}
