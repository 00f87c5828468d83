//! Changes to a container's OCI runtime spec at each start, for settings that podman lacks.
//!
//! The settings are stored as annotations.

use crate::{link::Link, response::PODMAN_NETWORK};
use serde_json::Value;

/// Annotation: `--domainname`.
pub const DOMAIN_NAME: &str = "proa.domainname";
/// Annotation: `--log-opt max-file`.
pub const LOG_FILES: &str = "proa.log-files";
/// Annotation: space-separated links of an API client. Compose creates all containers before it starts
/// one, so the addresses are not known until the start.
pub const LINKS: &str = "proa.links";
/// Annotation: the space-separated networks of a container with links.
pub const LINK_NETWORKS: &str = "proa.link-networks";
/// Annotation: the space-separated `ExtraHosts` of a container with links.
pub const EXTRA_HOSTS: &str = "proa.extra-hosts";

/// The machine's address on the default network.
const HOST_ADDRESS: &str = "172.17.42.1";

/// An annotation; empty if it is missing.
pub fn annotation<'a>(spec: &'a Value, name: &str) -> &'a str {
    spec["annotations"][name].as_str().unwrap_or_default()
}

/// Applies the domain name, and moves the container below `owner`. Returns its parent cgroup.
pub fn adjust(spec: &mut Value, owner: Option<&str>) -> String {
    if !annotation(spec, DOMAIN_NAME).is_empty() {
        spec["domainname"] = annotation(spec, DOMAIN_NAME).into();
    }
    let path = spec["linux"]["cgroupsPath"].as_str().unwrap_or_default().to_owned();
    let Some((parent, leaf)) = path.rsplit_once('/') else { return String::new() };
    let parent = owner.unwrap_or(parent);
    spec["linux"]["cgroupsPath"] = format!("{parent}/{leaf}").into();
    parent.to_owned()
}

/// Adds a link to the container `name`. `other` is the linked container. Returns lines for `/etc/hosts`.
///
/// On a user-defined network a link is only an alias, and needs no entry if DNS has that name.
///
/// # Errors
/// When a linked container on the default network is not running.
pub fn link(spec: &mut Value, name: &str, link: &Link, other: &Value) -> Result<String, String> {
    let networks = annotation(spec, LINK_NETWORKS).to_owned();
    let shared = networks.split(' ').find_map(|network| {
        let endpoint = &other["NetworkSettings"]["Networks"][network];
        Some((network, endpoint, endpoint["IPAddress"].as_str().filter(|address| !address.is_empty())?))
    });
    match shared {
        Some((PODMAN_NETWORK, _, address)) => {
            if let Some(environment) = spec["process"]["env"].as_array_mut() {
                for variable in link.variables(other, name, address) {
                    let prefix = variable.split_inclusive('=').next().unwrap_or_default();
                    if !environment.iter().filter_map(Value::as_str).any(|own| own.starts_with(prefix)) {
                        environment.push(variable.into());
                    }
                }
            }
            Ok(format!("{address}\t{}\n", link.names(other).join(" ")))
        }
        Some((_, endpoint, address)) => {
            let mut names = endpoint["Aliases"].as_array().into_iter().flatten().chain([&other["Name"]]);
            let is_in_dns = names.any(|name| *name == link.alias);
            Ok(if is_in_dns { String::new() } else { format!("{address}\t{}\n", link.alias) })
        }
        None if networks == PODMAN_NETWORK => {
            Err(format!("cannot link to {}: it is not running on the default network", link.container))
        }
        None => Ok(String::new()),
    }
}

/// The entries of `/etc/hosts` other than links. `addresses` is the output of `ip -o addr` in the container.
pub fn hosts(spec: &Value, addresses: &str) -> String {
    let mut text = "127.0.0.1\tlocalhost\n::1\tlocalhost\n".to_owned();
    for (name, address) in annotation(spec, EXTRA_HOSTS).split(' ').filter_map(|host| host.split_once(':')) {
        text += &format!("{}\t{name}\n", address.replace("host-gateway", HOST_ADDRESS));
    }
    text += &format!("{HOST_ADDRESS}\thost.containers.internal host.docker.internal\n");
    let global = addresses.lines().filter(|line| line.contains("scope global"));
    for (address, _) in global.filter_map(|line| line.split_whitespace().nth(3)?.split_once('/')) {
        text += &format!("{address}\t{}\n", spec["hostname"].as_str().unwrap_or_default());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_link_depends_on_the_shared_network() {
        let other = json!({ "Name": "db-1", "NetworkSettings": { "Networks": {
            "podman": { "IPAddress": "172.17.0.2" },
            "mine": { "IPAddress": "10.89.0.2", "Aliases": ["db"] },
        } } });
        #[rustfmt::skip]
        let cases = [
            ("podman", "db-1:sql", "172.17.0.2\tsql db-1\n", json!(["SQL_NAME=/web/sql"])),
            ("mine",   "db-1:sql", "10.89.0.2\tsql\n",       json!([])),
            ("mine",   "db-1:db",  "",                       json!([])),
        ];
        for (network, text, hosts, environment) in cases {
            let mut spec = json!({ "annotations": { LINK_NETWORKS: network }, "process": { "env": [] } });
            assert_eq!(link(&mut spec, "web", &Link::read(text), &other).as_deref(), Ok(hosts));
            assert_eq!(spec["process"]["env"], environment);
            assert_eq!(link(&mut spec, "web", &Link::read(text), &Value::Null).is_err(), network == "podman");
        }
    }
}
