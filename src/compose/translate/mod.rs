//! Translation of a resolved project to a stack. Each key is honoured, reported as having no effect, or refused.

mod backup;
pub mod build;
mod colocation;
mod container;
mod deploy;
mod lifecycle;
mod mounts;
mod network;
mod routes;
mod schedules;
mod shipping;
mod sidecars;
mod stateful;
mod traefik;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use proa_fleet_model::service::container::{Confidential, Container, MAX_CONFIDENTIAL_BYTES};
use proa_fleet_model::service::name::Name;
use proa_fleet_model::service::spec::{Definition, Spec, Stack, Workload};

use crate::diagnostic::Diagnostic;
use crate::files::Files;
use crate::loader::Project;
use crate::node::Node;

/// The limit for the environment and files of all services: four services of the maximum size.
const MAX_STACK_BYTES: usize = 4 * MAX_CONFIDENTIAL_BYTES;

/// Space-separated service keys that have no effect, and the reason.
#[rustfmt::skip]
const IGNORED: &[(&str, &str)] = &[
    ("attach develop", "it applies only to Docker Compose's own commands"),
    ("cgroup_parent", "a container runs in the cgroup of its unit"),
    ("cpu_count cpu_percent credential_spec isolation", "it applies only to Windows containers"),
    ("cpu_rt_period cpu_rt_runtime mem_swappiness oom_kill_disable", "cgroup v2 does not support it"),
    ("blkio_config.weight_device", "per-device weights need the BFQ scheduler"),
    ("storage_opt", "container storage has no quotas"),
    ("domainname", "podman does not set a NIS domain name"),
    ("mac_address", "the cluster assigns addresses"),
    ("external_links", "services on a shared network resolve each other by name; set aliases on the target"),
    ("pull_refresh_after", "use x-proa.auto_update to deploy a tag's new image"),
    ("deploy.update_config.max_failure_ratio deploy.rollback_config.max_failure_ratio", "one failed replica fails the deployment"),
];

/// Space-separated service keys that are refused, and the reason.
#[rustfmt::skip]
const REFUSED: &[(&str, &str)] = &[
    ("gpus deploy.resources.reservations.devices", "device requests are not supported: Proa has no GPU drivers; pass other devices with devices"),
    ("deploy.resources.reservations.generic_resources", "generic resources are not supported; use a placement constraint"),
    ("pre_start", "this hook is not supported; run the command in the entrypoint, or in a job that this service depends on"),
    ("provider models", "Docker Compose plugins are not supported; run the provider as a service with an image"),
    ("use_api_socket", "the client's credentials are not forwarded; mount /var/run/docker.sock instead"),
];

/// A project as Proa's services.
#[derive(Debug)]
pub struct Translation {
    /// The active services.
    pub stack: Stack,
    /// The cluster-wide names of the services whose profiles are not active.
    pub inactive: Vec<Name>,
    /// The `build` sections of the active services.
    pub builds: BTreeMap<Name, build::Build>,
}

/// Translates a project, reading the files that it ships. Keys without effect are added to `warnings`.
///
/// # Errors
/// Every key that is refused, in source order.
pub fn translate(
    project: &Project,
    files: &dyn Files,
    warnings: &mut Vec<Diagnostic>,
) -> Result<Translation, Vec<Diagnostic>> {
    let mut findings = Findings::default();
    let written = mounts::written_paths(project, files);
    let (routers, mut services) = (traefik::Routers::of(&project.root), BTreeMap::new());
    for (name, node) in project.root.map("services") {
        let service = Service {
            project,
            files,
            written: &written,
            routers: &routers,
            name,
            node,
            findings: &mut findings,
            replicas: None,
            spec: Spec::default(),
            container: Container::default(),
            confidential: Confidential::default(),
            confidential_bytes: 0,
        };
        match service_name(project, name) {
            Some(name) => drop(services.insert(name, service.translate())),
            None => service
                .findings
                .errors
                .extend([node.diagnostic(format!("services.{name}: the name is too long"))]),
        }
        if findings.stack_bytes > MAX_STACK_BYTES {
            findings.errors.insert(
                node.diagnostic(format!(
                    "the project ships more than {} MiB of files",
                    MAX_STACK_BYTES >> 20
                )),
            );
            break;
        }
    }
    if project.root.map("services").next().is_none() {
        let hint =
            if project.inactive.is_empty() { "" } else { " whose profile is active; specify --profile" };
        findings.errors.insert(project.root.diagnostic(format!("the project has no services{hint}")));
    }
    if let Some(node) = project.root.get("x-proa") {
        findings.errors.insert(node.diagnostic("x-proa: expected in a service, not at the top level"));
    }
    let pairs = sidecars::apply(project, &mut services, &mut findings);
    colocation::apply(&mut services, &pairs);
    routes::check_published_ports(project, &services, &mut findings);
    warnings.extend(findings.warnings);
    if !findings.errors.is_empty() {
        return Err(findings.errors.into_iter().collect());
    }
    let inactive = project.inactive.keys().filter_map(|name| service_name(project, name)).collect();
    Ok(Translation {
        stack: Stack { name: project.name.clone(), services },
        inactive,
        builds: findings.builds,
    })
}

