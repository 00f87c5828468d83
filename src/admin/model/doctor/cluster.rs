//! Findings about units, services, certificates and OS rollouts.

use proa_fleet_model::service::status::{ServiceStatus, State};
use proa_fleet_model::service::unsafe_defaults::UnsafeDefault;
use proa_fleet_model::{service::certificates::ACME_PREFIX, service::records::Waiting};
use proa_image_model::MIN_COPIES;
use proa_machine_api::status::{NEEDS_REBOOT, Report, reachable};
use proa_machine_api::traffic::{Traffic, WINDOW_S};
use proa_machine_api::{age, view::View};

use super::{Findings, Observation, list};

/// The default drain timeout and boot deadline together, and ten minutes for the firmware.
const STUCK_LOCK_S: u64 = 1800;
/// From this part of its quota on, a stack's next write may well be refused.
const FULL_QUOTA_PERCENT: u64 = 95;

/// Fewer failed requests may all be those of one client.
const MIN_ROUTE_ERRORS: u64 = 10;

pub(super) fn check(view: &View, now_unix_s: u64, findings: &mut Findings) {
    workloads(view, findings);
    unsafe_defaults(view, findings);
    store_quotas(view, findings);
    updates(view, now_unix_s, findings);
    for (host, state) in &view.pending_certificates {
        let remedy = format!(
            "point its DNS record at the cluster, open port 80 and run fleetctl retry-certificate {host}, or store \
             your own with fleetctl secret set certificate.NAME FILE"
        );
        findings.about([host], |it| {
            it.warning("missing-certificate", format!("{host} has no valid certificate ({state})"), remedy)
        });
    }
    for (name, (start, end)) in &view.certificates {
        let subject = format!("the HTTPS certificate {name}");
        if !name.starts_with(ACME_PREFIX) {
            let remedy = format!("replace it with fleetctl secret set {name} FILE");
            findings.about([name], |it| it.expiry(&subject, *end, now_unix_s, &remedy));
        } else if end.saturating_sub(now_unix_s) < end.saturating_sub(*start) / 6 {
            // Half of the renewal period has passed.
            findings.about([name], |it| {
                it.expiry(&subject, *end, now_unix_s, "fleetctl list-routes shows why it was not renewed")
            });
        }
    }
}

const PLACEMENT_REMEDY: &str = "add or uncordon a suitable machine, or change the constraints";

fn workloads(view: &View, findings: &mut Findings) {
    for (unit, reason) in &view.unschedulable {
        findings.about([unit], |it| {
            it.error("unschedulable", format!("unit {unit} cannot be scheduled: {reason}"), PLACEMENT_REMEDY)
        });
    }
    for service in view.services.iter().filter(|it| !it.one_off) {
        findings.about([&service.name], |findings| check_service(view, service, findings));
    }
    for unit in view.units.iter().filter(|unit| unit.systemd_active_state == "failed") {
        let service =
            view.services.iter().find(|it| it.replicas.iter().any(|it| it.unit.as_str() == unit.name));
        let cause = format!("unit {} has failed on machine {:.8}", unit.name, unit.machine_id);
        let remedy = format!("read fleetctl journal {0}, then run fleetctl restart {0}", unit.name);
        if service.is_none_or(|it| !it.one_off) {
            findings.about([service.map_or(unit.name.as_str(), |it| it.name.as_str())], |it| {
                it.error("failed-unit", cause, remedy)
            });
        }
    }
}

fn unsafe_defaults(view: &View, findings: &mut Findings) {
    #[rustfmt::skip]
    let rows = [
        (UnsafeDefault::FullAccess,    "reach the store, the cluster's ports and link-local addresses", "add x-proa.access to those that need them"),
        (UnsafeDefault::BypassedRoute, "publish a port that bypasses the access control of a route",    "replace the port with expose"),
        (UnsafeDefault::WritableCopy,  "lose their writes to a mounted file when they stop",            "add :rw to the files that they write"),
    ];
    for (default, cause, remedy) in rows {
        let affected = view.services.iter().filter(|it| !it.one_off && it.unsafe_defaults.contains(&default));
        if let Some(names) = list(affected.map(|it| &it.name)) {
            let remedy = format!("{remedy}, and deploy them again with the current fleetctl up");
            findings.warning("unsafe-default", format!("these services {cause}: {names}"), remedy);
        }
    }
}

