//! Checks of repositories, and the deletion of backups.

use proa_backup_model::history::{self, Snapshot};
use proa_backup_model::{CLUSTER, records::Record};
use proa_machine_api::{Code, Result};

use super::repository::{Repository, Session};
use super::{Cause, Job, locks, now_unix_s, records};

/// Scheduled checks read the data in this many parts, one each time.
const PARTS: u64 = 4;
/// The snapshots that one command names.
const MAX_ARGUMENTS: usize = 500;

/// The data that a check reads beside the repository's structure.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    NextPart,
    All,
}

/// Deletes snapshots, and the data that only they or failed backups have used.
async fn forget(repository: &Repository<'_>, snapshots: &[&Snapshot]) -> Result {
    let ids = Vec::from_iter(snapshots.iter().filter(|it| repository.holds(it)).map(|it| it.id.as_str()));
    // A full target has no space for a lock before this.
    repository.remove_partial_uploads().await?;
    for ids in ids.chunks(MAX_ARGUMENTS) {
        repository.run(&[&["forget"], ids].concat()).await?;
    }
    // A full target has no space for repacking.
    match repository.run(&["prune", "--max-unused=10%"]).await {
        Err(error) if error.code == Code::NotFound && ids.is_empty() => return Ok(()),
        Err(error) => repository.run(&["prune", "--max-repack-size=0"]).await.or(Err(error))?,
        Ok(()) => {}
    }
    match !ids.is_empty() && repository.snapshots().await?.iter().any(|it| ids.contains(&it.id.as_str())) {
        true => Err("the target still lists the deleted snapshots".into()),
        false => Ok(()),
    }
}

/// Deletes snapshots from all generations.
async fn forget_all(session: &Session, name: &str, snapshots: &[&Snapshot]) -> Result {
    for (age, repository) in session.repositories(name).iter().rev().enumerate() {
        if age == 0 || snapshots.iter().any(|it| repository.holds(it)) {
            forget(repository, snapshots).await?;
        }
    }
    Ok(())
}

/// Checks that the target has the recorded backup, and that all its backups can be read.
async fn verify(session: &Session, name: &str, record: &Record, data: &str) -> Result {
    let history = session.history(name).await?;
    history::check_recorded(&history, name, record.saved_unix_s)?;
    record.check_protected(&history[name])?;
    for repository in session.repositories(name) {
        if history[name].iter().any(|it| repository.holds(it)) {
            repository.run(&["check", data]).await?;
        }
    }
    Ok(())
}

impl Job<'_> {
    pub async fn check(&self, name: &str, depth: Depth) -> Result {
        let work = async {
            let record = self.records.get(name).await?;
            // Another machine may have held the lock for the same purpose.
            if depth == Depth::NextPart && !record.is_check_due(&self.settings, now_unix_s()) {
                return Ok(());
            }
            let part = format!("--read-data-subset={}/{PARTS}", record.checks % PARTS + 1);
            // The damage that a check has found may be in any part.
            let data =
                if depth == Depth::All || record.check_error.is_some() { "--read-data" } else { &part };
            let result = async { verify(&self.writing().await?, name, &record, data).await }.await;
            let error = result.as_ref().err().map(|it| it.message.clone());
            let record = |it: &mut Record| {
                it.checks += u64::from(error.is_none());
                it.check_failures = if error.is_some() { it.check_failures + 1 } else { 0 };
                (it.checked_unix_s, it.check_error) = (Some(now_unix_s()), error.clone());
            };
            self.records.update(name, record).await.and(result)
        };
        locks::holding(self.host, name, work).await
    }

    pub async fn prune(&self, name: &str, cause: Cause) -> Result {
        let work = async {
            if cause == Cause::Schedule && !self.records.get(name).await?.is_prune_due(now_unix_s()) {
                return Ok(());
            }
            let result = async { self.delete_expired(&self.writing().await?, name).await }.await;
            let error = result.as_ref().err().map(|it| it.message.clone());
            let record = |it: &mut Record| {
                it.prune_failures = if error.is_some() { it.prune_failures + 1 } else { 0 };
                (it.pruned_unix_s, it.prune_error) = (Some(now_unix_s()), error.clone());
            };
            self.records.update(name, record).await.and(result)
        };
        locks::holding(self.host, name, work).await
    }

    async fn delete_expired(&self, session: &Session, name: &str) -> Result {
        let (history, records) = (session.history(name).await?, self.records.all().await?);
        // Whatever has taken that backup may have taken others, and retention would then count wrongly.
        if let Err(error) =
            history::check_recorded(&history, name, records.get(name).and_then(|it| it.saved_unix_s))
        {
            self.records.update(name, |it| it.check_error = Some(error.clone())).await?;
            return Err(error.into());
        }
        let accepted_run = |name: &str| match name {
            // The store shrinks with each compaction.
            CLUSTER => u64::MAX,
            _ => records.get(name).map_or(0, |it| it.accepted_run),
        };
        forget_all(session, name, &history::expired(&history, name, self.settings.keep, accepted_run)).await
    }

    /// Ends the suspicion about a repository's backups so far.
    pub async fn accept(&self, name: &str) -> Result {
        let accept =
            |it: &mut Record| (it.accepted_run, it.suspicion, it.protected_id) = (it.run, None, None);
        self.records.update(name, accept).await.map(drop)
    }

    /// Deletes all backups of a volume that no longer exists.
    pub async fn delete(&self, name: &str) -> Result {
        if records::overview(self.host).await?.records.get(name).is_none_or(|it| it.is_current) {
            return Err(format!("{name} is not the repository of a volume that was removed").into());
        }
        let work = async {
            let session = self.writing().await?;
            forget_all(&session, name, &Vec::from_iter(&session.snapshots(name).await?)).await?;
            self.records.remove(name).await
        };
        locks::holding(self.host, name, work).await
    }
}
