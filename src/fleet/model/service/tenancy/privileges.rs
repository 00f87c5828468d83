//! The settings that stay inside a container. A deployer gets no others, and no grant changes that.
//!
//! Each record is destructured completely, and an unknown option is refused, so a new setting is out of a deployer's
//! reach until it is listed here.

use std::path::Path;

use proa_volume_model::source::{self, STACKS_DIRECTORY};

use super::Refusal;
use crate::service::container::{Confidential, Container, Hook, Mount, MountSource, PullPolicy};
use crate::service::network::Network;
use crate::service::spec::{Spec, Volume, Workload};
use crate::service::{name::Name, sidecars};

/// The options of `podman run` that have no value.
const SWITCHES: &str = "--init --interactive --read-only --tty";
/// Those that are harmless with any value.
const OPTIONS: &str = "--add-host --blkio-weight --cap-drop --cpu-period --cpu-quota --cpu-shares --cpus --cpuset-cpus \
    --device-read-bps --device-read-iops --device-write-bps --device-write-iops --dns --dns-option --dns-search \
    --expose --hostname --memory --memory-reservation --memory-swap --pids-limit --platform --shm-size --stop-signal \
    --tmpfs --user --workdir";
/// The capabilities that every container has unless it drops them. Source: the image's containers.conf.
const CAPABILITIES: &str = "AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD NET_BIND_SERVICE NET_RAW SETFCAP \
    SETGID SETPCAP SETUID SYS_CHROOT";
/// The resource limits that give no priority over other processes.
const ULIMITS: &str = "as core cpu data fsize locks memlock msgqueue nofile nproc rss sigpending stack";
/// The kernel parameters of a container's own network and IPC namespaces.
const SYSCTLS: [&str; 5] = ["net.", "fs.mqueue.", "kernel.msg", "kernel.sem", "kernel.shm"];
const MOUNT_OPTIONS: &str = "bind nocopy private ro rprivate";
const TMPFS_OPTIONS: &str = "gid mode nodev noexec nosuid nr_inodes size uid";
/// The machine's files that a service may read.
const PUBLIC_FILES: [&str; 2] = ["/etc/localtime", "/etc/timezone"];
/// A drain and a reboot wait for a replica to stop.
const MAX_STOP_MS: u64 = 3_600_000;

fn has_word(list: &str, word: &str) -> bool {
    list.split_whitespace().any(|it| it == word)
}

fn refuse(key: &'static str, reason: impl Into<String>) -> Refusal {
    Refusal { key, reason: reason.into(), grant: None }
}

/// The parts of a service that reach beyond its container.
pub(super) fn of(stack: &Name, spec: &Spec) -> Vec<Refusal> {
    let Spec {
        workload,
        volumes,
        network,
        // These concern only its own replicas.
        global: _,
        job: _,
        at_most_once: _,
        failover_delay_ms: _,
        stateful: _,
        placement: _,
        update: _,
        rollback: _,
        shares_volumes: _,
        schedule: _,
        one_off: _,
        // See `resources`.
        depends_on: _,
        secrets: _,
        store_prefixes: _,
    } = spec;
    let Workload::Container(container) = workload else {
        return vec![refuse("unit file", "a unit runs as root on its machine; use a Compose file")];
    };
    let Container {
        options,
        mounts,
        stop_timeout_ms,
        has_privileged_hook,
        // See `check_image`.
        image: _,
        pull: _,
        restart: _,
        time_limit_ms: _,
        has_readiness_check: _,
        has_pre_stop: _,
        requires_port: _,
    } = &**container;
    let mut all = Vec::from_iter(options.iter().filter_map(|it| check_option(it).err()));
    all.extend(mounts.iter().filter_map(|it| check_mount(stack, spec, it).err()));
    // A mount of the same path has been refused already.
    let is_mounted = |path: &str| {
        mounts.iter().any(|it| matches!(&it.source, MountSource::Host { path: own, .. } if own == path))
    };
    let directories = volumes.iter().filter(|it| it.source.starts_with('/') && !is_mounted(&it.source));
    all.extend(directories.filter_map(|it| check_directory(stack, &it.source).err()));
    all.extend(check_network(network, options).err());
    if *has_privileged_hook {
        all.push(refuse("post_start or pre_stop", "a privileged hook has all capabilities"));
    }
    if *stop_timeout_ms > Some(MAX_STOP_MS) {
        all.push(refuse("stop_grace_period", "it would delay reboots; expected at most 1h"));
    }
    all
}

