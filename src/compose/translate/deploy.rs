//! A service's mode, dependencies, restart policy, placement and update policy.

use proa_fleet_model::service::container::{HealthCheck, Restart, RestartCondition};
use proa_fleet_model::service::spec::{
    Attribute, Condition, Constraint, FailureAction, Resources, UpdatePolicy,
};

use super::container::{effective, is_native};
use super::{Service, count, milliseconds, schedules, service_name};
use crate::node::{Node, Value};

/// Docker's default for both the interval and the timeout of a health check.
const DEFAULT_CHECK_MS: u64 = 30_000;
const DEFAULT_RETRIES: u32 = 3;
const DEFAULT_START_INTERVAL_MS: u64 = 5_000;

pub const SCHEDULE: &str = "x-proa.schedule";

pub fn translate(service: &mut Service) {
    mode(service);
    dependencies(service);
    restart(service);
    placement(service);
    service.spec.at_most_once = service.node.is_set("x-proa.at_most_once");
    service.spec.failover_delay_ms = milliseconds(service.node, "x-proa.failover_delay").unwrap_or(0);
    service.spec.update = update_policy(service, "deploy.update_config");
    if service.node.is_set("deploy.rollback_config") {
        service.spec.rollback = Some(update_policy(service, "deploy.rollback_config"));
    }
}

fn mode(service: &mut Service) {
    let mode = service.node.text("deploy.mode");
    if !matches!(mode, "replicated" | "global" | "replicated-job" | "global-job") {
        service.refuse("deploy.mode", "expected replicated, global, replicated-job or global-job");
    }
    service.spec.schedule = schedules::read(service, SCHEDULE);
    service.spec.job = mode.ends_with("-job")
        || service.spec.schedule.is_some()
        || is_awaited(service, "service_completed_successfully");
    schedules::time_limit(service);
    service.spec.global = mode.starts_with("global");
    if service.spec.global {
        service.ignore("deploy.replicas", "a global service has one replica on each machine");
    } else {
        service.replicas = count(service.node, "deploy.replicas").or(count(service.node, "scale"));
    }
}

/// Whether another service depends on this condition. Inactive services count too, so that activating a profile
/// does not redeploy this one.
pub(super) fn is_awaited(service: &Service, condition: &str) -> bool {
    let all = service.project.root.map("services").map(|(_, it)| it).chain(service.project.inactive.values());
    all.filter_map(|other| other.entry("depends_on", service.name))
        .any(|it| it.text("condition") == condition)
}

fn dependencies(service: &mut Service) {
    let (project, node) = (service.project, service.node);
    for (other, dependency) in
        node.map("depends_on").filter(|(it, _)| project.root.entry("services", it).is_some())
    {
        let is_start = dependency.text("condition") == "service_started";
        let condition = if is_start { Condition::Started } else { Condition::Ready };
        service.spec.depends_on.extend(service_name(project, other).map(|name| (name, condition)));
        let path = service.path(&format!("depends_on.{other}"));
        if !dependency.is_set(crate::resolve::IMPLIED) {
            service.findings.ignore(
                dependency,
                &path,
                "restart",
                "updating a service does not restart its dependents",
            );
        }
        if let Some(required) = dependency.get("required").filter(|it| it.is_zero()) {
            service.warn_at(
                required,
                "depends_on",
                format!("required: false has no effect while {other} is active: the deployment waits for it"),
            );
        }
    }
}

fn restart(service: &mut Service) {
    let policy = service.node.nonzero("deploy.restart_policy");
    let key = if policy.is_some() { "deploy.restart_policy.condition" } else { "restart" };
    let text = service.node.text(key);
    let attempts = text.strip_prefix("on-failure:").and_then(|count| count.parse().ok());
    // Swarm's default is `any`, but a Compose file relies on a finished container staying down.
    let is_swarm =
        !service.spec.job && (service.spec.global || service.spec.stateful || service.replicas > Some(1));
    let condition = match text {
        "" if policy.is_none() && service.spec.schedule.is_some() => RestartCondition::Never,
        "" if policy.is_none() && !is_swarm => RestartCondition::OnFailure,
        "" | "any" | "always" | "unless-stopped" => RestartCondition::Always,
        "no" | "none" => RestartCondition::Never,
        _ if text == "on-failure" || attempts.is_some() => RestartCondition::OnFailure,
        _ if policy.is_some() => return service.refuse(key, "expected none, on-failure or any"),
        _ => return service.refuse(key, "expected no, always, on-failure[:COUNT] or unless-stopped"),
    };
    if policy.is_some() {
        service.ignore("restart", "deploy.restart_policy takes precedence");
    }
    service.container.restart = Restart {
        condition,
        delay_ms: policy.and_then(|it| milliseconds(it, "delay")),
        // Zero means unlimited in both.
        max_attempts: policy.and_then(|it| count(it, "max_attempts")).or(attempts).filter(|it| *it > 0),
        window_ms: policy.and_then(|it| milliseconds(it, "window")).filter(|ms| *ms > 0),
    };
}

