//! The images of a backup. They go to one machine before the store is replaced, and the others fetch them from there.

use proa_admin_model::restic::api::{Origin, Request};
use proa_admin_model::{backup::Archive, route::Route};

use crate::{About, Peer, Result, restic, wire};

pub async fn run(peer: Peer<'_>, files: &[Archive], snapshot: Option<Origin>) -> Result {
    let restore = async {
        for blob in files {
            peer.upload::<()>(Route::WriteBlob, &blob.sha256, wire::open(blob.file.as_ref()).await?.0)
                .await?;
        }
        match snapshot {
            Some(origin) => restic::call(peer, &Request::Images(origin)).await,
            None => Ok(()),
        }
    };
    restore.await.about("cannot restore the images")
}