fn check_option(option: &str) -> Result<(), Refusal> {
    let Some((name, value)) = option.split_once('=') else {
        return match option {
            _ if has_word(SWITCHES, option) => Ok(()),
            "--privileged" => Err(refuse("privileged", "it gives root access to the machine")),
            _ => Err(unknown(option)),
        };
    };
    let is_list = value.contains(',');
    let (key, is_allowed, reason) = match name {
        _ if has_word(OPTIONS, name) => return Ok(()),
        "--annotation" => ("annotations", false, "configures the container runtime; use labels"),
        "--cap-add" => {
            let is_default = has_word(CAPABILITIES, value.to_uppercase().trim_start_matches("CAP_"));
            ("cap_add", is_default, "is not among a container's default capabilities")
        }
        "--cgroupns" => ("cgroup", value == "private", "shares a namespace of the machine"),
        "--device" => ("devices", false, "is a device of the machine"),
        "--device-cgroup-rule" => ("device_cgroup_rules", false, "opens devices of the machine"),
        "--group-add" => ("group_add", !value.contains("keep-groups"), "keeps the machine's groups"),
        "--ipc" => ("ipc", has_word("none private shareable", value), "shares a namespace of the machine"),
        "--network" => (
            "network_mode",
            value == "none" || option.starts_with(sidecars::OPTION),
            "shares the machine's network",
        ),
        "--oom-score-adj" => {
            ("oom_score_adj", value.parse::<u16>().is_ok(), "makes other services die first")
        }
        "--pid" => ("pid", value == "private", "shares a namespace of the machine"),
        "--security-opt" => {
            ("security_opt", value == "no-new-privileges", "weakens the container's isolation")
        }
        "--sysctl" => {
            let is_own = !is_list && SYSCTLS.iter().any(|it| value.starts_with(it));
            ("sysctls", is_own, "is not a parameter of the container's own namespaces")
        }
        "--ulimit" => {
            let is_own = !is_list && value.split_once('=').is_some_and(|it| has_word(ULIMITS, it.0));
            ("ulimits", is_own, "gives priority over other services")
        }
        "--userns" => ("userns_mode", value == "host", "is not the default user namespace"),
        "--uts" => ("uts", value == "private", "shares a namespace of the machine"),
        "--volume" => {
            ("volumes", value.starts_with('/') && !value.contains(':'), "is not an anonymous volume")
        }
        _ => return Err(unknown(name)),
    };
    is_allowed.then_some(()).ok_or_else(|| refuse(key, format!("{} {reason}", excerpt(value))))
}

fn unknown(option: &str) -> Refusal {
    refuse("container option", format!("{} is not known to stay inside the container", excerpt(option)))
}

/// A client's text for a message of one line.
pub(super) fn excerpt(text: &str) -> String {
    format!("{text:.100}").escape_debug().to_string()
}

fn is_relative(path: &str) -> bool {
    path.split('/').all(|it| !matches!(it, "" | "." | ".."))
}

fn check_directory(stack: &Name, path: &str) -> Result<(), Refusal> {
    let is_own = source::contains(&format!("{STACKS_DIRECTORY}/{stack}"), path) && is_relative(&path[1..]);
    let reason =
        || format!("{} is a path of the machine; use a relative path or a named volume", excerpt(path));
    is_own.then_some(()).ok_or_else(|| refuse("volumes", reason()))
}

fn check_mount(stack: &Name, spec: &Spec, Mount { source, target, options }: &Mount) -> Result<(), Refusal> {
    let invalid = |reason: String| Err(refuse("volumes", format!("{}: {reason}", excerpt(target))));
    let is_allowed = |option: &&String| match option.strip_prefix("subpath=") {
        Some(path) => source::stays_inside(Path::new(path.trim_start_matches("./"))),
        None => has_word(MOUNT_OPTIONS, option),
    };
    if let Some(option) = options.iter().find(|it| !is_allowed(it)) {
        return invalid(format!("the mount option {} reaches beyond the mount", excerpt(option)));
    }
    if !target.starts_with('/') {
        return invalid("expected an absolute target".to_owned());
    }
    let is_read_only = options.iter().any(|it| it == "ro");
    match source {
        MountSource::Shipped(_) => Ok(()),
        MountSource::Secret(name, _) if spec.secrets.contains(name) => Ok(()),
        MountSource::Secret(name, _) => invalid(format!("the service does not list the secret {name}")),
        MountSource::Host { path, seed: None, .. } if PUBLIC_FILES.contains(&path.as_str()) => {
            if is_read_only { Ok(()) } else { invalid(format!("{path} is a file of the machine; add :ro")) }
        }
        MountSource::Host { path, seed, .. } => {
            check_directory(stack, path)?;
            // The rules for nested directories rely on this list.
            let is_listed = |it: &Volume| it.source == *path && (is_read_only || !it.read_only);
            match spec.volumes.iter().any(is_listed) || (is_read_only && seed.is_none()) {
                true => Ok(()),
                false => invalid("a writable directory must be one of the service's volumes".to_owned()),
            }
        }
        MountSource::Volume { name, create } => {
            if source::check(&name.replace(crate::service::stateful::SLOT, "1")).is_err()
                || name.starts_with('/')
            {
                return invalid(format!("{} is not the name of a volume", excerpt(name)));
            }
            check_driver(create.as_deref().unwrap_or_default())
        }
    }
}

