//! The consistency rules of the Compose specification.

use std::collections::{BTreeMap, BTreeSet};

use crate::diagnostic::Result;
use crate::node::{Map, Node};
use crate::{resolve, schema};

/// Also bounds the recursion through `depends_on`.
const MAX_SERVICES: usize = 500;

/// Service keys and their equivalents in `deploy`.
pub const EQUIVALENTS: [(&str, &str); 4] = [
    ("cpus", "deploy.resources.limits.cpus"),
    ("mem_limit", "deploy.resources.limits.memory"),
    ("pids_limit", "deploy.resources.limits.pids"),
    ("mem_reservation", "deploy.resources.reservations.memory"),
];

pub fn is_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

/// Checks the top-level sections, including entries that are not used.
pub fn declarations(root: &Node) -> Result<()> {
    if let Some((_, excess)) = root.map("services").nth(MAX_SERVICES) {
        return Err(excess.diagnostic(format!("the project has more than {MAX_SERVICES} services")));
    }
    for section in ["services", "volumes", "secrets", "configs"] {
        for (name, node) in root.map(section) {
            let count = |keys: [&str; 3]| keys.iter().filter(|key| node.get(key).is_some()).count();
            let is_provided = node.is_set("external") || node.is_set("driver");
            let problem = match (section, count(["file", "environment", "content"]), is_provided) {
                _ if !is_name(name) => "invalid name; expected letters, digits, '.', '_' or '-'",
                ("volumes", ..)
                    if node.is_set("external") && count(["driver", "driver_opts", "labels"]) > 0 =>
                {
                    "an external volume cannot have driver, driver_opts or labels"
                }
                ("secrets", 0, false) | ("secrets", 2.., _) => {
                    "expected exactly one of file, environment and external"
                }
                ("configs", 0, false) | ("configs", 2.., _) => {
                    "expected exactly one of file, environment, content and external"
                }
                _ => continue,
            };
            return Err(node.diagnostic(format!("{section}.{name}: {problem}")));
        }
    }
    Ok(())
}

/// Checks the active services of a resolved project.
pub fn services(root: &Node, inactive: &Map) -> Result<()> {
    let mut container_names = BTreeMap::new();
    let mut acyclic = BTreeSet::new();
    for (name, service) in root.map("services") {
        attributes(name, service)?;
        mounts(name, service)?;
        references(name, service, root, inactive)?;
        if let Some(node) = service.get("container_name")
            && let Some(other) = container_names.insert(node.string(), name)
        {
            return Err(
                node.diagnostic(format!("services.{name}.container_name: already used by service {other}"))
            );
        }
        check_cycles(root, name, &mut Vec::new(), &mut acyclic)?;
    }
    Ok(())
}

fn attributes(name: &str, service: &Node) -> Result<()> {
    let fail = |key: &str, problem: &str| {
        Err(service.get(key).unwrap_or(service).diagnostic(format!("services.{name}.{key}: {problem}")))
    };
    if !["image", "build", "provider"].iter().any(|key| service.is_set(key)) {
        return fail("image", "the service has neither an image nor a build section");
    }
    for (key, other) in [("network_mode", "networks"), ("build.dockerfile", "build.dockerfile_inline")] {
        if service.is_set(key) && service.is_set(other) {
            return fail(key, &format!("cannot be combined with {other}"));
        }
    }
    for (key, other) in EQUIVALENTS.into_iter().chain([("scale", "deploy.replicas")]) {
        if service.nonzero(key).zip(service.get(other)).is_some_and(|(a, b)| a.string() != b.string()) {
            return fail(key, &format!("differs from {other}; remove one of them"));
        }
    }
    if service.get("container_name").is_some_and(Node::is_zero) {
        return fail("container_name", "expected a name");
    }
    if service.is_set("container_name") && service.int("scale").or(service.int("deploy.replicas")) > Some(1) {
        return fail("container_name", "cannot be combined with more than one replica");
    }
    let test = service.list("healthcheck.test").first().and_then(Node::as_text);
    if !matches!(test, None | Some("CMD" | "CMD-SHELL" | "NONE")) {
        return fail("healthcheck.test", "expected CMD, CMD-SHELL or NONE as the first item");
    }
    match service.text("pull_policy") {
        "" | "always" | "never" | "build" | "missing" | "refresh" | "daily" | "weekly" => Ok(()),
        policy if policy.strip_prefix("every_").and_then(crate::quantity::parse_duration).is_some() => Ok(()),
        _ => fail("pull_policy", "expected always, never, missing, build, daily, weekly or every_DURATION"),
    }
}

fn mounts(name: &str, service: &Node) -> Result<()> {
    let mut targets = BTreeSet::new();
    for mount in service.list("tmpfs").iter().chain(service.list("volumes")) {
        let target =
            mount.as_text().and_then(|tmpfs| tmpfs.split(':').next()).unwrap_or(mount.text("target"));
        if !targets.insert(target) {
            return Err(mount.diagnostic(format!("services.{name}: {target} is mounted twice")));
        }
        if mount.text("type") == "bind" && !mount.is_set("source") {
            return Err(mount.diagnostic(format!("services.{name}.volumes: a bind mount requires a source")));
        }
    }
    Ok(())
}

fn references(name: &str, service: &Node, root: &Node, inactive: &Map) -> Result<()> {
    for section in schema::RESOURCES.into_iter().chain(["models"]) {
        for (key, node) in resolve::references(service, section) {
            if root.entry(section, key).is_none() {
                let hint = if key.contains('/') { "; start a relative path with ./" } else { "" };
                return Err(node.diagnostic(format!("services.{name}.{section}: {key:?} is not defined in the top-level {section} section{hint}")));
            }
        }
    }
    for (other, node) in
        service.map("depends_on").filter(|(other, _)| root.entry("services", other).is_none())
    {
        let problem = match inactive.contains_key(other) {
            true if !node.is_set("required") => continue,
            true => format!("service {other}, whose profile is not active; specify --profile"),
            false => format!("undefined service {other}"),
        };
        return Err(node.diagnostic(format!("services.{name}: depends on {problem}")));
    }
    Ok(())
}

fn check_cycles<'a>(
    root: &'a Node,
    name: &'a str,
    chain: &mut Vec<&'a str>,
    acyclic: &mut BTreeSet<&'a str>,
) -> Result<()> {
    let Some(service) = root.entry("services", name).filter(|_| !acyclic.contains(name)) else {
        return Ok(());
    };
    chain.push(name);
    for (other, node) in service.map("depends_on") {
        if let Some(start) = chain.iter().position(|it| *it == other) {
            return Err(
                node.diagnostic(format!("dependency cycle: {} -> {other}", chain[start..].join(" -> ")))
            );
        }
        check_cycles(root, other, chain, acyclic)?;
    }
    chain.pop();
    acyclic.insert(name);
    Ok(())
}
