//! The loop that carries out verdicts, takes this machine's steps in operations, and publishes its report.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use proa_base::ids::MachineId;
use proa_fleet_model::cluster::Cluster;
use proa_fleet_model::registry::{Key, PREFIX, Revision};
use proa_fleet_model::service::catalog::Catalog;
use proa_fleet_model::service::records::CatalogKey;
use proa_fleet_model::service::volumes::reports;
use proa_fleet_registry::store::{Change, Place};
use proa_machine_api::{Result, recovery::Stage};
use proa_machine_host::{Host, system::machine_id};
use proa_volume_executor::{job, markers, report};
use proa_volume_model::disk::{Disk, Survey};
use proa_volume_model::operation::Phase;
use tokio::sync::{Mutex, Notify};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use super::{execute, unit_directories, upkeep, work};

/// The interval at which the disks are compared with the last report. The store is read only if they differ.
const SCAN_INTERVAL: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(30);

/// Held from a read of the store to the last change that it causes.
static PASS: Mutex<()> = Mutex::const_new(());
/// Starts a pass.
static REQUESTED: Notify = Notify::const_new();
/// Notified at the end of each pass whose report is in the store.
static PUBLISHED: Notify = Notify::const_new();

/// Notified when a volume of this machine appears, disappears or changes its state.
pub static CHANGED: Notify = Notify::const_new();
/// Whether the last report had a volume.
pub static HAS_VOLUMES: AtomicBool = AtomicBool::new(false);

struct Agent {
    host: Arc<Host>,
    tasks: JoinSet<(u64, Result)>,
    running: BTreeMap<u64, AbortHandle>,
    /// The failures of operations. They are not on disk, which may be their cause.
    errors: BTreeMap<u64, String>,
    survey: Survey,
    published: Disk,
}

/// The disks as they are now. No earlier read of the store changes them afterwards.
pub async fn scan() -> Result<Disk> {
    let _pass = PASS.lock().await;
    execute(|| report::scan(&Survey::default(), &unit_directories::list())).await
}

/// Returns once the store has a report that was made after this call.
pub async fn publish() -> Result {
    let next_pass = async {
        let pass = PASS.lock().await;
        let published = PUBLISHED.notified();
        drop(pass);
        REQUESTED.notify_one();
        published.await;
    };
    timeout(PUBLISH_TIMEOUT, next_pass)
        .await
        .or(Err("the machine cannot report its volumes; see its journal of proad-worker".into()))
}

/// Runs the loop.
pub async fn run(host: Arc<Host>) {
    let (tasks, running, errors, survey, published) = Default::default();
    let (mut agent, mut last_error) =
        (Agent { host, tasks, running, errors, survey, published }, String::new());
    if let Err(error) = execute(|| job::resume().and(job::end(job::LOCAL))).await {
        tracing::warn!("cannot end an interrupted import: {error}");
    }
    loop {
        let error = agent.follow().await.err().map(|it| it.message).unwrap_or_default();
        if std::mem::replace(&mut last_error, error.clone()) != error && !error.is_empty() {
            tracing::info!("cannot report this machine's volumes, retrying: {error}");
        }
        sleep(RETRY_INTERVAL).await;
    }
}

impl Agent {
    /// Works until a watch is lost.
    async fn follow(&mut self) -> Result {
        let (id, registry) = (machine_id(), self.host.fleet()?.registry.clone());
        let machine: MachineId = id.parse()?;
        let revision = self.pass(machine).await?;
        let mut own = registry.watch(&Key::from(CatalogKey::Disk(machine)).to_string(), revision);
        let mut shared = registry.watch(&format!("{PREFIX}volume-work/"), revision);
        while machine_id() == id {
            let change = tokio::select! {
                change = own.next() => Some(change),
                change = shared.next() => Some(change),
                Some(Ok((id, result))) = self.tasks.join_next() => {
                    self.running.remove(&id);
                    self.errors.extend(result.err().map(|error| (id, error.message)));
                    Some(Change::Events(revision, Vec::new()))
                }
                () = REQUESTED.notified() => Some(Change::Events(revision, Vec::new())),
                () = sleep(proa_base::tick::until_next(SCAN_INTERVAL)) => None,
            };
            match change {
                Some(Change::Lost) => break,
                None if self.report().await? == self.published => {}
                Some(Change::Events(..)) | None => drop(self.pass(machine).await?),
            }
        }
        Ok(())
    }