fn placement(service: &mut Service) {
    let node = service.node;
    node.list("deploy.placement.constraints").iter().for_each(|item| constraint(service, item));
    for preference in node.list("deploy.placement.preferences") {
        match attribute(preference.text("spread")) {
            Some(Attribute::Metadata(key)) => service.spec.placement.spread.push(key),
            // Replicas are always spread over machines.
            Some(_) => {}
            None => service.warn_at(
                preference,
                "deploy.placement.preferences",
                "spread has no effect: expected node.labels.KEY",
            ),
        }
    }
    service.spec.placement.max_per_machine =
        count(node, "deploy.placement.max_replicas_per_node").filter(|it| *it > 0);
    service.spec.placement.reserve = Resources {
        cpu_millis: match node.get("deploy.resources.reservations.cpus") {
            Some(Node { value: Value::Float(cpus), .. }) => (cpus * 1000.0).round() as u64,
            _ => 0,
        },
        memory_bytes: effective(node, "mem_reservation")
            .and_then(|it| it.as_int()?.try_into().ok())
            .unwrap_or(0),
    };
}

fn attribute(name: &str) -> Option<Attribute> {
    match name.to_ascii_lowercase().splitn(3, '.').collect::<Vec<_>>()[..] {
        ["node", "id"] => Some(Attribute::Id),
        ["node", "hostname"] => Some(Attribute::Hostname),
        ["node" | "engine", "labels", key] => {
            Some(Attribute::Metadata(name[name.len() - key.len()..].to_owned()))
        }
        _ => None,
    }
}

fn constraint(service: &mut Service, item: &Node) {
    const KEY: &str = "deploy.placement.constraints";
    let text = item.string();
    let sides =
        text.split_once("==").or(text.split_once("!=")).map(|(name, value)| (name.trim(), value.trim()));
    let Some((name, value)) = sides.filter(|(_, value)| !value.is_empty()) else {
        return service.refuse_at(item, KEY, "expected ATTRIBUTE == VALUE or ATTRIBUTE != VALUE");
    };
    let negated = !text.contains("==");
    match (attribute(name), name.to_ascii_lowercase().as_str()) {
        (Some(attribute), _) => service.spec.placement.constraints.push(Constraint {
            attribute,
            values: vec![value.to_owned()],
            negated,
        }),
        (None, "node.role") => service.warn_at(
            item,
            KEY,
            "node.role has no effect: every machine is both a manager and a worker",
        ),
        (None, "node.platform.os" | "node.platform.arch") if is_native(value) != negated => {}
        (None, "node.platform.os" | "node.platform.arch") => {
            service.refuse_at(item, KEY, "no machine can match: all run linux on x86_64")
        }
        (None, _) => service.refuse_at(
            item,
            KEY,
            "expected node.id, node.hostname, node.labels.KEY, node.role or node.platform.os",
        ),
    }
}

fn update_policy(service: &mut Service, key: &str) -> UpdatePolicy {
    let mut policy = UpdatePolicy::default();
    policy.timeout_ms = policy.timeout_ms.max(time_to_unhealthy_ms(&service.confidential.health_check));
    if is_awaited(service, "service_healthy") {
        // An early probe can pass on the temporary server with which a database initializes itself.
        policy.monitor_ms = policy.monitor_ms.max(first_probe_ms(&service.confidential.health_check));
    }
    let Some(config) = service.node.get(key) else { return policy };
    policy.parallelism = count(config, "parallelism").unwrap_or(policy.parallelism);
    if service.spec.stateful && std::mem::replace(&mut policy.parallelism, 1) != 1 {
        let item = config.get("parallelism").unwrap_or(config);
        service.warn_at(item, key, "parallelism has no effect: stateful replicas are replaced one at a time");
    }
    policy.delay_ms = milliseconds(config, "delay").unwrap_or(policy.delay_ms);
    policy.monitor_ms = milliseconds(config, "monitor").unwrap_or(policy.monitor_ms);
    policy.stop_first = config.text("order") == "stop-first";
    let action = format!("{key}.failure_action");
    match config.text("failure_action") {
        "" | "rollback" => {}
        "pause" => policy.on_failure = FailureAction::Pause,
        "continue" => service.ignore(&action, "a failed version never replaces a second replica"),
        _ => service.refuse(&action, "expected rollback, pause or continue"),
    }
    policy
}

/// The time after which Docker runs a health check for the first time.
fn first_probe_ms(check: &HealthCheck) -> u64 {
    match check.start_period_ms {
        Some(1..) => check.start_interval_ms.unwrap_or(DEFAULT_START_INTERVAL_MS),
        Some(0) | None => check.interval_ms.filter(|ms| *ms > 0).unwrap_or(DEFAULT_CHECK_MS),
    }
}

/// The longest time that a health check needs for its verdict, plus one check as a margin.
fn time_to_unhealthy_ms(check: &HealthCheck) -> u64 {
    let check_ms =
        check.interval_ms.unwrap_or(DEFAULT_CHECK_MS) + check.timeout_ms.unwrap_or(DEFAULT_CHECK_MS);
    let checks = u64::from(check.retries.unwrap_or(DEFAULT_RETRIES)) + 1;
    check_ms.saturating_mul(checks).saturating_add(check.start_period_ms.unwrap_or(0))
}
