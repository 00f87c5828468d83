//! This machine's work in one phase of an operation.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use proa_base::{ids::MachineId, percent::component};
use proa_machine_api::{About, Result, inventory};
use proa_machine_client::retry;
use proa_machine_host::system::{lock, output};
use proa_machine_host::{Host, peers::connect_locally};
use proa_volume_executor::transfer::{self, Pass};
use proa_volume_executor::{archive, job};
use proa_volume_model::operation::{Kind, Message, Operation, Phase};
use proa_volume_model::pass::{Cursor, Offer};
use proa_volume_operations_model::routes;

use super::execute;

/// An import or export is undone after this time without a message from its client.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The wait for the remains of containers whose units have stopped.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// Passes repeat while the services run, until one is this short. The last of them leaves little for the final one.
const SHORT_PASS: Duration = Duration::from_secs(1);
const MAX_LIVE_PASSES: usize = 3;
/// A failed pass is repeated after these pauses, which cover a restart of the other daemon.
const RETRY_PAUSES_S: [u64; 2] = [1, 5];
/// rsync's remote shell: the machine API, through this daemon and without root's own contexts.
const SHELL: &str = "env -i proactl exec -m";

/// The state of one operation that a restart may lose.
#[derive(Default)]
struct Session {
    last_message: Option<Instant>,
    is_downloaded: bool,
    cursors: BTreeMap<usize, Cursor>,
}

static SESSIONS: Mutex<BTreeMap<u64, Session>> = Mutex::new(BTreeMap::new());

fn session<T>(id: u64, access: impl FnOnce(&mut Session) -> T) -> T {
    access(lock(&SESSIONS).entry(id).or_default())
}

pub fn forget_others(is_active: impl Fn(&u64) -> bool) {
    lock(&SESSIONS).retain(|id, _| is_active(id));
}

/// Returns whether the client may transfer the data now.
pub async fn receive_message(id: u64, message: Message) -> Result<bool> {
    session(id, |it| it.last_message = Some(Instant::now()));
    match message {
        Message::Ping => {}
        Message::Uploaded(upload) => execute(move || archive::accept(id, upload)).await?,
        Message::Downloaded => session(id, |it| it.is_downloaded = true),
    }
    let job = execute(move || job::read(id)).await.unwrap_or_default();
    Ok(job.status.is_locked() || (!job.staged.is_empty() && job.staged.iter().all(|it| !it.is_inside)))
}

pub async fn run(
    host: Arc<Host>,
    (id, operation): (u64, Operation),
    machine: MachineId,
    phase: Phase,
) -> (u64, Result) {
    let (kind, items) = (operation.kind, operation.items.clone());
    let work = async {
        execute(move || job::begin(id)).await?;
        match (phase, kind) {
            (Phase::Copying, Kind::Export) => {
                execute(move || items.iter().try_for_each(|it| job::check_source(&it.source))).await?
            }
            (Phase::Copying, _) => {
                execute(move || job::stage(id, kind, &items)).await?;
                pull_images(&operation).await?;
                match kind {
                    Kind::Move => copy_live(&host, id, &operation).await?,
                    _ => {
                        wait_for_client(id, |it| {
                            it.iter().any(|it| it.is_inside) || it.iter().all(|it| it.is_complete)
                        })
                        .await?
                    }
                }
            }
            (Phase::Locking, _) => {
                let attempt = || {
                    let sources = operation.sources_on(machine).cloned().collect();
                    execute(move || job::lock(id, kind, sources))
                };
                return retry(LOCK_TIMEOUT, attempt).await;
            }
            (Phase::Syncing, Kind::Move) => copy(&host, id, &operation, Pass::Final).await?,
            (Phase::Syncing, Kind::Export) => {
                wait_for_client(id, |_| session(id, |it| it.is_downloaded)).await?
            }
            (Phase::Syncing, Kind::Import | Kind::Restore) => {
                wait_for_client(id, |it| it.iter().all(|it| it.is_complete)).await?
            }
            (Phase::Installing, _) => return execute(move || job::install(id)).await,
            (Phase::Stopping | Phase::Done | Phase::Failed, _) => return Ok(()),
        }
        execute(move || job::complete(id, phase)).await
    };
    (id, work.await)
}

async fn wait_for_client(id: u64, is_done: impl Fn(&[job::Staged]) -> bool) -> Result {
    let start = Instant::now();
    loop {
        let job = execute(move || job::read(id)).await?;
        if is_done(&job.staged) {
            return Ok(());
        }
        if session(id, |it| it.last_message).unwrap_or(start).elapsed() > CLIENT_TIMEOUT {
            return Err("the client has disconnected".into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn pull_images(operation: &Operation) -> Result {
    for (image, may_pull) in &operation.images {
        match output(&["docker", "image", "inspect", "--", image]).await {
            Ok(_) => {}
            Err(_) if *may_pull => drop(
                output(&["docker", "pull", "--quiet", "--", image])
                    .await
                    .about(format!("cannot pull {image}"))?,
            ),
            Err(_) => return Err(format!("it lacks the image {image}, whose pull_policy is never").into()),
        }
    }
    Ok(())
}

async fn copy_live(host: &Host, id: u64, operation: &Operation) -> Result {
    for _ in 0..MAX_LIVE_PASSES {
        let start = Instant::now();
        copy(host, id, operation, Pass::Live).await?;
        if start.elapsed() < SHORT_PASS {
            break;
        }
    }
    Ok(())
}

async fn copy(host: &Host, id: u64, operation: &Operation, pass: Pass) -> Result {
    let (mut pauses, start) = (RETRY_PAUSES_S.into_iter(), Instant::now());
    while let Err(error) = copy_once(host, id, operation, pass).await {
        tracing::warn!("volume operation {id}: {error}");
        tokio::time::sleep(Duration::from_secs(pauses.next().ok_or(error)?)).await;
    }
    tracing::info!("volume operation {id}: a pass took {:.2?}", start.elapsed());
    Ok(())
}

async fn copy_once(host: &Host, id: u64, operation: &Operation, pass: Pass) -> Result {
    let cluster = connect_locally().await?;
    let machines = host.inventory().to_vec();
    for (index, item) in operation.items.iter().enumerate() {
        let from = item.from.ok_or("the move has no source")?.to_string();
        let since = session(id, |it| it.cursors.get(&index).copied());
        let offer: Offer = cluster
            .on(inventory::find(&machines, &from)?)
            .call(routes::OFFER_VOLUME, &component(&item.source), &since)
            .await?;
        let cursor = offer.cursor;
        execute(move || transfer::pull(id, index, (SHELL, &from), offer, pass)).await.about(&item.source)?;
        session(id, |it| it.cursors.insert(index, cursor));
    }
    Ok(())
}
