//! Completes the merged model: profiles, env files, defaults and implied dependencies.

use std::collections::BTreeSet;

use crate::canonical::{Scope, children};
use crate::diagnostic::Result;
use crate::files::{Reader, clean};
use crate::interpolate::Environment;
use crate::node::{Map, Node, Value};
use crate::{dotenv, schema};

/// The key that marks a dependency which the file does not state. It is not printed.
pub const IMPLIED: &str = "x-implied";

/// Removes and returns the services that `profiles` do not enable.
pub fn take_inactive(root: &mut Node, profiles: &[String]) -> Map {
    let is_selected =
        |profile: &Node| profiles.iter().any(|it| it == "*" || Some(it.as_str()) == profile.as_text());
    let services = root.or_insert("services", Value::Null);
    let all = services.as_map_mut().map(std::mem::take).unwrap_or_default();
    let (active, inactive) = all.into_iter().partition(|(_, service)| {
        !service.is_set("profiles") || service.list("profiles").iter().any(is_selected)
    });
    services.value = Value::Map(active);
    inactive
}

pub fn project(root: &mut Node, scope: Scope, reader: &mut Reader) -> Result<()> {
    for service in children(root, "services") {
        read_variables(service, "env_file", "environment", scope.environment, reader)?;
        read_variables(service, "label_file", "labels", &Environment::new(), reader)?;
        service.remove("env_file");
        build_context(service, scope.directory);
        defaults(service);
        normalize(service);
        dependencies(service);
    }
    root.or_insert("networks", Value::Null).or_insert("default", Value::Null);
    for section in schema::RESOURCES {
        resources(root, section);
    }
    Ok(())
}

/// The names in a top-level section that a service uses, each with the node that names it.
pub fn references<'a>(service: &'a Node, section: &str) -> Vec<(&'a str, &'a Node)> {
    let build = if section == "secrets" { service.list("build.secrets") } else { &[] };
    let items = service.list(section).iter().chain(build);
    let named = items.filter(|it| section != "volumes" || it.text("type") == "volume" && it.is_set("source"));
    named.map(|item| (item.text("source"), item)).chain(service.map(section)).collect()
}

/// Drops a section's unused resources, and names the others.
fn resources(root: &mut Node, section: &str) {
    let project = root.text("name").to_owned();
    let used = root.map("services").flat_map(|(_, service)| references(service, section));
    let used: BTreeSet<_> = used.map(|(name, _)| name.to_owned()).collect();
    let Some(resources) = root.get_mut(section).and_then(Node::as_map_mut) else { return };
    resources.retain(|key, _| used.contains(key));
    for (key, resource) in resources {
        let name = if resource.is_set("external") { key.clone() } else { format!("{project}_{key}") };
        resource.or_insert("name", Value::Text(name));
        if section == "networks" {
            resource.or_insert("ipam", Value::Map(Map::new()));
        }
    }
}

/// Adds the variables in the files at `files_key` to the mapping at `key`, whose own entries win.
fn read_variables(
    service: &mut Node,
    files_key: &str,
    key: &str,
    environment: &Environment,
    reader: &mut Reader,
) -> Result<()> {
    let Some(files) = service.get(files_key).cloned() else { return Ok(()) };
    let own = service.map(key).filter(|(_, value)| !value.is_null());
    let own: Environment = own.map(|(name, value)| (name.to_owned(), value.string())).collect();
    let mut variables = Environment::new();
    for file in files.items() {
        let path = file.as_text().unwrap_or(file.text("path"));
        if file.get("required").is_some_and(Node::is_zero) && reader.kind(path).is_none() {
            continue;
        }
        let source = reader.read(files_key, path, &file.at)?;
        match file.text("format") {
            "raw" => dotenv::parse_raw(&source, environment, &mut variables),
            _ => dotenv::parse(&source, &[environment, &own], &mut variables, &mut reader.report)?,
        }
    }
    for (name, value) in variables {
        reader.report.charge(&files.at, value.len())?;
        service.or_insert(key, Value::Null).or_insert(&name, Value::Text(value));
    }
    Ok(())
}

