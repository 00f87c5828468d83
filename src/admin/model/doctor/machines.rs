//! Findings about single machines and the differences between them.

use std::collections::BTreeMap;

use proa_machine_api::age;
use proa_machine_api::status::{Checks, Status, reachable};

use super::{Findings, Observation, list, unauthenticated};

/// etcd warns about its peers' clocks at the same difference.
const MAX_SKEW_MS: i64 = 1000;
/// The operator's own clock matters only for the validity of certificates and releases.
const MAX_CLIENT_SKEW_MS: u64 = 300_000;
const FULL_PERCENT: u8 = 90;
/// The store's heartbeat interval, and several times the latency of a hard disk.
const SLOW_FSYNC_MS: u64 = 100;
/// The time for which a restart explains failed requests to someone who looks for their cause.
const RECENT_HANG_S: u64 = 900;

pub(super) fn check(observation: &Observation, findings: &mut Findings) {
    let machines = reachable(&observation.machines);
    let silent = observation.machines.iter().filter(|it| it.status.is_none() && it.locked.is_none());
    let (down, outdated): (Vec<_>, Vec<_>) = silent.map(|it| &it.machine).partition(|it| it.has_api());
    if let Some(names) = list(outdated.iter().map(|machine| &machine.name)) {
        let cause = format!("{names} has not registered a machine API, so doctor cannot check it");
        findings.warning(
            "version-skew",
            cause,
            "if it runs Proa 0.1, install 0.2 from a separate update server (omahad)",
        );
    }
    if let Some(names) = list(down.iter().map(|machine| &machine.name)) {
        let remedy = "proactl status shows the error; start the machine, run proactl key readmit if it missed a key \
             rotation, or remove it with proactl retire -m MACHINE";
        findings.about(down.iter().map(|it| &it.name), |it| {
            it.error("unreachable-machine", format!("no response from {names}"), remedy)
        });
    }
    let open = list(machines.clone().filter(|(_, status)| status.is_open).map(|(machine, _)| &machine.name));
    findings.0.extend(open.as_deref().map(unauthenticated));
    if let Some(names) = list(machines.clone().filter(|(_, it)| it.keys.len() > 1).map(|(it, _)| &it.name)) {
        let remedy =
            "run the interrupted proactl key rotate or identity offboard again, with the same key file";
        findings.warning(
            "unfinished-rotation",
            format!("more than one cluster key is trusted by {names}"),
            remedy,
        );
    }
    if let Some(versions) =
        differences(machines.clone().map(|(machine, status)| (&status.version, &machine.name)))
    {
        let remedy = "follow the rollout with proactl update status, or run proactl update now -m MACHINE";
        findings.warning(
            "version-skew",
            format!("the machines run different OS versions: {versions}"),
            remedy,
        );
    }
    let mtus = machines.clone().filter_map(|(it, _)| Some((observation.checks.get(&it.id)?.mtu, &it.name)));
    if let Some(mtus) = differences(mtus.filter(|(mtu, _)| *mtu > 0)) {
        findings.warning(
            "wrong-mtu",
            format!("the cluster interfaces have different MTUs: {mtus}"),
            MTU_REMEDY,
        );
    }
    clocks(observation, findings);
    for (machine, status) in machines {
        findings.about([&machine.name], |findings| {
            health(&machine.name, status, observation, findings);
            if let Some(checks) = observation.checks.get(&machine.id) {
                probes(&machine.name, checks, observation, findings);
                super::firewall::check(&machine.name, checks, findings);
            }
        });
    }
}

const MTU_REMEDY: &str =
    "set the network's real MTU on all machines, for example with proactl config set ip=eth0:dhcp:1400";

/// The machines for each value, if there is more than one value.
fn differences<'a, T: Ord + std::fmt::Display>(
    values: impl Iterator<Item = (T, &'a String)>,
) -> Option<String> {
    let mut groups: BTreeMap<T, Vec<&String>> = BTreeMap::new();
    values.for_each(|(value, name)| groups.entry(value).or_default().push(name));
    let parts: Vec<String> =
        groups.iter().filter_map(|(value, names)| Some(format!("{value} on {}", list(names)?))).collect();
    (parts.len() > 1).then(|| parts.join("; "))
}

