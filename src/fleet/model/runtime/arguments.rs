//! The arguments of `podman run`.

use std::net::Ipv4Addr;

use serde_json::Value;

use crate::service::container::{Confidential, Instance, Mount, MountSource};
use crate::service::container_unit::DEFAULT_STOP_TIMEOUT_MS;
use crate::service::sidecars;
use crate::unit_name::UnitName;

use super::variables::Placeholders;

/// The file of environment variables in a replica's runtime directory.
pub const ENVIRONMENT_FILE: &str = "environment";
/// The file of labels.
pub const LABEL_FILE: &str = "labels";
/// The file to which podman writes the container's ID.
pub const ID_FILE: &str = "id";
/// The file to which podman writes the PID of the container's first process.
pub const PID_FILE: &str = "pid";
/// The file to which podman writes conmon's PID.
pub const MONITOR_PID_FILE: &str = "conmon.pid";
/// The length of a DNS label.
const MAX_HOSTNAME_BYTES: usize = 63;

/// The name of a unit's container: `shop-web.7` for `shop-web@7.service`.
pub fn container_name(unit: &UnitName) -> String {
    unit.stem().replace(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c), ".")
}

/// The option that gives a container a terminal of its own, which job control and `/dev/tty` need. podman then relays
/// it until the container exits.
pub const FOREGROUND: &str = "--detach=false";

/// Whether the container has a boolean option, such as `--tty`.
pub fn has_switch(instance: &Instance, switch: &str) -> bool {
    instance.container.options.iter().any(|option| matches!(option.strip_prefix(switch), Some("" | "=true")))
}

/// The value of the container's last option that starts with `prefix`.
fn option_value<'a>(instance: &'a Instance, prefix: &str) -> Option<&'a str> {
    instance.container.options.iter().rev().find_map(|option| option.strip_prefix(prefix))
}

/// The host name of a container in the service network, unless it has the machine's.
pub fn hostname(unit: &UnitName, instance: &Instance, placeholders: &Placeholders) -> Option<String> {
    if instance.network.networks.is_empty() || option_value(instance, "--uts=").is_some() {
        return None;
    }
    if let Some(template) = option_value(instance, "--hostname=") {
        return Some(placeholders.expand(template));
    }
    let Instance { service, slot, stateful, .. } = instance;
    let name = if *stateful { format!("{service}-{slot}") } else { container_name(unit) };
    let name = name.replace(['.', '_'], "-");
    Some(name[name.len().saturating_sub(MAX_HOSTNAME_BYTES)..].trim_matches('-').to_owned())
}

/// The service whose network namespace the container joins.
pub fn network_owner(instance: &Instance) -> Option<&str> {
    option_value(instance, sidecars::OPTION)
}

/// The newest of a service's units.
pub fn newest<'a>(units: &'a [UnitName], service: &str) -> Option<&'a UnitName> {
    let replicas = units.iter().filter(|unit| unit.prefix() == service);
    replicas.max_by_key(|unit| unit.instance().and_then(|n| n.parse::<u64>().ok()))
}

/// Options that join the network `namespace` of a container with the OCI configuration `owner`. As in Docker, both
/// share the host name and the resolver's files, which a VPN client rewrites.
///
/// With podman's own `--network=container:`, removing the owner would kill this container without a graceful stop.
pub fn shared_network_options(instance: &Instance, namespace: &str, owner: &Value) -> Vec<String> {
    let mut options = vec![format!("--network=ns:{namespace}")];
    let hostname = owner["hostname"].as_str().filter(|_| option_value(instance, "--uts=").is_none());
    options.extend(hostname.map(|name| format!("--hostname={name}")));
    for target in ["/etc/hosts", "/etc/resolv.conf"] {
        let is_mounted = instance.container.mounts.iter().any(|mount| mount.target == target);
        let shared = owner["mounts"].as_array().into_iter().flatten().find(|it| it["destination"] == target);
        if let Some(mount) = shared.filter(|_| !is_mounted)
            && let Some(source) = mount["source"].as_str()
        {
            let is_read_only = mount["options"].as_array().is_some_and(|it| it.contains(&"ro".into()));
            let mount = Mount {
                source: MountSource::Host { path: source.to_owned(), create: false, seed: None },
                target: target.to_owned(),
                options: is_read_only.then(|| "ro".to_owned()).into_iter().collect(),
            };
            options.push(mount_option(source, &mount));
        }
    }
    options
}