fn store_quotas(view: &View, findings: &mut Findings) {
    for (stack, usage) in &view.store_quotas {
        let quota = format!("its quota of {:.1} MiB", usage.quota_bytes as f64 / f64::from(1 << 20));
        let (cause, remedy) = match usage.is_throttled {
            true => (
                format!("writes more than {quota} per hour, and the store is nearly full"),
                "make it write less",
            ),
            false => (format!("uses {}% of {quota} in the store", usage.percent), "delete some of its keys"),
        };
        let cause = format!("the stack {stack} {cause}");
        let remedy = format!("{remedy}, or raise x-proa.store_quota and run fleetctl up");
        match usage.is_throttled || usage.percent >= FULL_QUOTA_PERCENT {
            true => findings.error("store-quota", cause, remedy),
            false => findings.warning("store-quota", cause, remedy),
        }
    }
}

fn check_service(view: &View, service: &ServiceStatus, findings: &mut Findings) {
    let name = &service.name;
    if let Some(Waiting::Placement(reason)) = &service.waiting {
        let mut own =
            view.volumes.iter().filter(|it| !it.per_machine && it.users.contains(&name.to_string()));
        let remedy = match own.any(|volume| view.machines.iter().all(|it| it.id != volume.machine)) {
            true => {
                "start that machine, or restore the data with proactl backup restore --lost MACHINE, or with \
                 proactl volume import --to MACHINE EXPORT"
            }
            false if view.volumes.iter().any(|it| it.users.contains(&name.to_string())) => {
                "see fleetctl list-volumes and proactl volume status"
            }
            false => PLACEMENT_REMEDY,
        };
        findings.error("unschedulable", format!("service {name} cannot be scheduled: {reason}"), remedy);
    }
    if service.state == State::Degraded {
        let cause = format!("service {name} has {} of {} replicas ready", service.ready, service.desired);
        let report = if service.ready == 0 { Findings::error } else { Findings::warning };
        let remedy = match service.awaited_s().map(proa_machine_api::age) {
            Some(delay) => format!(
                "it waits up to {delay} for a machine that is down; fleetctl restart {name} ends that"
            ),
            None => format!("read fleetctl logs {name}"),
        };
        report(findings, "degraded-service", cause, remedy);
    }
    if let Some(failure) = service.failure.as_ref().filter(|_| service.state == State::Failed) {
        let remedy = format!("read fleetctl logs {name}, and deploy a fix with fleetctl up");
        findings.error("failed-deploy", format!("service {name} failed: {}", failure.reason), remedy);
    }
    if let Some(secrets) = list(&service.old_secrets) {
        let cause =
            format!("service {name} has failed with the new value of {secrets}, and still has the old one");
        findings.error("failed-deploy", cause, format!("repair the cause, and run fleetctl restart {name}"));
    }
    if service.stopped {
        let remedy = format!("run fleetctl start {name}, or fleetctl scale {name}=0 if it is to stay down");
        findings.warning("stopped-service", format!("service {name} was stopped"), remedy);
    }
    if service.exited {
        let remedy = format!(
            "run fleetctl start {name}; set restart: always, or restart: \"no\" if it is meant to exit"
        );
        findings.error("stopped-service", format!("service {name} has exited with status 0"), remedy);
    }
    if let Some(runs) = service.runs.as_ref().filter(|it| it.is_active && it.skipped > 0) {
        let remedy = format!(
            "read fleetctl logs {name}; end the run with fleetctl stop {name}, and set x-proa.timeout"
        );
        findings.error(
            "skipped-job",
            format!("the run of {name} has not ended, so {} more were skipped", runs.skipped),
            remedy,
        );
    }
    if let Some(failure) = service.runs.as_ref().and_then(|it| it.failure.as_ref()) {
        let remedy = format!("read fleetctl logs {name}, and run it again with fleetctl start {name}");
        findings.error(
            "failed-job",
            format!("the last run of {name} has failed: {}", failure.reason),
            remedy,
        );
    }
}

