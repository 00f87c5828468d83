//! Rebooting, powering off and retiring machines.

use std::{collections::BTreeSet, path::Path, time::Duration};

use proa_admin_model::{quorum::Members, retirement, retirement::DataDisks, routes};
use proa_fleet_model::cordon::Cordon;
use proa_machine_api::status::{Status, reachable, unreachable};
use proa_machine_api::{About, Code, Result, inventory::Machine, task::Task};
use proa_machine_client::{Cluster, Consent, SETTLE_TIMEOUT, observe, retry, say};
use proa_volume_model::inventory::Volume;
use serde_json::json;

use crate::rotation;

/// Servers can take ten minutes to boot, after a drain of ten minutes.
pub(crate) const BOOT_TIMEOUT: Duration = Duration::from_secs(1800);
/// The same as the default of `update.drain-timeout`.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(600);
/// The care with which a machine is shut down.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Shutdown {
    /// Preserve the store's quorum, and drain the machine first.
    Graceful,
    /// Without regard for the cluster.
    Forced,
}

/// The problems that a machine did not have before.
pub(crate) fn new_problems(before: &Status, now: &Status) -> Result {
    let problems: Vec<&str> =
        now.problems.iter().filter(|it| !before.problems.contains(it)).map(String::as_str).collect();
    if problems.is_empty() { Ok(()) } else { Err(problems.join(", ").into()) }
}

/// Runs a task that ends with a shutdown, which may kill it or its connection.
async fn shut_down(cluster: &Cluster, machine: &Machine, task: Task) -> Result {
    let peer = cluster.on(machine);
    let response = peer
        .send(peer.request(routes::TASK, ""), proa_machine_client::wire::full(serde_json::to_vec(&task)?))
        .await?;
    match peer.lines(response.into_body(), |line| say(format!("{}: {line}", machine.name))).await {
        Ok(1..128) => {
            Err(format!("{}: the shutdown failed; --force skips the reboot lock and the drain", machine.name)
                .into())
        }
        Err(error) if error.code != Code::Unreachable => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}

pub(crate) async fn start_reboot(cluster: &Cluster, machine: &Machine, shutdown: Shutdown) -> Result {
    say(format!("{}: rebooting", machine.name));
    shut_down(cluster, machine, if shutdown == Shutdown::Forced { Task::RebootNow } else { Task::Reboot })
        .await
}

/// Waits until a machine has booted again and is as healthy as before.
pub(crate) async fn wait_for_boot(cluster: &Cluster, machine: &Machine, before: &Status) -> Result<Status> {
    retry(BOOT_TIMEOUT, || async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let status = cluster.on(machine).status().await?;
        let result = if status.boot == before.boot {
            Err("it has not rebooted".into())
        } else {
            new_problems(before, &status)
        };
        result.about(&machine.name).map(|()| status)
    })
    .await
}

/// Reboots machines one at a time.
///
/// # Errors
/// The first machine that does not come back healthy.
pub async fn reboot(cluster: &Cluster, machines: &[Machine], shutdown: Shutdown, consent: Consent) -> Result {
    let plan: Vec<String> =
        machines.iter().map(|it| format!("Reboot {} ({}).", it.name, it.address)).collect();
    if !consent.approves(&cluster.context, &plan)? {
        return Ok(());
    }
    for machine in machines {
        let before = cluster.on(machine).status().await?;
        start_reboot(cluster, machine, shutdown).await?;
        say(format!(
            "{}: back with version {}",
            machine.name,
            wait_for_boot(cluster, machine, &before).await?.version
        ));
    }
    Ok(())
}

/// Moves a machine's units, waits for the peers of its stateful replicas, and returns whether it was cordoned before.
async fn drain(cluster: &Cluster, machine: &Machine, reason: &str) -> Result<bool> {
    say(format!("{}: draining", machine.name));
    let path = format!("v1/cordons/{}", machine.id);
    let previous = cluster.any().get_from_fleet::<Cordon>(&path).await.ok().map(|it| it.record.reason);
    let body = json!({"drain": true, "reason": previous.as_deref().unwrap_or(reason)});
    cluster.delegate(routes::FLEET, "PUT", &path, Some(body)).await?;
    let last = std::sync::Mutex::new(String::new());
    let drained = retry(DRAIN_TIMEOUT, || async {
        let Cordon { mut remaining, disruption, .. } = cluster.any().get_from_fleet(&path).await?;
        let peer = disruption.into_iter().flat_map(|it| it.peers).find(|it| it.is_awaited);
        let line = match (remaining.pop(), peer) {
            (Some(unit), _) => {
                format!("{}: waiting for {} to move. {}", machine.name, unit.name, unit.reason)
            }
            (None, Some(peer)) => format!("{}: waiting until {} is healthy", machine.name, peer.name),
            (None, None) => return Ok(()),
        };
        if last.lock().is_ok_and(|mut last| std::mem::replace(&mut *last, line.clone()) != line) {
            say(line.trim_end());
        }
        Err(line.into())
    });
    drained
        .await
        .map_err(|error| error.hint("pass --force to skip the drain, or undo it with fleetctl uncordon"))?;
    Ok(previous.is_some_and(|it| it != reason))
}

