//! Restores from a target. Volumes arrive by the cluster's import operation, so a failure leaves the current data.

use std::time::Duration;

use proa_admin_model::backup::{Archive, Export, Manifest};
use proa_admin_model::config::Change;
use proa_admin_model::inventory::{self, Machine};
use proa_admin_model::restic::api::{Opened, Origin, Request, Setup};
use proa_admin_model::restic::history::{self, History, Snapshot};
use proa_admin_model::restic::records::{self, Catalog, Description, Record};
use proa_admin_model::restic::target::Target;
use proa_admin_model::restic::{
    CATALOG_FILE, CLUSTER, FORMAT, VOLUME_FILE, destination, settings_file, time,
};
use proa_admin_model::{route::Route, volumes::plain_destination};
use proa_key::ClusterKey;
use proa_volume_model::backup::Method;
use serde::de::DeserializeOwned;

use super::call;
use crate::recovery::{self, Restore};
use crate::volumes::import::{self, Part};
use crate::wire::{self, Temporary};
use crate::{Cluster, Consent, Result, now_unix_ms, observe, random_id, retry, say, volumes};

/// Three times the default lease of a machine.
const LEASE_TIMEOUT: Duration = Duration::from_secs(90);

/// The backups at one target, up to one time.
pub struct Backups<'a> {
    cluster: &'a Cluster,
    opened: Opened,
    key: Option<ClusterKey>,
    until_unix_s: Option<u64>,
    history: History,
}