    async fn pass(&mut self, machine: MachineId) -> Result<Revision> {
        let (_pass, registry) = (PASS.lock().await, self.host.fleet()?.registry.clone());
        // A restored store has old records until the seed has corrected them.
        if proa_machine_host::recovery_progress().is_some_and(|it| it.stage < Stage::Start) {
            return Err("the store is being replaced".into());
        }
        let snapshot = registry
            .read_together(&[Place::Key(CatalogKey::Disk(machine).into()), Place::all("volume-work")])
            .await?;
        let cluster = Cluster::from_entries(snapshot.entries);
        let catalog = cluster.catalog();
        self.act(catalog, machine).await?;
        self.survey = catalog.survey.as_ref().map(|it| it.record.clone()).unwrap_or_default();
        let before = std::mem::take(&mut self.published);
        self.published = self.report().await?;
        let states =
            |disk: &Disk| Vec::from_iter(disk.copies.iter().map(|(source, it)| (source.clone(), it.state)));
        if states(&before) != states(&self.published) {
            HAS_VOLUMES.store(!self.published.copies.is_empty(), Relaxed);
            CHANGED.notify_one();
        }
        // A change that fails the guard also causes the next pass.
        if catalog.disks.get(&machine).is_some_and(|it| it.record == self.published)
            || registry.commit(&reports::publish(catalog, machine, &self.published)).await?.is_some()
        {
            PUBLISHED.notify_waiters();
        }
        Ok(snapshot.revision)
    }

    /// The verdicts come first: a copy that has moved must be marked before its lock goes.
    async fn act(&mut self, catalog: &Catalog, machine: MachineId) -> Result {
        let mut jobs = execute(job::resume).await?;
        for (source, verdict) in catalog.disks.get(&machine).map(|it| it.verdicts.clone()).unwrap_or_default()
        {
            tracing::info!(
                "volume {source}: applying the decision {:?}, number {}",
                verdict.fate,
                verdict.generation
            );
            if let Some(error) = execute(move || markers::apply(&source, verdict)).await? {
                tracing::warn!("an old copy stays in place: {}", proa_base::cli::chain(&error));
            }
        }
        let is_active = |id: &u64| {
            catalog.operations.get(id).is_some_and(|it| it.is_active())
                || catalog.unreadable.contains(&CatalogKey::Operation(*id))
        };
        self.running.iter().filter(|(id, _)| !is_active(id)).for_each(|(_, task)| task.abort());
        self.running.retain(|id, _| is_active(id));
        self.errors.retain(|id, _| is_active(id));
        work::forget_others(is_active);
        for id in jobs.keys().copied().filter(|id| !is_active(id) && *id != job::LOCAL) {
            execute(move || job::end(id)).await?;
        }
        for (&id, operation) in catalog.operations.iter().filter(|(_, it)| it.machines().contains(&machine)) {
            let run =
                |phase| work::run(Arc::clone(&self.host), (id, operation.record.clone()), machine, phase);
            match operation.work(machine, &jobs.remove(&id).unwrap_or_default()) {
                _ if self.running.contains_key(&id) || self.errors.contains_key(&id) => {}
                Ok(None) => {}
                // Not in a task, so that it cannot follow the verdicts that undo it.
                Ok(Some(Phase::Installing)) => {
                    self.errors.extend(run(Phase::Installing).await.1.err().map(|it| (id, it.message)))
                }
                Ok(Some(phase)) => drop(self.running.insert(id, self.tasks.spawn(run(phase)))),
                Err(error) => drop(self.errors.insert(id, error.to_owned())),
            }
        }
        Ok(())
    }

    async fn report(&self) -> Result<Disk> {
        let (survey, units) = (self.survey.clone(), self.host.fleet()?.config.units_directory.clone());
        let scan = move || {
            unit_directories::refresh(units.as_ref());
            report::scan(&survey, &unit_directories::list())
        };
        let mut disk = execute(scan).await?;
        upkeep::add_sizes(&mut disk);
        self.errors
            .iter()
            .for_each(|(id, error)| disk.jobs.entry(*id).or_default().error = Some(error.clone()));
        Ok(disk)
    }
}