/// Refuses to stop two replicas of a stateful service together.
async fn check_stateful(cluster: &Cluster, machines: &[Machine]) -> Result {
    for service in cluster.view().await?.services {
        let stopped =
            service.replicas.iter().filter(|it| machines.iter().any(|machine| machine.id == it.machine));
        let names: BTreeSet<&str> = stopped.filter_map(|it| it.name.as_deref()).collect();
        if names.len() > 1 {
            let names = Vec::from_iter(names).join(" and ");
            return Err(format!(
                "the stateful replicas {names} would stop together; pass --force to power off anyway"
            )
            .into());
        }
    }
    Ok(())
}

/// Powers machines off. If that is the whole cluster, their units stay where they are.
///
/// # Errors
/// The other machines would lose their quorum, or a machine cannot be drained.
pub async fn power_off(
    cluster: &Cluster,
    mut machines: Vec<Machine>,
    shutdown: Shutdown,
    consent: Consent,
) -> Result {
    let reports = observe::all(cluster).await?;
    let has_others = reachable(&reports).any(|(other, _)| machines.iter().all(|it| it.id != other.id));
    let drains = shutdown == Shutdown::Graceful && has_others;
    let loses_members = machines.iter().any(|machine| machine.member.is_some());
    if drains && loses_members && !Members::count(&reports, &machines).others_have_quorum() {
        return Err("the store would lose its quorum; pass --force to power off anyway".into());
    }
    if drains {
        check_stateful(cluster, &machines).await?;
    }
    let verb = if drains { "Drain and power off" } else { "Power off" };
    if !consent.approves(
        &cluster.context,
        &machines.iter().map(|it| format!("{verb} {} ({}).", it.name, it.address)).collect::<Vec<_>>(),
    )? {
        return Ok(());
    }
    cluster.endpoints_last(&mut machines);
    let mut cordoned = Vec::new();
    for machine in machines.iter().filter(|_| drains) {
        if !drain(cluster, machine, "power off").await? {
            cordoned.push(format!("{:.8}", machine.id));
        }
    }
    for machine in &machines {
        shut_down(cluster, machine, Task::PowerOff).await?;
        say(format!("{}: powering off", machine.name));
    }
    if !cordoned.is_empty() {
        say(format!("After the next start, run: fleetctl uncordon {}", cordoned.join(" ")));
    }
    Ok(())
}

/// The operator's choices for the data of a machine that is retired.
pub struct Disposal<'a> {
    /// The volumes that may be lost.
    pub discarded: &'a [String],
    /// The mount points or devices of the data disks that are not erased.
    pub kept_disks: &'a [String],
}

/// The data that erasing a machine destroys, as lines of a plan.
async fn losses(
    cluster: &Cluster,
    machine: &Machine,
    disks: &DataDisks,
    discarded: &[String],
) -> Result<Vec<String>> {
    let (name, mut listed) = (&machine.name, proa_volume_operations_client::list(cluster).await?);
    listed.retain(|it| it.machine.to_string() == machine.id);
    let disk = cluster.on(machine).get(routes::DISK, "").await?;
    if !disk.jobs.is_empty() {
        return Err(format!("{name} takes part in a volume operation; see proactl volume status").into());
    }
    let mut plan = retirement::losses(&listed, &disk, disks, discarded).map_err(|kept| {
        format!("{name} has the data of {}; for each, run proactl volume move {1} --to MACHINE, or pass --discard {1}", kept.join(", "), kept[0])
    })?;
    let trash = proa_volume_operations_client::trash::list(cluster, std::slice::from_ref(machine)).await;
    plan.extend(trash.iter().filter(|(_, it)| !disks.spares(it.directory.as_ref())).map(|(_, it)| {
        format!("Destroy the copy of {} in the trash.", proa_volume_operations_client::trash::name(it))
    }));
    plan.extend(disks.plan());
    Ok(plan)
}

