//! The images of a backup. They go to one machine before the store is replaced, and the others fetch them from there.

use proa_backup_model::api::{Origin, Request};
use proa_backup_model::{manifest::Archive, routes};
use proa_machine_api::{About, Result};
use proa_machine_client::{Peer, wire};

use crate::commands;

/// Gives a machine the blobs in these files, or the images of a snapshot at the target.
pub async fn run(peer: Peer<'_>, files: &[Archive], snapshot: Option<Origin>) -> Result {
    let restore = async {
        for blob in files {
            peer.upload(routes::WRITE_BLOB, &blob.sha256, wire::open(blob.file.as_ref()).await?.0).await?;
        }
        match snapshot {
            Some(origin) => commands::call(peer, &Request::Images(origin)).await,
            None => Ok(()),
        }
    };
    restore.await.about("cannot restore the images")
}