/// Reports the services with a route whose responses are mostly server errors.
pub(super) fn routes(view: &View, machines: &[Report], findings: &mut Findings) {
    for (service, route) in view.services.iter().flat_map(|it| it.routes.iter().map(move |route| (it, route)))
    {
        let total: Traffic = reachable(machines).filter_map(|(_, it)| it.routes.get(&route.url)).sum();
        let (all, failed) = (total.requests(), total.errors());
        if failed >= MIN_ROUTE_ERRORS && 2 * failed > all {
            let cause =
                format!("{failed} of {all} requests to {} have failed in {}", route.url, age(WINDOW_S));
            let remedy = format!("read fleetctl logs {}, and proactl logs -u netd-proxy", service.name);
            findings.about([&service.name], |it| it.error("failing-route", cause, remedy));
        }
    }
}

pub(super) fn images(observation: &Observation, findings: &mut Findings) {
    let capable = reachable(&observation.machines).count();
    let exposed =
        observation.images.iter().filter(|it| it.is_needed() && it.copies < MIN_COPIES.min(capable));
    if let Some(names) =
        list(exposed.map(|it| format!("{}:{:.12} ({} left)", it.image.repository, it.id, it.copies)))
    {
        let remedy = "start the machines that are down, free space with proactl disk prune, or deploy again with fleetctl up";
        findings.warning("missing-image-copies", format!("too few machines have the image {names}"), remedy);
    }
}

/// Reports the stateful replicas that keep their peers' machines from rebooting into an update.
pub(super) fn blocked_updates(view: &View, machines: &[Report], findings: &mut Findings) {
    for service in view.services.iter().filter(|it| it.state == State::Degraded) {
        let stateful = service.replicas.iter().filter(|it| it.name.is_some());
        let (up, down): (Vec<_>, Vec<_>) = stateful.partition(|it| it.is_ready());
        // A machine that reboots for the update takes its replica down for a while.
        let is_rebooting = down.iter().any(|it| view.locks.iter().any(|lock| lock.holder == it.machine));
        if is_rebooting || 2 * up.len().saturating_sub(1) > service.desired as usize {
            continue;
        }
        let waiting = reachable(machines).filter(|(machine, status)| {
            status.update.state == NEEDS_REBOOT && up.iter().any(|it| it.machine == machine.id)
        });
        let (waiting, down) =
            (list(waiting.map(|(it, _)| &it.name)), list(down.iter().flat_map(|it| &it.name)));
        if let Some((waiting, down)) = waiting.zip(down) {
            let cause = format!("the OS update of {waiting} waits until {down} is healthy");
            let remedy = "repair that replica, or run fleetctl replace for it";
            findings.about([&service.name], |it| it.error("blocked-update", cause, remedy));
        }
    }
}

fn updates(view: &View, now_unix_s: u64, findings: &mut Findings) {
    for lock in &view.locks {
        let held = match lock.since_unix_s.map(|since| now_unix_s.saturating_sub(since)) {
            None => "with no reboot in progress".to_owned(),
            Some(held_s @ STUCK_LOCK_S..) => format!("for {}", age(held_s)),
            Some(_) => continue,
        };
        let cause = format!("{} holds the reboot lock {held}, which blocks OS updates", lock.holder);
        let remedy = format!(
            "if that is not intended, run locksmithctl --group={} unlock {}",
            lock.group, lock.holder
        );
        findings.warning("stuck-reboot-lock", cause, remedy);
    }
    for rollout in &view.rollouts {
        if let Some(reason) = &rollout.halt {
            let cause = format!("the OS rollout of group {} has halted: {reason}", rollout.group);
            let remedy = format!(
                "wait for the feed's next release, publish a fixed one and run omahactl group clear {}, or run proactl update retry VERSION",
                rollout.group
            );
            findings.warning("halted-rollout", cause, remedy);
        }
    }
    for (version, reason) in &view.blocked_versions {
        findings.warning(
            "halted-rollout",
            format!("no machine boots version {version}: {reason}"),
            format!("publish a fixed release, or run proactl update retry {version}"),
        );
    }
}
