//! A service's networks, DNS names and published ports.

use std::collections::BTreeSet;
use std::net::IpAddr;

use proa_fleet_model::service::network::{Access, Protocol, PublishedPort};

use super::{Service, sidecars};
use crate::node::Node;
use crate::short_syntax::port_range;
use crate::validate::is_name;

const ASSIGNED: &str = "the cluster assigns addresses; refer to services by name";

pub fn translate(service: &mut Service) {
    let node = service.node;
    for host in node.list("extra_hosts") {
        match host.string().split_once('=') {
            Some((name, address)) if address == "host-gateway" || address.parse::<IpAddr>().is_ok() => {
                service.option("add-host", format!("{name}:{address}"));
            }
            _ => service.refuse_at(host, "extra_hosts", "expected an IP address or host-gateway"),
        }
    }
    if node.text("deploy.endpoint_mode") != "vip" {
        service.ignore(
            "deploy.endpoint_mode",
            "a service's name resolves to its virtual IP, and tasks.NAME to its replicas",
        );
    }
    if sidecars::is_sidecar(node) {
        return sidecars::translate(service);
    }
    if sidecars::is_owner(service) {
        one_per_machine(service, "the services that share its network run in one replica of each machine");
    }
    match node.text("network_mode") {
        "none" => {
            service.option("network", "none");
            return service
                .ignore("ports expose links dns dns_opt dns_search", "the container has no network");
        }
        "host" => host_network(service),
        "bridge" | "default" => {
            let network = format!("{}_{}.bridge", service.project.name, service.name);
            service.spec.network.networks.entry(network).or_default().names = names(service);
            service.ignore("links", "with network_mode: bridge, a service has a network of its own");
        }
        "" if !node.is_set("networks") => {
            let declared = service.project.root.get("networks.default.name").map(Node::string);
            let network = declared.unwrap_or_else(|| format!("{}_default", service.project.name));
            service.spec.network.networks.entry(network).or_default().names = names(service);
        }
        "" => node.map("networks").for_each(|(key, settings)| attach(service, key, settings)),
        _ => service.refuse(
            "network_mode",
            "expected bridge, host, none or service:NAME; join other networks with networks",
        ),
    }
    if service.spec.stateful && !service.spec.network.networks.is_empty() {
        let names = [service.name.to_owned(), format!("{}-{}", service.project.name, service.name)];
        service.spec.network.replica_names = names.map(|name| name.to_lowercase()).into();
    }
    dns(service);
    ports(service);
}

/// The store recognizes a stack by the addresses of its replicas.
pub fn store_prefixes(service: &mut Service) {
    const KEY: &str = "x-proa.store_prefixes";
    for item in service.node.list(KEY) {
        match item.string().try_into() {
            Ok(prefix) => drop(service.spec.store_prefixes.insert(prefix)),
            Err(message) => service.refuse_at(item, KEY, message),
        }
    }
    if service.spec.network.networks.is_empty() && !sidecars::is_sidecar(service.node) {
        service.refuse(KEY, "the store recognizes a stack only in the service network; remove network_mode");
    }
}

/// The protected destinations that a service asks for. Those of a sidecar go to its owner later.
pub fn access(service: &mut Service) {
    const KEY: &str = "x-proa.access";
    if service.node.text("network_mode") == "none" {
        return service.ignore(KEY, "the container has no network");
    }
    let parse =
        |item: &Node| serde_json::from_value(item.string().into()).expect("the schema has checked it");
    let implied = (!service.spec.store_prefixes.is_empty()).then_some(Access::Store);
    service.spec.network.access = Some(service.node.list(KEY).iter().map(parse).chain(implied).collect());
}

/// The quota of the service's stack. That of a sidecar goes to its owner later.
pub fn store_quota(service: &mut Service) {
    const KEY: &str = "x-proa.store_quota";
    let Some((node, bytes)) = service.node.get(KEY).zip(service.node.int(KEY)) else { return };
    let network = &mut service.spec.network;
    match u64::try_from(bytes) {
        Ok(0) | Err(_) => service.refuse_at(node, KEY, "expected a positive size, such as 256m"),
        Ok(_) if network.networks.is_empty() && !sidecars::is_sidecar(service.node) => {
            service.ignore(KEY, "the store recognizes a stack only in the service network");
        }
        Ok(bytes) if network.access.as_ref().is_some_and(|all| all.contains(&Access::Store)) => {
            network.store_quota_bytes = Some(bytes);
        }
        Ok(_) => service.ignore(KEY, "it applies only to a service with store in x-proa.access"),
    }
}

/// Makes an open port the condition of health, unless the service has its own or a sidecar may open the port.
pub fn require_port(service: &mut Service) {
    let network = &service.spec.network;
    service.container.requires_port = !(network.ports.is_empty() && network.routes.is_empty())
        && service.confidential.health_check.test.is_none()
        && !sidecars::is_owner(service);
}

fn host_network(service: &mut Service) {
    service.option("network", "host");
    service.ignore("ports links", "the container uses the machine's network");
    one_per_machine(service, "two replicas cannot bind the same ports of a machine");
}

/// Allows one replica on a machine, even during an update.
pub fn one_per_machine(service: &mut Service, reason: &str) {
    if service.node.text("deploy.update_config.order") == "start-first" {
        service.ignore("deploy.update_config.order", reason);
    }
    service.spec.placement.max_per_machine = Some(1);
    service.spec.update.stop_first = true;
    if let Some(rollback) = &mut service.spec.rollback {
        rollback.stop_first = true;
    }
}

