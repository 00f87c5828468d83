//! Findings about the store and its backups.

use std::collections::BTreeSet;

use proa_backup_model::snapshots::RETRY_S;
use proa_machine_api::{age, recovery::Source, status::reachable};

use super::{Findings, Observation, list};

pub(super) fn check(observation: &Observation, findings: &mut Findings) {
    let machines = reachable(&observation.machines);
    if let Some(progress) = machines.clone().find_map(|(_, status)| status.recovery.as_ref()) {
        let command = match progress.operation.source {
            Source::Snapshot(_) => "proactl restore",
            Source::Survivor => "proactl store recover",
            Source::Running => "proactl store rejoin",
        };
        findings.error(
            "unfinished-recovery",
            format!("{command} has not finished"),
            "run it again with the same arguments",
        );
    }
    members(observation, findings);
    backups(observation, findings);
}

fn members(observation: &Observation, findings: &mut Findings) {
    let machines = reachable(&observation.machines);
    let running =
        machines.clone().filter_map(|(machine, status)| Some((machine, status.store.member.as_ref()?)));
    let stores = machines.map(|(_, status)| &status.store);
    let Some(store) =
        stores.max_by_key(|it| (it.has_quorum, it.member.as_ref().map(|member| member.raft_index)))
    else {
        return;
    };
    let responding: BTreeSet<&String> = running.clone().map(|(_, member)| &member.id).collect();
    // Members on releases without the machine API cannot report, and must not be mistaken for dead ones.
    let outdated = observation.machines.iter().map(|it| &it.machine).filter(|it| !it.has_api());
    let is_outdated = |url: &String| {
        outdated.clone().any(|it| url.replace(['[', ']'], "").contains(&format!("//{}:", it.address)))
    };
    let silent = store.members.iter().filter(|(id, _)| !responding.contains(id));
    let silent = silent.filter(|(_, urls)| !urls.iter().any(is_outdated));
    let hosts = silent.clone().map(|(id, _)| {
        observation
            .machines
            .iter()
            .find(|it| it.machine.member.as_ref() == Some(id))
            .map_or(id, |it| &it.machine.name)
    });
    let dead = silent.map(|(id, urls)| {
        let machine = observation.machines.iter().find(|it| it.machine.member.as_ref() == Some(id));
        format!("{id} ({})", machine.map_or_else(|| urls.join(" "), |it| it.machine.name.clone()))
    });
    match (store.has_quorum, list(dead)) {
        (false, dead) => findings.error(
            "no-quorum",
            format!(
                "the store has no quorum: {}",
                dead.map_or("its members have not started or cannot reach each other".into(), |it| format!("no response from {it}"))
            ),
            "start the missing members and check port 2380; if they are lost for good, run proactl store recover",
        ),
        (true, Some(dead)) => findings.about(hosts, |findings| findings.error(
            "dead-member",
            format!("store member {dead} does not respond"),
            "start its machine or read proactl logs -u etcd; if its data is gone, run proactl store rejoin -m MACHINE; \
             if the machine is lost for good, run proactl retire -m MACHINE \
             (with LAN discovery, a standby machine replaces it after etcd.replace-member-after)",
        )),
        (true, None) if (1..store.configured_size.min(observation.machines.len())).contains(&store.members.len()) => findings.warning(
            "missing-member",
            format!("the store has only {} of {} members", store.members.len(), store.configured_size),
            "run proactl store rejoin -m MACHINE for a machine that is not a member",
        ),
        (true, None) => {}
    }
    for (machine, member) in running {
        if store.has_quorum && !store.members.is_empty() && !store.members.contains_key(&member.id) {
            let cause = format!("{} runs a member that does not belong to the current store", machine.name);
            findings.about([&machine.name], |it| {
                it.error("split-store", cause, format!("run proactl store rejoin -m {}", machine.name))
            });
        }
        if let Some(errors) = list(&member.errors).filter(|_| store.has_quorum) {
            let remedy = "check its disk with proactl disk usage, and the quota with etcdctl alarm list";
            let cause = format!("the member on {} reports: {errors}", machine.name);
            findings.about([&machine.name], |it| it.error("store-alarm", cause, remedy));
        }
    }
}

fn backups(observation: &Observation, findings: &mut Findings) {
    let scheduled = reachable(&observation.machines).filter(|(_, status)| status.backup_interval_s > 0);
    let remedy = "run proactl backup create, which prints the reason if it fails";
    for (machine, status) in scheduled.clone() {
        if let Some(error) = &status.backup_error {
            let cause = format!("the last backup on {} failed: {error}", machine.name);
            findings.about([&machine.name], |it| it.warning("failed-backup", cause, remedy));
        }
    }
    // A machine that has just booted has not had a chance yet.
    let due =
        scheduled.clone().filter(|(_, status)| status.uptime_s > 3 * status.backup_interval_s.min(RETRY_S));
    let Some(interval_s) = due.map(|(_, status)| status.backup_interval_s).min() else { return };
    let ages = scheduled.filter_map(|(_, it)| {
        Some((it.time_unix_ms / 1000).saturating_sub(it.backups.last()?.created_unix_s))
    });
    match ages.min() {
        None => {
            findings.warning("stale-backup", "no machine has a local snapshot of the store".into(), remedy)
        }
        Some(age_s) if age_s > 2 * interval_s + 5 => {
            let cause =
                format!("the newest backup is {} old, but one is due every {}", age(age_s), age(interval_s));
            findings.warning("stale-backup", cause, remedy);
        }
        Some(_) => {}
    }
}