fn service_name(project: &Project, service: &str) -> Option<Name> {
    format!("{}-{service}", project.name).parse().ok()
}

#[derive(Default)]
struct Findings {
    warnings: BTreeSet<Diagnostic>,
    errors: BTreeSet<Diagnostic>,
    stack_bytes: usize,
    builds: BTreeMap<Name, build::Build>,
}

impl Findings {
    /// Reports each of the space-separated `keys` that is set in `node`, whose own key path is `path`.
    fn ignore(&mut self, node: &Node, path: &str, keys: &str, reason: &str) {
        let warning =
            |key| Some(node.nonzero(key)?.diagnostic(format!("{path}.{key} has no effect: {reason}")));
        self.warnings.extend(keys.split(' ').filter_map(warning));
    }

    /// Like [`Self::ignore`], with errors.
    fn refuse(&mut self, node: &Node, path: &str, keys: &str, reason: &str) {
        let error = |key| Some(node.nonzero(key)?.diagnostic(format!("{path}.{key}: {reason}")));
        self.errors.extend(keys.split(' ').filter_map(error));
    }
}

/// The translation of one service, in progress.
struct Service<'a> {
    project: &'a Project,
    files: &'a dyn Files,
    /// The paths on the machine to which any service of the project writes.
    written: &'a BTreeSet<String>,
    routers: &'a traefik::Routers<'a>,
    name: &'a str,
    node: &'a Node,
    findings: &'a mut Findings,
    replicas: Option<u32>,
    spec: Spec,
    container: Container,
    confidential: Confidential,
    confidential_bytes: usize,
}

impl Service<'_> {
    fn translate(mut self) -> Definition {
        IGNORED.iter().for_each(|(keys, reason)| self.ignore(keys, reason));
        REFUSED.iter().for_each(|(keys, reason)| self.refuse(keys, reason));
        stateful::translate(&mut self);
        container::translate(&mut self);
        build::translate(&mut self);
        deploy::translate(&mut self);
        network::translate(&mut self);
        network::store_prefixes(&mut self);
        network::access(&mut self);
        network::store_quota(&mut self);
        routes::translate(&mut self);
        network::require_port(&mut self);
        mounts::translate(&mut self);
        shipping::secrets_and_configs(&mut self);
        lifecycle::translate(&mut self);
        let (backup, auto_update) = (backup::translate(&mut self), schedules::auto_update(&mut self));
        self.findings.stack_bytes += self.confidential_bytes;
        let spec = Spec { workload: Workload::Container(Box::new(self.container)), ..self.spec };
        Definition { replicas: self.replicas, spec, confidential: self.confidential, backup, auto_update }
    }

    fn path(&self, key: &str) -> String {
        format!("services.{}.{key}", self.name)
    }

    fn ignore(&mut self, keys: &str, reason: &str) {
        self.findings.ignore(self.node, &format!("services.{}", self.name), keys, reason);
    }

    fn refuse(&mut self, keys: &str, reason: &str) {
        self.findings.refuse(self.node, &format!("services.{}", self.name), keys, reason);
    }

    /// Adds a warning about `item`, which is below the service's `key`.
    fn warn_at(&mut self, item: &Node, key: &str, message: impl Display) {
        self.findings.warnings.insert(item.diagnostic(format!("{}: {message}", self.path(key))));
    }

    fn refuse_at(&mut self, item: &Node, key: &str, message: impl Display) {
        self.findings.errors.insert(item.diagnostic(format!("{}: {message}", self.path(key))));
    }

    /// Adds an option of `podman run`.
    fn option(&mut self, name: &str, value: impl Display) {
        self.container.options.push(format!("--{name}={value}"));
    }
}

fn count(node: &Node, path: &str) -> Option<u32> {
    node.int(path)?.try_into().ok()
}

fn milliseconds(node: &Node, path: &str) -> Option<u64> {
    Some(node.int(path)?.unsigned_abs().div_ceil(1_000_000))
}