/// Checks the options of `podman volume create`.
pub(super) fn check_driver(options: &[String]) -> Result<(), Refusal> {
    let is_tmpfs = options.iter().any(|it| it == "--opt=type=tmpfs");
    let is_allowed = |option: &String| match option.strip_prefix("--opt=").and_then(|it| it.split_once('=')) {
        Some(("type" | "device", value)) => is_tmpfs && value == "tmpfs",
        Some(("o", list)) => {
            is_tmpfs
                && list.split(',').all(|it| has_word(TMPFS_OPTIONS, it.split('=').next().unwrap_or_default()))
        }
        Some(_) | None => option.starts_with("--label="),
    };
    let reason = "they mount a directory, device or server as the machine; expected a local or tmpfs volume";
    options.iter().all(is_allowed).then_some(()).ok_or_else(|| refuse("driver_opts", reason))
}

fn check_network(network: &Network, options: &[String]) -> Result<(), Refusal> {
    // For the first three, see `resources`.
    let Network { networks, ports, routes, access, store_quota_bytes, dns: _, replica_names: _ } = network;
    let modes = options.iter().filter(|it| it.starts_with("--network=")).count();
    let is_published = !(ports.is_empty() && routes.is_empty());
    if options.iter().any(|it| it == "--network=host") {
        // Its option has been refused.
        Ok(())
    } else if modes != usize::from(networks.is_empty()) || (networks.is_empty() && is_published) {
        Err(refuse(
            "network_mode",
            "expected either networks, or none or service:NAME without ports and routes",
        ))
    } else if access.is_none() && !networks.is_empty() {
        Err(refuse(
            "x-proa.access",
            "without this list, as from Proa 0.2, it reaches the store and cloud metadata",
        ))
    } else if store_quota_bytes.is_some() {
        Err(refuse("x-proa.store_quota", "it takes space from the whole cluster"))
    } else if routes.iter().any(|it| it.credentials.is_some()) {
        Err(refuse("x-proa.routes", "only the cluster chooses the record with a route's credentials"))
    } else {
        Ok(())
    }
}

/// Checks that a reference is plain, and is not one of a machine's own images.
pub(super) fn check_image(Container { image, pull, .. }: &Container) -> Result<(), Refusal> {
    let is_plain = image.starts_with(|it: char| it.is_ascii_alphanumeric() || it == '[')
        && image.chars().all(|it| it.is_ascii_alphanumeric() || "-_./:@[]".contains(it));
    if !is_plain {
        Err(refuse("image", format!("{} is not an image reference", excerpt(image))))
    } else if *pull == PullPolicy::Never && crate::images::id_of(image).is_none() {
        Err(refuse("pull_policy", "never would run a machine's copy, which another project may have pulled"))
    } else {
        Ok(())
    }
}

/// Checks the encrypted part of a submitted service.
pub(super) fn check_confidential(confidential: &Confidential) -> Result<(), Refusal> {
    let Confidential {
        files,
        // See `has_privileged_hook`.
        post_start: _,
        pre_stop: _,
        // These are used only inside the container, or reach the proxy encoded.
        environment: _,
        labels: _,
        entrypoint: _,
        command: _,
        health_check: _,
        readiness: _,
        dump_command: _,
        verify_command: _,
        routes: _,
    } = confidential;
    match files.keys().find(|it| !is_relative(it)) {
        Some(path) => Err(refuse("volumes", format!("{} is not the relative path of a file", excerpt(path)))),
        None => Ok(()),
    }
}

/// The value of [`Container::has_privileged_hook`].
pub fn has_privileged_hook(confidential: &Confidential) -> bool {
    let is_privileged =
        |Hook { privileged, command: _, user: _, working_dir: _, environment: _ }: &Hook| *privileged;
    confidential.post_start.iter().chain(&confidential.pre_stop).any(is_privileged)
}
