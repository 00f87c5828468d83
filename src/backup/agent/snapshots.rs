//! Snapshots of the store on this machine: `NAME.db`, and `NAME.json` once it is verified.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use proa_backup_model::snapshots::{RETRY_S, expired, is_due};
use proa_etcd_api::etcdserverpb::{RangeRequest, StatusRequest};
use proa_etcd_member::snapshot::{Hash, Snapshot};
use proa_machine_api::status::{Backup, Trigger};
use proa_machine_api::{About, Code, Error, Result};
use proa_machine_client::{now_unix_ms, wire::Temporary};
use proa_machine_host::Host;
use proa_machine_host::system::{blocking, load, machine_id, save};
use proa_volume_model::backup::reserve_bytes;
use tokio::{fs, io::AsyncWriteExt};

/// The error of the last attempt, for proad's status.
const ERROR_FILE: &str = "/run/proa/snapshot-error.json";
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

fn path(host: &Host, name: &str, extension: &str) -> PathBuf {
    host.work.snapshot_directory.join(format!("{name}.{extension}"))
}

/// The backups, oldest first. The directory may contain a user's files, which are never listed or deleted.
pub fn list(host: &Host) -> Vec<Backup> {
    let files = std::fs::read_dir(&host.work.snapshot_directory).into_iter().flatten().flatten();
    let files =
        files.map(|entry| entry.path()).filter(|file| file.extension().is_some_and(|it| it == "json"));
    let backups =
        files.filter_map(|file| load::<Backup>(&file).filter(|it| path(host, &it.name, "json") == file));
    let mut backups: Vec<Backup> =
        backups.filter(|it| it.sequence > 0 && path(host, &it.name, "db").exists()).collect();
    backups.sort_by_key(|backup| backup.sequence);
    backups
}

/// The reason why the last snapshot has failed.
pub fn last_error() -> Option<String> {
    load(ERROR_FILE)
}

/// The file of the snapshot with this name.
pub fn find(host: &Host, name: &str) -> Result<PathBuf> {
    let is_known = list(host).iter().any(|backup| backup.name == name);
    is_known
        .then(|| path(host, name, "db"))
        .ok_or_else(|| Error::new(Code::NotFound, format!("no backup is named {name:?}")))
}

/// Creates a snapshot whenever one is due.
pub async fn schedule(host: Arc<Host>) {
    let interval_s = host.work.snapshot_interval.as_secs();
    if interval_s == 0 {
        return;
    }
    loop {
        tokio::time::sleep(Duration::from_secs(interval_s.min(RETRY_S))).await;
        if host.is_replica()
            && proa_machine_host::recovery_progress().is_none()
            && is_due(&list(&host), interval_s, now_unix_ms() / 1000)
            && let Err(error) = create(&host, Trigger::Schedule).await
        {
            tracing::warn!("the scheduled backup failed: {error}");
        }
    }
}

/// Writes and verifies a snapshot, and deletes the expired ones.
pub async fn create(host: &Host, trigger: Trigger) -> Result<Backup> {
    static CREATING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let _creating = CREATING.lock().await;
    let result = write(host, trigger).await;
    save(ERROR_FILE, &result.as_ref().err().map(ToString::to_string)).await?;
    let backup = result?;
    for old in expired(&list(host), host.work.snapshots_kept) {
        fs::remove_file(path(host, &old.name, "db")).await?;
        fs::remove_file(path(host, &old.name, "json")).await?;
    }
    Ok(backup)
}

async fn write(host: &Host, trigger: Trigger) -> Result<Backup> {
    let directory = &host.work.snapshot_directory;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory).await.about(directory.display())?;
    let (created_unix_s, temporary) = (now_unix_ms() / 1000, Temporary(path(host, &machine_id(), "part")));
    let size_bytes = download(host, &temporary.0).await?;
    let revision = verify(temporary.0.clone()).await.about("the written snapshot is invalid")?;
    let sequence = list(host).last().map_or(0, |last| last.sequence) + 1;
    let time = proa_base::utc::utc(created_unix_s).replace(['-', ':'], "").replace(' ', "T");
    let name = format!("{time}-{:.8}-{sequence}", machine_id());
    let key = proa_transport::tls::read_keys(&host.key_file).ok().map(|keys| keys.own.cluster());
    let backup = Backup { name, sequence, created_unix_s, revision, size_bytes, key, trigger };
    fs::rename(&temporary.0, path(host, &backup.name, "db")).await?;
    save(path(host, &backup.name, "json"), &backup).await?;
    Ok(backup)
}

/// Writes a snapshot of the store, and returns its size.
pub async fn download(host: &Host, path: &Path) -> Result<u64> {
    let client = host.client()?;
    // A member that is cut off would save stale data.
    client
        .range(RangeRequest { key: "/".into(), ..RangeRequest::default() })
        .await
        .about("the store is unavailable")?;
    let mut file = fs::File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)
        .await
        .about(path.display())?;
    let disk = proa_base::disk::usage(path)?;
    let reserve_bytes = reserve_bytes(disk.size_bytes);
    let spare_bytes = disk.available_bytes.saturating_sub(reserve_bytes);
    let full = || {
        format!(
            "the snapshot would leave less than {} MiB of the disk free; free space or set proad.backup-directory",
            reserve_bytes >> 20
        )
    };
    if client.status(StatusRequest {}).await?.db_size_in_use.unsigned_abs() > spare_bytes {
        return Err(full().into());
    }
    let (mut snapshot, mut size_bytes) = (client.snapshot().await?, 0);
    while let Some(piece) = tokio::time::timeout(STALL_TIMEOUT, snapshot.next()).await?? {
        size_bytes += piece.blob.len() as u64;
        if size_bytes > spare_bytes {
            return Err(full().into());
        }
        file.write_all(&piece.blob).await?;
    }
    file.flush().await?;
    file.sync_all().await?;
    // Verification must read the disk, not the page cache.
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    Ok(size_bytes)
}

/// Checks a snapshot's checksum and reads all of its keys. Returns its revision.
pub async fn verify(path: PathBuf) -> Result<i64> {
    blocking(move || {
        let snapshot = Snapshot::open(&path)?;
        snapshot.check(Hash::Checked)?;
        Ok(snapshot.summary()?.revision)
    })
    .await
}