/// The volumes of a restore.
pub enum Subject<'a> {
    /// Those of a volume, service or project.
    Named(&'a str),
    /// Those in use on a machine that is gone, by its host name or ID.
    LostMachine(&'a str),
}

/// The volumes that get the data.
#[derive(Clone, Copy)]
pub enum Into<'a> {
    /// The original ones.
    Original,
    /// Their counterparts in this project.
    Project(&'a str),
    /// This one.
    Volume(&'a str),
}

/// The future of scheduled backups in a restored cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Afterwards {
    /// They continue at the same target.
    Continue,
    /// The cluster has no target, because the original still uses it.
    Stop,
}

/// Waits until a machine that has only just failed has left the cluster. One that responds is not waited for.
async fn wait_for_lease(cluster: &Cluster, machine: Option<&Machine>) -> Result {
    let Some(machine) = machine else { return Ok(()) };
    let has_left = || async {
        match cluster.view().await?.machines.iter().any(|it| it.id == machine.id) {
            true => {
                Err(format!("{} is running but its API is unreachable; power it off", machine.name).into())
            }
            false => Ok(()),
        }
    };
    if has_left().await.is_ok() || cluster.on(machine).open(Route::Ping, "").await.is_ok() {
        return Ok(());
    }
    say(format!("{} does not respond; waiting for its lease to expire", machine.name));
    retry(LEASE_TIMEOUT, has_left).await
}

impl<'a> Backups<'a> {
    /// Opens the cluster's own target, or another one with a cluster key (default: the machines').
    ///
    /// # Errors
    /// The target does not work, or the key does not open it.
    pub async fn open(
        cluster: &'a Cluster,
        (from, key): (Option<Target>, Option<ClusterKey>),
        until_unix_s: Option<u64>,
    ) -> Result<Self> {
        let request = Request::Open(from.map(|it| (it, key.as_ref().map(ClusterKey::reveal))));
        let opened = call(cluster.any(), &request).await?;
        Ok(Self { cluster, opened, key, until_unix_s, history: History::new() })
    }

    async fn list(&mut self, repository: &str) -> Result<Vec<Snapshot>> {
        if !self.history.contains_key(repository) {
            let request = Request::List(self.opened.access.clone(), repository.into());
            self.history.insert(repository.into(), call(self.cluster.any(), &request).await?);
        }
        Ok(self.history[repository].clone())
    }

    /// Lists a repository, and those that it needs to tell which of its snapshots are complete.
    async fn load(&mut self, repository: &str) -> Result {
        let own = self.list(repository).await?;
        let mut candidates =
            own.iter().filter(|it| self.until_unix_s.is_none_or(|until| it.time_unix_s <= until));
        for other in candidates.next_back().map(|it| it.with.clone()).unwrap_or_default() {
            self.list(&other).await?;
        }
        Ok(())
    }

    /// The names and complete snapshots of a volume, service or project; without a name, those of the cluster.
    ///
    /// # Errors
    /// The name is unknown, or the target does not work.
    pub async fn history(mut self, name: Option<&str>) -> Result<Vec<(String, Snapshot)>> {
        let selected = match name {
            Some(name) => self.select(name)?,
            None => vec![(CLUSTER.to_owned(), Record::default())],
        };
        let mut all = Vec::new();
        for (repository, record) in selected {
            self.load(&repository).await?;
            let complete =
                self.history[&repository].iter().filter(|it| history::is_complete(&self.history, it));
            all.extend(complete.map(|it| (record.name().to_owned(), it.clone())));
        }
        Ok(all)
    }

    fn select(&self, name: &str) -> Result<Vec<(String, Record)>> {
        let found = records::select(&self.opened.catalog.records, name)?;
        Ok(found.into_iter().map(|(path, it)| (path.clone(), it.clone())).collect())
    }

    /// The snapshot to restore. The inner error says why there is none.
    async fn choose(&mut self, repository: &str, name: &str) -> Result<std::result::Result<Origin, String>> {
        self.load(repository).await?;
        Ok(history::choose(&self.history, (repository, name), self.until_unix_s).map(|snapshot| Origin {
            access: self.opened.access.clone(),
            repository: repository.into(),
            snapshot: snapshot.clone(),
            method: Method::default(),
        }))
    }

    async fn read<T: DeserializeOwned>(&self, origin: &Origin, file: &str) -> Result<T> {
        call(self.cluster.any(), &Request::Read(origin.clone(), file.into())).await
    }

    async fn export(
        &mut self,
        repository: &str,
        record: &Record,
    ) -> Result<std::result::Result<Export, String>> {
        let origin = match self.choose(repository, record.name()).await? {
            Ok(origin) => origin,
            Err(reason) => return Ok(Err(reason)),
        };
        let Description { format, volume, machine, method, markers } =
            self.read(&origin, VOLUME_FILE).await?;
        if format != FORMAT {
            return Err(format!("{repository} has format {format}, expected {FORMAT}; update proactl").into());
        }
        Ok(Ok(Export { volume, machine, archive: None, markers, origin: Some(Origin { method, ..origin }) }))
    }

    /// Replaces or creates volumes.
    ///
    /// # Errors
    /// One has no backup, or an import is refused or undone.
    pub async fn restore_volumes(
        mut self,
        subject: Subject<'_>,
        (into, to): (Into<'_>, Option<&Machine>),
        consent: Consent,
    ) -> Result {
        let (machines, settings) =
            (self.cluster.machines().await?, super::overview(self.cluster).await?.settings);
        if let Subject::LostMachine(name) = subject {
            wait_for_lease(self.cluster, destination::find(&machines, name)).await?;
        }
        let listed = volumes::list(self.cluster).await?;
        let up = self.cluster.view().await?.machines;
        let up = Vec::from_iter(machines.iter().filter(|it| up.iter().any(|up| up.id == it.id)).cloned());
        let selected = match subject {
            Subject::Named(name) => self.select(name)?,
            Subject::LostMachine(name) => {
                destination::lost(&self.opened.catalog.records, &listed, &up, name)?
            }
        };
        if let (Into::Volume(_), [_, _, ..]) = (into, &selected[..]) {
            let names = Vec::from_iter(selected.iter().map(|(_, it)| it.name()));
            return Err(
                format!("--volume needs one volume to restore; specify one of {}", names.join(", ")).into()
            );
        }
        let mut placer = destination::Placer::new(&listed, &up, settings.as_ref());
        let (mut parts, mut skipped) = (Vec::new(), 0);
        for (repository, record) in &selected {
            let planned = match self.export(repository, record).await? {
                Ok(export) => {
                    let mut part = Part::of(&export, &listed).expect("it has an origin");
                    match into {
                        Into::Original => destination::check_dump(&export, &selected)?,
                        Into::Project(project) => {
                            part.redirect(plain_destination(
                                &listed,
                                &records::name_in(record, project)?,
                                to,
                            )?);
                            part.destination.item.identity.stacks.insert(project.to_owned());
                        }
                        Into::Volume(name) => part.redirect(plain_destination(&listed, name, to)?),
                    }
                    let is_excluded = export.origin.as_ref().is_some_and(|it| it.method == Method::Excluded);
                    if is_excluded && (placer.has_data(&part.destination) || !matches!(into, Into::Original))
                    {
                        say(format!("Skipping {}, which is excluded from backups", record.name()));
                        continue;
                    }
                    let may_move = matches!(subject, Subject::LostMachine(_));
                    to.map_or_else(|| placer.choose(&part.destination, (&export, record), may_move), Ok)
                        .map(|it| (part, it))
                }
                Err(reason) => Err(reason),
            };
            match (planned, &subject) {
                (Ok(part), _) => parts.push(part),
                (Err(reason), Subject::Named(_)) => return Err(reason.into()),
                // One service must not keep the others down.
                (Err(reason), Subject::LostMachine(_)) => {
                    eprintln!("warning: {reason}");
                    skipped += 1;
                }
            }
        }
        if parts.is_empty() {
            return Err("there is nothing to restore".into());
        }
        for (part, machine) in &parts {
            if settings.as_ref().is_some_and(|it| it.is_on(&machine.id)) {
                eprintln!(
                    "warning: {} will be on {} with its backups; use another machine or backup target for it",
                    part.destination.name, machine.name
                );
            }
        }
        import::run_all(self.cluster, parts, &listed, consent).await?;
        if skipped == 0 {
            Ok(())
        } else {
            Err(format!("{skipped} of the machine's volumes cannot be restored").into())
        }
    }

    async fn catalog(&mut self) -> Result<(Origin, Catalog)> {
        let origin = self.choose(CLUSTER, "the cluster").await??;
        let catalog = self.read(&origin, CATALOG_FILE).await?;
        Ok((origin, catalog))
    }

    /// The saved settings of a machine, which need not exist any more.
    ///
    /// # Errors
    /// The backup has no such machine.
    pub async fn settings(mut self, name: &str) -> Result<Change> {
        let (origin, catalog) = self.catalog().await?;
        let known = Vec::from_iter(catalog.machines.iter().map(|it| it.name.as_str())).join(", ");
        let machine = inventory::find(&catalog.machines, name).map_err(|_| {
            format!("the backup has no machine {name:?}; specify one of {known}, or an earlier --time")
        })?;
        let age = time::describe(origin.snapshot.time_unix_s, now_unix_ms() / 1000);
        say(format!("The settings of {} are from {age}.", machine.name));
        self.read(&origin, &settings_file(&machine.id)).await
    }

    /// Replaces the store, and imports the volumes that no machine has.
    ///
    /// # Errors
    /// See [`recovery::restore`].
    pub async fn restore_cluster(mut self, afterwards: Afterwards, consent: Consent) -> Result {
        let (cluster, (origin, catalog)) = (self.cluster, self.catalog().await?);
        let age = proa_admin_model::age((now_unix_ms() / 1000).saturating_sub(origin.snapshot.time_unix_s));
        let (mut exports, mut notes) = (Vec::new(), vec![format!("The store's backup is {age} old.")]);
        for (repository, record) in
            catalog.records.iter().filter(|(path, it)| it.is_current && *path != CLUSTER)
        {
            match self.export(repository, record).await? {
                Ok(export) => exports.push(export),
                Err(reason) => notes.push(format!("Leave out a volume: {reason}.")),
            }
        }
        let target = self.opened.access.target.clone();
        notes.push(match afterwards {
            Afterwards::Continue => format!(
                "Continue the backups at {}. If the original cluster still runs, pass --no-backups.",
                target.location
            ),
            Afterwards::Stop => "Leave the restored cluster without a backup target and alerts.".into(),
        });
        let file = Temporary(std::env::temp_dir().join(format!("proa-{}.db", random_id()?)));
        let body = super::open(cluster.any(), &Request::Download(origin.clone())).await?;
        let store =
            Archive { sha256: wire::save(body, &file.0, 0o600).await?, file: file.0.display().to_string() };
        let created_unix_s = Some(origin.snapshot.time_unix_s);
        let manifest =
            Manifest { store: Some(store), created_unix_s, volumes: exports, ..Manifest::default() };
        let key = self.key.as_ref().map(ClusterKey::reveal);
        let setup = Setup { target: Some(target), settings: catalog.settings, may_exist: true, key };
        // The snapshot's address and credentials for the target may be out of date.
        let adopt_target = async || match afterwards {
            Afterwards::Continue => {
                call::<Vec<String>>(cluster.any(), &Request::Set(setup.clone())).await.map(drop)
            }
            Afterwards::Stop => {
                // A copy's heartbeats would hide an outage of the original.
                crate::alerts::remove(cluster).await?;
                call(cluster.any(), &Request::Remove).await
            }
        };
        let restore = Restore {
            manifest,
            key: self.key,
            wrapping_keys: catalog.wrapping_keys,
            notes,
            images: catalog.has_images.then_some(origin),
        };
        recovery::replace_store(cluster, observe::all(cluster).await?, restore, consent, adopt_target).await
    }
}
