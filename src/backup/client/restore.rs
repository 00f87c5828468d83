//! Restores from a target. Volumes arrive by the cluster's import operation, so a failure leaves the current data.

use std::time::Duration;

use proa_backup_model::api::{Opened, Origin, Request};
use proa_backup_model::history::{self, History, Snapshot};
use proa_backup_model::records::{self, Description, Record};
use proa_backup_model::{CLUSTER, FORMAT, VOLUME_FILE, destination, routes, time};
use proa_backup_model::{manifest::Export, suspicion::suspects, target::Target};
use proa_key::ClusterKey;
use proa_machine_api::Result;
use proa_machine_api::inventory::{self, Machine};
use proa_machine_client::{Cluster, Consent, now_unix_ms, retry, say};
use proa_volume_model::backup::Method;
use proa_volume_operations_model::destination::plain_destination;
use serde::de::DeserializeOwned;

use crate::commands::{call, require};
use crate::import::{self, Part};

/// Three times the default lease of a machine.
pub const LEASE_TIMEOUT: Duration = Duration::from_secs(90);

/// The backups at one target, up to one time.
pub struct Backups<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) opened: Opened,
    pub(crate) key: Option<ClusterKey>,
    until_unix_s: Option<u64>,
    /// The snapshot that the operator has named.
    pinned: Option<Snapshot>,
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
    if has_left().await.is_ok() || cluster.on(machine).open(routes::PING, "").await.is_ok() {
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
        Ok(Self { cluster, opened, key, until_unix_s, pinned: None, history: History::new() })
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

    /// Makes a restore take the backup with the start of an ID, and those that go with it.
    ///
    /// # Errors
    /// A volume, service or project, or else the cluster, does not have exactly one.
    pub async fn pin(&mut self, name: Option<&str>, id: &str) -> Result {
        let (selected, mut found) = (name.map(|name| self.select(name)).transpose()?, Vec::new());
        for (repository, _) in selected.unwrap_or_else(|| vec![(CLUSTER.to_owned(), Record::default())]) {
            found.extend(self.list(&repository).await?.into_iter().filter(|it| it.id.starts_with(id)));
        }
        let [snapshot] = &found[..] else {
            let history = format!("proactl backup history {}", name.unwrap_or_default());
            return Err(format!(
                "{} backups have the ID {id:?}; expected one from {}",
                found.len(),
                history.trim()
            )
            .into());
        };
        (self.until_unix_s, self.pinned) =
            (Some(snapshot.time_unix_s + history::ROUND_S), Some(snapshot.clone()));
        Ok(())
    }

    /// The snapshot to restore. The inner error says why there is none.
    pub(crate) async fn choose(
        &mut self,
        repository: &str,
        name: &str,
    ) -> Result<std::result::Result<Origin, String>> {
        self.load(repository).await?;
        let chosen = match &self.pinned {
            Some(pinned) => history::choose_with(&self.history, (repository, name), pinned),
            None => history::choose(&self.history, (repository, name), self.until_unix_s),
        };
        Ok(chosen.map(|snapshot| Origin {
            access: self.opened.access.clone(),
            repository: repository.into(),
            snapshot: snapshot.clone(),
            method: Method::default(),
        }))
    }

    pub(crate) async fn read<T: DeserializeOwned>(&self, origin: &Origin, file: &str) -> Result<T> {
        call(self.cluster.any(), &Request::Read(origin.clone(), file.into())).await
    }

    pub(crate) async fn export(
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

    /// The export for a stateful replica that did not exist at the chosen time: its oldest backup, of which the restore
    /// takes only the top directory. With its later data, the replica would undo the restore of the others.
    async fn later_replica(&mut self, repository: &str, record: &Record) -> Result<Option<Export>> {
        let oldest = history::complete(&self.history, repository).iter().map(|it| it.time_unix_s).min();
        if record.replicas.iter().all(|name| name.ends_with("-1")) || oldest.is_none() {
            return Ok(None);
        }
        let choice = (std::mem::replace(&mut self.until_unix_s, oldest), self.pinned.take());
        let export = self.export(repository, record).await;
        (self.until_unix_s, self.pinned) = choice;
        Ok(export?.ok())
    }

    /// The plan's warning if a backup follows a suspicious change, or stands in for a lost one.
    pub(crate) fn warning(&self, origin: &Origin, record: &Record) -> Option<String> {
        if self.until_unix_s.is_none() && record.saved_unix_s > Some(origin.snapshot.time_unix_s) {
            return Some(" WARNING: a newer backup is no longer at the target.".to_owned());
        }
        let complete = history::complete(&self.history, &origin.repository);
        let suspect = suspects(&complete, record.accepted_run)
            .into_iter()
            .find(|it| it.snapshot.run <= origin.snapshot.run)?;
        Some(format!(" WARNING: it {}; restore that one with --snapshot.", suspect.describe()))
    }

    /// Puts one file or directory back into its volume, while its service runs.
    ///
    /// # Errors
    /// The name stands for several volumes, or the backup lacks the path.
    pub async fn restore_path(mut self, name: &str, path: &str, consent: Consent) -> Result {
        require(self.cluster, "restoring one path").await?;
        let mut selected = self.select(name)?;
        selected.retain(|(_, it)| it.has_content());
        let [(repository, record)] = &selected[..] else {
            let names = Vec::from_iter(selected.iter().map(|(_, it)| it.name()));
            return Err(format!("--path needs one volume; specify one of {}", names.join(", ")).into());
        };
        let (origin, path) = (self.choose(repository, record.name()).await??, path.trim_matches('/'));
        let listed = proa_volume_operations_client::list(self.cluster).await?;
        let volume = listed.iter().find(|it| it.name == record.volume.id && it.is_current());
        let volume =
            volume.ok_or_else(|| format!("{} no longer exists; restore all of it", record.name()))?;
        let machines = self.cluster.machines().await?;
        let machine = inventory::find(&machines, &volume.machine.to_string())?;
        let age = time::describe(origin.snapshot.time_unix_s, now_unix_ms() / 1000);
        let plan = format!("Restore /{path} in {} from {age}, without stopping its service.", volume.name);
        if consent.approves(&self.cluster.context, &[plan])? {
            let request = Request::RestorePath(origin, volume.source.clone(), path.to_owned());
            let aside: Option<String> = call(self.cluster.on(machine), &request).await?;
            say(format!("Restored /{path} in {}", volume.name));
            aside.inspect(|name| say(format!("What was there is beside it, as {name}")));
        }
        Ok(())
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
            (self.cluster.machines().await?, crate::commands::overview(self.cluster).await?.settings);
        if let Subject::LostMachine(name) = subject {
            wait_for_lease(self.cluster, destination::find(&machines, name)).await?;
        }
        let listed = proa_volume_operations_client::list(self.cluster).await?;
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
        if let (Subject::Named(name), Into::Original) = (&subject, into) {
            destination::check_mounts(name, &selected, &listed)?;
        }
        if to.is_some() {
            destination::check_one_machine(&selected)?;
        }
        let mut placer = destination::Placer::new(&listed, &up, settings.as_ref());
        let (mut parts, mut skipped) = (Vec::new(), 0);
        for (repository, record) in &selected {
            let (export, is_emptied) = match self.export(repository, record).await? {
                Err(reason) if selected.len() > 1 => {
                    (self.later_replica(repository, record).await?.ok_or(reason), true)
                }
                export => (export, false),
            };
            let planned = match export {
                Ok(export) => {
                    let mut part = Part::of(&export, &listed).expect("it has an origin");
                    let warning = export.origin.as_ref().and_then(|origin| self.warning(origin, record));
                    (part.is_emptied, part.remark) = match is_emptied {
                        true => {
                            (true, " It will be empty, because its replica did not exist then.".to_owned())
                        }
                        false => (false, warning.unwrap_or_default()),
                    };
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
}
