//! From a snapshot file to a data dir.

use std::path::PathBuf;

use proa_etcd_store::snapshot::bolt::Bolt;
use proa_etcd_store::snapshot::migration::{HashPassword, MigrationError, Replay};
use proa_etcd_store::snapshot::{Imported, Past, attachments, import};
use proa_etcd_store::{Corrupt, Entry, Head, Machine};

use super::file::{Hash, Snapshot, SnapshotError};
use super::whole::make_whole;
use crate::database::{self, Database};
use crate::log_dir;
use crate::node::{NewMember, NodeError, create_from};

/// Lease attachments per write. Each key may have the 1.5 MiB of a request.
const AT_ONCE: usize = 100;

/// What is to be made of a snapshot.
#[derive(Clone, Debug, PartialEq)]
pub struct Restore {
    /// The snapshot.
    pub file: PathBuf,
    /// Where the member is to live.
    pub data_dir: PathBuf,
    /// Where its log is to be, if not there: see [`log_dir::elsewhere`].
    pub log_dir: Option<PathBuf>,
    /// Who it is.
    pub member: NewMember,
    /// Whether the checksum must be right.
    pub hash: Hash,
    /// What becomes of revisions that clients remember.
    pub past: Past,
}

/// Makes a data dir from a snapshot. It appears whole or not at all.
///
/// # Errors
/// [`SnapshotError`].
pub fn restore(wanted: &Restore) -> Result<Imported, SnapshotError> {
    create(wanted, None)
}

/// Creates a data directory from etcd's database and the replay of its WAL.
///
/// # Errors
/// [`SnapshotError`]; nothing is left of the new directory.
pub fn migrate(
    wanted: &Restore,
    replay: &mut Replay,
    hash: &HashPassword<'_>,
) -> Result<Imported, SnapshotError> {
    create(wanted, Some((replay, hash)))
}

fn create(
    wanted: &Restore,
    wal: Option<(&mut Replay, &HashPassword<'_>)>,
) -> Result<Imported, SnapshotError> {
    let snapshot = Snapshot::open(&wanted.file)?;
    snapshot.check(wanted.hash)?;
    make_whole(&wanted.data_dir, |part| {
        log_dir::settle(part, wanted.log_dir.as_deref())?;
        create_from(part, &wanted.member, |path| {
            let (database, mut imported) = database::fill(path, |store| {
                let mut store = |entry: Entry| {
                    if wal.as_ref().is_none_or(|(replay, _)| replay.keeps(&entry.0)) {
                        store(entry);
                    }
                };
                let imported = Bolt::open(&snapshot).and_then(|bolt| import(&bolt, wanted.past, &mut store));
                imported.map_err(|error| snapshot.bad(error))
            })?;
            attach_leases(&database).map_err(NodeError::from)?;
            if let Some((replay, hash)) = wal {
                imported.head = apply_wal(&database, replay, hash)?;
            }
            Ok((database, imported))
        })
    })
}

fn attach_leases(database: &Database) -> Result<(), Corrupt> {
    let view = database.snapshot();
    let mut attached = attachments(&view)?.peekable();
    while attached.peek().is_some() {
        database.write(&attached.by_ref().take(AT_ONCE).collect());
    }
    Ok(())
}

fn apply_wal(
    database: &Database,
    replay: &mut Replay,
    hash: &HashPassword<'_>,
) -> Result<Head, MigrationError> {
    let mut machine = Machine::load(&database.snapshot())?;
    machine.tell_previous(false);
    while let Some(writes) = replay.next_batch(&mut machine, &database.snapshot(), hash)? {
        database.write(&writes);
    }
    Ok(machine.head())
}
