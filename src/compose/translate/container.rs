//! A service's image, process, health check and `podman run` options.

use std::collections::BTreeMap;

use proa_fleet_model::service::container::{HealthCheck, PullPolicy};

use super::{Service, count, milliseconds};
use crate::node::{Node, Value};
use crate::validate::{EQUIVALENTS, is_name};

/// Keys that are options of `podman run`. A list or mapping repeats its option.
const OPTIONS: &[(&str, &str)] = &[
    ("annotations", "annotation"),
    ("blkio_config.weight", "blkio-weight"),
    ("cap_add", "cap-add"),
    ("cap_drop", "cap-drop"),
    ("cgroup", "cgroupns"),
    ("cpu_period", "cpu-period"),
    ("cpu_quota", "cpu-quota"),
    ("cpu_shares", "cpu-shares"),
    ("cpus", "cpus"),
    ("cpuset", "cpuset-cpus"),
    ("device_cgroup_rules", "device-cgroup-rule"),
    ("group_add", "group-add"),
    ("hostname", "hostname"),
    ("init", "init"),
    ("ipc", "ipc"),
    ("mem_limit", "memory"),
    ("mem_reservation", "memory-reservation"),
    ("memswap_limit", "memory-swap"),
    ("oom_score_adj", "oom-score-adj"),
    ("pid", "pid"),
    ("pids_limit", "pids-limit"),
    ("platform", "platform"),
    ("privileged", "privileged"),
    ("read_only", "read-only"),
    ("shm_size", "shm-size"),
    ("stdin_open", "interactive"),
    ("stop_signal", "stop-signal"),
    ("sysctls", "sysctl"),
    ("tmpfs", "tmpfs"),
    ("tty", "tty"),
    ("user", "user"),
    ("userns_mode", "userns"),
    ("uts", "uts"),
    ("working_dir", "workdir"),
];

pub fn translate(service: &mut Service) {
    image(service);
    process(service);
    labels(service);
    options(service);
    devices_and_limits(service);
    security_options(service);
    let node = service.node;
    for key in ["ipc", "pid", "uts"] {
        if node.text(key).starts_with("service:") || node.text(key).starts_with("container:") {
            service.refuse(key, "sharing another container's namespace is not supported, because services are placed and replaced independently; only network_mode can name a service");
        }
    }
    if !matches!(node.text("runtime"), "runc" | "crun" | "io.containerd.runc.v2") {
        service.refuse("runtime", "only the default OCI runtime is available");
    }
    if node.text("logging.driver") != "journald" || node.is_set("logging.options") {
        service.ignore("logging", "logs always go to the journal");
    }
    service.container.stop_timeout_ms = milliseconds(node, "stop_grace_period");
    service.confidential.health_check = node.get("healthcheck").map(health_check).unwrap_or_default();
}

fn image(service: &mut Service) {
    let image = service.node.text("image");
    let is_part = |part: &str| !part.starts_with(['-', '.']) && is_name(part);
    let after_ipv6_host = image.strip_prefix('[').and_then(|rest| Some(rest.split_once('/')?.1));
    if !after_ipv6_host.unwrap_or(image).split(['/', ':', '@']).all(is_part) {
        service.refuse("image", "invalid image reference; expected [REGISTRY/]NAME[:TAG][@DIGEST]");
    }
    if !is_native(service.node.text("platform")) {
        service.refuse("platform", "machines run only linux/amd64 and linux/386 images");
    }
    service.container.image = image.to_owned();
    service.container.pull = match service.node.text("pull_policy") {
        "" | "missing" | "build" => PullPolicy::Missing,
        "always" => PullPolicy::Always,
        "never" => PullPolicy::Never,
        _ => {
            let node = service.node.get("pull_policy").unwrap_or(service.node);
            service.warn_at(
                node,
                "pull_policy",
                "the interval has no effect: every deployment resolves the tag",
            );
            PullPolicy::Always
        }
    };
}

/// Whether a platform, or its operating system or architecture, is one that the machines execute.
pub fn is_native(platform: &str) -> bool {
    platform.to_lowercase().split('/').take(2).all(|part| ["linux", "amd64", "x86_64", "386"].contains(&part))
}

pub fn arguments(node: &Node, key: &str) -> Option<Vec<String>> {
    node.get(key).filter(|list| !list.is_null()).map(|list| list.items().iter().map(Node::string).collect())
}

fn process(service: &mut Service) {
    let node = service.node;
    service.confidential.entrypoint = arguments(node, "entrypoint");
    service.confidential.command = arguments(node, "command");
    service.confidential.environment = environment(service, node, "environment");
    for key in ["environment", "labels", "deploy.labels", "entrypoint", "command"] {
        if let Some(value) = node.get(key)
            && let Err(message) = super::shipping::reserve(service, value.size_bytes())
        {
            return service.refuse_at(value, key, message);
        }
    }
}