/// Removes a machine from the cluster, and erases its disk. If it is unreachable, it counts as stolen, and the cluster
/// key is replaced with one that is saved in `new_key`, if that is given.
///
/// # Errors
/// It has volumes that are not in `discarded`, or the store refuses to remove it.
pub async fn retire(
    cluster: &Cluster,
    machine: &Machine,
    shutdown: Shutdown,
    Disposal { discarded, kept_disks }: Disposal<'_>,
    new_key: Option<&Path>,
    consent: Consent,
) -> Result {
    let reports = observe::all(cluster).await?;
    let (own, others): (Vec<_>, Vec<_>) = reachable(&reports).partition(|(it, _)| it.id == machine.id);
    let other = others.iter().max_by_key(|(_, status)| status.store.has_quorum).map(|(it, _)| cluster.on(it));
    let name = &machine.name;
    if other.is_some() && cluster.context.endpoints.len() == 1 && cluster.first_id() == Some(&machine.id) {
        return Err(format!("{name} is the only endpoint; pass another machine with --endpoints").into());
    }
    if Members::count(&reports, std::slice::from_ref(machine)).removal_costs_quorum() {
        return Err(format!(
            "the store would lose its quorum without {name}; first start or retire the members that are down"
        )
        .into());
    }
    let settings = proa_backup_client::commands::overview(cluster).await?.settings;
    if let Some(target) = settings.filter(|it| !own.is_empty() && it.is_on(&machine.id)) {
        return Err(format!(
            "{name} has all backups, in {}; first set another backup target, or run proactl backup target remove",
            target.location
        )
        .into());
    }
    let (mut plan, mut disks) = (Vec::new(), DataDisks::default());
    if !own.is_empty() {
        match cluster.on(machine).get(routes::DATA_DISKS, "").await {
            Err(error) if error.code == Code::UnknownRoute => {
                plan.push(format!(
                    "Leave all data disks and their files as they are: {name} is too old to erase them."
                ));
            }
            mounts => disks = DataDisks::new(mounts?, kept_disks).about(name)?,
        }
        plan.extend(losses(cluster, machine, &disks, discarded).await?);
    }
    plan.push(match own.is_empty() {
        true => format!("Remove {name} from the cluster, and refuse it from now on. It is unreachable, so its disk is NOT erased, and keeps the cluster key."),
        false => format!("Remove {name} ({}) from the cluster, ERASE ITS DISK and power it off.", machine.address),
    });
    let new_key =
        new_key.filter(|_| own.is_empty() && others.iter().any(|(_, status)| !status.keys.is_empty()));
    if let Some(path) = new_key {
        if path.try_exists()? {
            return Err(format!(
                "{} exists; pass --key-file with a new file for the next cluster key",
                path.display()
            )
            .into());
        }
        plan.push(format!(
            "Rotate the cluster key, and save it as {}. All identities except yours stop working. If the disk is destroyed, pass --keep-key.",
            path.display()
        ));
        plan.extend(
            unreachable(&reports).filter(|it| it.id != machine.id).map(|it| rotation::plan_lockout(it, path)),
        );
    }
    if !consent.approves(&cluster.context, &plan)? {
        return Ok(());
    }
    if other.is_some() && !own.is_empty() && shutdown == Shutdown::Graceful {
        drain(cluster, machine, "retired").await?;
    }
    // A deploy or a move may have put data there meanwhile.
    if !own.is_empty() {
        losses(cluster, machine, &disks, discarded).await?;
    }
    if let Some((other, member)) = other.zip(machine.member.as_ref()) {
        retry(Duration::from_secs(20), || other.call(routes::REMOVE_MEMBER, member, &())).await?;
    }
    if !own.is_empty() {
        let path = disks.erased.iter().fold(machine.id.clone(), |path, uuid| format!("{path}/{uuid}"));
        cluster.on(machine).call(routes::WIPE, &path, &()).await?;
        say(format!("{name}: erasing its disk; it powers off when that is complete"));
    }
    if let Some(other) = other {
        let refuse = || async {
            match other.call(routes::REFUSE, &machine.id, &()).await {
                // Version 0.2 refuses no machine.
                Err(error) if error.code == Code::UnknownRoute => Ok(()),
                result => result,
            }
        };
        retry(SETTLE_TIMEOUT, refuse).await?;
        retry(SETTLE_TIMEOUT, || other.call(routes::FORGET, &machine.id, &())).await?;
        // A volume that a service still needs keeps its record, so that the service waits for an import.
        let is_obsolete = |it: &&Volume| {
            it.machine.to_string() == machine.id
                && it.users.is_empty()
                && it.has_data()
                && discarded.contains(&it.name)
        };
        for volume in
            proa_volume_operations_client::list(cluster).await.unwrap_or_default().iter().filter(is_obsolete)
        {
            proa_volume_operations_client::forget(cluster, volume)
                .await
                .unwrap_or_else(|error| eprintln!("warning: {error}"));
        }
    }
    say(format!("{name}: removed from the cluster"));
    let Some(path) = new_key else { return Ok(()) };
    rotation::rotate(cluster, path, Consent::Given).await.about(format!(
        "the key on its disk works until `proactl key rotate --key-file {}` succeeds",
        path.display()
    ))
}