/// The names that the service has in all of its networks.
fn names(service: &Service) -> BTreeSet<String> {
    let links = service.project.root.map("services").flat_map(|(_, other)| other.list("links"));
    let aliases = links.filter_map(|link| link.as_text()?.strip_prefix(service.name)?.strip_prefix(':'));
    // Swarm stacks address each other's services as STACK_SERVICE.
    let qualified = format!("{}_{}", service.project.name, service.name);
    let own = [service.name, &qualified, service.node.text("container_name"), service.node.text("hostname")];
    own.into_iter()
        .map(str::to_lowercase)
        .chain(aliases.map(str::to_lowercase))
        .filter(|name| is_name(name))
        .collect()
}

fn attach(service: &mut Service, key: &str, settings: &Node) {
    let network = service.project.root.entry("networks", key).expect("references are validated");
    let (path, own_path) = (format!("networks.{key}"), service.path(&format!("networks.{key}")));
    let findings = &mut *service.findings;
    if !matches!(network.text("driver"), "bridge" | "overlay" | "default") {
        findings.refuse(
            network,
            &path,
            "driver",
            "expected bridge or overlay; use network_mode: host for access to the LAN",
        );
    }
    if !is_name(network.text("name")) {
        findings.errors.insert(
            network.diagnostic(format!("{path}: invalid name; expected letters, digits, '.', '_' or '-'")),
        );
    }
    if let Some(ipv4) = network.get("enable_ipv4").filter(|it| it.is_zero()) {
        findings.warnings.insert(
            ipv4.diagnostic(format!("{path}.enable_ipv4 has no effect: the cluster network uses IPv4")),
        );
    }
    findings.ignore(network, &path, "ipam", ASSIGNED);
    findings.ignore(network, &path, "enable_ipv6", "the cluster network uses IPv4");
    findings.ignore(
        network,
        &path,
        "driver_opts labels attachable",
        "this is a cluster network, not a Docker network",
    );
    findings.ignore(settings, &own_path, "ipv4_address ipv6_address link_local_ips mac_address", ASSIGNED);
    findings.ignore(
        settings,
        &own_path,
        "interface_name driver_opts priority gw_priority",
        "a container has one interface for all of its networks",
    );
    // Swarm has no network_mode; its stacks join the predefined network instead.
    if network.is_set("external") && network.text("name") == "host" {
        if service.node.map("networks").count() > 1 {
            service.refuse("networks", "the host network cannot be combined with other networks");
        }
        return host_network(service);
    }
    let mut names = names(service);
    for alias in settings.list("aliases") {
        match is_name(&alias.string()) {
            true => drop(names.insert(alias.string().to_lowercase())),
            false => service.warn_at(alias, &path, "the alias has no effect: it is not a valid DNS name"),
        }
    }
    let attachment = service.spec.network.networks.entry(network.text("name").to_owned()).or_default();
    attachment.names.extend(names);
    attachment.internal = network.is_set("internal");
}

fn dns(service: &mut Service) {
    let node = service.node;
    for (key, option) in [("dns_opt", "dns-option"), ("dns_search", "dns-search")] {
        node.list(key).iter().for_each(|item| service.option(option, item.string()));
    }
    for server in node.list("dns") {
        match server.string().parse::<IpAddr>() {
            Ok(address) if service.spec.network.networks.is_empty() => service.option("dns", address),
            Ok(address) => service.spec.network.dns.push(address),
            Err(_) => service.refuse_at(server, "dns", "expected an IP address"),
        }
    }
}

fn ports(service: &mut Service) {
    if service.spec.network.networks.is_empty() {
        return;
    }
    for item in service.node.list("expose") {
        let text = item.string();
        match text.split('/').next().and_then(port_range) {
            Some(_) => service.option("expose", text),
            None => {
                service.warn_at(item, "expose", "the item has no effect: expected PORT[-PORT][/PROTOCOL]")
            }
        }
    }
    let mut ports = BTreeSet::new();
    for item in service.node.list("ports") {
        service.findings.ignore(
            item,
            &service.path("ports"),
            "name app_protocol",
            "it only documents the port",
        );
        if item.text("published").contains('-') {
            service.warn_at(
                item,
                "ports",
                "only the first port of the range is published; it serves all replicas",
            );
        }
        match port(item) {
            Ok(port) => drop(ports.insert(port)),
            Err(message) => service.refuse_at(item, "ports", message),
        }
        if item.text("host_ip").contains(':') {
            service.warn_at(item, "ports", "ports are published only on IPv4");
        }
    }
    service.spec.network.ports = ports.into_iter().collect();
}

fn port(item: &Node) -> Result<PublishedPort, &'static str> {
    const RANGE: &str = "expected a port from 1 to 65535";
    Ok(PublishedPort {
        published: match item.text("published") {
            "" => 0,
            text => *port_range(text).ok_or(RANGE)?.start(),
        },
        target: item.nonzero("target").and_then(|port| port.as_int()?.try_into().ok()).ok_or(RANGE)?,
        protocol: match item.text("protocol").to_lowercase().as_str() {
            "tcp" => Protocol::Tcp,
            "udp" => Protocol::Udp,
            _ => return Err("expected the protocol tcp or udp"),
        },
        address: match item.text("host_ip") {
            "" | "0.0.0.0" | "::" => None,
            "::1" => Some([127, 0, 0, 1].into()),
            text => Some(IpAddr::V4(text.parse().map_err(|_| "expected an IPv4 address as the host IP")?)),
        },
        local: match item.text("mode") {
            "ingress" => false,
            "host" => true,
            _ => return Err("expected the mode ingress or host"),
        },
    })
}