/// The variables of `node`, which is the service or a hook. `key` is their path in the service.
pub fn environment(service: &mut Service, node: &Node, key: &str) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    for (name, value) in node.map("environment") {
        if name.is_empty() || name.contains(['=', '\0']) || value.string().contains('\0') {
            service.refuse_at(value, key, "expected a non-empty name without '=', and no NUL characters");
        } else if value.is_null() {
            // A mistyped `- NAME:VALUE` is a name without a value.
            let name = name.split([':', ' ']).next().unwrap_or(name);
            let name = if value.is_interpolated { "an item without '='" } else { name };
            service.warn_at(
                value,
                key,
                format!("{name} has no effect: it has no value here or in the client's environment"),
            );
        } else {
            variables.insert(name.to_owned(), value.string());
        }
    }
    variables
}

fn labels(service: &mut Service) {
    for key in ["deploy.labels", "labels"] {
        let Some(labels) = service.node.get(key) else { continue };
        service
            .confidential
            .labels
            .extend(labels.entries().map(|(name, value)| (name.to_owned(), value.string())));
    }
}

pub fn health_check(node: &Node) -> HealthCheck {
    // As in Docker, zero selects the default.
    let duration = |key| milliseconds(node, key).filter(|ms| *ms > 0);
    HealthCheck {
        test: match node.is_set("disable") {
            true => Some(vec!["NONE".to_owned()]),
            false => arguments(node, "test").filter(|test| !test.is_empty()),
        },
        interval_ms: duration("interval"),
        timeout_ms: duration("timeout"),
        start_period_ms: duration("start_period"),
        start_interval_ms: duration("start_interval"),
        retries: count(node, "retries").filter(|retries| *retries > 0),
    }
}

/// The value of a key, or of its equivalent in `deploy`.
pub fn effective<'a>(service: &'a Node, key: &str) -> Option<&'a Node> {
    service.nonzero(key).or_else(|| service.nonzero(EQUIVALENTS.iter().find(|(it, _)| *it == key)?.1))
}

fn options(service: &mut Service) {
    for (key, option) in OPTIONS {
        let Some(node) = effective(service.node, key) else { continue };
        match &node.value {
            // Docker accepts this combination, but podman does not.
            _ if *key == "shm_size" && service.node.text("ipc") == "host" => {
                service.ignore(key, "with ipc: host, the container uses the machine's /dev/shm");
            }
            Value::Bool(_) => service.container.options.push(format!("--{option}")),
            Value::List(items) => items.iter().for_each(|item| service.option(option, item.string())),
            Value::Map(map) => map
                .iter()
                .for_each(|(name, value)| service.option(option, format!("{name}={}", value.string()))),
            _ => service.option(option, node.string()),
        }
    }
}

fn devices_and_limits(service: &mut Service) {
    let node = service.node;
    for device in node.list("devices") {
        let source = device.text("source");
        if !source.starts_with('/') {
            service.refuse_at(device, "devices", "expected an absolute path; CDI devices are not supported");
        }
        let or = |key, default| if device.is_set(key) { device.text(key) } else { default };
        service.option(
            "device",
            match or("target", source) {
                target if target.starts_with('/') => {
                    format!("{source}:{target}:{}", or("permissions", "rwm"))
                }
                permissions => format!("{source}:{source}:{permissions}"),
            },
        );
    }
    for (name, limit) in node.map("ulimits") {
        let [soft, hard] = ["soft", "hard"].map(|key| limit.int(key).unwrap_or_default());
        service.option("ulimit", format!("{name}={soft}:{hard}"));
    }
    for (key, limits) in node.map("blkio_config").filter(|(key, _)| key.starts_with("device_")) {
        for limit in limits.items() {
            service.option(
                &key.replace('_', "-"),
                format!("{}:{}", limit.text("path"), limit.int("rate").unwrap_or_default()),
            );
        }
    }
}

fn security_options(service: &mut Service) {
    const KEY: &str = "security_opt";
    for item in service.node.list(KEY) {
        let text = item.string();
        match text.split_once(['=', ':']).unwrap_or((&text, "true")) {
            // The kernel has neither security module, so these are already true.
            ("apparmor", "unconfined") | ("label", "disable") | ("no-new-privileges", "false") => {}
            ("apparmor" | "label", _) => service.warn_at(
                item,
                KEY,
                "AppArmor and SELinux options have no effect: the kernel has neither",
            ),
            ("no-new-privileges", "true") => service.option("security-opt", "no-new-privileges"),
            ("systempaths", "unconfined") => service.option("security-opt", "unmask=ALL"),
            ("seccomp", profile) if profile != "unconfined" && !profile.starts_with('/') => {
                service.refuse_at(
                    item,
                    KEY,
                    "expected unconfined, or the absolute path of a seccomp profile on the machines",
                );
            }
            (name @ ("seccomp" | "mask" | "unmask"), value) => {
                service.option("security-opt", format!("{name}={value}"))
            }
            _ => service.refuse_at(
                item,
                KEY,
                "expected no-new-privileges, seccomp, systempaths, mask, unmask, apparmor or label",
            ),
        }
    }
}
