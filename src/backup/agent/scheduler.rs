//! The loop that runs this machine's backups and checks when they are due.
//!
//! Each machine looks after its own volumes, and any that keeps snapshots of the store may back that up. Without a
//! target, the loop only waits for a watch.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use proa_backup_model::plan::Group;
use proa_backup_model::schedule::{Step, next_step};
use proa_backup_model::{CLUSTER, records::Record};
use proa_machine_api::Result;
use proa_machine_host::Host;
use proa_machine_host::system::{lock, machine_id};
use proa_volume_executor::{files, freeze, scratch, snapshot};
use proa_volume_model::backup::Selection;
use proa_volume_operations_agent::agent::{CHANGED, HAS_VOLUMES};
use proa_volume_operations_agent::execute;
use tokio::time::sleep;

use super::maintenance::Depth;
use super::{Cause, Job, RUNNING, WORK_DIRECTORY, cluster, now_unix_s, records, repository};

/// Each pass reads the whole registry, so its interval grows with the cluster: one pass every three seconds in all.
const INTERVAL_PER_MACHINE_S: u64 = 3;
const MIN_INTERVAL_S: u64 = 30;
/// On a disk that is more than half full, a prediction counts the files of each volume.
const PREDICTION_INTERVAL: Duration = Duration::from_secs(600);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The time between a trigger and its pass, in which a report reaches the store and a command makes its own backup.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// Removes what a crash has left behind.
fn clean_up() -> proa_volume_executor::Result {
    let temporary =
        [format!("{WORK_DIRECTORY}/tmp").into(), cluster::directory(), repository::RUNTIME_DIRECTORY.into()];
    freeze::end_abandoned()?;
    temporary.iter().try_for_each(|it| files::remove(it))?;
    scratch::sweep()
}

/// Runs the loop.
pub async fn run(host: Arc<Host>) {
    let running = RUNNING.lock().await;
    if let Err(error) = super::drill::clean_up().await.and(execute(clean_up).await) {
        tracing::warn!("cannot clean up after an interrupted backup: {error}");
    }
    drop(running);
    loop {
        if let Err(error) = Box::pin(follow(&host)).await {
            tracing::debug!("cannot run the scheduled backups, retrying: {error}");
            sleep(RETRY_INTERVAL).await;
        }
        sleep(SETTLE_TIME).await;
    }
}

/// Runs a pass, and returns when the next one is needed.
async fn follow(host: &Host) -> Result {
    let mut changes = records::watch(host).await?;
    if records::settings(host).await?.is_none() {
        changes.next().await;
        return Ok(());
    }
    let interval_s = MIN_INTERVAL_S.max(INTERVAL_PER_MACHINE_S * host.inventory().len() as u64);
    let due_unix_s =
        if HAS_VOLUMES.load(Relaxed) || host.is_replica() { pass(host).await? } else { u64::MAX };
    tokio::select! {
        _ = changes.next() => {}
        () = CHANGED.notified() => {}
        () = sleep(Duration::from_secs(due_unix_s.saturating_sub(now_unix_s()).min(interval_s))) => {}
    }
    Ok(())
}

pub(crate) fn own_groups(all: &[Group]) -> impl Iterator<Item = &Group> {
    let id = machine_id();
    all.iter().filter(move |it| it.machine.to_string() == id)
}

/// Whether an operation may be about to replace a group's data.
pub fn is_busy(group: &Group) -> bool {
    group.items.iter().any(|it| it.volume.operation.is_some())
}

/// Does the most urgent piece of work, so that the next is chosen from a fresh view, and an operator's request
/// waits for only one. Failures are in the records. Returns the time at which the next backup is due.
async fn pass(host: &Host) -> Result<u64> {
    let job = Job::begin(host).await?;
    let ((registry, groups), now) = (job.groups().await?, now_unix_s());
    let (mut backups, mut own) = (Vec::new(), Vec::<(&str, Record)>::new());
    for group in own_groups(&groups) {
        let records = job.register(group).await?;
        if !is_busy(group) {
            backups.extend(records.iter().map(|it| (it.due_unix_s(None, now), Some(group))));
            own.extend(group.items.iter().map(|it| it.repository.as_str()).zip(records));
        }
    }
    if host.is_replica() {
        let register = |it: &mut Record| {
            (it.every_s, it.since_unix_s) =
                (job.settings.every_s, if it.since_unix_s == 0 { now } else { it.since_unix_s })
        };
        let record = job.records.update(CLUSTER, register).await?;
        backups.push((record.due_unix_s(Some(&cluster::content(host, &registry, &groups)?), now), None));
        own.push((CLUSTER, record));
    }
    let result = match next_step(&own, backups, &job.settings, now) {
        Step::Prune(name) => job.prune(name, Cause::Schedule).await,
        Step::Check(name) => job.check(name, Depth::NextPart).await,
        Step::BackUp(Some(group)) => job.back_up_volumes(group).await,
        Step::BackUp(None) => job.back_up_cluster(Cause::Schedule).await,
        Step::Drill(name) => {
            let group = groups.iter().find(|group| group.items.iter().any(|it| it.repository == name));
            job.drill(&registry, &groups, group.expect("the step is for one of them")).await
        }
        Step::Wait(due_unix_s) => return predict(&job, &groups).await.map(|()| due_unix_s),
    };
    if let Err(error) = result {
        tracing::warn!("scheduled backups: {error}");
    }
    Ok(now)
}

/// Records whether the next backups have room, unless that was done recently for the same volumes.
async fn predict(job: &Job<'_>, groups: &[Group]) -> Result {
    static LAST: Mutex<Option<(Instant, Vec<Selection>)>> = Mutex::new(None);
    let items = || own_groups(groups).flat_map(|group| &group.items);
    let selections = Vec::from_iter(items().map(|item| item.selection.clone()));
    if lock(&LAST)
        .as_ref()
        .is_some_and(|(time, last)| time.elapsed() < PREDICTION_INTERVAL && *last == selections)
    {
        return Ok(());
    }
    for item in items() {
        let selection = item.selection.clone();
        let obstacle =
            execute(move || snapshot::check_room(&selection)).await.err().map(|error| error.message);
        job.records.update(&item.repository, |record| record.obstacle.clone_from(&obstacle)).await?;
    }
    *lock(&LAST) = Some((Instant::now(), selections));
    Ok(())
}