/// Compares each clock with the median. Offsets are intervals, so latency is never mistaken for skew.
fn clocks(observation: &Observation, findings: &mut Findings) {
    let mut reports: Vec<_> = observation.machines.iter().filter(|report| report.status.is_some()).collect();
    reports.sort_by_key(|report| report.clock_offset_ms);
    let Some((earliest, latest)) = reports.get(reports.len() / 2).map(|it| it.clock_offset_ms) else {
        return;
    };
    let remedy = "check proactl logs -u systemd-timesyncd, and set a reachable server with proactl config set proa.ntp=SERVER";
    for report in reports {
        let (low, high) = report.clock_offset_ms;
        let (skew_ms, direction) = (low - latest, "ahead of").max((earliest - high, "behind"));
        if skew_ms > MAX_SKEW_MS {
            let cause = format!(
                "the clock of {} is {} {direction} the others",
                report.machine.name,
                age(skew_ms.unsigned_abs() / 1000)
            );
            findings.warning("clock-skew", cause, remedy);
        }
    }
    if earliest.unsigned_abs() > MAX_CLIENT_SKEW_MS {
        let cause = format!(
            "the cluster's clocks differ from this computer's by {}",
            age(earliest.unsigned_abs() / 1000)
        );
        findings.warning("clock-skew", cause, remedy);
    }
}

fn health(name: &str, status: &Status, observation: &Observation, findings: &mut Findings) {
    if status.usage.disk_percent >= FULL_PERCENT {
        let remedy = format!(
            "find the cause with proactl disk usage -m {name}, and free space with proactl disk prune -m {name}"
        );
        findings.error("full-disk", format!("/var on {name} is {}% full", status.usage.disk_percent), remedy);
    }
    if status.is_unreliable {
        let cause = format!("{name} loses packets or keeps failing, so traffic and replicas avoid it");
        findings.warning("unreliable-machine", cause, "check its network interface, cable and switch port");
    }
    // Without a quorum, every machine has the same symptoms.
    if let Some(problems) = list(&status.problems).filter(|_| observation.view.is_some()) {
        findings.error(
            "unhealthy-machine",
            format!("{name}: {problems}"),
            format!("read proactl logs -m {name}"),
        );
    }
}

fn probes(name: &str, checks: &Checks, observation: &Observation, findings: &mut Findings) {
    for unit in &checks.failed_scripts {
        let remedy = format!("read proactl logs -m {name} -u {unit}");
        findings.warning("failed-script", format!("a script of the user data has failed on {name}"), remedy);
    }
    if checks.fsync_ms >= SLOW_FSYNC_MS {
        let remedy = format!(
            "look for disk errors in proactl logs --kernel -m {name}; move I/O-heavy services or use a faster disk"
        );
        findings.warning(
            "slow-disk",
            format!("a synchronous write on {name} takes {} ms", checks.fsync_ms),
            remedy,
        );
    }
    let broken = reachable(&observation.machines)
        .filter_map(|(it, _)| Some(format!("{} ({})", it.name, checks.broken_links.get(&it.id)?)));
    if let Some(peers) = list(broken) {
        let remedy = format!(
            "allow UDP ports 2383 and 2384 between the machines, and read proactl logs -u netd -m {name}"
        );
        findings.error(
            "broken-overlay",
            format!("the service network on {name} cannot reach {peers}"),
            remedy,
        );
    }
    if let Some(faults) = list(&checks.serving_faults) {
        let remedy = format!("read proactl logs -u netd -m {name}");
        findings.error("cannot-serve", format!("{name} cannot serve traffic: {faults}"), remedy);
    }
    for (unit, age_s) in checks.hung_daemons.iter().filter(|(_, age_s)| **age_s < RECENT_HANG_S) {
        let cause = format!("{unit} on {name} hung and was restarted {} ago", age(*age_s));
        findings.warning("hung-daemon", cause, format!("read proactl logs -m {name} -u {unit}"));
    }
    if let Some(peers) = list(&checks.blackholes) {
        findings.error(
            "wrong-mtu",
            format!("small packets from {name} reach {peers}, but full-size packets are lost"),
            MTU_REMEDY,
        );
    }
    for (unit, restarts) in &checks.crash_loops {
        let remedy = format!("read proactl logs -m {name} -u {unit}; fleetctl rollback undoes a bad deploy");
        findings.error("crash-loop", format!("{unit} on {name} keeps exiting ({restarts} restarts)"), remedy);
    }
    for (path, expiry) in &checks.certificates {
        let remedy = format!("replace it with proactl config set -m {name} --file {path}=FILE");
        findings.expiry(
            &format!("the certificate {path} on {name}"),
            *expiry,
            observation.now_unix_s,
            &remedy,
        );
    }
}
