//! `snapshot save|status|restore`: the store in a file of etcd's format; and offline defragmentation.

#[cfg_attr(not(feature = "machine"), path = "snapshot/client.rs")]
mod offline;

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use super::args::{Args, Flag, switch, value};
use super::failure::Failure;
use super::{Context, emit};
use offline::check;
pub use offline::{defrag_offline, restore, status};
#[cfg(feature = "machine")]
pub use offline::{print_status, restore_file};

pub const RESTORE: &[Flag] = &[
    value("data-dir", "data directory to create (default NAME.etcd)"),
    value("name", "name of the restored member (default default)"),
    value(
        "initial-cluster",
        "members of the restored cluster, NAME=PEER-URL,... (default default=http://localhost:2380)",
    ),
    value(
        "initial-cluster-token",
        "token that distinguishes the restored cluster from others (default etcd-cluster)",
    ),
    value("initial-advertise-peer-urls", "peer URLs of the restored member (default http://localhost:2380)"),
    switch(
        "skip-hash-check",
        "skip the checksum test; required for a database file copied from a data directory",
    ),
    value(
        "bump-revision",
        "amount to add to the snapshot's revision (default 1000000000; 0 keeps the revision)",
    ),
    switch(
        "mark-compacted",
        "compact all earlier revisions (default true, unless --bump-revision is specified)",
    ),
    value("initial-memory-map-size", "accepted, without effect"),
    value("wal-dir", "directory for the write-ahead log (default: inside the data directory)"),
];

fn only_file(args: &Args) -> Result<&Path, Failure> {
    match args.rest.as_slice() {
        [file] => Ok(Path::new(file)),
        [] => Err(Failure::args("snapshot expects one argument: FILE")),
        _ => Err(Failure::args("snapshot expects exactly one argument: FILE")),
    }
}

pub async fn save(context: &Context) -> Result<(), Failure> {
    let path = only_file(&context.args)?;
    // One member's state and no mixture.
    let [_] = context.endpoints.as_slice() else {
        return Err(Failure::args("snapshot must be requested to one selected node, not multiple"));
    };
    let mut name = path.as_os_str().to_owned();
    name.push(".part");
    let part = Path::new(&name);
    let saved = receive(context, part).await;
    if saved.is_err() {
        // The first error is the one to tell.
        let _ = std::fs::remove_file(part);
    }
    saved?;
    std::fs::rename(part, path).map_err(|error| could_not("rename", part, &error))?;
    emit(&format!("Snapshot saved at {}\n", path.display()));
    Ok(())
}

fn could_not(action: &str, path: &Path, error: &std::io::Error) -> Failure {
    Failure::error(format!("cannot {action} {}: {error}", path.display()))
}

async fn receive(context: &Context, part: &Path) -> Result<(), Failure> {
    // It holds everybody's values and the hashes of passwords.
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(part);
    let mut file = BufWriter::new(file.map_err(|error| could_not("create", part, &error))?);
    let mut pieces = context.client.snapshot().await?;
    let mut is_whole = false;
    while let Some(piece) = pieces.next().await? {
        file.write_all(&piece.blob).map_err(|error| could_not("write", part, &error))?;
        is_whole = piece.remaining_bytes == 0;
    }
    if !is_whole {
        return Err(Failure::error("the snapshot is truncated"));
    }
    let file = file.into_inner().map_err(|error| could_not("write", part, error.error()))?;
    file.sync_all().map_err(|error| could_not("sync", part, &error))?;
    check(part)
}
