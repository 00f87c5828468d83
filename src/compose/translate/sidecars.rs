//! `network_mode: service:`: a sidecar runs in the network namespace of another service, its owner.

use std::collections::BTreeMap;

use proa_fleet_model::service::name::Name;
use proa_fleet_model::service::spec::{Condition, Definition};

use super::{Findings, Service, colocation, network, service_name};
use crate::loader::Project;
use crate::node::Node;

/// Whether a service asks for another container's network.
pub fn is_sidecar(node: &Node) -> bool {
    ["service:", "container:"].iter().any(|kind| node.text("network_mode").starts_with(kind))
}

/// The active service that a sidecar names.
fn target<'a>(project: &'a Project, node: &Node) -> Option<(&'a str, &'a Node)> {
    let (kind, wanted) = node.text("network_mode").split_once(':').filter(|(_, it)| !it.is_empty())?;
    project.root.map("services").find(|(name, other)| match kind {
        "service" => *name == wanted,
        _ => kind == "container" && other.text("container_name") == wanted,
    })
}

/// The first service in a chain of sidecars that has a network of its own.
fn owner<'a>(project: &'a Project, node: &Node) -> Option<(&'a str, &'a Node)> {
    let chain = std::iter::successors(target(project, node), |(_, node)| target(project, node));
    // The limit ends a cycle.
    chain.take(project.root.map("services").count()).find(|(_, node)| !is_sidecar(node))
}

/// Whether a service has sidecars. Inactive ones count too, so that activating a profile does not redeploy it.
pub fn is_owner(service: &Service) -> bool {
    let project = service.project;
    let mut all = project.root.map("services").map(|(_, it)| it).chain(project.inactive.values());
    all.any(|node| target(project, node).is_some_and(|(name, _)| name == service.name))
}

/// Translates the network keys of a sidecar.
pub fn translate(service: &mut Service) {
    let project = service.project;
    let Some((name, _)) = owner(project, service.node) else {
        return service.refuse(
            "network_mode",
            "expected a service of this project that has a network of its own; connect projects through an external network",
        );
    };
    service.refuse(
        "ports hostname dns extra_hosts links",
        &format!("the network belongs to {name}; set it there"),
    );
    service.ignore("expose dns_opt dns_search x-proa.readiness", &format!("the network belongs to {name}"));
    if service.spec.stateful {
        service.refuse("network_mode", "a stateful service needs a network of its own");
    }
    if let Some(owner) = service_name(project, name) {
        service.option("network", format!("service:{owner}"));
        service.spec.depends_on.entry(owner).or_insert(Condition::Started);
    }
    network::one_per_machine(service, "two replicas cannot bind the same ports of a network namespace");
}

/// Places sidecars with their owners, which take over their routes. Returns the pairs of a sidecar and an owner
/// with one replica: these may have data, so [`colocation::apply`] places them.
pub fn apply(
    project: &Project,
    services: &mut BTreeMap<Name, Definition>,
    findings: &mut Findings,
) -> Vec<[Name; 2]> {
    let mut pairs = Vec::new();
    for (key, node) in project.root.map("services") {
        let Some((owner_key, owner_node)) = owner(project, node) else { continue };
        let [Some(name), Some(owner_name)] = [key, owner_key].map(|it| service_name(project, it)) else {
            continue;
        };
        let Some(mut sidecar) = services.remove(&name) else { continue };
        if let Some(owner) = services.get_mut(&owner_name) {
            let has_one_replica = !owner.spec.global && !owner.spec.stateful && owner.replicas <= Some(1);
            if let Some(reason) = conflict(&sidecar, (owner, owner_node), has_one_replica) {
                findings.refuse(
                    node,
                    &format!("services.{key}"),
                    "network_mode",
                    &format!("{owner_key} {reason}"),
                );
            }
            join(&mut sidecar, owner);
            if has_one_replica && !sidecar.spec.global {
                pairs.push([name.clone(), owner_name]);
            } else {
                sidecar.spec.placement.constraints.push(colocation::follow(&owner_name));
            }
        }
        services.insert(name, sidecar);
    }
    pairs
}

/// The property of an owner that rules out this sidecar.
fn conflict(
    sidecar: &Definition,
    (owner, node): (&Definition, &Node),
    has_one_replica: bool,
) -> Option<&'static str> {
    if !has_one_replica && !sidecar.spec.volumes.is_empty() {
        Some("is replicated or stateful, so a service that shares its network cannot have volumes")
    } else if !owner.spec.global && sidecar.replicas > owner.replicas.or(Some(1)) {
        Some("has fewer replicas than this service; expected at most as many")
    } else if node.text("network_mode") == "none" && !sidecar.spec.network.routes.is_empty() {
        Some("has no network, which this service's routes need")
    } else {
        None
    }
}

fn join(sidecar: &mut Definition, owner: &mut Definition) {
    owner.spec.network.routes.append(&mut sidecar.spec.network.routes);
    // In the machine's network, each container is restricted by itself.
    if !owner.spec.network.restricts_host_access()
        && let (Some(asked), Some(all)) = (sidecar.spec.network.access.take(), &mut owner.spec.network.access)
    {
        all.extend(asked);
    }
    let quota = &mut owner.spec.network.store_quota_bytes;
    *quota = sidecar.spec.network.store_quota_bytes.take().max(*quota);
    owner.confidential.routes.append(&mut sidecar.confidential.routes);
    if !sidecar.spec.job {
        owner.spec.placement.constraints.extend(sidecar.spec.placement.constraints.iter().cloned());
        sidecar.spec.global |= owner.spec.global && sidecar.replicas.is_none();
        sidecar.replicas = sidecar.replicas.or(owner.replicas).filter(|_| !sidecar.spec.global);
    }
}
