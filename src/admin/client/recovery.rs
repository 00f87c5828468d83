//! Restoring a backup, recovering from quorum loss, and rejoining a stale member.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use proa_admin_model::backup::{Archive, Export, Manifest};
use proa_admin_model::inventory::{self, Machine};
use proa_admin_model::recovery::{self, Operation, Progress, Request, Source, Stage};
use proa_admin_model::status::{Report, reachable, unreachable};
use proa_admin_model::{
    route::Route,
    view::View,
    volumes::{Volume, successors},
};
use proa_base::percent::component;

use crate::backup::{self, Directory};
use crate::power::SETTLE_TIMEOUT;
use crate::rotation::RESUME;
use crate::wire::{self, Temporary};
use crate::{About, Cluster, Consent, Result, now_unix_ms, observe, random_id, retry, say, volumes};

struct Recovery<'a> {
    cluster: &'a Cluster,
    reports: Vec<Report>,
    operation: Operation,
    seed: Machine,
    /// The machines that take part, the seed first.
    machines: Vec<Machine>,
    key: Option<String>,
}

impl<'a> Recovery<'a> {
    fn plan(cluster: &'a Cluster, reports: Vec<Report>, source: Source) -> Result<Self> {
        let operation = recovery::plan(&reports, source, now_unix_ms() / 1000)?;
        let mut machines = observe::alive(&reports);
        machines.sort_by_key(|machine| (machine.id != operation.seed, machine.member.is_none()));
        Ok(Self { cluster, reports, operation, seed: machines[0].clone(), machines, key: None })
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
        };
        self.cluster.on(machine).call(Route::Recover, "", &request).await
    }

    async fn stage_all(&self, machines: &[Machine], stage: Stage) -> Result {
        observe::gather(machines.iter().map(|machine| self.stage(machine, stage)).collect())
            .await
            .into_iter()
            .collect()
    }

    /// Replaces the store, runs `then`, and only then deletes the records of progress.
    async fn run(&self, then: impl Future<Output = Result>) -> Result {
        // An invalid snapshot fails here, before any machine has changed.
        self.stage(&self.machines[0], Stage::Prepare).await?;
        let steps = async {
            self.stage_all(&self.machines, Stage::Prepare).await?;
            self.stage_all(&self.machines, Stage::Stop).await?;
            let stopped = if self.operation.source == Source::Running { "member" } else { "old store" };
            say(format!("The {stopped} is stopped, and its data is kept"));
            // Members join one at a time.
            let is_static = reachable(&self.reports).any(|(_, it)| it.store.bootstrap != Default::default());
            let (first, rest) = self.machines.split_at(1);
            for batch in
                [first].into_iter().chain(rest.chunks(if is_static { 1 } else { observe::CONCURRENCY }))
            {
                self.stage_all(batch, Stage::Start).await?;
                batch.iter().for_each(|machine| say(format!("{}: connected to the new store", machine.name)));
            }
            retry(SETTLE_TIMEOUT, || self.all_registered()).await?;
            then.await?;
            self.stage_all(rest, Stage::Finish).await?;
            self.stage_all(first, Stage::Finish).await
        };
        steps.await.map_err(|error| error.hint(RESUME))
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
            let forget = || self.cluster.on(&self.seed).call::<()>(Route::Forget, &lost.id, &());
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

    /// A volume that was moved after the snapshot stays where its data is.
    async fn keep_pins(&self, current: &[Volume]) -> Result {
        for restored in self.cluster.view().await?.volumes {
            let exists = |id: &str| inventory::find(&self.machines, id).ok();
            let moved = current.iter().find(|it| it.id == restored.id && it.machine != restored.machine);
            // If the old machine is lost, the current volume may be a new and empty one, so the export applies.
            if let Some(machine) = exists(&restored.machine).and(moved).and_then(|it| exists(&it.machine)) {
                retry(SETTLE_TIMEOUT, || volumes::pin(self.cluster, &restored, machine)).await?;
            }
        }
        Ok(())
    }

    /// Imports the volumes whose machines are gone. Data that still exists is newer than the export.
    async fn import(&self, exports: &[Export], chosen: &Successors) -> Result {
        let view = self.cluster.view().await?;
        let mut imported = Vec::new();
        for volume in view.volumes.iter().filter(|it| inventory::find(&self.machines, &it.machine).is_err()) {
            match exports
                .iter()
                .rfind(|it| it.volume.id == volume.id)
                .and_then(|it| Some((it, chosen.get(&it.machine.id)?)))
            {
                Some((export, machine)) if !volume.per_machine => {
                    volumes::upload(self.cluster, export, machine).await?;
                    imported.push((volume, machine));
                }
                Some(_) => {}
                None => eprintln!(
                    "warning: {0} has no export, so its users wait; to start without its data, run fleetctl unpin {0}",
                    volume.id
                ),
            }
        }
        for (volume, machine) in imported {
            retry(SETTLE_TIMEOUT, || volumes::pin(self.cluster, volume, machine)).await?;
        }
        Ok(())
    }

    /// A global service starts as soon as the store does, so its data must be there before.
    async fn import_global(&self, exports: &[Export], chosen: &Successors) -> Result {
        for export in exports.iter().filter(|it| it.volume.per_machine) {
            let Some(machine) = chosen.get(&export.machine.id) else { continue };
            let markers: Vec<serde_json::Value> =
                self.cluster.on(machine).get(Route::ReadMarkers, &component(&export.volume.source)).await?;
            match markers.is_empty() {
                true => volumes::upload(self.cluster, export, machine).await?,
                false => say(format!(
                    "{} already has a copy of {}, which is kept",
                    machine.name, export.volume.source
                )),
            }
        }
        Ok(())
    }
}