pub fn build_context(service: &mut Node, directory: &str) {
    if let Some(build) = service.get_mut("build").filter(|it| !it.is_null() && !it.is_set("context")) {
        build.insert("context", build.derive(directory));
    }
}

fn defaults(service: &mut Node) {
    service.or_insert("command", Value::Null);
    service.or_insert("entrypoint", Value::Null);
    if !service.is_set("networks") && service.get("network_mode").or(service.get("provider")).is_none() {
        service.or_insert("networks", Value::Null).or_insert("default", Value::Null);
    }
    if let Some(build) = service.get_mut("build").filter(|build| !build.is_set("dockerfile_inline")) {
        build.or_insert("dockerfile", "Dockerfile");
    }
    let scale = service.int("scale");
    if let Some(deploy) = service.get_mut("deploy").filter(|deploy| !deploy.is_null()) {
        deploy.or_insert("resources", Value::Map(Map::new()));
        deploy.or_insert("placement", Value::Map(Map::new()));
        if let Some(scale) = scale {
            deploy.or_insert("replicas", Value::Int(scale));
        }
    }
    for secret in children(service, "secrets") {
        secret.or_insert("target", Value::Text(format!("/run/secrets/{}", secret.text("source"))));
    }
    for trigger in children(service, "develop.watch") {
        trigger.or_insert("exec", Value::Null).or_insert("command", Value::Null);
    }
    let image = service.text("image").to_owned();
    for hook in children(service, "pre_start") {
        hook.or_insert("image", image.as_str());
        hook.or_insert("command", Value::Null);
    }
}

fn normalize(service: &mut Node) {
    if let Some(arguments) = service.get_mut("build.args").and_then(Node::as_map_mut) {
        arguments.retain(|_, value| !value.is_null());
    }
    if let Some(policy) = service.get_mut("pull_policy").filter(|it| it.as_text() == Some("if_not_present")) {
        policy.value = "missing".into();
    }
    if let Some(Node { value: Value::List(servers), .. }) = service.get_mut("dns") {
        servers.retain(|server| !server.is_zero());
    }
    for path in ["extra_hosts", "build.extra_hosts"] {
        if let Some(Node { value: Value::List(hosts), .. }) = service.get_mut(path) {
            hosts.sort_by_cached_key(Node::string);
        }
    }
    for mount in children(service, "volumes") {
        mount.insert("target", mount.derive(Value::Text(clean(mount.text("target")))));
        if let Some(bind) = mount.get_mut("bind").filter(|bind| bind.is_set("create_host_path")) {
            bind.remove("create_host_path");
        }
    }
}

/// Adds the dependencies that links, shared namespaces and `volumes_from` imply.
fn dependencies(service: &mut Node) {
    let mut implied = Vec::new();
    let mut imply = |node: &Node, reference: &str, restart| {
        let dependency = node.mapping([
            ("condition", "service_started".into()),
            ("restart", Value::Bool(restart)),
            (IMPLIED, Value::Bool(true)),
        ]);
        implied.push((reference.split(':').next().unwrap_or_default().to_owned(), node.derive(dependency)));
    };
    for link in service.list("links") {
        imply(link, &link.string(), true);
    }
    for namespace in ["network_mode", "ipc", "pid", "uts"].iter().filter_map(|key| service.get(key)) {
        if let Some(name) = namespace.string().strip_prefix("service:") {
            imply(namespace, name, true);
        }
    }
    for source in service.list("volumes_from").iter().filter(|it| !it.string().starts_with("container:")) {
        imply(source, &source.string(), false);
    }
    for (name, dependency) in implied {
        if service.entry("depends_on", &name).is_none() {
            service.or_insert("depends_on", Value::Null).insert(&name, dependency);
        }
    }
    for dependency in children(service, "depends_on") {
        dependency.or_insert("required", Value::Bool(true));
    }
}