/// Everything that determines a container.
pub struct Launch<'a> {
    /// The replica's unit.
    pub unit: &'a UnitName,
    /// The public configuration.
    pub instance: &'a Instance,
    /// The confidential configuration. Only its entrypoint and command become arguments.
    pub confidential: &'a Confidential,
    /// The values for the host name's template.
    pub placeholders: &'a Placeholders,
    /// The address in the service network.
    pub address: Option<Ipv4Addr>,
    /// The ID of the local image.
    pub image_id: &'a str,
    /// The unit's cgroup.
    pub cgroup: &'a str,
    /// The replica's runtime directory.
    pub directory: &'a str,
    /// The units of the replicas that run on this machine.
    pub neighbors: &'a [UnitName],
    /// Options for the network, mounts and inherited variables.
    pub extra_options: &'a [String],
}

/// A container shares a namespace or the volumes of a service that is absent.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} requires a running replica of that service on this machine")]
pub struct MissingNeighbor(String);

impl Launch<'_> {
    /// podman's arguments. podman exits once the container runs, which then inherits its standard streams.
    ///
    /// # Errors
    /// [`MissingNeighbor`].
    pub fn arguments(&self) -> Result<Vec<String>, MissingNeighbor> {
        let Self { directory, instance, .. } = self;
        let stop_ms = instance.container.stop_timeout_ms.unwrap_or(DEFAULT_STOP_TIMEOUT_MS);
        // Docker neither forwards proxy variables nor treats an init system specially.
        let mut arguments = ["run", "--http-proxy=false", "--systemd=false"].map(str::to_owned).to_vec();
        for option in &instance.container.options {
            arguments.extend(self.translate(option)?);
        }
        arguments.extend(self.name_options());
        arguments.extend_from_slice(self.extra_options);
        let fixed = "--detach --rm --replace --pull=never --no-healthcheck --sdnotify=ignore";
        arguments.extend(fixed.split(' ').map(str::to_owned));
        arguments.extend([
            format!("--log-driver=passthrough{}", if has_switch(instance, "--tty") { "-tty" } else { "" }),
            format!("--name={}", container_name(self.unit)),
            format!("--cgroup-parent={}", self.cgroup),
            format!("--stop-timeout={}", stop_ms.div_ceil(1000)),
            format!("--env-file={directory}/{ENVIRONMENT_FILE}"),
            format!("--label-file={directory}/{LABEL_FILE}"),
            format!("--cidfile={directory}/{ID_FILE}"),
            format!("--pidfile={directory}/{PID_FILE}"),
            format!("--conmon-pidfile={directory}/{MONITOR_PID_FILE}"),
        ]);
        if instance.container.options.iter().any(|it| it == FOREGROUND) {
            arguments.extend([FOREGROUND, "-ti", "--log-driver=none", "--detach-keys="].map(str::to_owned));
        }
        let entrypoint = self.confidential.entrypoint.as_deref();
        arguments.extend(entrypoint.map(|words| format!("--entrypoint={}", serde_json::json!(words))));
        arguments.extend(["--".to_owned(), self.image_id.to_owned()]);
        arguments.extend(self.confidential.command.iter().flatten().cloned());
        Ok(arguments)
    }

    /// Options for name resolution in the service network.
    fn name_options(&self) -> Vec<String> {
        let Some(address) = self.address else { return Vec::new() };
        // podman lets a container resolve its own name only in its own networks.
        let own = hostname(self.unit, self.instance, self.placeholders).into_iter();
        let own = own.flat_map(|name| [format!("--hostname={name}"), format!("--add-host={name}:{address}")]);
        // By default, service names take precedence over the search domains.
        let ndots = option_value(self.instance, "--dns-option=ndots:").is_none();
        own.chain(ndots.then(|| "--dns-option=ndots:0".to_owned())).collect()
    }

    fn translate(&self, option: &str) -> Result<Option<String>, MissingNeighbor> {
        let (name, value) = option.split_once('=').unwrap_or((option, ""));
        let neighbor = |service: &str| {
            newest(self.neighbors, service)
                .map(container_name)
                .ok_or_else(|| MissingNeighbor(option.to_owned()))
        };
        Ok(Some(match (name, value.strip_prefix("service:")) {
            // The caller provides the standard streams and a shared network, and has selected the image.
            ("--tty" | "--interactive" | "--platform", _) | ("--network", Some(_)) => return Ok(None),
            ("--hostname", _) => format!("{name}={}", self.placeholders.expand(value)),
            ("--pid" | "--ipc" | "--uts", Some(service)) => {
                format!("{name}=container:{}", neighbor(service)?)
            }
            ("--volumes-from", Some(source)) => {
                let (service, mode) = source.split_at(source.find(':').unwrap_or(source.len()));
                format!("{name}={}{mode}", neighbor(service)?)
            }
            _ => option.to_owned(),
        }))
    }
}

