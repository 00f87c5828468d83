//! The transfer of blobs between machines. Each is verified by its digest, so any machine may be the source.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use http::{Response, header};
use hyper::body::{Body as _, Incoming};
use proa_fleet_model::images::{Chain, Digest};
use proa_image_model::routes;
use proa_image_store::blobs::{self, Scratch};
use proa_machine_api::{Code, Error, Result, inventory::Machine};
use proa_machine_client::observe::CONCURRENCY;
use proa_machine_client::wire::{self, Body};
use proa_machine_host::system::{blocking, machine_id, probe};
use proa_machine_host::{Host, peers};
use proa_volume_model::backup::reserve_bytes;
use tokio::{sync::Mutex, time::timeout};

use super::TRANSFER_TIMEOUT;

/// The time for a machine to begin its response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Runs the image store's disk I/O on another thread.
pub async fn execute<T: Send + 'static>(
    work: impl FnOnce() -> std::result::Result<T, proa_image_store::Error> + Send + 'static,
) -> Result<T> {
    blocking(|| Ok(work()?)).await
}

/// A response with a blob.
pub async fn serve(digest: Digest) -> Result<Response<Body>> {
    let path = blobs::path(&digest);
    if let Ok(metadata) = tokio::fs::metadata(&path).await {
        return Ok(Response::builder()
            .header(header::CONTENT_LENGTH, metadata.len())
            .body(wire::open(&path).await?.0)?);
    }
    let document = execute(move || Ok(blobs::document(&digest))).await?;
    Ok(Response::new(wire::full(
        document.ok_or_else(|| Error::new(Code::NotFound, "it does not have the image"))?,
    )))
}

/// Makes the layers of an image that only podman has available to [`serve`].
pub async fn export(root: Digest) -> Result<Chain> {
    static EXPORTING: Mutex<()> = Mutex::const_new(());
    let _exporting = EXPORTING.lock().await;
    check_space(0)?;
    let export = move || {
        let Some(chain) = blobs::chain(&root) else { return Ok(None) };
        blobs::mark(&root).and_then(|()| proa_image_store::export(&chain, &[])).map(|()| Some(chain))
    };
    execute(export).await?.ok_or_else(|| Error::new(Code::NotFound, "it does not have the image"))
}

/// proad may use the reserved blocks, and runs beside the store.
fn check_space(needed_bytes: u64) -> Result {
    let usage = proa_base::disk::usage(Path::new("/var/lib"))?;
    let has_space = usage.available_bytes >= needed_bytes.saturating_add(reserve_bytes(usage.size_bytes));
    has_space.then_some(()).ok_or_else(|| {
        Error::new(Code::NoSpace, "the disk is too full for the image; run proactl disk prune")
    })
}

/// Stores a body as a blob, if it has this digest.
pub async fn receive(body: Incoming, digest: &Digest) -> Result {
    check_space(body.size_hint().lower())?;
    let (scratch, digest) = (execute(Scratch::new).await?, digest.clone());
    let file = scratch.0.join("blob");
    if wire::save(body, &file, 0o600).await? != digest.as_str() {
        return Err(Error::new(Code::Invalid, format!("the blob {digest:.12} is damaged")));
    }
    execute(move || blobs::adopt(&file, &digest).map(|()| drop(scratch))).await
}

/// Fetches what podman needs to import an image.
pub async fn fetch_to_run(host: &Host, root: &Digest) -> Result<Chain> {
    fetch(host, root, &execute(|| Ok(proa_image_store::unpacked_layers())).await?).await
}

/// Fetches all blobs of an image.
pub async fn fetch_all(host: &Host, root: &Digest) -> Result<Chain> {
    fetch(host, root, &BTreeSet::new()).await
}

async fn fetch(host: &Host, root: &Digest, skipped: &BTreeSet<Digest>) -> Result<Chain> {
    let owned = root.clone();
    let local = execute(move || {
        blobs::mark(&owned)?;
        blobs::chain(&owned).map(|chain| blobs::keep_documents(&chain).map(|()| chain)).transpose()
    });
    if let Some(chain) =
        local.await?.filter(|it| it.layers.iter().all(|it| skipped.contains(it) || blobs::touch(it)))
    {
        return Ok(chain);
    }
    // The records only tell where to look first. Without a quorum, all machines are asked.
    let holders =
        probe(super::read(host)).await.ok().and_then(|mut it| it.remove(root)).unwrap_or_default().holders;
    let (own, inventory) = (machine_id(), host.inventory().to_vec());
    let others = inventory.into_iter().filter(|it| it.has_api() && it.id != own);
    let (first, rest): (Vec<Machine>, Vec<Machine>) = others.partition(|it| holders.contains(&it.id));
    let mut failure = Error::new(Code::NotFound, "no machine that responds has it");
    for group in [first, rest] {
        let mut sources =
            stream::iter(group).map(|it| probe_source(host, it, root)).buffer_unordered(CONCURRENCY);
        while let Some(source) = sources.next().await {
            let Some(machine) = source else { continue };
            match download(host, &machine, root, skipped).await {
                Ok(chain) => return Ok(chain),
                Err(error) => failure = error,
            }
        }
    }
    Err(failure)
}

async fn open(host: &Host, machine: &Machine, digest: &Digest) -> Result<Incoming> {
    Ok(timeout(RESPONSE_TIMEOUT, peers::send(host, machine, routes::READ_BLOB, digest.as_str(), &()))
        .await??
        .into_body())
}

async fn probe_source(host: &Host, machine: Machine, root: &Digest) -> Option<Machine> {
    open(host, &machine, root).await.ok().map(|_| machine)
}

async fn download(
    host: &Host,
    machine: &Machine,
    root: &Digest,
    skipped: &BTreeSet<Digest>,
) -> Result<Chain> {
    let (mut chain, mut next) = (Chain::default(), Some(root.clone()));
    while let Some(digest) = next {
        let document = wire::read(open(host, machine, &digest).await?).await?;
        if Digest::of(&document) != digest {
            return Err(format!("{}: the blob {digest:.12} is damaged", machine.name).into());
        }
        next = chain.push(&document)?;
        execute(move || blobs::write(&document)).await?;
    }
    for layer in chain.layers.iter().filter(|it| !skipped.contains(it)) {
        // A replica and the copy for a keeper often need the same layer at the same time.
        static DOWNLOADS: [Mutex<()>; 16] = [const { Mutex::const_new(()) }; 16];
        let _downloading = DOWNLOADS[usize::from_str_radix(&layer.as_str()[..1], 16)?].lock().await;
        if blobs::touch(layer) {
            continue;
        }
        let body = match open(host, machine, layer).await {
            Err(error) if error.code == Code::NotFound => {
                timeout(
                    TRANSFER_TIMEOUT,
                    peers::call(host, machine, routes::EXPORT_IMAGE, root.as_str(), &()),
                )
                .await??;
                open(host, machine, layer).await?
            }
            result => result?,
        };
        let size_bytes = body.size_hint().lower();
        receive(body, layer).await?;
        proa_metrics::add(
            "proad_image_received_bytes_total",
            "Bytes of layers fetched from other machines.",
            size_bytes as usize,
        );
    }
    Ok(chain)
}
