//! OS updates: rollouts from the cluster's own server, and single machines.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use proa_admin_model::{config::Change, publish, routes, update_server};
use proa_machine_api::inventory::{Machine, replicas};
use proa_machine_api::status::{NEEDS_REBOOT, Report, Status, reachable};
use proa_machine_api::{Code, Result, task::Task};
use proa_machine_client::{Cluster, Consent, observe, say};

use crate::config::{DEFAULT_TIMEOUT_S, Rollout};
use crate::power::{Shutdown, start_reboot, wait_for_boot};

const MIN_POLL_INTERVAL: Duration = Duration::from_secs(3);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(15);
/// The pause is this many times the cluster's response time, so that polls take little from busy machines.
const POLL_BACKOFF_FACTOR: u32 = 20;
/// The interval at which idle machines are told to check, instead of waiting for their own poll.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// More idle machines lengthen that interval, because each check is a write to the store.
const CHECKS_PER_INTERVAL: usize = 100;
/// A rollout without any progress for this long is left to itself: longer than a drain, a boot and a rollback.
const STALL_TIMEOUT: Duration = Duration::from_secs(1800);

/// The wait for further copies of a release. The rollout needs only the first.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(240);

/// The machines that have no update server yet.
pub fn unconfigured(reports: &[Report]) -> Vec<Machine> {
    reachable(reports)
        .filter(|(_, status)| status.update.server.is_empty())
        .map(|(it, _)| it.clone())
        .collect()
}

/// Replicates uploaded packages, and points `machines` at the cluster's own server.
///
/// # Errors
/// A machine rejects the setting.
pub async fn prepare(cluster: &Cluster, machines: &[Machine]) -> Result {
    let all = cluster.machines().await?;
    let replicate = async |machine: &Machine| {
        let result = tokio::time::timeout(
            REPLICATION_TIMEOUT,
            cluster.on(machine).call(routes::SYNC_PACKAGES, "", &()),
        )
        .await;
        if let Err(error) =
            result.unwrap_or_else(|_| Err(format!("{} is still copying it", machine.name).into()))
        {
            eprintln!("warning: cannot replicate the release: {error}");
        }
    };
    observe::gather(replicas(&all).into_iter().map(replicate).collect()).await;
    configure(cluster, machines).await
}

/// Points `machines` at the cluster's own server.
///
/// # Errors
/// A machine rejects the setting.
pub async fn configure(cluster: &Cluster, machines: &[Machine]) -> Result {
    let change = Change { set: vec![format!("update.server={}", update_server())], ..Change::default() };
    let rollout = Rollout { change, timeout_s: DEFAULT_TIMEOUT_S, shutdown: Shutdown::Graceful };
    if machines.is_empty() { Ok(()) } else { rollout.run(cluster, machines, Consent::Given).await }
}

/// The updater's state in a few words.
pub fn describe(Status { update, .. }: &Status) -> String {
    match update.state.as_str() {
        "" => "the updater is not running".into(),
        "downloading" => format!("downloading ({}%)", update.percent / 10 * 10),
        NEEDS_REBOOT => "waiting for a reboot".into(),
        "idle" | "checking-for-update" if update.error.is_empty() => "idle".into(),
        "idle" | "checking-for-update" => update.error.clone(),
        state => state.replace('-', " "),
    }
}

