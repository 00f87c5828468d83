//! Migration of upstream etcd's data directory, at the first start on it.
//!
//! The new files are built in a staging directory and moved in last, so an interrupted or refused
//! migration changes nothing. Afterwards etcd's own files are renamed, never deleted (`archive`).

mod archive;
mod source;

pub use archive::{check, mark_checked};

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use proa_etcd_member::log_dir;
use proa_etcd_member::node::{NewMember, is_member};
use proa_etcd_member::snapshot::{Hash, Past, Restore, SnapshotError, migrate, move_into};
use proa_etcd_store::snapshot::migration::{MigrationError, Options, Report};

use crate::config::Config;
use crate::lease::least_ttl_s;

/// etcd's directory inside the data directory.
const MEMBER: &str = "member";
/// The staging directory.
const STAGING: &str = "taken-over";

/// The reason why the member does not start on etcd's data. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum TakeoverError {
    /// There is no v3 database.
    #[error(
        "{} has no snap/db: the directory is incomplete or from an etcd older than 3.0, in which \
         case you must start etcd 3.4 on it once",
        .0.display()
    )]
    NoDatabase(PathBuf),
    /// There is no write-ahead log.
    #[error(
        "{} has no WAL files, so recent writes could be missing. Specify etcd's --wal-dir, or use only the \
         database: etcdctl snapshot restore {}/snap/db --skip-hash-check --data-dir NEW-DIRECTORY",
        wal_dir.display(), folder.display()
    )]
    NoWal {
        /// etcd's directory.
        folder: PathBuf,
        /// Where the log was expected.
        wal_dir: PathBuf,
    },
    /// etcd is running.
    #[error("etcd is running on {}; stop it first", .0.display())]
    Runs(PathBuf),
    /// The data cannot be migrated with certainty.
    #[error("cannot migrate the etcd data in {}: {why}. Nothing was changed. {}", folder.display(), remedy(folder, why))]
    Refused {
        /// etcd's directory.
        folder: PathBuf,
        /// The cause.
        why: MigrationError,
    },
    /// The migration would overwrite files.
    #[error("cannot migrate the etcd data beside {}: Proa needs that name; move it out of the data directory", .0.display())]
    Occupied(PathBuf),
    /// The directory holds two stores.
    #[error(
        "{} holds etcd data that were restored or changed after Proa's own data in the same directory were created. \
         To serve them, move that directory into an empty data directory and start there. To keep serving Proa's \
         data, move it out of the data directory",
        .0.display()
    )]
    Conflict(PathBuf),
    /// Only the note of an earlier migration is left.
    #[error(
        "{} says that this directory was migrated from etcd, but Proa's data are missing. Restore a snapshot, follow \
         the instructions in that file to recover etcd's old data, or delete it to start empty",
        .0.display()
    )]
    OnlyNote(PathBuf),
    /// The new files cannot be created.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
}

fn remedy(folder: &Path, why: &MigrationError) -> String {
    match why {
        MigrationError::Ambiguous { .. } => {
            "Start upstream etcd once with --snapshot-count=1, so that it applies its WAL to its \
             database, stop it when it is healthy, and start Proa again"
                .to_owned()
        }
        MigrationError::Clustered { .. } => format!(
            "Stop all members, create a data directory for each new member from the same database with etcdctl \
             snapshot restore {}/snap/db --skip-hash-check and the member's own --name and --initial-cluster, and \
             start on those; or continue with only this member: --force-new-cluster",
            folder.display()
        ),
        MigrationError::NotMember => {
            "Migrate a current member, or continue with these data anyway: --force-new-cluster".to_owned()
        }
        MigrationError::CorruptAlarm => {
            "Restore a snapshot, or check the data with upstream etcd and run etcdctl alarm disarm".to_owned()
        }
        MigrationError::Damaged(_) | MigrationError::Corrupt(_) => {
            "If upstream etcd still starts with this data, run etcdctl snapshot save and restore \
             that snapshot; otherwise restore a backup"
                .to_owned()
        }
    }
}

/// etcd's directory, if there is one and Proa has no data beside it.
pub fn find(data_dir: &Path) -> Option<PathBuf> {
    let folder = data_dir.join(MEMBER);
    let is_there = ["snap", "wal"].iter().any(|name| folder.join(name).exists());
    ((is_there || archive::note(&folder).is_some()) && !is_member(data_dir)).then_some(folder)
}

/// Creates this member's data from etcd's in `folder`.
///
/// # Errors
/// [`TakeoverError`].
pub async fn run(config: &Config, folder: &Path) -> Result<(), TakeoverError> {
    let (config, original) = (config.clone(), folder.to_owned());
    let migrated = tokio::task::spawn_blocking(move || perform(&config, &original)).await;
    migrated.map_err(|error| io_error("migrate", folder)(error.into()))?
}