/// The option for a mount whose source is the volume name or absolute path `source`.
pub fn mount_option(source: &str, mount: &Mount) -> String {
    let Mount { target, options, .. } = mount;
    let has_subpath = options.iter().any(|option| option.starts_with("subpath="));
    if !has_subpath && !source.contains(':') && !target.contains(':') {
        let separator = if options.is_empty() { "" } else { ":" };
        return format!("--volume={source}:{target}{separator}{}", options.join(","));
    }
    // `--mount` lacks `nocopy`, but accepts any path, as a CSV field.
    let kind = if source.starts_with('/') { "bind" } else { "volume" };
    let fields = [format!("type={kind}"), format!("source={source}"), format!("target={target}")];
    let options = options
        .iter()
        .filter(|option| *option != "nocopy")
        .map(|option| if option == "bind" { "bind-nonrecursive" } else { option });
    let quoted = fields
        .iter()
        .map(String::as_str)
        .chain(options)
        .map(|field| format!("\"{}\"", field.replace('"', "\"\"")));
    format!("--mount={}", quoted.collect::<Vec<_>>().join(","))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    fn line(option: &str) -> Result<String, MissingNeighbor> {
        let unit = &"shop-web@7.service".parse().unwrap();
        let instance = json!({"stack": "shop", "service": "shop-web", "slot": 2, "options": [option], "network": {"networks": {"a": {}}}});
        let instance = &from_value(instance).unwrap();
        let confidential =
            json!({"environment": {"A": "hidden"}, "labels": {"b": "hidden"}, "command": ["--rm"]});
        let launch = Launch {
            unit,
            instance,
            confidential: &from_value(confidential).unwrap(),
            placeholders: &Placeholders::new(unit, instance, "id", "node"),
            address: Some([10, 0, 0, 2].into()),
            image_id: "abc",
            cgroup: "/unit",
            directory: "/run/x",
            neighbors: &["vpn@10.service", "vpn@9.service"].map(|name| name.parse().unwrap()),
            extra_options: &[],
        };
        launch.arguments().map(|arguments| arguments.join(" "))
    }

    #[test]
    fn options_are_resolved_and_values_stay_out_of_the_arguments() {
        for (option, want) in [
            (
                "--hostname={{.Node.Hostname}}-{{.Task.Slot}}",
                " --hostname=node-2 --add-host=node-2:10.0.0.2 ",
            ),
            ("--init", " --init --hostname=shop-web-7 --add-host=shop-web-7:10.0.0.2 "),
            ("--pid=service:vpn", " --pid=container:vpn.10 "),
            ("--init", ":10.0.0.2 --dns-option=ndots:0 --detach "),
            ("--dns-option=ndots:2", ":10.0.0.2 --detach "),
            ("--volumes-from=service:vpn:ro", " --volumes-from=vpn.10:ro "),
            ("--user=service:vpn", " --user=service:vpn "),
            ("--tty", " --log-driver=passthrough-tty --name=shop-web.7 "),
        ] {
            let line = line(option).unwrap();
            assert!(
                line.contains(want) && line.ends_with(" -- abc --rm") && !line.contains("hidden"),
                "{line}"
            );
        }
        assert_eq!(line("--pid=service:db"), Err(MissingNeighbor("--pid=service:db".into())));
    }

    #[test]
    fn a_sidecar_gets_the_owners_name_and_resolver_files_unless_it_has_its_own() {
        let hosts = json!({"source": {"shipped": "hosts"}, "target": "/etc/hosts"});
        let instance =
            from_value(json!({"stack": "a", "service": "a-b", "slot": 1, "mounts": [hosts]})).unwrap();
        let owner = json!({"hostname": "vpn", "mounts": [
            {"destination": "/etc/hosts", "source": "/run/hosts"},
            {"destination": "/etc/resolv.conf", "source": "/run/resolv", "options": ["bind", "ro"]},
        ]});
        assert_eq!(
            shared_network_options(&instance, "/ns", &owner),
            ["--network=ns:/ns", "--hostname=vpn", "--volume=/run/resolv:/etc/resolv.conf:ro"]
        );
    }

    #[test]
    fn a_path_cannot_add_mount_options() {
        let mount = Mount {
            source: MountSource::Shipped(String::new()),
            target: "/t".into(),
            options: vec!["ro".into()],
        };
        assert_eq!(mount_option("data", &mount), "--volume=data:/t:ro");
        assert_eq!(
            mount_option("/a:\",rw", &mount),
            r#"--mount="type=bind","source=/a:"",rw","target=/t","ro""#
        );
    }
}