type Successors = std::collections::BTreeMap<String, Machine>;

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
                let (machine, backup) = backup::find(reports, source)?;
                let body =
                    cluster.on(&machine).open(Route::ReadBackup, &component(source)).await?.into_body();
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
        all.volumes.extend(manifest.volumes);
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
    let key = key_file.map(proa_net::tls::read_keys).transpose()?.map(|keys| keys.own);
    let (reports, download) = (
        observe::all(cluster).await?,
        Temporary(std::env::temp_dir().join(format!("proa-{}.db", random_id()?))),
    );
    let Manifest { store, key: needed, volumes: exports, created_unix_s, .. } =
        collect(cluster, &reports, sources, &download.0).await?;
    let snapshot =
        store.ok_or("no snapshot was specified; to restore only volumes, use proactl volume import")?;
    let contents = crate::snapshot::inspect(&snapshot.file).about(&snapshot.file)?;
    let is_known = |name: &String| {
        key.as_ref().is_some_and(|key| key.cluster() == *name)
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
    let chosen = successors(&lost, &available);
    let mut plan = recovery.describe(format!(
        "Replace the store of {} machines with the snapshot from {}. All later changes are undone.",
        available.len(),
        proa_base::utc::utc(
            created_unix_s.unwrap_or(std::fs::metadata(&snapshot.file)?.mtime().unsigned_abs())
        ),
    ));
    plan.extend(contents.describe(&available, current.services.iter().map(|it| it.name.as_str())));
    plan.extend(exports.iter().map(|it| match chosen.get(&it.machine.id) {
        Some(machine) => format!("Import the volume {} on {}.", it.volume.id, machine.name),
        None => format!(
            "Keep the current data of {} on {}; proactl volume import replaces it.",
            it.volume.id, it.machine.name
        ),
    }));
    if !consent.approves(&cluster.context, &plan)? {
        return Ok(());
    }
    if cluster.on(&recovery.seed).status().await?.recovery.is_none_or(|it| it.operation != recovery.operation)
    {
        cluster
            .on(&recovery.seed)
            .upload::<String>(Route::StageSnapshot, "", wire::open(snapshot.file.as_ref()).await?.0)
            .await?;
    }
    recovery.import_global(&exports, &chosen).await?;
    recovery
        .run(async {
            recovery.keep_pins(&current.volumes).await?;
            recovery.import(&exports, &chosen).await?;
            recovery.forget_lost().await
        })
        .await?;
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
        recovery.run(recovery.forget_lost()).await?;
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
    if consent.approves(&cluster.context, &plan)? { recovery.run(async { Ok(()) }).await } else { Ok(()) }
}