fn perform(config: &Config, folder: &Path) -> Result<(), TakeoverError> {
    if let Some(note) = archive::note(folder) {
        return Err(TakeoverError::OnlyNote(note));
    }
    let (data_dir, staging) = (&config.data_dir, config.data_dir.join(STAGING));
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let options = Options {
        force_new_cluster: config.is_alone,
        min_lease_ttl_s: least_ttl_s(config.election_ms),
        now_ns: i64::try_from(now.as_nanos()).unwrap_or(i64::MAX),
    };
    let _lock = source::lock(folder)?;
    let (file, mut replay) = source::read(folder, &wal_dir(config, folder), options)?;
    prepare(data_dir, &staging)?;
    let hash = |password: &str| bcrypt::non_truncating_hash(password, config.auth.bcrypt_cost).ok();
    let found = migrate(&plan(config, file, &staging), &mut replay, &hash).map_err(|error| match error {
        SnapshotError::Migration(why) => TakeoverError::Refused { folder: folder.to_owned(), why },
        other => other.into(),
    })?;
    let moved = archive::unmark(data_dir).and_then(|()| move_into(&staging, data_dir));
    moved.map_err(io_error("move the new data into", data_dir))?;
    tracing::info!(
        "migrated the etcd data in {}: revision {}, {} key versions from its database, {} \
         requests from its WAL",
        folder.display(),
        found.head.revision,
        found.versions,
        replay.report().requests
    );
    warn(replay.report());
    archive::archive(data_dir);
    Ok(())
}

fn warn(Report { discarded, revived, is_out_of_space, .. }: &Report) {
    if *discarded > 0 {
        tracing::warn!(
            "--force-new-cluster discarded {discarded} uncommitted WAL entries, as it does in etcd"
        );
    }
    if let Some(first) = revived.first() {
        tracing::warn!(
            "applied {} transactions (the first is WAL entry {first}) that etcd had rejected because of a read in \
             them; etcd applies them at its next start, too",
            revived.len()
        );
    }
    if *is_out_of_space {
        tracing::warn!(
            "etcd's NOSPACE alarm was not migrated; it is raised again if the new database exceeds the quota"
        );
    }
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> TakeoverError + use<> {
    let path = path.to_owned();
    move |source| SnapshotError::Io { action, path, source }.into()
}

/// etcd's WAL is in `--wal-dir`, unless that flag is new and the directory has no WAL yet.
fn wal_dir(config: &Config, folder: &Path) -> PathBuf {
    let given = config.log_dir.as_ref().map(|log_dir| config.data_dir.join(log_dir));
    let has_wal = |directory: &PathBuf| source::files(directory, ".wal").is_ok_and(|files| !files.is_empty());
    given.filter(has_wal).unwrap_or_else(|| folder.join("wal"))
}

fn plan(config: &Config, file: PathBuf, staging: &Path) -> Restore {
    let (name, peer_urls) = (config.name.clone(), config.advertise_peer_urls.clone());
    let cluster = [(name.clone(), peer_urls.clone())].into();
    // An absolute path stays valid when the link moves out of the staging directory.
    let log_dir = config.log_dir.as_ref().map(|log_dir| config.data_dir.join(log_dir));
    Restore {
        file,
        data_dir: staging.to_owned(),
        log_dir: log_dir.map(|log_dir| std::path::absolute(&log_dir).unwrap_or(log_dir)),
        member: NewMember { name, peer_urls, token: config.token.clone(), cluster },
        hash: Hash::Skipped,
        past: Past::Kept,
    }
}

/// Removes what an interrupted migration has left, and refuses to overwrite anything else.
fn prepare(data_dir: &Path, staging: &Path) -> Result<(), TakeoverError> {
    // The identity leaves the staging directory last. While it is there, `db` and `log` are ours.
    let was_moving = is_member(staging);
    for path in ["db", "log"].map(|name| data_dir.join(name)) {
        let is_empty = fs::read_dir(&path).map_or(!path.exists(), |mut entries| entries.next().is_none());
        if !is_empty && !was_moving {
            return Err(TakeoverError::Occupied(path));
        }
    }
    let remove = |path: PathBuf| match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    };
    let clear = || {
        log_dir::clear(data_dir)?;
        remove(data_dir.join("db"))?;
        for staged in [staging.to_owned(), staging.with_extension("part")] {
            log_dir::clear(&staged)?;
            remove(staged)?;
        }
        Ok(())
    };
    clear().map_err(io_error("remove an interrupted migration from", data_dir))
}