/// Prints the progress of a version until all machines that follow `channel` have it.
///
/// # Errors
/// The rollout halts or stalls.
pub async fn follow(cluster: &Cluster, channel: &str, version: &str) -> Result {
    let rollouts = cluster.view().await?.rollouts;
    let mut reports = observe::all(cluster).await?;
    reports.retain(|it| {
        it.status
            .as_ref()
            .is_some_and(|it| it.update.server == update_server() && publish::follows(it, channel, &rollouts))
    });
    let (mut pending, total) = (observe::alive(&reports), reports.len());
    let (mut shown, mut changed, mut next_check) = (BTreeMap::new(), Instant::now(), Instant::now());
    say(format!("Machines on this channel: {total}. The rollout continues if you press Ctrl-C."));
    while !pending.is_empty() {
        let mut idle = Vec::new();
        for Report { machine, status, .. } in observe::reports(cluster, pending.clone()).await {
            let (is_done, state) = match &status {
                None => (false, "rebooting or unreachable".into()),
                Some(it) if it.version == version && !it.is_proven => {
                    (false, format!("checking the health of {version}"))
                }
                Some(it) if it.version == version => (true, format!("running {version}")),
                // Its last error is from a check before this release was published.
                Some(it) if it.update.state == "idle" && !shown.contains_key(&machine.id) => {
                    (false, "idle".into())
                }
                Some(it) => (it.update.state == NEEDS_REBOOT && !it.update.reboots, describe(it)),
            };
            pending.retain(|it| !is_done || it.id != machine.id);
            if shown.insert(machine.id.clone(), state.clone()).as_ref() != Some(&state) {
                say(format!("[{}/{total}] {}: {state}", total - pending.len(), machine.name));
                changed = Instant::now();
            }
            idle.extend(
                status.filter(|it| it.update.state == "idle" && it.version != version).map(|_| machine),
            );
        }
        let requested = Instant::now();
        check_halt(cluster, version).await?;
        let pause = (requested.elapsed() * POLL_BACKOFF_FACTOR).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
        if changed.elapsed() > STALL_TIMEOUT {
            return Err("the rollout makes no progress; see omahactl instance list and proactl doctor".into());
        }
        if Instant::now() >= next_check {
            observe::gather(idle.iter().map(|it| cluster.on(it).task(Task::CheckForUpdate)).collect()).await;
            next_check = Instant::now() + CHECK_INTERVAL * (1 + idle.len() / CHECKS_PER_INTERVAL) as u32;
        }
        if !pending.is_empty() {
            tokio::time::sleep(pause).await;
        }
    }
    Ok(())
}

async fn check_halt(cluster: &Cluster, version: &str) -> Result {
    // The endpoint may be rebooting.
    let Ok(mut view) = cluster.view().await else { return Ok(()) };
    let halt = view.rollouts.into_iter().filter(|it| it.version == version).find_map(|it| it.halt);
    let Some(reason) = halt.or(view.blocked_versions.remove(version)) else { return Ok(()) };
    Err(format!(
        "the rollout has halted: {reason}; see proactl update show, and proactl doctor for the remedy"
    )
    .into())
}

/// Runs an update or rollback task on one machine at a time, and reboots into the result.
///
/// # Errors
/// The first machine that fails.
pub async fn switch(cluster: &Cluster, machines: &[Machine], task: &Task) -> Result {
    for machine in machines {
        let (peer, name) = (cluster.on(machine), &machine.name);
        let before = peer.status().await?;
        say(format!("{name}: running {}", before.version));
        peer.task(task.clone()).await?;
        if peer.status().await.is_ok_and(|it| it.boot == before.boot && it.update.state == "idle") {
            say(format!("{name}: no update is offered; see omahactl instance list"));
            continue;
        }
        match before.update.reboots {
            true => say(format!("{name}: waiting for its reboot")),
            false => start_reboot(cluster, machine, Shutdown::Graceful).await?,
        }
        wait_for_boot(cluster, machine, &before).await?;
        let after = proa_machine_client::retry(STALL_TIMEOUT, || async {
            Some(peer.status().await?)
                .filter(|it| it.is_proven)
                .ok_or_else(|| format!("{name} has not passed its health check").into())
        });
        match after.await?.version {
            version if version == before.version => {
                return Err(
                    format!("{name} fell back to {version}; see proactl update show -m {name}").into()
                );
            }
            version => say(format!("{name}: now running {version}")),
        }
    }
    Ok(())
}

/// Clears every record of a version's failure, and resumes its rollouts. `app` is the Omaha application ID.
///
/// # Errors
/// A machine or the store does not respond.
pub async fn retry(cluster: &Cluster, app: &str, version: &str) -> Result {
    let (view, reports) = (cluster.view().await?, observe::all(cluster).await?);
    match cluster
        .delegate(
            routes::UPDATES,
            "DELETE",
            &format!("{app}/failed/{}", proa_base::percent::component(version)),
            None,
        )
        .await
    {
        Err(error) if error.code != Code::NotFound => return Err(error),
        Ok(_) | Err(_) => {}
    }
    // It fails if the version is not blocked.
    cluster.any().run(routes::TASK, &Task::UnblockVersion(version.to_owned()), |_| {}).await?;
    for (machine, _) in
        reachable(&reports).filter(|(_, it)| it.version != version && it.update.state == "idle")
    {
        cluster.on(machine).task(Task::ResetUpdate).await?;
    }
    for rollout in view.rollouts.iter().filter(|it| it.version == version && it.halt.is_some()) {
        cluster
            .delegate(routes::UPDATES, "POST", &format!("{app}/groups/{}/clear", rollout.group), None)
            .await?;
    }
    say(format!("Version {version} can be installed again."));
    Ok(())
}
