//! Scheduled backups and restores with restic. [`proa_backup_model`] describes the target, and decides.

#![recursion_limit = "256"]

mod cluster;
mod drill;
mod keys;
mod locks;
mod maintenance;
mod ownership;
mod process;
pub mod records;
mod repository;
pub mod requests;
pub mod scheduler;
mod setup;
pub mod snapshots;
mod volumes;

use proa_backup_model::NO_TARGET;
use proa_backup_model::plan::{self, Group};
use proa_backup_model::records::{Record, Settings};
use proa_fleet_model::cluster::Cluster;
use proa_machine_api::Result;
use proa_machine_client::now_unix_ms;
use proa_machine_host::Host;
use tokio::sync::{Mutex, MutexGuard};

use records::Records;
use repository::Session;

/// restic's cache and temporary files, and the copy of the store. `/tmp` is in memory.
const WORK_DIRECTORY: &str = "/var/lib/proa/backup-work";

/// A machine runs one job at a time, which bounds the memory and disk space that backups take.
static RUNNING: Mutex<()> = Mutex::const_new(());

fn now_unix_s() -> u64 {
    now_unix_ms() / 1000
}

/// Gives the running job a moment to record its failure, after systemd has ended its programs.
pub async fn wait_for_job() {
    let _ = tokio::time::timeout(std::time::Duration::from_secs(2), RUNNING.lock()).await;
}

/// The reason for a job.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// It is skipped if another machine has just done it.
    Schedule,
    /// For the store: it is skipped if the last backup has the same key, services, secrets and volumes.
    Change,
    Request,
}

/// The right to write to the cluster's target from this machine.
struct Job<'a> {
    host: &'a Host,
    settings: Settings,
    records: Records,
    _running: MutexGuard<'static, ()>,
}

impl<'a> Job<'a> {
    /// Waits for the previous job to end.
    async fn begin(host: &'a Host) -> Result<Self> {
        let _running = RUNNING.lock().await;
        if proa_machine_host::recovery_progress().is_some() {
            return Err("backups pause while the store is being restored".into());
        }
        // The machines disagree about the key then, and a catalog under the old one would have the new one's secrets.
        if proa_transport::tls::read_keys(&host.key_file).is_ok_and(|keys| keys.all().count() > 1) {
            return Err("backups pause during a key rotation; finish it with proactl key rotate".into());
        }
        let settings = records::settings(host).await?.ok_or(NO_TARGET)?;
        Ok(Self { host, records: Records::of(host, &settings.id)?, settings, _running })
    }

    async fn reading(&self) -> Result<Session> {
        Session::new(records::access(self.host, &self.settings).await?)
    }

    /// A session for a target that this cluster owns.
    async fn writing(&self) -> Result<Session> {
        let session = self.reading().await?;
        ownership::read(self.host, &session).await?.check().map(|()| session)
    }

    /// The registry, and the groups of all machines.
    async fn groups(&self) -> Result<(Cluster, Vec<Group>)> {
        let cluster = self.host.fleet()?.registry.read_cluster().await?.0;
        let groups = plan::groups(&cluster, &self.records.all().await?);
        Ok((cluster, groups))
    }

    /// Runs a backup of some repositories with a new run number, and records its start and its failure.
    async fn attempt<F: Future<Output = Result>>(
        &self,
        repositories: &[&str],
        backup: impl FnOnce(u64) -> F,
    ) -> Result {
        let mut run = now_unix_ms();
        for repository in repositories {
            let begin =
                |it: &mut Record| (it.attempts, it.attempted_unix_s) = (it.attempts + 1, now_unix_s());
            let record = self.records.update(repository, begin).await?;
            run = run.max(record.run + 1);
        }
        let result = backup(run).await;
        if let Err(error) = &result {
            for repository in repositories {
                let fail = |it: &mut Record| {
                    (it.error, it.attempted_unix_s, it.run) = (Some(error.message.clone()), now_unix_s(), run)
                };
                self.records.update(repository, fail).await?;
            }
        }
        result
    }

    /// Records a complete backup.
    async fn succeed(
        &self,
        repository: &str,
        saved: &repository::Saved,
        more: impl Fn(&mut Record),
    ) -> Result {
        let repository::Saved { snapshot, added_bytes, .. } = saved;
        tracing::info!(
            "saved {repository}: {} bytes, {added_bytes} of them new",
            snapshot.size_bytes.unwrap_or(0)
        );
        let succeed = |it: &mut Record| {
            it.clear_failure();
            (it.run, it.saved_unix_s) = (snapshot.run, Some(snapshot.time_unix_s));
            (it.size_bytes, it.added_bytes) = (snapshot.size_bytes, Some(*added_bytes));
            (it.saved_data_id, it.obstacle) = (snapshot.data_id.clone(), None);
            more(it);
        };
        self.records.update(repository, succeed).await.map(drop)
    }
}
