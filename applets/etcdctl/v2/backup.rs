//! `backup`: a member's data dir, copied for a new cluster of one.

#[cfg(feature = "machine")]
use std::path::Path;

#[cfg(feature = "machine")]
use proa_etcd_member::log_dir;
#[cfg(feature = "machine")]
use proa_etcd_member::snapshot::{Carried, SnapshotError, backup as copy};

#[cfg(feature = "machine")]
use super::super::args::Args;
use super::super::args::{Flag, switch, value};
#[cfg(feature = "machine")]
use super::super::emit;
use super::{Context, End};

pub const BACKUP: &[Flag] = &[
    value(
        "data-dir",
        "the member's data directory; the member may be running, and all acknowledged writes are copied",
    ),
    value(
        "backup-dir",
        "the data directory to create; start it once with etcd --force-new-cluster --data-dir=BACKUP",
    ),
    switch("with-v3", "also copy v3 keys, leases, users and roles; the member must be stopped"),
    value("wal-dir", "accepted, without effect: the data directory links to its log"),
    value("backup-wal-dir", "directory for the backup's log (default: inside the backup directory)"),
];

#[cfg(feature = "machine")]
pub async fn backup(context: &Context) -> Result<(), End> {
    context.no_arguments()?;
    copy_data_dir(&context.args, if context.args.is_on("with-v3") { Carried::All } else { Carried::V2 })
}

#[cfg(feature = "machine")]
pub fn copy_data_dir(args: &Args, what: Carried) -> Result<(), End> {
    let folder = |flag: &str| match args.get(flag) {
        Some(path) if !path.is_empty() => Ok(Path::new(path)),
        Some(_) | None => Err(End::plain(format!("backup: --{flag}=DIR is required"))),
    };
    let (data_dir, backup_dir) = (folder("data-dir")?, folder("backup-dir")?);
    let wal_dir = args.get("backup-wal-dir").filter(|path| !path.is_empty());
    let log_dir = wal_dir.and_then(|path| log_dir::elsewhere(backup_dir, Path::new(path)));
    copy(data_dir, backup_dir, log_dir.as_deref(), what).map_err(|error| {
        End::plain(match error {
            SnapshotError::NotEmpty { path } => {
                format!(
                    "backup: --backup-dir {} is not empty or cannot be read; specify a new directory",
                    path.display()
                )
            }
            SnapshotError::Runs { .. } => {
                format!(
                    "backup: {error}, or omit --with-v3 and save the v3 data with ETCDCTL_API=3 \
                     etcdctl snapshot save"
                )
            }
            other => format!("backup: {other}"),
        })
    })?;
    emit(&format!(
        "Backed up {} to {}; start the backup once with etcd --force-new-cluster\n",
        data_dir.display(),
        backup_dir.display()
    ));
    Ok(())
}

#[cfg(not(feature = "machine"))]
pub async fn backup(_: &Context) -> Result<(), End> {
    Err(End::plain("the client-only build cannot open a database; run this command on a machine".to_owned()))
}
