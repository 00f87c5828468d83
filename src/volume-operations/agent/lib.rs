//! A machine's part in volume operations, and the routes that carry volume data. The volume executor does the work.
//!
//! The leader in fleetd advances an operation, but its sandbox forbids the work. rsync runs over `proactl exec`, so
//! it needs no port or credentials of its own.

#![recursion_limit = "256"]

pub mod agent;
mod unit_directories;
pub mod upkeep;
mod work;

use std::io;
use std::path::PathBuf;
use std::process::Stdio;

use futures_util::{StreamExt, stream};
use hyper::body::Incoming;
use proa_machine_api::{About, Code, Error, Result};
use proa_machine_client::wire::{self, Body};
use proa_volume_executor::{archive, job};
use proa_volume_model::operation::{Item, Kind, Upload};
use tokio::{io::AsyncWriteExt, net::unix::pipe, process::Command};

pub use work::receive_message;

/// Calls the executor on another thread.
pub async fn execute<T: Send + 'static>(
    work: impl FnOnce() -> proa_volume_executor::Result<T> + Send + 'static,
) -> Result<T> {
    proa_machine_host::system::blocking(|| Ok(work()?)).await
}

/// A tar archive of a volume.
pub async fn export(source: String) -> Result<Body> {
    let mut command = Command::from(execute(move || archive::pack(&source)).await?);
    let mut tar = command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let content = wire::chunks(tar.stdout.take().expect("the output is piped"));
    let end = stream::once(async move {
        // 1 means that a file changed while it was read, which only a live export allows.
        let is_complete = matches!(tar.wait().await?.code(), Some(0 | 1));
        if is_complete { Ok(Vec::new()) } else { Err(io::Error::other("tar failed")) }
    });
    Ok(wire::streamed(content.chain(end)))
}

/// Unpacks the archive for `OPERATION/INDEX`.
pub async fn upload(item: &str, body: Incoming) -> Result {
    let parsed = item.split_once('/').and_then(|(id, index)| id.parse().ok().zip(index.parse().ok()));
    let (id, index) = parsed.ok_or_else(|| Error::new(Code::Invalid, "expected OPERATION/INDEX"))?;
    unpack(id, index, body).await
}

async fn unpack(id: u64, index: usize, mut body: Incoming) -> Result {
    let (reader, writer) = io::pipe()?;
    let mut writer = pipe::Sender::from_owned_fd(writer.into())?;
    let copy = async move {
        let mut trailing_zeros = 0;
        while let Some(bytes) = wire::chunk(&mut body).await? {
            trailing_zeros =
                bytes.iter().rev().position(|it| *it != 0).unwrap_or(trailing_zeros + bytes.len());
            // If tar has exited, its own message is the better one.
            let _ = writer.write_all(&bytes).await;
        }
        Result::Ok(trailing_zeros)
    };
    let (copied, unpacked) = tokio::join!(copy, execute(move || archive::unpack(id, index, reader)));
    // tar accepts an archive that ends after any entry. A complete one has two blocks of zeros.
    if copied.and_then(|it| unpacked.map(|()| it))? < 1024 {
        Err("the archive is truncated".into())
    } else {
        Ok(())
    }
}

/// [`import`] for a tar archive.
pub async fn import_archive(source: &str, body: Incoming) -> Result<Option<PathBuf>> {
    import(source, unpack(job::LOCAL, 0, body)).await
}

/// Replaces data that nothing uses, without the store. `stage` fills the first item of [`job::LOCAL`]. Returns the
/// path that keeps the previous data.
pub async fn import(source: &str, stage: impl Future<Output = Result>) -> Result<Option<PathBuf>> {
    static IMPORTING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let (_importing, id, item) =
        (IMPORTING.lock().await, job::LOCAL, Item { source: source.to_owned(), ..Item::default() });
    let begin = move || {
        job::begin(id)?;
        job::stage(id, Kind::Import, std::slice::from_ref(&item))?;
        job::lock(id, Kind::Import, vec![item.source])
    };
    let finish = move || {
        archive::accept(id, Upload::default())?;
        job::install(id)?;
        Ok(job::read(id)?.staged.first().and_then(job::Staged::replaced))
    };
    let steps = async {
        execute(begin).await?;
        stage.await?;
        execute(finish).await
    };
    let result = steps.await.about(format!("cannot import {source}"));
    execute(move || job::end(id)).await.and(result)
}
