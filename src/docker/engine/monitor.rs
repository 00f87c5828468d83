//! The step between podman and conmon. Every start of a container passes here, whether it comes from a
//! command, the API or a restart policy. podman holds the container's lock meanwhile.
//!
//! The hook applies ownership, links, log rotation and the restart backoff. Its state is in annotations, and in
//! `proa-*` files in the container's directory.
//!
//! A container runs in its unit's cgroup, and its monitor runs outside. SIGKILL to the unit kills the container,
//! and the monitor survives to clean up.

use std::{convert::Infallible, fs, os::unix::process::CommandExt, path::Path, process::Command};

use proa_docker_model::{conmon::Arguments, link::Link, log, owner, spec};
use proa_podman_executor::{Error, podman};
use serde_json::Value;

use crate::{hook, log_rotation, network, restart, unit};

const CONMON: &str = "/usr/bin/conmon";

/// Prepares the container, and becomes conmon.
pub fn start(words: &[String]) -> Result<Infallible, Error> {
    let arguments = Arguments(words);
    let id = arguments.value("-c").unwrap_or_default();
    // podman may have been run with a different storage.
    let is_ours = arguments.value("-b").is_some_and(|bundle| Path::new(bundle) == podman::directory(id));
    let words = if is_ours && !arguments.is_exec() { prepare(id, &arguments)? } else { words.to_vec() };
    Err(Error::Start { program: CONMON, source: Command::new(CONMON).args(words).exec() })
}

/// Returns conmon's arguments.
fn prepare(id: &str, arguments: &Arguments) -> Result<Vec<String>, Error> {
    let file = podman::directory(id).join("config.json");
    let original = fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice::<Value>(&bytes)?));
    let original = original.map_err(Error::file("read", &file))?;
    let mut spec = original.clone();
    let owner = spec::adjust(&mut spec, unit::recorded_owner(id).as_deref());
    add_links(&mut spec, id, arguments.value("-n").unwrap_or_default())?;
    if spec != original {
        fs::write(&file, spec.to_string()).map_err(Error::file("write", &file))?;
    }
    network::allow_store_access();
    if let Some(path) = arguments.limited_log() {
        let files = log::max_files(spec::annotation(&spec, spec::LOG_FILES)).unwrap_or(log::DEFAULT_FILES);
        if let Err(error) = log_rotation::start(id, Path::new(path), files) {
            eprintln!("docker: {path} will be truncated instead of rotated: {error}");
        }
    }
    if arguments.removes() {
        return Ok(arguments.0.to_vec());
    }
    restart::mark_wanted(id);
    let invocation = owner::unit_name(&owner).map(unit::invocation).unwrap_or_default();
    Ok(arguments.wrap_exit_command(&[hook::DOCKERD, "hook", "exit", id, &owner, &invocation]))
}

/// Resolves the links of a container that was created through the API.
fn add_links(spec: &mut Value, id: &str, name: &str) -> Result<(), Error> {
    let links: Vec<Link> = spec::annotation(spec, spec::LINKS).split_whitespace().map(Link::read).collect();
    let mut entries = String::new();
    // Inspecting the container itself would wait for its lock.
    for link in links.iter().filter(|link| link.container != name) {
        let other = if podman::has_other_container(&link.container, id) {
            podman::inspect(&link.container)?
        } else {
            Value::Null
        };
        entries += &spec::link(spec, name, link, &other).map_err(Error::Invalid)?;
    }
    if entries.is_empty() {
        return Ok(());
    }
    // podman overwrites its hosts file after this step, so the container gets a different one.
    let mut namespaces = spec["linux"]["namespaces"].as_array().into_iter().flatten();
    let namespace = namespaces.find(|one| one["type"] == "network").and_then(|one| one["path"].as_str());
    let list =
        |path| Command::new("nsenter").args([&format!("-n{path}"), "--", "ip", "-o", "addr"]).output().ok();
    let addresses = namespace.and_then(list).map(|output| output.stdout).unwrap_or_default();
    let hosts = spec::hosts(spec, &String::from_utf8_lossy(&addresses)) + &entries;
    let file = podman::directory(id).join("proa-hosts");
    fs::write(&file, hosts).map_err(Error::file("write", &file))?;
    for mount in spec["mounts"].as_array_mut().into_iter().flatten() {
        if mount["source"].as_str().is_some_and(|source| source.ends_with("/userdata/hosts")) {
            mount["source"] = file.to_string_lossy().into();
        }
    }
    Ok(())
}
